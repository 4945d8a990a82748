//! A node that reaches the tests' servers.

pub use crate::process::{Postgres, listen};

use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_postgres::{Catalog, Environment, Health, Login, Pool, Stream};
use orbweave_sql::postgres::{Address, Connection, Databases, Error, Server, Value};
use rustls::{ClientConfig, RootCertStore};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

pub const TIMEOUT: Duration = Duration::from_secs(30);

impl Postgres {
    /// Restarts the server with a certificate for 127.0.0.1, and returns that as PEM.
    pub fn enable_tls(&self) -> String {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        self.stop();
        self.write("server.crt", &issued.cert.pem());
        self.write("server.key", &issued.signing_key.serialize_pem());
        self.launch();
        issued.cert.pem()
    }

    pub fn url(&self) -> String {
        format!("postgres://admin@127.0.0.1:{}/postgres?sslmode=disable", self.port)
    }

    pub fn admin(&self) -> Arc<dyn Connection> {
        Node::new().grant(&self.url()).open(None, None).unwrap()
    }
}

#[derive(Default)]
pub struct Node {
    pub secret: Mutex<Option<Login>>,
    pub roots: Mutex<Vec<rustls::pki_types::CertificateDer<'static>>>,
    pub connections_opened: AtomicUsize,
    pub health: Mutex<String>,
}

impl Node {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn grant(self: &Arc<Self>, url: &str) -> Catalog {
        let pool = Pool::new(Address::of_manifest(url).unwrap(), Arc::clone(self) as Arc<dyn Environment>);
        Catalog::from_iter([("main".to_owned(), pool)])
    }

    pub fn health(&self) -> String {
        self.health.lock().unwrap().clone()
    }
}

impl Environment for Node {
    fn connect(&self, server: &Server) -> BoxFuture<'_, Result<Box<dyn Stream>, String>> {
        self.connections_opened.fetch_add(1, Relaxed);
        // Every name leads to the test's own servers.
        let connect = TcpStream::connect(("127.0.0.1", server.port));
        async move {
            let stream = connect.await.map_err(|error| error.to_string())?;
            stream.set_nodelay(true).unwrap();
            Ok(Box::new(stream) as Box<dyn Stream>)
        }
        .boxed()
    }

    fn tls_config(&self) -> Result<ClientConfig, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.roots.lock().unwrap().clone());
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        Ok(builder
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth())
    }

    fn has_secret(&self) -> bool {
        self.secret.lock().unwrap().is_some()
    }

    fn read_logins(&self) -> BoxFuture<'_, Result<Arc<[Login]>, String>> {
        async { Ok(self.secret.lock().unwrap().iter().cloned().collect()) }.boxed()
    }

    fn may_keep_idle_connection(&self) -> bool {
        true
    }

    fn report(&self, health: Health<'_>) {
        *self.health.lock().unwrap() = format!("{health:?}");
    }
}

pub async fn run(connection: &Arc<dyn Connection>, sql: &str) {
    connection.execute_batch(sql.to_owned(), TIMEOUT).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Returns the first cell of a statement's result.
pub async fn cell(connection: &Arc<dyn Connection>, sql: &str) -> Result<Value, Error> {
    let rows = connection.query(sql.to_owned(), Vec::new(), TIMEOUT).await?.rows;
    Ok(rows.into_iter().flatten().next().unwrap_or(Value::Null))
}

/// Waits until a condition in SQL is true.
pub async fn wait_until(connection: &Arc<dyn Connection>, condition: &str) {
    let started_at = Instant::now();
    loop {
        let result = cell(connection, &format!("SELECT {condition}")).await;
        if result == Ok(Value::Bool(true)) {
            return;
        }
        assert!(started_at.elapsed() < TIMEOUT, "{condition}: {result:?}");
        connection.end_session();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub const IS_SLEEPING: &str = "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')";

pub fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

#[track_caller]
pub fn assert_fails<T>(result: Result<T, Error>, start: &str, part: &str) {
    let error = result.err().unwrap_or_else(|| panic!("no error, but expected {start} {part}")).to_string();
    assert!(error.starts_with(start) && error.contains(part), "{error}");
}
