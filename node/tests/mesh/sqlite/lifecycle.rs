//! Migrations, jobs, the size limit and deletion.

use super::{attempt, database_files, query, run, wait_for_deletion, wait_for_finding, write_migration};
use crate::support::{
    CHANGE_TIMEOUT, Keys, Mesh, Node, acquire_permit, component_path, manifest, now_ms, wait_for,
};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::{Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use std::fs;

const HOST: &str = "shop.mesh";
const APPLIED: &str = "SELECT group_concat(name ORDER BY position) FROM _orbweave_migrations";

fn shop(database: &str) -> String {
    let spec = format!(
        "replicas: each-node\nupdate: {{ settle: 1s }}\nroute: {{ host: {HOST} }}\n\
         uses: {{ sqlite: {{ default: {{ {database} }} }} }}"
    );
    manifest("shop", "run-sql", &spec)
}

/// Changes the size of a database through the admin API, without the checks of `deploy`.
async fn submit_size(node: &Node, owner: &str, bytes: u64) {
    let body = node.client.get_bytes(&format!("/v1/workloads/{owner}/spec")).await.unwrap();
    let (spec, mut options) = (WorkloadSpec::decode(&body).unwrap(), WorkloadOptions::decode(&body).unwrap());
    options.uses.as_mut().unwrap().stores.get_mut("sqlite:default").unwrap().bytes_max = Some(bytes);
    let body = WorkloadSpec { generation: spec.generation + 1, ..spec }.encode_with(&options);
    let (keys, hlc) = (Keys::load(node).await, Hlc { wall: Wall(now_ms() + 1), count: 0 });
    node.submit(Record::sign(&keys.operator, keys.mesh, RecordKind::WORKLOAD, owner, hlc, body))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrations_run_once_for_all_replicas_and_a_failed_one_changes_nothing() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[])]).await;
    let (root, node, ids) = (mesh.root.path(), &mesh.nodes[0], mesh.ids().await);
    write_migration(root, "1.sql", "CREATE TABLE runs (name); INSERT INTO runs VALUES ('one');");
    let directory = write_migration(root, "2.sql", "INSERT INTO runs VALUES ('two');");
    let text = shop(&format!("migrations: {directory}"));
    node.deploy(&text).await;
    mesh.wait_for_replicas("shop", 3, &ids, CHANGE_TIMEOUT).await;
    let mut logs = String::new();
    for node in &mesh.nodes {
        assert_eq!(query(node, HOST, "SELECT name FROM runs").await, "one;two");
        logs += &node.run_line("logs shop --here").await.ok();
    }
    assert_eq!(logs.matches("applied 2 migrations").count(), 1, "{logs}");

    write_migration(root, "3.sql", "ALTER TABLE runs ADD note; INSERT INTO runs VALUES ('three', 3);");
    write_migration(root, "4.sql", "DELETE FROM runs;\nINSERT INTO nowhere VALUES (1);");
    let file = root.join("shop.yaml");
    fs::write(&file, &text).unwrap();
    let deploy = ["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "2m"];
    let old_revision_serves = async {
        loop {
            for node in &mesh.nodes {
                let output = attempt(node.ingress(), HOST, &["SELECT * FROM runs", APPLIED]).await.unwrap();
                assert_eq!(output.lines, ["one;two", "1.sql,2.sql"], "{output:?}");
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let error = tokio::select! { output = node.run(&deploy) => output.failed(), never = old_revision_serves => never };
    for expected in
        ["migration 4.sql failed at line 2", "no such table: nowhere", "rolled back to generation 1"]
    {
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(query(node, HOST, "SELECT * FROM runs").await, "one;two");

    write_migration(root, "4.sql", "UPDATE runs SET note = coalesce(note, 0) + 1;");
    node.run(&deploy).await.ok();
    assert_eq!(query(node, HOST, "SELECT * FROM runs").await, "one,1;two,1;three,4");
    assert_eq!(query(node, HOST, APPLIED).await, "1.sql,2.sql,3.sql,4.sql");

    write_migration(root, "2.sql", "INSERT INTO runs VALUES ('edited');");
    for command in ["plan", "deploy"] {
        let refusal = node.run(&[command, "-f", file.to_str().unwrap()]).await;
        assert!(refusal.code != Some(0) && refusal.stderr.contains("2.sql has changed"), "{refusal:?}");
    }

    assert!(mesh.nodes.iter().all(|node| !database_files(node, "cache").is_empty()));
    node.run_line("delete shop --data").await.ok();
    for node in &mesh.nodes {
        wait_for_deletion(node).await;
    }
    node.deploy(&text).await;
    assert_eq!(query(node, HOST, "SELECT count(*) FROM runs").await, "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_uses_a_shared_database_and_a_full_one_can_be_emptied_or_enlarged() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (root, node) = (mesh.root.path(), &mesh.nodes[0]);
    let directory = write_migration(root, "1.sql", "CREATE TABLE files (id INTEGER PRIMARY KEY, data);");
    let with_size = |size: &str| shop(&format!("shared: files, mesh: {size}, migrations: {directory}"));
    node.deploy(&with_size("4Mi")).await;

    let file = root.join("job.yaml");
    let job = format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: {{ name: fill }}\nspec:\n  jobs:\n    add:\n      \
         component: {}\n      uses: {{ sqlite: {{ default: {{ shared: files }} }} }}\n      \
         args: ['INSERT INTO files VALUES (7, 8) RETURNING id', BEGIN, 'DELETE FROM files']\n",
        component_path("run-sql").display()
    );
    fs::write(&file, job).unwrap();
    assert_eq!(node.run(&["job", "run", "-f", file.to_str().unwrap()]).await.ok().trim(), "7");
    // The job's open transaction is rolled back, and no longer keeps others from writing.
    assert_eq!(query(node, HOST, "DELETE FROM files RETURNING id, data").await, "7,8");

    let (insert, mut count) = (["INSERT INTO files VALUES (NULL, randomblob(50000))"], 0);
    let error = loop {
        match run(node, HOST, &insert).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
        assert!(count < 50, "the database has outgrown its limit");
    };
    assert!(error == "database-full" && count > 35, "{error} after {count} rows");
    assert_eq!(query(node, HOST, "SELECT count(*) FROM files").await, count.to_string());
    assert!(node.run_line("logs shop").await.ok().contains("delete rows, or raise its size"));
    wait_for_finding(node, "database-full").await;
    let metrics = String::from_utf8(node.client.get_bytes("/metrics").await.unwrap().to_vec()).unwrap();
    let gauge = |name: &str| -> f64 {
        let line = metrics
            .lines()
            .find(|line| line.starts_with(&format!("orbweave_database_{name}{{namespace=\"default\"")));
        line.expect(name).rsplit(' ').next().unwrap().parse().unwrap()
    };
    assert!(gauge("bytes") > 0.9 * gauge("limit_bytes") && gauge("damaged") < 1.0, "{metrics}");

    query(node, HOST, "DELETE FROM files WHERE id <= 2").await;
    run(node, HOST, &[insert[0]; 2]).await.unwrap();
    assert_eq!(run(node, HOST, &[insert[0]; 2]).await.unwrap_err(), "database-full");
    node.deploy(&with_size("32Mi")).await;
    wait_for("space for more rows", CHANGE_TIMEOUT, async || run(node, HOST, &[insert[0]; 10]).await.ok())
        .await;

    // With a size far below its file, the database cannot grow, but rows can be changed, deleted and replaced.
    run(node, HOST, &["INSERT INTO files SELECT NULL, randomblob(50000) FROM files LIMIT 40"; 2])
        .await
        .unwrap();
    let stores: serde_json::Value = node.run_line("store ls -o json").await.json();
    submit_size(node, stores[0]["workload"].as_str().unwrap(), 4 << 20).await;
    wait_for("the lower size", CHANGE_TIMEOUT, async || run(node, HOST, &insert).await.err()).await;
    run(node, HOST, &["UPDATE files SET data = randomblob(50000) WHERE id BETWEEN 10 AND 19"; 3])
        .await
        .unwrap();
    query(node, HOST, "DELETE FROM files WHERE id > 20").await;
    run(node, HOST, &[insert[0]; 10]).await.unwrap();
    assert_eq!(query(node, HOST, "PRAGMA integrity_check").await, "ok");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_a_replica_starts_only_where_its_migrations_were_checked() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let directory = write_migration(mesh.root.path(), "1.sql", "CREATE TABLE runs (name);");
    mesh.nodes[0].deploy(&shop(&format!("migrations: {directory}"))).await;
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("shop", 2, &ids, CHANGE_TIMEOUT).await;
    mesh.nodes[0].run_line("voters shop --to a --wait").await.ok();
    let [voter, node] = &mut mesh.nodes[..] else { unreachable!() };
    voter.kill();
    node.kill();
    node.up().await;
    wait_for("a replica", CHANGE_TIMEOUT, async || attempt(node.ingress(), HOST, &[]).await.ok()).await;

    node.kill();
    database_files(node, "migrated").iter().for_each(|file| fs::remove_file(file).unwrap());
    node.up().await;
    wait_for_finding(node, "database-migrations").await;
    assert!(!node.holders("shop").await.contains(&ids[1]));
    let listing = node.run_line("store ls").await.ok();
    assert!(listing.contains("B stored") && !listing.contains("% of"), "{listing}");
    voter.up().await;
    mesh.wait_for_replicas("shop", 2, &ids, CHANGE_TIMEOUT).await;
}
