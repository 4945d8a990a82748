//! Tests of `orbweave sql`, and of the `store` and `backup` commands on SQLite databases.

mod access;
mod files;
mod recovery;

use crate::conversion::assert_contains;
use crate::support::{CommandOutput, Fleet, Node, acquire_permit, component_path, manifest, secs, wait_for};
use orbweave_data::archive::{Record, Writer};
use orbweave_requires::requires;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

const ENDLESS_QUERY: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";

fn service(name: &str, uses: &str) -> String {
    manifest(name, "run-sql", &format!("uses: {{ {uses} }}\nroute: {{ host: {name}.mesh }}\n"))
}

/// Deploys a service whose component imports both databases and key-value stores, and uses neither.
async fn deploy_with_stores(node: &Node, name: &str, uses: &str) {
    const COMPONENT: &str = r#"(component
        (import "wasi:keyvalue/store@0.2.0-draft" (instance))
        (import "fermyon:spin/sqlite@2.0.0" (instance))
        (core module $m (func (export "f")))
        (core instance $i (instantiate $m))
        (func (export "f") (canon lift (core func $i "f"))))"#;
    let file = node.dir.path().join("both.wasm");
    std::fs::write(&file, wat::parse_str(COMPONENT).unwrap()).unwrap();
    let text = manifest(name, "run-sql", &format!("uses: {{ {uses}, keyvalue: {{ default: mesh }} }}"));
    node.deploy(&text.replace(component_path("run-sql").to_str().unwrap(), file.to_str().unwrap())).await;
}

/// Returns the rows of the last statement.
async fn rows(node: &Node, database: &str, statements: &str) -> Value {
    let output = node.run(&["sql", database, statements, "-o", "json"]).await.ok();
    serde_json::from_str::<Value>(output.lines().last().unwrap()).unwrap()["rows"].take()
}

/// Returns a statement that fills a new table with incompressible rows of 1,000 bytes.
fn fill(table: &str, count: u32) -> String {
    format!(
        "CREATE TABLE {table} AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) \
         SELECT i, randomblob(1000) AS noise FROM n;"
    )
}

async fn python(script: &str, arguments: &[&str]) -> String {
    let mut command = Command::new("python3");
    let output = command.arg("-c").arg(script).args(arguments).kill_on_drop(true).output();
    into_text(tokio::time::timeout(secs(120), output).await.unwrap().unwrap()).ok()
}

fn into_text(output: std::process::Output) -> CommandOutput {
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    CommandOutput { code: output.status.code(), stdout, stderr }
}

/// Writes a backup file of one key-value store.
fn write_backup(path: &Path, store: &str, keys: &BTreeMap<String, Vec<u8>>) {
    let mut file = std::fs::File::create(path).unwrap();
    let mut writer = Writer::new(&mut file).unwrap();
    let head = [Record::Header { created_ms: 1, workload_name: "till".into() }, Record::Store(store.into())];
    let entries = keys.iter().map(|(key, value)| Record::Entry(key.clone(), value.clone()));
    head.into_iter().chain(entries).chain([Record::End]).for_each(|record| writer.write(&record).unwrap());
}

/// Reads a program's output up to the line that contains `expected`.
async fn wait_for_line(output: &mut (impl AsyncBufRead + Unpin), expected: &str) {
    let mut text = String::new();
    while !text.contains(expected) {
        let length = tokio::time::timeout(secs(60), output.read_line(&mut text)).await;
        assert!(matches!(length, Ok(Ok(1..))), "{expected:?} is missing from {text:?}");
    }
}

/// `orbweave sql`, with a pipe that stays open.
struct Piped(Child);

impl Piped {
    fn start(node: &Node, database: &str, flags: &[&str]) -> Self {
        let mut command = Command::new(&node.program);
        command.arg("--dir").arg(node.dir.path()).args(["sql", database, "-o", "json"]).args(flags);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self(command.kill_on_drop(true).spawn().unwrap())
    }

    async fn send(&mut self, text: &str) {
        self.0.stdin.as_mut().unwrap().write_all(format!("{text};\n").as_bytes()).await.unwrap();
    }

    /// Sends statements, of which only the first may finish, and returns its result.
    async fn run(&mut self, statements: &str) -> Value {
        self.send(statements).await;
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        let line = tokio::time::timeout(secs(60), lines.next_line()).await.unwrap().unwrap();
        serde_json::from_str(&line.expect(statements)).unwrap()
    }

