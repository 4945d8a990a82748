//! One authenticated connection to a server: runs statements, and resets the state that they leave.

use crate::decode::{self, Decoder};
use crate::encode;
use crate::environment::Stream;
use crate::meter::{MeteredStream, SharedMeter};
use futures::TryStreamExt;
use futures::future::poll_fn;
use orbweave_sql::postgres::{Error, Rows, ServerError, Value};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_postgres::error::{DbError, ErrorPosition, Severity, SqlState};
use tokio_postgres::{CancelToken, Client, Config, NoTls, SimpleQueryMessage, Statement};

/// Time for which a dropped session may try to close its connection cleanly.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The parts of `DISCARD ALL`, except that prepared statements are counted and not removed: the library
/// relies on its own for type lookups.
const RESET: &str = "SET SESSION AUTHORIZATION DEFAULT; RESET ALL; CLOSE ALL; UNLISTEN *; DISCARD TEMP; \
    DISCARD SEQUENCES; SELECT pg_catalog.pg_advisory_unlock_all(); \
    SELECT pg_catalog.bool_or(from_sql) FROM pg_catalog.pg_prepared_statements";

/// A guest's request.
pub(crate) struct Request {
    pub kind: RequestKind,
    pub sql: String,
    pub parameters: Vec<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Query,
    Execute,
    Batch,
    Check,
}

#[derive(Default)]
pub(crate) struct Response {
    pub rows: Rows,
    pub affected_rows: u64,
}

pub(crate) struct Session {
    client: Client,
    meter: SharedMeter,
    /// Whether the server may still be working on a request. The session then serves no other.
    is_busy: bool,
    /// Whether the current statement has been sent for execution.
    is_sent: bool,
    /// Whether a guest may have removed the library's prepared statements.
    has_lost_statements: bool,
    _close_on_drop: oneshot::Sender<()>,
}

impl Session {
    /// Logs in on a stream that is already encrypted, if it is to be.
    pub async fn start(stream: Box<dyn Stream>, config: &Config) -> Result<Self, tokio_postgres::Error> {
        let meter = SharedMeter::default();
        let (client, mut connection) =
            config.connect_raw(MeteredStream { stream, meter: meter.clone() }, NoTls).await?;
        let (_close_on_drop, dropped) = oneshot::channel();
        tokio::spawn(async move {
            // Awaiting the connection itself would copy the server's notices to the node's log.
            let drive = async { while let Some(Ok(_)) = poll_fn(|cx| connection.poll_message(cx)).await {} };
            let expire = async {
                _ = dropped.await;
                tokio::time::sleep(CLOSE_TIMEOUT).await;
            };
            tokio::select! { () = drive => {}, () = expire => {} }
        });
        Ok(Self { client, meter, is_busy: false, is_sent: false, has_lost_statements: false, _close_on_drop })
    }

    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    pub fn is_in_transaction(&self) -> bool {
        self.meter.lock().is_in_transaction
    }

    pub fn cancel_token(&self) -> CancelToken {
        self.client.cancel_token()
    }

    /// Waits until the server has finished all earlier requests. Returns `false` if the connection is lost.
    pub async fn settle(&self) -> bool {
        self.client.check_connection().await.is_ok()
    }

    /// Queries whether the server refuses writes, as a standby or by its configuration.
    pub async fn is_read_only(&self) -> Result<bool, tokio_postgres::Error> {
        Ok(self.last_value("SHOW transaction_read_only").await?.as_deref() == Some("on"))
    }

    /// Removes all that a guest left in the session. Returns whether another guest may use it.
    pub async fn reset(&self) -> bool {
        self.meter.lock().start_statement();
        if self.is_in_transaction() && self.client.batch_execute("ROLLBACK").await.is_err() {
            return false;
        }
        if self.has_lost_statements || !self.meter.lock().allows_reuse() {
            return false;
        }
        match self.last_value(RESET).await {
            Ok(Some(has_guest_statements)) => has_guest_statements == "f",
            Ok(None) => self.meter.lock().type_lookups == 0,
            Err(_) => false,
        }
    }

    /// Runs a request. If the session [is busy](Self::is_busy) afterwards, it must be closed.
    pub async fn run(&mut self, request: Request) -> Result<Response, Error> {
        if request.sql.contains('\0') {
            return Err(Error::Parameter("the statement contains a NUL character".to_owned()));
        }
        (self.is_busy, self.is_sent) = (true, false);
        self.meter.lock().start_statement();
        let result = self.send(request).await;
        self.is_busy = match &result {
            Ok(_) | Err(Error::Parameter(_)) => false,
            // The transaction's status follows the error.
            Err(Error::Server(_)) => !self.settle().await,
            Err(_) => true,
        };
        result
    }

