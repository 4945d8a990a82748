//! Tests that missing copies, lost quorums, full stores and expiring credentials are reported.

use crate::support::{
    Browser, Mesh, Node, acquire_permit, faketime, http_put, http_with_method, manifest, secs, wait_for,
};
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::finding::{Finding, Level};
use orbweave_node::state_dir::KeyFile;
use orbweave_requires::requires;
use serde_json::Value;
use std::time::Duration;

const TIMEOUT: Duration = secs(60);

fn ledger_manifest(size: &str) -> String {
    let spec =
        format!("uses: {{ keyvalue: {{ default: {{ mesh: {size} }} }} }}\nroute: {{ host: ledger.mesh }}\n");
    manifest("ledger", "keep-value", &spec)
}

async fn put(node: &Node, key: &str, bytes: usize) {
    wait_for("a write", TIMEOUT, async || {
        let response = http_put(node.ingress(), "ledger.mesh", key, vec![7; bytes]).await.ok()?;
        response.status.is_success().then_some(())
    })
    .await;
}

/// Waits until `store ls` shows this health, and returns the entry.
async fn wait_for_health(node: &Node, health: &str) -> Value {
    wait_for(&format!("{} lists ledger as {health}", node.name), TIMEOUT, async || {
        let groups: Vec<Value> = node.run(&["store", "ls", "-o", "json"]).await.json();
        groups.into_iter().find(|group| group["name"] == "ledger" && group["health"] == health)
    })
    .await
}

/// Waits until `doctor` has a finding with this code, and returns it with the exit code.
async fn wait_for_finding(node: &Node, code: &str) -> (Finding, Option<i32>) {
    wait_for(&format!("doctor on {} reports {code}", node.name), TIMEOUT, async || {
        let output = node.run(&["doctor", "-o", "json"]).await;
        let found: Vec<Finding> = serde_json::from_str(&output.stdout).ok()?;
        Some((found.into_iter().find(|finding| finding.code == code)?, output.code))
    })
    .await
}

async fn wait_for_event(node: &Node, kind: NodeEventKind, text: &str) {
    wait_for(&format!("an event with {text:?} on {}", node.name), TIMEOUT, async || {
        let mut events = node.events().await.into_iter();
        events.find(|e| {
            e.kind == kind
                && e.text.contains(text)
                && e.workload.as_ref().is_some_and(|w| w.as_str() == "ledger")
        })
    })
    .await;
}

/// Returns the value of the metric `name` for the `ledger` workload.
async fn metric(node: &Node, name: &str) -> f64 {
    let metrics = String::from_utf8(node.client.get_bytes("/metrics").await.unwrap().to_vec()).unwrap();
    let prefix = format!("{name}{{namespace=\"default\",workload=\"ledger\"");
    let line = metrics.lines().find(|line| line.starts_with(&prefix));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("no {name} in\n{metrics}"))
}

async fn assert_shown(node: &Node, command: &[&str], text: &str) {
    let out = node.run(command).await.ok();
    assert!(out.contains(text), "{command:?} lacks {text:?}:\n{out}");
}