    async fn finish(self) -> CommandOutput {
        into_text(tokio::time::timeout(secs(60), self.0.wait_with_output()).await.unwrap().unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_prints_its_results_and_stops_at_its_first_error() {
    let _permit = acquire_permit().await;
    let fleet = Fleet::create("a", &[]).await;
    let node = &fleet["a"];
    let uses = "sqlite: { default: mesh, small: { mesh: 4Mi }, orders: { shared: orders } }";
    deploy_with_stores(node, "shop", uses).await;
    let sql = async |statements: &str| node.run(&["sql", "shop/default", statements]).await;

    let created =
        sql("CREATE TABLE t (a UNIQUE, b); INSERT INTO t VALUES (1, 'x;y'), (2.5, NULL); SELECT * FROM t")
            .await;
    assert_eq!((&*created.stdout, &*created.stderr), ("a    b\n1    x;y\n2.5  NULL\n", "2 rows changed\n"));
    let values = "SELECT 9223372036854775807, 1.0, -9e999, x'00ff', NULL, char(27)";
    assert_eq!(
        rows(node, "shop/sqlite:default", values).await,
        json!([[i64::MAX, 1.0, { "real": "-Inf" }, { "hex": "00ff" }, null, "\u{1b}"]])
    );
    assert!(!sql(values).await.ok().contains('\u{1b}'));
    assert_eq!(rows(node, "shared:orders", "CREATE TABLE o (a); SELECT count(*) FROM o").await, json!([[0]]));
    assert_contains(
        &node.run(&["sql", "shop", "SELECT 1"]).await.failed(),
        &["several databases", "shop/sqlite:small"],
    );
    assert_contains(
        &node.run(&["sql", "shop/other", "SELECT 1"]).await.failed(),
        &["there is no store shop/other"],
    );

    let script = fleet.mesh.root.path().join("script.sql");
    let text = "INSERT INTO t (a) VALUES (3);\nBEGIN;\nINSERT INTO t (a) VALUES (4);\n\n-- A duplicate.\n\
                INSERT INTO t (a) VALUES (1);\nCOMMIT;\nINSERT INTO t (a) VALUES (5);";
    std::fs::write(&script, text).unwrap();
    let error = node.run(&["sql", "shop/default", "-f", script.to_str().unwrap()]).await.failed();
    assert_contains(&error, &["not applied: statement 4 (line 6): UNIQUE", "rolled back"]);
    assert_contains(&sql("BEGIN; DELETE FROM t").await.failed(), &["not applied", "COMMIT"]);
    for writes in [
        "DELETE FROM t",
        "WITH x AS (SELECT 1) DELETE FROM t",
        "PRAGMA user_version = 1",
        "BEGIN; DROP TABLE t",
    ] {
        let error = node.run(&["sql", "shop/default", writes, "--read-only"]).await.failed();
        assert_contains(&error, &["the connection is read-only", "omit --read-only"]);
    }
    assert_eq!(rows(node, "shop/default", "SELECT a FROM t").await, json!([[1], [2.5], [3]]));

    let slow = node.run(&["sql", "shop/default", ENDLESS_QUERY, "--timeout", "100ms"]).await.failed();
    assert_contains(&slow, &["not applied", "did not finish in time"]);
    assert_contains(&sql("SELECT zeroblob(4e6) FROM t, t").await.failed(), &["add a LIMIT"]);
    let too_large = node.run(&["sql", "shop/small", &fill("a", 1_200)]).await.failed();
    assert_contains(&too_large, &["a transaction can change at most 1024 KiB", "For a larger index"]);
    let full =
        node.run(&["sql", "shop/small", &["a", "b", "c", "d"].map(|name| fill(name, 600)).concat()]).await;
    assert_contains(&full.failed(), &["not applied: statement 4", "raise its size"]);

    // A reader that leaves does not cut a script short.
    let mut piped = Piped::start(node, "shop/default", &[]);
    drop(piped.0.stdout.take());
    let padding = "x".repeat(1_000);
    piped
        .send(&format!("BEGIN; {} COMMIT", format!("INSERT INTO t (b) VALUES ('{padding}');").repeat(600)))
        .await;
    piped.finish().await.ok();
    assert_eq!(rows(node, "shop/default", "SELECT count(*) FROM t").await, json!([[603]]));

    let listing = node.run(&["store", "ls"]).await.ok();
    let small = listing.lines().find(|line| line.contains("sqlite:small")).unwrap();
    assert_contains(
        &small.split_whitespace().collect::<Vec<_>>().join(" "),
        &["sqlite - 1.7 MiB 90 % of 1.9 MiB"],
    );
    assert_contains(&node.run(&["describe", "shop"]).await.ok(), &["90 % of 1.9 MiB"]);
    for line in ["store keys shop/small", "store get shop/sqlite:default head", "store keys shared:orders"] {
        assert_contains(&node.run_line(line).await.failed(), &["it is an SQLite database", "orbweave sql"]);
    }
    node.run_line("store keys shop").await.ok();
    let deletion =
        node.client.post::<()>("/v1/store-data/shop/deletions?store=sqlite:default", &["head"]).await;
    assert_contains(&deletion.unwrap_err().to_string(), &["it is an SQLite database"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_ends_with_its_client_or_its_node_and_says_what_was_applied() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    let node = &fleet["a"];
    node.deploy(&service("shop", "sqlite: { default: mesh }")).await;
    node.run(&["sql", "shop", "CREATE TABLE t (a)"]).await.ok();

    // Either transaction would block the next writer for ten seconds if it stayed open.
    for last in ["SELECT 1".to_owned(), format!("SELECT 1; {ENDLESS_QUERY}")] {
        let mut client = Piped::start(node, "shop", &[]);
        client.run("BEGIN").await;
        assert_eq!(client.run("INSERT INTO t VALUES ('abandoned')").await["inTransaction"], true);
        assert_eq!(client.run("SELECT count(*) FROM t WHERE a <> 'next'").await["rows"], json!([[1]]));
        client.run(&last).await;
        client.0.kill().await.unwrap();
        node.run(&["sql", "shop", "INSERT INTO t VALUES ('next')", "--timeout", "8s"]).await.ok();
    }
    assert_eq!(rows(node, "shop", "SELECT a FROM t").await, json!([["next"], ["next"]]));

    let mut clients: Vec<Piped> = Vec::new();
    for flags in [&["--read-only"][..], &[], &[], &[], &[], &[], &[], &[]] {
        clients.push(Piped::start(node, "shop", flags));
        clients.last_mut().unwrap().run("SELECT 1").await;
    }
    assert_contains(&node.run(&["sql", "shop", "SELECT 1"]).await.failed(), &["already serves 8"]);
    clients.truncate(3);
    wait_for("a connection is free", secs(30), async || {
        node.run(&["sql", "shop", ""]).await.code.filter(|code| *code == 0)
    })
    .await;

    for client in &mut clients[..2] {
        client.run(&format!("SELECT 1; {ENDLESS_QUERY}")).await;
    }
    clients[2].run("BEGIN").await;
    let idle_input = clients[2].0.stdin.take();
    fleet.down("a").await;
    let [reader, writer, idle] = clients.try_into().ok().unwrap();
    assert_contains(&reader.finish().await.failed(), &["the node is stopping"]);
    assert_contains(&idle.finish().await.failed(), &["the node is stopping", "rolled back"]);
    let writer = writer.finish().await;
    assert!(writer.code == Some(3) && writer.stderr.contains("indeterminate: statement 3"), "{writer:?}");
    drop(idle_input);
}

/// Types each line after the text in front of its `|` has appeared, and prints what the terminal showed.
const TERMINAL: &str = r#"
import os, pty, sys
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[1], [sys.argv[1], "--dir", sys.argv[2], "sql", "shop"])
for step in sys.argv[3:]:
    awaited, typed = step.encode().split(b"|")
    shown = b""
    while awaited not in shown:
        shown += os.read(terminal, 4096)
    print(shown.decode(), end="")
    os.write(terminal, typed)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"#;

#[requires("python3")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shell_continues_after_errors_and_interruptions() {
    let _permit = acquire_permit().await;
    let fleet = Fleet::create("a", &[]).await;
    let node = &fleet["a"];
    node.deploy(&service("shop", "sqlite: { default: mesh }")).await;
    let endless = format!("sql> |SELECT 6 * 7; {ENDLESS_QUERY};\n");
    let steps = [
        node.program.to_str().unwrap(),
        node.dir.path().to_str().unwrap(),
        "sql> |CREATE TABLE notes\n",
        "...> |(text);\n",
        "sql> |BEGIN;\n",
        "sql*> |INSERT INTO notes VALUES ('kept');\n",
        "sql*> |SELEC;\n",
        "sql*> |COMMIT;\n",
        "sql> |DELETE FROM notes\n",
        "...> |\u{3}",
        &endless,
        "42|\u{3}",
        "sql> |.tables\n",
        "sql> |BEGIN; DELETE FROM notes;\n",
        "sql*> |.quit\n",
        "the open transaction was rolled back|",
    ];
    assert_contains(&python(TERMINAL, &steps).await, &["syntax error", "interrupted", "notes  table"]);
    assert_eq!(rows(node, "shop", "SELECT text FROM notes").await, json!([["kept"]]));
}
