//! What a guest's statements can and cannot do, and migrations.

use crate::{Memory, Node, Sql, TABLE, TIMEOUT, fill};
use orbweave_sql::sqlite::{Error, Value};
use orbweave_sqlite::Migration;
use std::time::Duration;

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

async fn with_table() -> (Node, Sql) {
    let node = Node::with(&Memory::new(64 << 20, 0), |options| options.limits.result_bytes = 1 << 20);
    let sql = node.sql();
    sql.ok(TABLE).await;
    (node, sql)
}

#[tokio::test(flavor = "multi_thread")]
async fn values_and_counters_belong_to_the_connection() {
    let (node, sql) = with_table().await;
    let values = vec![
        Value::Null,
        Value::Integer(-1),
        Value::Real(0.5),
        Value::Text("é;".into()),
        Value::Blob(vec![]),
    ];
    let rows =
        sql.0.execute("SELECT ? AS a, ?, ?, ?, ?; -- end".into(), values.clone(), TIMEOUT).await.unwrap();
    assert_eq!((rows.columns[0].as_str(), rows.rows), ("a", vec![values]));
    let rows = sql.run(&fill(3, 1)).await.unwrap();
    assert_eq!((rows.changes, rows.last_insert_rowid), (3, 3));
    node.sql().ok("INSERT INTO t (id) VALUES (9)").await;
    assert_eq!(sql.number("SELECT changes() * 10 + last_insert_rowid()").await, 33);
    assert!(matches!(
        sql.run("INSERT OR FAIL INTO t (id) VALUES (8), (9)").await,
        Err(Error::Statement(1555, _))
    ));
    assert_eq!(sql.number("SELECT count(*) FROM t").await, 4);
    sql.ok("PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON; PRAGMA user_version = 7; ALTER TABLE t RENAME TO u;
        CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('a b'); ANALYZE;
        SAVEPOINT a; DELETE FROM u; ROLLBACK TO a; DELETE FROM u WHERE id = 9; RELEASE a").await;
    assert_eq!(node.sql().number("SELECT count(*) FROM u, f WHERE f MATCH 'b'").await, 3);
    assert_eq!(node.sql().number("PRAGMA user_version").await, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_cannot_leave_the_database_or_change_the_connection() {
    let (node, sql) = with_table().await;
    let path = node.directory.path().join("other").display().to_string();
    for statement in [
        &format!("ATTACH '{path}' AS other"),
        &format!("VACUUM INTO '{path}'"),
        &format!("SELECT load_extension('{path}')"),
        "PRAGMA writable_schema = ON",
        "PRAGMA Locking_Mode = EXCLUSIVE",
        "PRAGMA schema_version = 1",
        "PRAGMA foreign_keys = OFF",
        "PRAGMA hard_heap_limit = 1",
        "DELETE FROM sqlite_schema",
        "CREATE TEMP TABLE x (a)",
        "CREATE VIEW temp.x AS SELECT 1",
        "CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN SELECT 1; END",
        "SELECT ?",
        &"SELECT 1;".repeat(100_000),
    ] {
        assert!(matches!(sql.run(statement).await, Err(Error::Statement(..))), "{statement:.60}");
    }
    assert!(!std::fs::exists(path).unwrap());
    sql.assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_depth_and_results_are_limited() {
    let (_node, sql) = with_table().await;
    let code = async |statement: &str| match sql.run(statement).await {
        Err(Error::Statement(code, _)) => code,
        other => panic!("{statement:.60}: {other:?}"),
    };
    assert_eq!(code(&format!("{ENDLESS} SELECT i FROM n")).await, 18);
    assert_eq!(code("SELECT zeroblob(1e8)").await, 18);
    assert_eq!(code(&format!("{ENDLESS} SELECT hex(zeroblob(1e5)) || i AS x FROM n ORDER BY x")).await, 7);
    assert_eq!(code("SELECT trim(hex(zeroblob(1e6)), replace(hex(zeroblob(1e5)), 0, 1) || 0)").await, 1);
    let functions = r#"SELECT instr('aéb', 'b') = 3 AND replace('aba', 'a', 1) = '1b1' AND trim(NULL, 'a') IS NULL
        AND json_array(json_patch('{"a":1}', '{"b":2}')) = '[{"a":1,"b":2}]'"#;
    assert_eq!(sql.number(functions).await, 1);
    sql.ok("CREATE INDEX i ON t (rtrim(n, '0'))").await;
    let nested: String = (1..10_000).map(|i| format!(", v{i} AS (SELECT * FROM v{})", i - 1)).collect();
    code(&format!("WITH v0 AS (SELECT 1){nested} SELECT * FROM v9999")).await;
    let views: String = (1..3000).map(|i| format!("CREATE VIEW v{i} AS SELECT * FROM v{};", i - 1)).collect();
    sql.ok(&format!("BEGIN; CREATE VIEW v0 AS SELECT 1; {views} COMMIT")).await;
    assert_eq!(code("SELECT * FROM v2999").await, 7);
    let endless_insert =
        sql.run(&format!("{ENDLESS} INSERT INTO t (data) SELECT zeroblob(1e5) FROM n")).await;
    assert!(matches!(endless_insert, Err(Error::Full(_) | Error::Statement(7, _))), "{endless_insert:?}");
    assert_eq!(sql.number("SELECT count(*) FROM t").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_times_out_or_is_abandoned_leaves_nothing() {
    let (node, sql) = with_table().await;
    let (begin, endless) =
        ("BEGIN; INSERT INTO t DEFAULT VALUES", format!("{ENDLESS} SELECT count(*) FROM n"));
    sql.ok(begin).await;
    assert!(matches!(
        Sql(sql.0.clone(), Duration::from_millis(30)).run(&endless).await,
        Err(Error::NotApplied(_))
    ));
    assert!(matches!(sql.run("INSERT INTO t DEFAULT VALUES").await, Err(Error::NotApplied(_))));
    sql.ok(&format!("ROLLBACK; {begin}")).await;
    assert!(tokio::time::timeout(Duration::from_millis(30), sql.run(&endless)).await.is_err());
    assert!(matches!(sql.run("COMMIT").await, Err(Error::NotApplied(_))));
    sql.ok(begin).await;
    sql.0.abandon_transaction();
    node.sql().ok(begin).await;
    sql.ok("INSERT INTO t DEFAULT VALUES").await;
    assert_eq!(sql.number("SELECT count(*) FROM t").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_blocks_other_nodes_for_a_limited_time() {
    let memory = Memory::new(64 << 20, 0);
    let slow = Node::with(&memory, |options| options.limits.blocking_time = Duration::from_millis(200));
    let sql = slow.sql();
    sql.ok(&format!("{TABLE}; BEGIN; INSERT INTO t (id) VALUES (1)")).await;
    Node::start(&memory).sql().ok("INSERT INTO t (id) VALUES (2)").await;
    assert!(matches!(sql.run("COMMIT").await, Err(Error::NotApplied(_))));
    assert_eq!(sql.number("SELECT sum(id) FROM t").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn migrations_run_once_in_order_and_all_or_nothing() {
    let memory = Memory::new(64 << 20, 0);
    let nodes = [(); 3].map(|()| Node::start(&memory));
    let migrate = async |node: &Node, scripts: &[&str]| {
        let named =
            (1..).zip(scripts).map(|(n, sql)| Migration { name: format!("{n}.sql"), sql: sql.to_string() });
        node.database.migrate(named.collect(), TIMEOUT).await.map_err(|error| error.to_string())
    };
    let first = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);";
    let second = "INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)";
    let counts =
        futures::future::join_all(nodes.iter().map(async |node| migrate(node, &[first, second]).await)).await;
    assert_eq!(counts.into_iter().map(Result::unwrap).sum::<usize>(), 2);
    for bad in ["SELECT * FROM nothing", "COMMIT", "PRAGMA foreign_keys = OFF; DELETE FROM p"] {
        let error = migrate(&nodes[0], &[first, second, "CREATE TABLE x (a)", bad]).await.unwrap_err();
        assert!(error.contains("migration 4.sql failed"), "{error}");
        assert!(nodes[0].sql().run("SELECT * FROM x").await.is_err());
    }
    let error =
        migrate(&nodes[0], &[first, second, "SELECT 1; -- é\n\n/* a\n*/ SELECT\nx;"]).await.unwrap_err();
    assert!(error.contains("migration 3.sql failed at line 4: no such column"), "{error}");
    assert!(migrate(&nodes[0], &[first, "SELECT 1"]).await.unwrap_err().contains("2.sql has changed"));
    assert_eq!(migrate(&nodes[0], &[first]).await, Ok(0));
    let rebuild = "PRAGMA foreign_keys=OFF; CREATE TABLE q (id INTEGER PRIMARY KEY, x);
        INSERT INTO q SELECT id, 0 FROM p; DROP TABLE p; ALTER TABLE q RENAME TO p; PRAGMA foreign_keys=ON;";
    assert_eq!(migrate(&nodes[1], &[first, second, rebuild]).await, Ok(1));
    assert_eq!(nodes[2].sql().number("SELECT count(x) FROM c, p").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_disables_foreign_keys_in_any_spelling_or_fails() {
    for (pragma, is_valid) in [
        ("main.foreign_keys = OFF", true),
        ("foreign_keys =\t0", true),
        ("foreign_keys =\n'No'", true),
        ("`Foreign_Keys` /* a */ (false)", true),
        ("foreign_keys = of", false),
    ] {
        let node = Node::start(&Memory::new(64 << 20, 0));
        let sql = node.sql();
        sql.ok("CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
            INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)")
            .await;
        let rebuild = format!(
            "PRAGMA {pragma}; CREATE TABLE q (id INTEGER PRIMARY KEY);
            INSERT INTO q SELECT id FROM p; DROP TABLE p; ALTER TABLE q RENAME TO p"
        );
        let result =
            node.database.migrate(vec![Migration { name: "1.sql".into(), sql: rebuild }], TIMEOUT).await;
        assert_eq!(sql.number("SELECT count(*) FROM c").await, 1, "{pragma}");
        assert_eq!(result.is_ok(), is_valid, "{pragma}: {result:?}");
        sql.ok("DELETE FROM p").await;
        assert_eq!(sql.number("SELECT count(*) FROM c").await, 0, "{pragma}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mathematical_functions_have_the_results_of_sqlites_own() {
    let (_node, sql) = with_table().await;
    for (call, expected) in [
        ("floor(-1.5)", Value::Real(-2.0)),
        ("ceil(7)", Value::Integer(7)),
        ("floor('8')", Value::Integer(8)),
        ("sqrt(' 6.25')", Value::Real(2.5)),
        ("sqrt(-1)", Value::Null),
        ("ln(0)", Value::Null),
        ("log(100)", Value::Real(2.0)),
        ("log(2, 8)", Value::Real(3.0)),
        ("pow(NULL, 0)", Value::Null),
        ("exp('inf')", Value::Null),
        ("mod(7, 4)", Value::Real(3.0)),
    ] {
        assert_eq!(sql.run(&format!("SELECT {call}")).await.unwrap().rows, [[expected]], "{call}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_names_its_cause_and_a_remedy() {
    let (_node, sql) = with_table().await;
    for (statement, expected) in [
        ("PRAGMA foreign_keys=OFF", "store import"),
        ("PRAGMA Writable_Schema = ON", "PRAGMA writable_schema is not allowed"),
        ("PRAGMA page_size = 512", "PRAGMA page_size can only be read"),
        ("VACUUM", "store export"),
        ("CREATE TEMP TABLE x (a)", "temporary tables"),
        ("SELECT * FROM pragma_table_info(CAST(x'ff' AS TEXT))", "not UTF-8"),
        ("SELECT * FROM absent", "no such table"),
    ] {
        let error = sql.run(statement).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{statement}: {error}");
    }
    sql.ok("PRAGMA optimize; PRAGMA optimize = 0x10002").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_functions_keep_text_that_is_not_utf8() {
    let (_node, sql) = with_table().await;
    let query = "SELECT hex(x), typeof(x) FROM (SELECT replace(CAST(x'ff61' AS TEXT), 'a', 'b') AS x)";
    assert_eq!(sql.run(query).await.unwrap().rows, [["FF62", "text"].map(|text| Value::Text(text.into()))]);
}