async fn wait_for_headline(page: &mut Browser, test: &str) {
    page.wait_for(&format!("(h => h && {test})(document.querySelector('h1')?.innerText.trim())")).await;
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_copy_and_lost_quorum_are_reported_everywhere_until_the_voters_return() {
    let _permit = acquire_permit().await;
    let mut page = Browser::start().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[]), ("d", &[]), ("e", &[])]).await;
    mesh.nodes[0].deploy(&ledger_manifest("1Mi")).await;
    put(&mesh.nodes[0], "/k", 10).await;
    let group = wait_for_health(&mesh.nodes[0], "healthy").await;
    let is_voter =
        |n: &usize| group["voters"].as_array().unwrap().iter().any(|v| v["name"] == mesh.nodes[*n].name);
    // The observer is not a voter, because every node must report the problem.
    let (voters, others): (Vec<usize>, Vec<usize>) = (0..5).partition(is_voter);
    let (observer, lost) = (others[0], [voters[2], voters[1]]);
    let address: Value = mesh.nodes[observer].run(&["ui", "-o", "json"]).await.json();
    page.open(address["url"].as_str().unwrap()).await;
    page.wait_for("document.querySelector('[data-store=ledger][data-health=healthy]')").await;

    // Stop the node cleanly, so that the missing copy is the only problem.
    mesh.nodes[lost[0]].run(&["down"]).await.ok();
    mesh.nodes[lost[0]].kill();
    let node = &mesh.nodes[observer];
    wait_for_health(node, "degraded").await;
    let (degraded, code) = wait_for_finding(node, "store-degraded").await;
    let missing = format!("ledger has 2 of 3 copies ({} is unreachable)", mesh.nodes[lost[0]].name);
    assert!(degraded.what.contains(&missing) && code == Some(1), "{degraded:?}, exit code {code:?}");
    assert_shown(node, &["status"], "ledger: degraded 2/3").await;
    assert_shown(node, &["get"], "degraded 2/3").await;
    assert_shown(node, &["describe", "ledger"], &missing).await;
    assert_eq!(metric(node, "orbweave_store_copies").await, 2.0);
    assert_eq!(metric(node, "orbweave_store_quorum").await, 1.0);
    wait_for_headline(&mut page, "h.includes('ledger has 2 of 3 copies')").await;

    mesh.nodes[lost[1]].kill();
    for node in [&mesh.nodes[observer], &mesh.nodes[voters[0]]] {
        let (quorum, code) = wait_for_finding(node, "store-quorum").await;
        assert_eq!((quorum.level, code), (Level::Error, Some(1)));
        assert!(
            quorum.what.contains("ledger") && quorum.fix.unwrap().ends_with("orbweave store recover ledger")
        );
    }
    let node = &mesh.nodes[observer];
    assert_shown(node, &["store", "ls"], "unavailable").await;
    assert_eq!(metric(node, "orbweave_store_quorum").await, 0.0);
    wait_for_event(node, NodeEventKind::Trouble, "has no quorum").await;
    page.wait_for("document.querySelector('.concerns')?.innerText.includes('store recover ledger')").await;
    page.evaluate("document.querySelector('[data-store=ledger]').click()").await;
    page.wait_for(
        "document.querySelector('[data-shown-store]')?.innerText.split('unreachable').length === 3",
    )
    .await;

    for n in lost {
        mesh.nodes[n].up().await;
    }
    let node = &mesh.nodes[observer];
    wait_for_event(node, NodeEventKind::CopiesRestored, "has all 3 copies").await;
    wait_for_headline(&mut page, "h === 'All is well.'").await;
    // A node that has just started does not report voters that it has not seen yet as missing.
    let events = mesh.nodes[lost[1]].events().await;
    assert!(!events.iter().any(|e| e.kind == NodeEventKind::Trouble && e.workload.is_some()), "{events:#?}");
    assert_eq!(page.errors, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_copy_and_a_full_store_are_reported_and_the_advice_works() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]);
    mesh.init().await;
    let node = &mesh.nodes[0];
    node.deploy(&ledger_manifest("1Mi")).await;
    put(node, "/k", 10).await;
    let (single, code) = wait_for_finding(node, "store-single-copy").await;
    assert_eq!((single.level, code), (Level::Warning, Some(0)), "{single:?}");
    assert_shown(node, &["get"], "unreplicated 1/3").await;

    // 15 values of 62 KiB are 90.8 % of the limit, and 14 are 84.8 %.
    for n in 0..15 {
        put(node, &format!("/{n}"), 62 << 10).await;
    }
    let (full, code) = wait_for_finding(node, "store-full").await;
    assert!(full.what.contains("of ledger is 9") && code == Some(1), "{full:?}, exit code {code:?}");
    assert_eq!(metric(node, "orbweave_store_keys").await, 16.0);
    assert_eq!(metric(node, "orbweave_store_limit_bytes").await, f64::from(1 << 20));
    wait_for_event(node, NodeEventKind::Trouble, "% full").await;
    assert!(
        http_with_method(node.ingress(), "ledger.mesh", "DELETE", "/0").await.unwrap().status.is_success()
    );
    wait_for("doctor exits with 0", TIMEOUT, async || {
        (node.run(&["doctor"]).await.code == Some(0)).then_some(())
    })
    .await;

    // The kept data of a deleted workload stays listed, and is replicated like any other data.
    node.run(&["delete", "ledger"]).await.ok();
    assert_shown(node, &["store", "ls"], "deleted, data kept").await;
    mesh.join(1).await;
    mesh.join(2).await;
    let node = &mesh.nodes[0];
    wait_for_event(node, NodeEventKind::VotersChanged, "the kept data of ledger has moved to").await;
    assert_eq!(wait_for_health(node, "healthy").await["copies"], 3);
    assert_eq!(wait_for_finding(node, "store-copies").await.0.level, Level::Ok);
    node.run(&["delete", "ledger", "--data"]).await.ok();
    assert_eq!(node.run(&["store", "ls", "-o", "json"]).await.ok().trim(), "[]");
}

