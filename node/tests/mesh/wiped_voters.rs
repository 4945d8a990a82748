//! Tests stores that grew from one copy to three, and whose voters then lose their databases.

use crate::support::{CHANGE_TIMEOUT, Fleet, Node, acquire_permit, http_request, manifest, wait_for};
use serde_json::Value;

/// Returns three nodes whose counter is at 1, and was created when there was only `a`.
async fn grown_store() -> Fleet {
    let mut fleet = Fleet::create("a", &[]).await;
    let spec = "replicas: each-node\nuses: { keyvalue: { default: mesh } }\nroute: { host: count.mesh }\n";
    fleet["a"].deploy(&manifest("count", "counter", spec)).await;
    assert_eq!(read(&fleet["a"], "/").await, 1);
    fleet.join("b", &[]).await;
    fleet.join("c", &[]).await;
    fleet.wait_for_three_copies("count").await;
    fleet
}

/// The path `/` increments the counter, and `/now` only reads it.
async fn read(node: &Node, path: &str) -> u64 {
    wait_for("the counter", CHANGE_TIMEOUT, async || {
        let response = http_request(node.ingress(), "count.mesh", path, "").await.ok()?;
        response.status.is_success().then(|| response.text().trim().parse().unwrap())
    })
    .await
}

async fn restart_without_database(node: &mut Node) {
    node.kill();
    node.spawn(&["up", "--fresh-store"]);
    node.wait_until_ready().await;
}

/// Waits until `node` reports that the store has no quorum, and that these voters wait for one.
async fn wait_until_stuck(node: &Node, wiped: &[&str]) {
    wait_for("the wiped voters wait", CHANGE_TIMEOUT, async || {
        let report: Value = node.run(&["voters", "count", "-o", "json"]).await.json();
        let text = node.run(&["voters", "count"]).await.ok();
        let waits = |name: &&str| {
            text.lines()
                .any(|line| line.starts_with(&format!("{name} ")) && line.contains("restoring lost data"))
        };
        (report["group"]["health"] == "unavailable" && wiped.iter().all(waits)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_voter_does_not_form_a_quorum_with_one_that_missed_writes() {
    let _permit = acquire_permit().await;
    for (stale, wiped) in [("a", "b"), ("b", "a")] {
        let mut fleet = grown_store().await;
        fleet.down(stale).await;
        let acknowledged = read(&fleet["c"], "/").await;
        fleet["c"].kill();
        fleet[wiped].kill();
        fleet[stale].up().await;
        restart_without_database(&mut fleet[wiped]).await;
        wait_until_stuck(&fleet[stale], &[wiped]).await;

        fleet["c"].up().await;
        fleet.wait_for_three_copies("count").await;
        fleet.down("c").await;
        assert!(read(&fleet[stale], "/now").await >= acknowledged, "{wiped} was wiped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_is_recovered_from_its_third_copy_after_two_voters_are_wiped() {
    let _permit = acquire_permit().await;
    let mut fleet = grown_store().await;
    fleet["c"].kill();
    let acknowledged = read(&fleet["a"], "/").await;
    restart_without_database(&mut fleet["b"]).await;
    restart_without_database(&mut fleet["c"]).await;
    wait_until_stuck(&fleet["a"], &["b", "c"]).await;
    fleet["a"].run(&["store", "recover", "count", "--yes"]).await.ok();
    fleet.wait_for_three_copies("count").await;
    fleet.down("a").await;
    assert_eq!(read(&fleet["b"], "/now").await, acknowledged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_stops_after_a_loss_until_an_operator_accepts_it() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    let spec = "uses: { keyvalue: { default: mesh } }\nroute: { host: count.mesh }\n";
    fleet["a"].deploy(&manifest("count", "counter", spec)).await;
    fleet.join("b", &[]).await;
    assert_eq!(read(&fleet["b"], "/").await, 1);
    restart_without_database(&mut fleet["a"]).await;
    wait_until_stuck(&fleet["b"], &["a"]).await;
    assert!(fleet["b"].run(&["doctor"]).await.stdout.contains("store recover count --from a"));
    fleet["b"].run(&["store", "recover", "count", "--from", "a", "--yes"]).await.ok();
    assert_eq!(read(&fleet["b"], "/").await, 1);
}
