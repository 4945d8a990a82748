//! Runs an operator's statements. One request is one connection, so a transaction cannot outlive its client.

use super::StoreRoutesState;
use super::databases::{TargetDatabase, to_api_error};
use crate::admin::scope::User;
use crate::site_file::import::audit;
use crate::spares::SpareTransfers;
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use data_encoding::{BASE64, HEXLOWER};
use futures::{TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use orbweave_api::ApiError;
use orbweave_api::sql::{SqlBatch, SqlError, SqlErrorKind, SqlReply, SqlResult, SqlValue};
use orbweave_core::audit::sql::{SQL_KIND, SignedStatements};
use orbweave_data::Console;
use orbweave_input::manifest::quantity::CALL_TIME_MAX;
use orbweave_model::{PublicKey, wire};
use orbweave_sql::sqlite::{Error, Value};
use orbweave_state::record::Record;
use orbweave_trust::{Roles, Strict};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

/// Maximum length of a line of the request. It has room for the longest statement, with JSON's escapes.
const BATCH_BYTES_MAX: u64 = 8 << 20;
const STATEMENT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// Time after which a connection is closed if its client neither sends nor reads.
const IDLE_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Maximum difference between the time in a record and this node's.
const RECORD_CLOCK_SKEW_MAX: Duration = Duration::from_secs(600);
const SQLITE_READONLY: i32 = 8;

struct Connection {
    console: Console,
    target: TargetDatabase,
    /// The key of a remote user. The node's owner has none.
    user: Option<PublicKey>,
    spares: SpareTransfers,
    replies: Sender<Vec<u8>>,
}

pub(super) async fn run_statements(
    State(state): State<StoreRoutesState>,
    Extension(spares): Extension<SpareTransfers>,
    Extension(shutdown): Extension<CancellationToken>,
    user: Option<Extension<User>>,
    target: TargetDatabase,
    body: Body,
) -> Result<Response, ApiError> {
    let permit = target.take_permit()?;
    let console = Console::open(&state.databases, target.id.clone()).await.map_err(to_api_error)?;
    let ((replies, mut unsent), (batches, waiting)) = (mpsc::channel(2), mpsc::channel(1));
    let (user, last) = (user.map(|Extension(User(key))| key), replies.clone());
    let connection = Connection { console, target, user, spares, replies };
    tokio::spawn(async move {
        let ending = tokio::select! {
            served = async { tokio::try_join!(read_batches(body, batches), connection.serve(waiting)) } => served.err(),
            () = last.closed() => None,
            () = shutdown.cancelled() => Some("the node is stopping".to_owned()),
        };
        drop((ending.map(|reason| last.try_send(encode(&SqlReply::Closed(reason)))), permit));
    });
    let lines =
        stream::poll_fn(move |context| unsent.poll_recv(context).map(|line| line.map(Ok::<_, Infallible>)));
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

/// Reads ahead of the running statement, and so notices that the client has left.
async fn read_batches(body: Body, batches: Sender<SqlBatch>) -> Result<(), String> {
    let mut reader = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    loop {
        let mut line = Vec::new();
        let read = (&mut reader).take(BATCH_BYTES_MAX).read_until(b'\n', &mut line).await;
        if read.map_err(|error| format!("the request was interrupted: {error}"))? == 0 {
            return Ok(());
        }
        let batch = serde_json::from_slice(&line).map_err(|error| {
            format!("a line is no batch of statements, or exceeds {} MiB: {error}", BATCH_BYTES_MAX >> 20)
        })?;
        drop(line);
        batches.send(batch).await.map_err(|error| error.to_string())?;
    }
}

impl Connection {
    /// Returns the reason if it closes the connection before the request's end.
    async fn serve(mut self, mut batches: Receiver<SqlBatch>) -> Result<(), String> {
        while let Some(batch) = unless_idle(batches.recv()).await? {
            if let Err(message) = self.admit(&batch).await {
                self.reply(self.failure(SqlErrorKind::Refused, message)).await?;
                continue;
            }
            let timeout = batch.timeout_ms.map_or(STATEMENT_TIMEOUT_DEFAULT, Duration::from_millis);
            for sql in batch.statements {
                let reply = self.execute(sql, timeout.min(CALL_TIME_MAX)).await;
                let has_failed = matches!(reply, SqlReply::Error(_));
                self.reply(reply).await?;
                if has_failed {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Checks a batch's record, and writes it to the audit log before any statement runs.
    async fn admit(&self, batch: &SqlBatch) -> Result<(), String> {
        let (gate, id) = (&self.spares.gate, &self.target.id);
        let Some(record) = &batch.record else {
            let is_exempt = self.user.is_none() && id.is_read_only;
            return is_exempt
                .then_some(())
                .ok_or("the statements are not signed for the audit log".to_owned());
        };
        let (authority, now) = (gate.authority().load_full(), gate.corrected_wall_time());
        let expected = SignedStatements::new(
            &self.target.store,
            self.target.is_mirror(),
            id.is_read_only,
            &batch.statements,
        );
        let record = BASE64.decode(record.as_bytes()).ok();
        let record = record.and_then(|bytes| Record::open(&bytes, authority.mesh(), &Strict).ok());
        let record = record
            .filter(|of| of.id().kind == SQL_KIND && of.id().key == id.workload.as_str())
            .filter(|of| of.body() == wire::encode(&expected))
            .ok_or("the record for the audit log does not match the statements")?;
        let author = record.id().author;
        // The route's rule has checked the role of a user.
        if self.user != Some(author) && (self.user.is_some() || !authority.may(&author, Roles::OPERATE, now))
        {
            return Err(format!("the key {} may not sign these statements", author.short()));
        }
        if Duration::from_millis(record.hlc().wall.0.abs_diff(now.0)) > RECORD_CLOCK_SKEW_MAX {
            return Err(format!(
                "the statements were not signed at the node's time, {now} UTC; check the clock"
            ));
        }
        audit(&self.spares, record).await;
        let log = Arc::clone(&self.spares.audit);
        drop(tokio::task::spawn_blocking(move || log.read(&[])).await);
        Ok(())
    }

    async fn execute(&mut self, sql: String, timeout: Duration) -> SqlReply {
        let counts_changes = orbweave_sqlite::counts_changes(&sql);
        let (kind, message) = match self.console.execute(sql, timeout).await {
            Ok((result, mirror_age_ms)) => {
                return SqlReply::Result(SqlResult {
                    changes: (counts_changes && result.columns.is_empty()).then_some(result.changes),
                    columns: result.columns,
                    rows: result.rows.into_iter().map(|row| row.into_iter().map(to_json).collect()).collect(),
                    in_transaction: self.console.is_in_transaction(),
                    mirror_age_ms,
                });
            }
            Err(Error::Statement(SQLITE_READONLY, _)) if self.target.id.is_read_only => {
                (SqlErrorKind::ReadOnly, "the statement writes, and the connection is read-only".to_owned())
            }
            Err(Error::Statement(_, message)) => (SqlErrorKind::Refused, message),
            Err(Error::Full(message)) => (SqlErrorKind::Full, message),
            Err(Error::NotApplied(message)) => (SqlErrorKind::Unavailable, message),
            Err(Error::Indeterminate(message)) => (SqlErrorKind::Indeterminate, message),
        };
        self.failure(kind, message)
    }

    fn failure(&self, kind: SqlErrorKind, message: String) -> SqlReply {
        SqlReply::Error(SqlError { kind, message, in_transaction: self.console.is_in_transaction() })
    }

    async fn reply(&self, reply: SqlReply) -> Result<(), String> {
        let line = encode(&reply);
        drop(reply);
        unless_idle(self.replies.send(line)).await?.map_err(|error| error.to_string())
    }
}

async fn unless_idle<T>(wait: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(IDLE_TIME_MAX, wait)
        .await
        .map_err(|_| "the connection was idle for an hour".to_owned())
}

fn encode(reply: &SqlReply) -> Vec<u8> {
    let mut line = serde_json::to_vec(reply).unwrap_or_default();
    line.push(b'\n');
    line
}

fn to_json(value: Value) -> SqlValue {
    match value {
        Value::Null => SqlValue::Null,
        Value::Integer(number) => SqlValue::Integer(number),
        Value::Real(number) if number.is_finite() => SqlValue::Real(number),
        Value::Real(number) => {
            SqlValue::Infinite { real: if number < 0.0 { "-Inf" } else { "Inf" }.to_owned() }
        }
        Value::Text(text) => SqlValue::Text(text),
        Value::Blob(bytes) => SqlValue::Blob { hex: HEXLOWER.encode(&bytes) },
    }
}
