//! Databases on a store in memory, which injects seeded faults.

mod bank;
mod copies;
mod guests;
mod imports;
mod measure;
mod memory;
mod scripts;
mod sharing;
mod sizes;

use memory::{Link, Memory};
use orbweave_sql::sqlite::{Connection, Error, Rows, Value};
use orbweave_sqlite::{Database, Options};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    database: Database,
    link: Arc<Link>,
    directory: TempDir,
}

impl Node {
    fn start(memory: &Arc<Memory>) -> Self {
        Self::with(memory, |_| {})
    }

    fn with(memory: &Arc<Memory>, adjust: impl FnOnce(&mut Options)) -> Self {
        let (directory, link) = (tempfile::tempdir().unwrap(), memory.link());
        let mut options = Options::new(directory.path(), memory.bytes_max);
        adjust(&mut options);
        Self { database: Database::open(link.clone(), options).unwrap(), link, directory }
    }

    fn sql(&self) -> Sql {
        Sql(self.database.connect(), TIMEOUT)
    }
}

struct Sql(Arc<dyn Connection>, Duration);

impl Sql {
    async fn run(&self, sql: &str) -> Result<Rows, Error> {
        self.0.execute(sql.to_owned(), Vec::new(), self.1).await
    }

    async fn ok(&self, script: &str) {
        for sql in orbweave_sqlite::split_statements(script) {
            self.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        }
    }

    async fn number(&self, sql: &str) -> i64 {
        integer(&self.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}")).rows[0][0])
    }

    async fn assert_intact(&self) {
        assert_eq!(self.run("PRAGMA integrity_check").await.unwrap().rows, [[Value::Text("ok".to_owned())]]);
    }
}

fn integer(value: &Value) -> i64 {
    let Value::Integer(number) = value else { panic!("{value:?} is no integer") };
    *number
}

/// Returns a statement that inserts rows of random bytes into `t`.
fn fill(rows: u64, bytes: u64) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) \
         INSERT INTO t (data) SELECT randomblob({bytes}) FROM n"
    )
}

const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER DEFAULT 0, data BLOB)";

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition never held");
}
