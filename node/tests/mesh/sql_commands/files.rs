//! Exports, imports and backups of databases.

use super::{
    Piped, assert_contains, deploy_with_stores, fill, python, rows, service, wait_for_line, write_backup,
};
use crate::support::{Fleet, Node, acquire_permit, http_put, secs, wait_for};
use futures::StreamExt;
use orbweave_requires::requires;
use serde_json::{Value, json};
use std::cell::Cell;
use std::process::Stdio;
use tokio::io::BufReader;
use tokio::process::Command;

/// Runs a script on a file with Python's SQLite, and prints the first row of a query.
const PLAIN_SQLITE: &str = "
import os, sqlite3, sys
file = sqlite3.connect(sys.argv[1])
file.executescript(sys.argv[2])
print(*file.execute(sys.argv[3]).fetchone(), end='', flush=True)
os._exit(0) if 'keep the log' in sys.argv[2] else file.close()
";

#[requires("python3")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_sqlite_opens_an_export_and_makes_files_to_import() {
    let _permit = acquire_permit().await;
    let fleet = Fleet::create("a", &[]).await;
    let (node, root) = (&fleet["a"], fleet.mesh.root.path().display());
    let run = async |line: &str| node.run_line(&line.replace('%', &format!("{root}/"))).await;
    let plain = async |file: &str, script: &str, query: &str| {
        python(PLAIN_SQLITE, &[&format!("{root}/{file}"), script, query]).await
    };
    node.deploy(&service("shop", "sqlite: { default: { mesh: 8Mi } }")).await;
    deploy_with_stores(node, "both", "sqlite: { default: mesh }").await;

    run("store export shop %empty.db").await.ok();
    node.run(&["sql", "shop", &fill("t", 500)]).await.ok();
    assert_contains(&run("store export shop %shop.db").await.ok(), &["shop/sqlite:default: SQLite database"]);
    assert_eq!(
        plain("shop.db", "", "SELECT *, (SELECT count(*) FROM t) FROM pragma_integrity_check").await,
        "ok 500"
    );

    let script = "PRAGMA page_size = 1024; PRAGMA journal_mode = WAL; CREATE TABLE u AS SELECT 'plain' AS a;";
    plain("own.db", &format!("{script} -- keep the log"), "SELECT 1").await;
    assert_contains(
        &run("store import shop %own.db --replace").await.failed(),
        &["is in use", "VACUUM INTO"],
    );
    assert_contains(&run("store export shop %own.db").await.failed(), &["is in use"]);
    plain("own.db", "", "SELECT * FROM u").await;
    assert_contains(&run("store export shop %own.db").await.failed(), &["exists and is not a backup"]);
    std::fs::copy(format!("{root}/empty.db"), format!("{root}/again.db")).unwrap();
    run("store export shop %again.db").await.ok();
    run("store export shop %again.db").await.ok();
    assert_contains(&run("store import shop %own.db").await.failed(), &["not empty", "--replace"]);

    let exported = std::fs::read(format!("{root}/shop.db")).unwrap();
    for (bytes, refusal) in [
        (&exported[..100_000], "not an intact SQLite database"),
        (&[], "truncated"),
        (b"CREATE TABLE u (a);\n", "orbweave sql shop -f"),
    ] {
        std::fs::write(format!("{root}/cut.db"), bytes).unwrap();
        assert_contains(&run("store import shop %cut.db --replace").await.failed(), &[refusal]);
    }
    plain("large.db", &fill("t", 5_000), "SELECT 1").await;
    assert_contains(
        &run("store import shop %large.db --replace").await.failed(),
        &["can hold 3.9 MiB", "{ mesh: 10Mi }"],
    );
    assert_eq!(rows(node, "shop", "SELECT count(*) FROM t").await, json!([[500]]));

    run("store import shop %own.db --replace").await.ok();
    let response = http_put(node.ingress(), "shop.mesh", "/", b"SELECT a FROM u".into()).await.unwrap();
    assert_eq!(response.text().trim(), "plain");
    let caches = std::fs::read_dir(node.dir.path().join("databases/cache")).unwrap();
    for cache in caches {
        assert_eq!(std::fs::read_dir(cache.unwrap().path()).unwrap().count(), 1, "a temporary file remains");
    }

    // Beside other stores, a database is a section of the backup file.
    run("store import both/default %shop.db").await.ok();
    run("store export both %both.backup").await.ok();
    run("store import both %empty.db --replace").await.ok();
    assert_eq!(rows(node, "both", "SELECT count(*) FROM sqlite_schema").await, json!([[0]]));
    for (target, flags) in [("both", ""), ("shop", "--replace")] {
        run(&format!("store import {target} %both.backup {flags}")).await.ok();
        assert_eq!(rows(node, target, "SELECT count(*) FROM t").await, json!([[500]]));
    }

    // A database that the manifest no longer names can still be read.
    deploy_with_stores(node, "both", "sqlite: { other: mesh }").await;
    assert_eq!(rows(node, "both/default", "SELECT count(*) FROM t").await, json!([[500]]));
    assert_contains(&node.run(&["sql", "both/default", "DELETE FROM t"]).await.failed(), &["read-only"]);
    run("store export both/sqlite:default %old.db").await.ok();

    // A size that is too small for the file is refused.
    let resize = async |command: &str, name: &str, database: &str| {
        std::fs::write(
            format!("{root}/size.yaml"),
            service(name, &format!("sqlite: {{ default: {{ {database} }} }}")),
        )
        .unwrap();
        run(&format!("{command} -f %size.yaml")).await
    };
    resize("deploy", "user", "shared: notes, mesh: 8Mi").await.ok();
    for database in ["shop", "shared:notes"] {
        node.run(&["sql", database, &(fill("a", 1_100) + &fill("b", 1_100))]).await.ok();
    }
    for (command, code) in [("plan", 255), ("deploy", 1)] {
        for (name, database) in [("shop", "mesh: 4Mi"), ("user", "shared: notes, mesh: 4Mi")] {
            let refusal = resize(command, name, database).await;
            assert_eq!(refusal.code, Some(code), "{refusal:?}");
            assert_contains(&refusal.stderr, &["would limit it to 1.9 MiB", "specify at least"]);
        }
    }
    resize("deploy", "shop", "mesh: 7Mi").await.ok();

    let uses = "postgres: { default: { url: 'postgres://127.0.0.1:9/shop', secret: login } }";
    let component = r#"(component (import "fermyon:spin/postgres@2.0.0" (instance))
        (core module $m (func (export "f"))) (core instance $i (instantiate $m))
        (func (export "f") (canon lift (core func $i "f"))))"#;
    std::fs::write(format!("{root}/pg.wasm"), wat::parse_str(component).unwrap()).unwrap();
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: pg }";
    let spec = format!("{head}\nspec: {{ component: pg.wasm, version: '1', uses: {{ {uses} }} }}");
    std::fs::write(format!("{root}/pg.yaml"), spec).unwrap();
    let deployed = run("deploy -f %pg.yaml").await;
    assert_contains(&deployed.stderr, &["`uses.postgres.default` cannot log in", "secret set login"]);
    deployed.ok();
    assert_contains(&node.run(&["sql", "pg", "SELECT 1"]).await.failed(), &["PostgreSQL server", "psql"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_runs_or_records_the_migrations_that_its_file_lacks() {
    const APPLIED: &str = "SELECT group_concat(name ORDER BY position) FROM _orbweave_migrations";
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    let (node, root) = (&fleet["a"], fleet.mesh.root.path().display().to_string());
    let run = async |line: &str| node.run_line(&line.replace('%', &format!("{root}/"))).await;
    let deploy_with = async |migration: &str, sql: &str| {
        std::fs::write(format!("{root}/{migration}"), sql).unwrap();
        let database = format!("shared: orders, mesh: 8Mi, migrations: {root}");
        node.deploy(&service("shop", &format!("sqlite: {{ default: {{ {database} }} }}"))).await;
    };
    let export_after = async |statements: &str, file: &str| {
        node.run(&["sql", "shared:orders", statements]).await.ok();
        run(&format!("store export shared:orders %{file}")).await.ok();
    };
    deploy_with("1.sql", "CREATE TABLE t (a)").await;
    export_after(&(fill("a", 1_200) + &fill("b", 1_200) + "INSERT INTO t VALUES ('old')"), "old.db").await;
    deploy_with("2.sql", "ALTER TABLE t ADD b DEFAULT 2").await;
    export_after("DROP TABLE a; UPDATE _orbweave_migrations SET checksum = 'other'", "other.db").await;
    export_after("DROP TABLE _orbweave_migrations; UPDATE t SET a = 'plain'", "plain.db").await;
    let import = async |flags: &str| run(&format!("store import shared:orders --replace {flags}")).await;

    assert_contains(
        &import("%old.db").await.failed(),
        &["not applied", "migrations: 2.sql", "--migrations run"],
    );
    assert_contains(&import("%other.db --migrations run").await.failed(), &["not applied", "differ"]);
    assert_eq!(rows(node, "shared:orders", "SELECT * FROM t").await, json!([["plain", 2]]));
    let imported = import("%old.db --migrations run").await;
    assert_contains(&imported.stderr, &["Ran these migrations", ": 2.sql"]);
    imported.ok();
    assert_eq!(rows(node, "shared:orders", "SELECT * FROM t").await, json!([["old", 2]]));

    // A resumed restore replaces the contents, and migrates them for running replicas.
    node.run(&["sql", "shared:orders", "UPDATE t SET a = 'partial'"]).await.ok();
    let groups: Value = run("store ls -o json").await.json();
    let owner = groups[0]["workload"].as_str().unwrap();
    let path = format!(
        "/v1/store-data/{owner}/database/file?store=sqlite:default&replace=true&restore=true&migrations=run"
    );
    let body = futures::stream::iter([std::fs::read(format!("{root}/old.db")).map(Into::into)]).boxed();
    let restored: Value = node.client.post_stream_for_json(&path, body).await.unwrap();
    assert_eq!(restored, json!({ "migrations": ["2.sql"] }));
    assert_eq!(rows(node, "shared:orders", "SELECT * FROM t").await, json!([["old", 2]]));

    // As after a rollback, the database has a migration that the revision lacks.
    node.run(&["sql", "shared:orders", "INSERT INTO _orbweave_migrations VALUES (3, '3.sql', '', '')"])
        .await
        .ok();
    let imported = import("%old.db --migrations run").await;
    assert_contains(&imported.stderr, &[": 2.sql\n", "no deployed revision has them: 3.sql."]);
    imported.ok();

    assert_contains(&import("%plain.db").await.failed(), &["1.sql, 2.sql", "--migrations record"]);
    assert_contains(
        &import("%plain.db --migrations run").await.failed(),
        &["now has the imported data", "already exists"],
    );
    for file in ["other.db", "plain.db"] {
        import(&format!("%{file} --migrations record")).await.ok();
        assert_eq!(rows(node, "shared:orders", APPLIED).await, json!([["1.sql,2.sql"]]));
    }
    fleet.down("a").await;
    fleet["a"].up().await;
    fleet["a"].wait_for_response("shop.mesh", secs(60)).await;
    let response = http_put(fleet["a"].ingress(), "shop.mesh", "/", b"SELECT a FROM t".into()).await.unwrap();
    assert_eq!(response.text().trim(), "plain");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_whole_transactions_of_a_database_that_is_being_written() {
    // Each transfer also changes enough bytes to keep compaction busy.
    const TRANSFER: &[u8] = b"BEGIN\nUPDATE accounts SET balance = balance - 1 WHERE i = 1 + ?\t~3000\n\
        UPDATE accounts SET noise = randomblob(1000) WHERE i % 50 = ?\t~50\n\
        UPDATE accounts SET balance = balance + 1 WHERE i = 1 + ?\t~3000\nUPDATE transfers SET n = n + 1\nCOMMIT";
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    let (node, root) = (&fleet["a"], fleet.mesh.root.path().to_owned());
    node.deploy(&service("bank", "sqlite: { default: { mesh: 32Mi } }")).await;
    let schema = "ALTER TABLE accounts ADD balance DEFAULT 10; CREATE TABLE transfers AS SELECT 0 AS n";
    node.run(&["sql", "bank", &(fill("accounts", 3_000) + schema)]).await.ok();
    node.wait_for_response("bank.mesh", secs(60)).await;

    let (count, flags) = (Cell::new(0), format!("{0}/mesh.backup --key {0}/backup.key", root.display()));
    let transfer = async {
        loop {
            let response = http_put(node.ingress(), "bank.mesh", "/", TRANSFER.into()).await.unwrap();
            assert_eq!(response.status, 200, "{}", response.text());
            count.set(count.get() + 1);
        }
    };
    let back_up = async {
        wait_for("transfers", secs(120), async || (count.get() >= 30).then_some(())).await;
        let before = count.get();
        let summary: Value = node.run_line(&format!("backup {flags} -o json")).await.json();
        assert_eq!(summary["stores"][0]["database"], true, "{summary}");
        before..=count.get() + 1
    };
    let possible = tokio::select! { never = transfer => never, possible = back_up => possible };
    assert!(possible.clone().count() > 2, "nothing was written during the backup");
    fleet.destroy("a");

    let mut restored = Node::new(&root, "b", &[]);
    let arguments: Vec<&str> = ["restore"].into_iter().chain(flags.split(' ')).collect();
    restored.spawn(&arguments);
    let code = restored.wait_for_exit(secs(120)).await;
    assert_eq!(code, Some(0), "{}", restored.output());
    let query = "SELECT integrity_check, (SELECT sum(balance) FROM accounts), n FROM pragma_integrity_check, transfers";
    let found = rows(&restored, "bank", query).await[0].take();
    assert_eq!((&found[0], &found[1]), (&json!("ok"), &json!(30_000)));
    assert!(possible.contains(&found[2].as_u64().unwrap()), "{found} {possible:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_without_replace_keeps_what_is_written_while_it_runs() {
    let _permit = acquire_permit().await;
    let fleet = Fleet::create("a", &[]).await;
    let (node, root) = (&fleet["a"], fleet.mesh.root.path());
    let set_key = async |name: &str, value: &str| {
        write_backup(&root.join("key"), "default", &[("k".to_owned(), value.into())].into());
        node.run_line(&format!("store import {name} {}/key", root.display())).await.ok();
    };
    for name in ["source", "keys", "tables"] {
        deploy_with_stores(node, name, "sqlite: { orders: mesh }").await;
    }
    node.run(&["sql", "source", &fill("imported", 3)]).await.ok();
    set_key("source", "imported").await;
    let file = root.join("source.backup").display().to_string();
    node.run(&["store", "export", "source", &file]).await.ok();

    for (name, refusal) in [("keys", "was written to meanwhile"), ("tables", "is not empty")] {
        // The import waits for this transaction.
        let mut writer = Piped::start(node, name, &[]);
        writer.run("BEGIN").await;
        writer.run("CREATE TABLE written AS SELECT 7 AS n").await;
        let mut import = Command::new(&node.program);
        import.arg("--dir").arg(node.dir.path()).args(["store", "import", name, &file]).kill_on_drop(true);
        let mut import = import.stderr(Stdio::piped()).spawn().unwrap();
        let mut messages = BufReader::new(import.stderr.take().unwrap());
        wait_for_line(&mut messages, "is intact").await;
        set_key(name, "written").await;
        writer.run(if name == "keys" { "ROLLBACK" } else { "COMMIT" }).await;
        wait_for_line(&mut messages, refusal).await;
        assert_eq!(import.wait().await.unwrap().code(), Some(1));
        assert_eq!(node.run_line(&format!("store get {name}/default k")).await.ok(), "written");
    }
    assert_eq!(rows(node, "tables", "SELECT n FROM written").await, json!([[7]]));
}
