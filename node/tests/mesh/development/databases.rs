//! Tests that `dev` keeps a project's database between runs, and applies new migrations.

use super::{Dev, SERVICE, orbweave};
use crate::conversion::assert_contains;
use crate::support::acquire_permit;
use rustix::process::Signal;
use std::fs;

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-sql.wasm");
const DATABASE: &str =
    "  stubUnknownImports: true\n  uses: { sqlite: { default: { mesh: 8Mi, migrations: sql } } }\n";

impl Dev {
    /// Waits until the saved files are deployed, and runs a statement that needs no parameters.
    async fn sql(&self, workload: &str, statement: &str) -> String {
        let response = self.get("/").await;
        assert_eq!(response.header("orbweave-error"), "no-route", "{}", response.text());
        let arguments = format!(r#"2, "default", "{statement} LIMIT 0 * ? + ifnull(?, 9)""#);
        let dir = self.state_dir().await;
        orbweave(&["--dir", dir.to_str().unwrap(), "call", workload, "sqlite", &arguments]).await.ok()
    }
}

#[tokio::test]
async fn a_database_outlasts_runs_and_gets_new_migrations_until_it_is_reset() {
    let _permit = acquire_permit().await;
    let mut dev = Dev::new(&format!("{SERVICE}{DATABASE}"), &fs::read(GUEST).unwrap());
    fs::create_dir(dev.path("project/sql")).unwrap();
    dev.write("sql/1.sql", "CREATE TABLE notes (body);");
    dev.start_with(&["--", "--label=run=first"]);
    assert_contains(&dev.sql("shop", "INSERT INTO notes SELECT 'tea'").await, &["Ok("]);
    let second = orbweave(&["dev", dev.path("project").to_str().unwrap(), "--reset"]).await.failed();
    assert_contains(&second, &["another `orbweave dev` is running"]);

    dev.write("sql/2.sql", "\n");
    assert_contains(&dev.get("/").await.text(), &["2.sql is empty"]);
    dev.write("sql/2.sql", "ALTER TABLE missing ADD author;");
    assert_contains(&dev.get("/").await.text(), &["2.sql failed", "no such table"]);
    dev.write("sql/2.sql", "ALTER TABLE notes ADD author DEFAULT 'ann';");
    assert_contains(&dev.sql("shop", "SELECT * FROM notes").await, &["tea", "ann"]);

    let state = dev.state_dir().await;
    dev.stop(Signal::KILL).await;
    dev.start();
    assert_contains(&dev.sql("shop", "SELECT * FROM notes").await, &["tea", "ann"]);
    assert!(!state.parent().unwrap().exists());
    let nodes =
        orbweave(&["--dir", dev.state_dir().await.to_str().unwrap(), "nodes", "-o", "json"]).await.ok();
    assert!(!nodes.contains("first"), "the flags of the first run still apply: {nodes}");
    dev.write("sql/2.sql", "ALTER TABLE notes ADD editor;");
    assert_contains(&dev.get("/").await.text(), &["has changed since it ran", "dev --reset"]);
    assert_eq!(dev.stop(Signal::TERM).await, Some(0));

    dev.start_with(&["--reset"]);
    assert_contains(&dev.sql("shop", "SELECT count(editor) + count(*) FROM notes").await, &["Integer(0)"]);
    dev.stop(Signal::TERM).await;

    // A service that the manifest no longer has would keep its route.
    dev.write("orbweave.yaml", format!("{}{DATABASE}", SERVICE.replace("name: shop", "name: till")));
    dev.start();
    dev.sql("till", "SELECT 1").await;
    let listed = orbweave(&["--dir", dev.state_dir().await.to_str().unwrap(), "get"]).await.ok();
    assert!(listed.contains("till") && !listed.contains("shop"), "{listed}");
    dev.stop(Signal::TERM).await;
}
