//! Databases that record their calls. The text of a statement selects its result.

use futures::FutureExt;
use futures::future::{BoxFuture, pending, ready};
use orbweave_sql::{postgres, sqlite};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

#[derive(Clone, Default)]
pub struct Databases {
    events: watch::Sender<Vec<String>>,
    pub timeout: Arc<Mutex<Duration>>,
    /// The result of PostgreSQL's queries.
    pub rows: Arc<Mutex<postgres::Rows>>,
}

struct Connection(Databases);

impl Databases {
    pub fn take_events(&self) -> Vec<String> {
        self.events.send_replace(Vec::new())
    }

    pub async fn wait_for(&self, event: &str) {
        let mut events = self.events.subscribe();
        let seen = events.wait_for(|events| events.iter().any(|known| known == event));
        assert!(tokio::time::timeout(Duration::from_secs(30), seen).await.is_ok(), "no {event}");
    }

    fn record(&self, event: impl Into<String>) {
        self.events.send_modify(|events| events.push(event.into()));
    }

    fn run<T: Send + 'static>(&self, sql: &str, result: T) -> BoxFuture<'static, Result<T, postgres::Error>> {
        let server = postgres::ServerError {
            code: "23505".into(),
            severity: "ERROR".into(),
            message: "duplicate".into(),
            detail: None,
            extras: Vec::new(),
        };
        let result = match sql {
            "refused" => Err(postgres::Error::Server(Box::new(server))),
            "lost" => Err(postgres::Error::Indeterminate("lost".into())),
            _ => Ok(result),
        };
        ready(result).boxed()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.record("close");
    }
}

impl sqlite::Databases for Databases {
    fn open(&self, name: &str) -> Option<Arc<dyn sqlite::Connection>> {
        (name == "default").then(|| Arc::new(Connection(self.clone())) as _)
    }
}

impl sqlite::Connection for Connection {
    fn execute(
        &self,
        sql: String,
        parameters: Vec<sqlite::Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<sqlite::Rows, sqlite::Error>> {
        self.0.record(&sql);
        *self.0.timeout.lock().unwrap() = timeout;
        let rows = match &*sql {
            "full" => return ready(Err(sqlite::Error::Full("1 MiB".into()))).boxed(),
            "lost" => return ready(Err(sqlite::Error::Indeterminate("lost".into()))).boxed(),
            "hang" => return pending().boxed(),
            "none" => Vec::new(),
            "large" => vec![vec![sqlite::Value::Blob(vec![0; 30 << 20])]],
            _ => vec![parameters; 2],
        };
        ready(Ok(sqlite::Rows { columns: vec!["c".into()], rows, changes: 3, last_insert_rowid: 9 })).boxed()
    }

    fn abandon_transaction(&self) {
        self.0.record("rollback");
    }
}

impl postgres::Databases for Databases {
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn postgres::Connection>, postgres::Error> {
        if address.is_some_and(|name| name != "default") {
            return Err(postgres::Error::Denied("not listed".into()));
        }
        root_certificates.into_iter().for_each(|pem| self.record(pem));
        Ok(Arc::new(Connection(self.clone())))
    }
}

impl postgres::Connection for Connection {
    fn query(
        &self,
        sql: String,
        parameters: Vec<postgres::Value>,
        _: Duration,
    ) -> BoxFuture<'static, Result<postgres::Rows, postgres::Error>> {
        self.0.record(format!("query {parameters:?}"));
        self.0.run(&sql, self.0.rows.lock().unwrap().clone())
    }

    fn execute(
        &self,
        sql: String,
        parameters: Vec<postgres::Value>,
        _: Duration,
    ) -> BoxFuture<'static, Result<u64, postgres::Error>> {
        self.0.record(format!("{sql} {parameters:?}"));
        self.0.run(&sql, 5)
    }

    fn execute_batch(&self, sql: String, _: Duration) -> BoxFuture<'static, Result<(), postgres::Error>> {
        self.0.record(format!("batch {sql}"));
        self.0.run(&sql, ())
    }

    fn check(&self, sql: String, _: Duration) -> BoxFuture<'static, Result<(), postgres::Error>> {
        self.0.run(&sql, ())
    }

    fn end_session(&self) {
        self.0.record("end session");
    }
}