async fn wait_for_no_finding(node: &Node, code: &str) {
    wait_for(&format!("doctor on {} no longer reports {code}", node.name), TIMEOUT, async || {
        let found: Vec<Finding> = node.get("/v1/doctor").await;
        found.iter().all(|finding| finding.code != code).then_some(())
    })
    .await;
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_admission_key_and_an_overdue_certificate_are_reported_and_the_advice_works() {
    let faketime = faketime();
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let key = mesh.nodes[0].dir.key(KeyFile::Admission);
    wait_for_no_finding(&mesh.nodes[1], "admission-key").await;
    mesh.nodes[0].kill();
    let node = &mut mesh.nodes[1];
    let (lost, _) = wait_for_finding(node, "admission-key").await;
    assert!(lost.fix.as_ref().unwrap().starts_with("start a, or copy admission.key"), "{lost:?}");

    node.kill();
    node.clock = Some((faketime, 50 * 24 * 3_600));
    node.up().await;
    assert!(wait_for_finding(node, "certificate-renewal").await.0.what.contains("overdue for b"));

    node.kill();
    std::fs::copy(key, node.dir.key(KeyFile::Admission)).unwrap();
    node.up().await;
    wait_for_no_finding(node, "certificate-renewal").await;
    wait_for_no_finding(node, "admission-key").await;
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expiring_delegation_and_a_workload_stopped_by_a_revocation_are_reported() {
    let faketime = faketime();
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mut mesh.nodes[0];
    let (key_file, file) = (node.dir.path().join("second.key"), node.dir.path().join("hello.yaml"));
    let (key_file, file) = (key_file.to_str().unwrap(), file.to_str().unwrap());
    let granted = node.run(&["grant", "--key-file", key_file, "--role", "operate", "--for", "9d"]).await.ok();
    let key = granted.split(' ').next().unwrap();
    assert_eq!(node.run(&["doctor"]).await.code, Some(0));

    node.kill();
    node.clock = Some((faketime, 7 * 24 * 3_600));
    node.up().await;
    let fix = wait_for_finding(node, "delegation").await.0.fix.unwrap();
    let command: Vec<&str> = fix.split_once("orbweave ").unwrap().1.split(' ').collect();
    node.run(&command).await.ok();
    wait_for_no_finding(node, "delegation").await;

    std::fs::write(file, manifest("hello", "hello-http", "replicas: 1\n")).unwrap();
    node.run(&["deploy", "-f", file, "--operator-key", key_file]).await.ok();
    node.run(&["revoke", key]).await.ok();
    assert!(wait_for_finding(node, "stopped").await.0.what.ends_with("stopped hello"));
    assert_shown(node, &["get"], "hello  stopped").await;
    assert_shown(node, &["describe", "hello"], "was revoked").await;
}
