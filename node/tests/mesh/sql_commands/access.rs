//! Who may run statements, and what the audit log keeps of them.

use super::{assert_contains, rows};
use crate::support::{Mesh, User, acquire_permit, manifest, now_ms};
use data_encoding::BASE64;
use orbweave_core::audit::sql::{SQL_KIND, SignedStatements};
use orbweave_model::{Hlc, Wall, wire};
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::KeyFile;
use orbweave_state::record::Record;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_and_operators_change_a_database_and_the_audit_log_names_them() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let (founder, keyless) = (&mesh.nodes[0], &mesh.nodes[1]);
    for namespace in ["red", "blue"] {
        founder.run_line(&format!("namespace set {namespace}")).await.ok();
    }
    let ada = User::new("ada").invited(founder, "-n red --role admin").await;
    let bob = User::new("bob").invited(founder, "-n blue --role admin").await;
    let dan = User::new("dan").invited(founder, "-n red --role deployer").await;
    ada.deploy(&manifest("shop", "run-sql", "uses: { sqlite: { default: mesh } }")).await.ok();

    ada.run("sql shop CREATE~TABLE~t~(a);~BEGIN;~INSERT~INTO~t~VALUES~(1);~COMMIT").await.ok();
    assert_eq!(ada.run("sql shop SELECT~a~FROM~t --read-only").await.ok(), "a\n1\n");
    ada.run("store export shop shop.db").await.ok();
    ada.run("store import shop shop.db --replace").await.ok();
    for user in [&bob, &dan] {
        user.write("shop.db", std::fs::read(ada.home.path().join("shop.db")).unwrap());
        for line in
            ["sql red--shop SELECT~1", "store export red--shop out.db", "store import red--shop shop.db"]
        {
            assert_contains(&user.run(line).await.failed(), &["needs the role admin in the namespace red"]);
        }
    }
    assert_contains(&dan.run("store ls").await.ok(), &["sqlite", "8.0 KiB"]);

    assert_eq!(rows(keyless, "red--shop", "SELECT a FROM t").await, json!([[1]]));
    assert_contains(&keyless.run(&["sql", "red--shop", "DELETE FROM t"]).await.failed(), &["--operator-key"]);
    let with_key = async |key: KeyFile| {
        let key = founder.dir.key(key);
        keyless
            .run(&["sql", "red--shop", "UPDATE t SET a = 2", "--operator-key", key.to_str().unwrap()])
            .await
    };
    assert_contains(&with_key(KeyFile::Publisher).await.failed(), &["may not sign"]);
    with_key(KeyFile::Operator).await.ok();

    // A client of the API cannot leave out the record, or send that of other statements or another time.
    let mesh_id = founder.get::<Status>("/v1/status").await.mesh;
    let sign = |statement: &str, wall| {
        let body =
            wire::encode(&SignedStatements::new("sqlite:default", false, false, &[statement.to_owned()]));
        let (key, time) =
            (founder.dir.read_key(KeyFile::Operator).unwrap(), Hlc { wall: Wall(wall), count: 0 });
        Some(BASE64.encode(&Record::sign(&key, mesh_id, SQL_KIND, "red--shop", time, body)))
    };
    for (record, refusal) in [
        (None, "not signed for the audit log"),
        (sign("SELECT 1", now_ms()), "does not match"),
        (sign("DELETE FROM t", now_ms() - 3_600_000), "check the clock"),
    ] {
        let batch = json!({ "statements": ["DELETE FROM t"], "record": record });
        let path = "/v1/store-data/red--shop/database/statements?store=sqlite:default";
        assert_contains(&founder.client.post::<Value>(path, &batch).await.unwrap().to_string(), &[refusal]);
    }
    assert_eq!(rows(keyless, "red--shop", "SELECT a FROM t").await, json!([[2]]));

    let export: Value = ada.run("audit -o json").await.json();
    let entries =
        export["entries"].as_array().unwrap().iter().filter(|entry| entry["subject"] == "red--shop/default");
    let entries: Vec<_> =
        entries.map(|of| ["author", "action", "detail"].map(|key| of[key].as_str().unwrap())).collect();
    assert_eq!(
        entries,
        [
            ["ada", "sql", "4 statements: CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1); COMMIT"],
            ["ada", "sql --read-only", "SELECT a FROM t"],
            ["(operator)", "sql", "UPDATE t SET a = 2"],
        ]
    );
    ada.write("audit.json", export.to_string());
    ada.run(&format!("audit --verify audit.json --mesh {mesh_id}")).await.ok();
    assert!(!bob.run("audit").await.ok().contains("shop"));
    assert!(!dan.run("rollout history shop").await.ok().contains("INSERT"));
}

#[test]
fn the_record_of_statements_keeps_its_encoding() {
    let statements = ["SELECT  1;".to_owned(), "SELECT\n'é'".to_owned()];
    let body = wire::encode(&SignedStatements::new("sqlite:default", true, true, &statements));
    orbweave_golden::pinned_in(env!("CARGO_MANIFEST_DIR"), "signed-statements", &body);
}