    async fn send(&mut self, Request { kind, sql, parameters }: Request) -> Result<Response, Error> {
        if kind == RequestKind::Batch {
            self.is_sent = !self.is_closed();
            self.client.batch_execute(&sql).await.map_err(|error| self.classify(&error))?;
            return Ok(Response::default());
        }
        let statement = self.prepare(&sql).await?;
        if kind == RequestKind::Check {
            return Ok(Response::default());
        }
        let parameters = encode::parameters(parameters, statement.params()).map_err(Error::Parameter)?;
        self.is_sent = true;
        let classify = |error| self.classify(&error);
        if kind == RequestKind::Execute {
            let affected_rows = self.client.execute_raw(&statement, parameters).await.map_err(classify)?;
            return Ok(Response { affected_rows, ..Response::default() });
        }
        let mut stream = pin!(self.client.query_raw(&statement, parameters).await.map_err(classify)?);
        let mut rows =
            Rows { columns: statement.columns().iter().map(decode::column).collect(), rows: vec![] };
        let mut decoder = Decoder::default();
        while let Some(row) = stream.try_next().await.map_err(classify)? {
            rows.rows.push(decoder.row(&row, &rows.columns)?);
        }
        Ok(Response { rows, affected_rows: 0 })
    }

    async fn prepare(&mut self, sql: &str) -> Result<Statement, Error> {
        self.meter.lock().is_preparing = true;
        let result = self.client.prepare(sql).await;
        self.meter.lock().is_preparing = false;
        result.map_err(|error| {
            self.has_lost_statements |= error.code() == Some(&SqlState::INVALID_SQL_STATEMENT_NAME);
            self.classify(&error)
        })
    }

    /// Returns the first cell of the last row.
    async fn last_value(&self, sql: &str) -> Result<Option<String>, tokio_postgres::Error> {
        let (mut messages, mut value) = (pin!(self.client.simple_query_raw(sql).await?), None);
        while let Some(message) = messages.try_next().await? {
            if let SimpleQueryMessage::Row(row) = message {
                value = row.try_get(0)?.map(str::to_owned);
            }
        }
        Ok(value)
    }

    fn classify(&self, error: &tokio_postgres::Error) -> Error {
        if let Some(violation) = self.meter.lock().violation {
            return Error::TooLarge(violation.to_owned());
        }
        // A fatal error can follow the commit, for example while the server waits for a standby.
        let is_fatal =
            |error: &DbError| matches!(error.parsed_severity(), Some(Severity::Fatal | Severity::Panic));
        match error.as_db_error() {
            Some(error) if !is_fatal(error) => Error::Server(Box::new(server_error(error))),
            _ if self.is_sent => Error::Indeterminate(format!(
                "the session ended during the statement ({}): check its effect before repeating it",
                describe(error)
            )),
            _ => Error::NotApplied(format!("the session ended before the statement ({})", describe(error))),
        }
    }
}

/// Formats an error with its cause, which the library's own text omits.
pub(crate) fn describe(error: &tokio_postgres::Error) -> String {
    const CHARS_MAX: usize = 300;
    let text = match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => format!("{}: {}", error.code().code(), error.message()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    };
    text.chars().take(CHARS_MAX).collect()
}

fn server_error(error: &DbError) -> ServerError {
    let position = match error.position() {
        Some(ErrorPosition::Original(position)) => Some(position.to_string()),
        _ => None,
    };
    let extras = [
        ("hint", error.hint()),
        ("position", position.as_deref()),
        ("where", error.where_()),
        ("schema", error.schema()),
        ("table", error.table()),
        ("column", error.column()),
        ("datatype", error.datatype()),
        ("constraint", error.constraint()),
    ];
    ServerError {
        code: error.code().code().to_owned(),
        severity: error.parsed_severity().map_or_else(|| error.severity().to_owned(), |s| s.to_string()),
        message: error.message().to_owned(),
        detail: error.detail().map(str::to_owned),
        extras: extras.iter().filter_map(|&(name, text)| Some((name.to_owned(), text?.to_owned()))).collect(),
    }
}
