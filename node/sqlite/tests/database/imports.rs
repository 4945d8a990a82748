//! Imports of hostile files, and into damaged databases.

use crate::{Memory, Node, TABLE, TIMEOUT, fill, until};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::{FileError, FileOrigin, is_empty};
use rusqlite::functions::FunctionFlags;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

fn file_with(node: &Node, name: &str, script: &str) -> PathBuf {
    let path = node.directory.path().join(name);
    let file = rusqlite::Connection::open(&path).unwrap();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    file.create_scalar_function("sqrt", 1, flags, |call| Ok(call.get::<f64>(0)?.sqrt())).unwrap();
    file.execute_batch(script).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schema_of_an_imported_file_runs_within_a_guests_limits() {
    let node = Node::with(&Memory::new(64 << 20, 0), |options| options.limits.memory_bytes = 6 << 20);
    let import = async |name: &str, expression: &str| {
        let script =
            format!("CREATE TABLE w (n); CREATE INDEX i ON w ({expression}); INSERT INTO w VALUES (1000000)");
        node.database.import(file_with(&node, name, &script), TIMEOUT).await
    };
    let many = format!("length(max({}))", ["hex(zeroblob(n))"; 8].join(", "));
    for (name, expression, expected) in [
        ("value", "length(hex(zeroblob(3 * n)))", "over 4 MiB"),
        ("memory", &many, "over 6 MiB"),
        ("time", "length(trim(hex(zeroblob(n / 10)), hex(zeroblob(n / 100))))", "too long"),
    ] {
        let error = import(name, expression).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
    import("math", "sqrt(n)").await.unwrap();
    node.sql().assert_intact().await;
    let large = format!(
        "{TABLE}; CREATE INDEX i ON t (data); {}; PRAGMA default_cache_size = 100000",
        fill(8000, 900)
    );
    node.database.import(file_with(&node, "large", &large), TIMEOUT).await.unwrap();
}

async fn export_and_import(node: &Node) -> Result<(), FileError> {
    let path = node.directory.path().join("export");
    node.database.export(path.clone(), TIMEOUT).await?;
    node.database.import(path, TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_can_be_imported_although_its_search_indexes_are_outdated() {
    let node = Node::start(&Memory::new(64 << 20, 0));
    let sql = node.sql();
    sql.ok("CREATE TABLE d (id INTEGER PRIMARY KEY, t); CREATE TABLE gone (t);
        CREATE VIRTUAL TABLE stale USING fts4(t, content='d'); INSERT INTO d VALUES (1, 'hello');
        CREATE VIRTUAL TABLE orphan USING fts4(t, content='gone'); DROP TABLE gone;
        CREATE VIRTUAL TABLE good USING fts5(t); INSERT INTO good VALUES ('a b');
        CREATE VIRTUAL TABLE r USING rtree(id, low, high); INSERT INTO r VALUES (7, 1, 2)")
        .await;
    export_and_import(&node).await.unwrap();
    assert_eq!(sql.number("SELECT r.id FROM d, r, good WHERE good MATCH 'b' AND low < 1.5").await, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_can_be_imported_although_a_generated_column_fails_for_a_row() {
    for expression in ["doc ->> 'k'", "strftime('%Y', '2020-01-01', 'localtime')"] {
        let node = Node::start(&Memory::new(64 << 20, 0));
        let sql = node.sql();
        sql.ok(&format!(
            "CREATE TABLE t (doc TEXT); INSERT INTO t VALUES ('{{}}'), (''); ALTER TABLE t ADD k TEXT AS ({expression})"
        ))
        .await;
        export_and_import(&node).await.unwrap();
        assert_eq!(sql.number("SELECT count(doc) FROM t").await, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_restore_takes_a_file_whose_index_differs_from_its_table() {
    let node = Node::start(&Memory::new(64 << 20, 0));
    // The new column turns the quoted text into its name.
    let script = r#"CREATE TABLE t (a); CREATE INDEX i ON t (a) WHERE a = "b"; INSERT INTO t VALUES ('b');
        ALTER TABLE t ADD b"#;
    let file = file_with(&node, "in", script);
    let refused = node.database.replace(&file, FileOrigin::User, TIMEOUT).await;
    assert!(
        matches!(&refused, Err(FileError::Invalid(problem)) if problem.contains("index i")),
        "{refused:?}"
    );
    node.database.replace(&file, FileOrigin::Restore, TIMEOUT).await.unwrap();
    assert_eq!(node.sql().number("SELECT count(a) FROM t").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_export_of_a_full_database_can_be_imported() {
    // The store has room for both versions, which a real one allows during an import.
    let node = Node::with(&Memory::new(64 << 20, 0), |options| options.limits.database_bytes = 256 << 10);
    let sql = node.sql();
    sql.ok(TABLE).await;
    while sql.run(&fill(1, 4000)).await.is_ok() {}
    let rows = sql.number("SELECT count(*) FROM t").await;
    export_and_import(&node).await.unwrap();
    assert!(rows > 50 && sql.number("SELECT count(*) FROM t").await == rows);
}

fn with_short_log(memory: &Arc<Memory>) -> Node {
    Node::with(memory, |options| {
        (options.limits.log_bytes, options.limits.database_bytes) = (128 << 10, 32 << 20)
    })
}

/// Returns two nodes of a database that has lost a chunk and has a full log, and a file of ten rows.
async fn damaged_database(memory: &Arc<Memory>) -> (Node, Node, PathBuf) {
    let (writer, node) = (with_short_log(memory), with_short_log(memory));
    let file = file_with(&node, "in", &format!("{TABLE}; {}", fill(10, 3000)));
    writer.database.import(file.clone(), TIMEOUT).await.unwrap();
    let sql = writer.sql();
    sql.ok(&format!("BEGIN; {}", fill(60, 3000))).await;
    // Only the chunk is that large. The writer's cache loses it too, before compaction can start.
    memory.values.lock().unwrap().map.retain(|_, value| value.len() < 20_000);
    memory.holds_swaps.store(true, SeqCst);
    let lose_cache = async {
        until(async || memory.values.lock().unwrap().map.values().map(Vec::len).sum::<usize>() > 128 << 10)
            .await;
        std::fs::write(writer.directory.path().join("pages"), "").unwrap();
        memory.holds_swaps.store(false, SeqCst);
    };
    tokio::join!(sql.ok("COMMIT"), lose_cache);
    assert!(node.database.usage(TIMEOUT).await.unwrap().log_bytes >= 128 << 10);
    let refused = node.database.import(file.clone(), TIMEOUT).await;
    assert!(matches!(refused, Err(FileError::Database(Error::NotApplied(_)))), "{refused:?}");
    (writer, node, file)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_fails_after_emptying_a_damaged_database_reports_that() {
    let (_writer, node, small) = damaged_database(&Memory::new(4 << 20, 0)).await;
    let too_large = file_with(&node, "large", &format!("{TABLE}; {}", fill(2000, 3000)));
    let failed = node.database.replace(&too_large, FileOrigin::User, TIMEOUT).await;
    assert!(
        matches!(&failed, Err(FileError::Database(Error::Indeterminate(reason))) if reason.contains("was emptied")),
        "{failed:?}"
    );
    until(async || node.database.replace(&small, FileOrigin::User, TIMEOUT).await.is_ok()).await;
    assert_eq!(node.sql().number("SELECT count(*) FROM t").await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_whose_log_cannot_be_compacted_can_be_replaced() {
    let memory = Memory::new(64 << 20, 0);
    let (writer, node, file) = damaged_database(&memory).await;
    let bad = node.directory.path().join("bad");
    std::fs::write(&bad, [1; 5000]).unwrap();
    assert!(matches!(
        node.database.replace(&bad, FileOrigin::User, TIMEOUT).await,
        Err(FileError::Invalid(_))
    ));
    assert!(node.database.find_lost_key(TIMEOUT).await.unwrap().is_some());
    node.database.replace(&file, FileOrigin::User, TIMEOUT).await.unwrap();
    assert_eq!(writer.sql().number("SELECT count(*) FROM t").await, 10);
    with_short_log(&memory).sql().assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_into_an_empty_database_keeps_a_transaction_that_commits_first() {
    let memory = Memory::new(64 << 20, 0);
    let (writer, node) = (Node::start(&memory), Node::start(&memory));
    let (file, sql) = (file_with(&node, "in", &format!("{TABLE}; {}", fill(10, 3000))), writer.sql());
    sql.ok(&format!("BEGIN; {TABLE}; {}", fill(3, 10))).await;
    assert!(is_empty(node.database.usage(TIMEOUT).await.unwrap().database_bytes));
    let commit_once_the_import_waits = async {
        until(async || memory.values.lock().unwrap().map.contains_key("queue")).await;
        sql.ok("COMMIT").await;
    };
    let (refused, ()) = tokio::join!(
        node.database.import_if_empty(&file, FileOrigin::User, TIMEOUT),
        commit_once_the_import_waits
    );
    assert!(matches!(refused, Err(FileError::NotEmpty)), "{refused:?}");
    assert_eq!(node.sql().number("SELECT count(*) FROM t").await, 3);

    let empty = Node::start(&Memory::new(64 << 20, 0));
    empty.database.import_if_empty(&file, FileOrigin::User, TIMEOUT).await.unwrap();
    assert_eq!(empty.sql().number("SELECT count(*) FROM t").await, 10);
}
