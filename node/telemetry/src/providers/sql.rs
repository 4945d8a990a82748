//! Measures and traces SQL statements. Their text and parameters are not recorded.

use super::Observed;
use futures::future::BoxFuture;
use orbweave_sql::{postgres, sqlite};
use std::sync::Arc;
use std::time::Duration;

const SQLITE: &str = "sqlite";
const POSTGRES: &str = "postgresql";

impl sqlite::Databases for Observed<dyn sqlite::Databases> {
    fn open(&self, name: &str) -> Option<Arc<dyn sqlite::Connection>> {
        Some(self.workload.observe(name, self.inner.open(name)?))
    }
}

impl sqlite::Connection for Observed<dyn sqlite::Connection> {
    fn execute(
        &self,
        sql: String,
        parameters: Vec<sqlite::Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<sqlite::Rows, sqlite::Error>> {
        self.start(SQLITE, "execute").run(|| self.inner.execute(sql, parameters, timeout))
    }

    fn abandon_transaction(&self) {
        self.inner.abandon_transaction();
    }
}

impl postgres::Databases for Observed<dyn postgres::Databases> {
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn postgres::Connection>, postgres::Error> {
        // An address, unlike a name, may contain a password.
        let name = address.filter(|address| orbweave_model::uses::is_plain_name(address));
        Ok(self.workload.observe(name.unwrap_or_default(), self.inner.open(address, root_certificates)?))
    }
}

impl postgres::Connection for Observed<dyn postgres::Connection> {
    fn query(
        &self,
        sql: String,
        parameters: Vec<postgres::Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<postgres::Rows, postgres::Error>> {
        self.start(POSTGRES, "query").run(|| self.inner.query(sql, parameters, timeout))
    }

    fn execute(
        &self,
        sql: String,
        parameters: Vec<postgres::Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<u64, postgres::Error>> {
        self.start(POSTGRES, "execute").run(|| self.inner.execute(sql, parameters, timeout))
    }

    fn execute_batch(
        &self,
        sql: String,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), postgres::Error>> {
        self.start(POSTGRES, "batch").run(|| self.inner.execute_batch(sql, timeout))
    }

    fn check(&self, sql: String, timeout: Duration) -> BoxFuture<'static, Result<(), postgres::Error>> {
        self.start(POSTGRES, "prepare").run(|| self.inner.check(sql, timeout))
    }

    fn end_session(&self) {
        self.inner.end_session();
    }
}
