//! Tests messaging between services on different nodes. Every subscriber receives the published messages,
//! even if its node or the custodian goes down in the meantime.

use crate::support::{
    Mesh, Node, SeededRng, acquire_permit, http_request, is_nightly, manifest, secs, wait_for,
};
use orbweave_node::api::message::{QueueView, WayView};
use std::collections::BTreeSet;
use std::time::Duration;

const PUBLISHER_LABEL: &str = "--label=site=here";
const SUBSCRIBER_LABEL: &str = "--label=site=there";
/// Maximum time to wait for a condition, long enough for nodes to reconnect.
const TIMEOUT: Duration = secs(120);
/// Number of times the custodian is killed, and the maximum milliseconds of publishing before each kill. The
/// nightly run uses more kills and shorter periods, to stay within the custodian's capacity.
const KILLS: (u64, u64) = (10, 300);
const KILLS_NIGHTLY: (u64, u64) = (100, 80);

fn desk_manifest() -> String {
    let spec = "messages: { publish: [orders.new] }\nplacement: { requires: [site=here] }\n\
                route: { host: desk.mesh }\n";
    manifest("desk", "publish-request", spec)
}

/// Returns the manifest of a service that subscribes to `topic` on the second node.
fn subscriber_manifest(name: &str, topic: &str) -> String {
    let spec = format!(
        "replicas: 2\nmessages: {{ subscribe: [\"{topic}\"] }}\nplacement: {{ requires: [site=there] }}\n"
    );
    manifest(name, "print-message", &spec)
}

/// Publishes `text` through the `desk` service. Returns the response's status and body, if there is a
/// response.
async fn publish(node: &Node, path: &str, text: &str) -> Option<(u16, String)> {
    let response = http_request(node.ingress(), "desk.mesh", path, text.to_owned()).await.ok()?;
    Some((response.status.as_u16(), response.text()))
}

/// Returns the sorted message texts that `workload` has printed since its node started.
async fn printed_messages(node: &Node, workload: &str) -> Vec<String> {
    let output = node.run(&["logs", workload, "--here", "--raw"]).await.ok();
    let text = |line: &str| line.splitn(3, ' ').nth(2).map(str::to_owned);
    let mut texts: Vec<String> = output.lines().filter_map(text).collect();
    texts.sort();
    texts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_of_each_subscriber_on_another_node_gets_a_message_once() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[PUBLISHER_LABEL]), ("n2", &[SUBSCRIBER_LABEL])]).await;
    let [first, second] = &mesh.nodes[..] else { unreachable!() };
    for manifest in
        [desk_manifest(), subscriber_manifest("kitchen", "orders.*"), subscriber_manifest("books", ">")]
    {
        first.deploy(&manifest).await;
    }
    let mut texts = Vec::new();
    for n in 10..30 {
        let text = format!("order {n}");
        let path = if n % 2 == 0 { "/orders.new" } else { "/orders.new?urgent" };
        assert_eq!(publish(first, path, &text).await.unwrap().0, 202);
        texts.push(text);
    }
    for workload in ["kitchen", "books"] {
        wait_for(&format!("{workload} gets all"), TIMEOUT, async || {
            (printed_messages(second, workload).await.len() >= texts.len()).then_some(())
        })
        .await;
    }
    // A request message gets a reply. Duplicates of earlier messages would have arrived by then.
    let (status, response) = publish(first, "/orders.new?ask=9000", "tea?").await.unwrap();
    assert_eq!((status, &*response), (200, "tea?"));
    texts.push("tea?".to_owned());
    for workload in ["kitchen", "books"] {
        wait_for(&format!("{workload} gets the last"), TIMEOUT, async || {
            let printed = printed_messages(second, workload).await;
            assert!(printed.len() <= texts.len(), "{workload}: {printed:?}");
            (printed == texts).then_some(())
        })
        .await;
    }
    let (status, reason) = publish(first, "/secrets", "x").await.unwrap();
    assert_eq!(status, 503);
    assert!(reason.starts_with("desk may not publish to secrets"), "{reason}");
    let described = first.run(&["describe", "kitchen"]).await.ok();
    assert!(described.contains("Subscribes   orders.*\n"), "{described}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_message_reaches_its_subscriber_although_its_custodian_is_killed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[PUBLISHER_LABEL]), ("n2", &[SUBSCRIBER_LABEL])]).await;
    for manifest in [desk_manifest(), subscriber_manifest("kitchen", "orders.*")] {
        mesh.nodes[0].deploy(&manifest).await;
    }
    mesh.nodes[1].run(&["down"]).await.ok();
    mesh.nodes[1].kill();
    let (mut rng, mut acknowledged) = (SeededRng(7), BTreeSet::new());
    let (kills, publish_ms_max) = if is_nightly() { KILLS_NIGHTLY } else { KILLS };
    for round in 0..kills {
        let node = &mut mesh.nodes[0];
        wait_for("the desk publishes", TIMEOUT, async || {
            let text = format!("first of {round}");
            (publish(node, "/orders.new", &text).await?.0 == 202).then(|| acknowledged.insert(text))
        })
        .await;
        let end = tokio::time::Instant::now() + Duration::from_millis(rng.below(publish_ms_max));
        for n in 0.. {
            let text = format!("{n} of {round}");
            match tokio::time::timeout_at(end, publish(node, "/orders.new", &text)).await {
                Ok(Some((202, _))) => drop(acknowledged.insert(text)),
                Ok(other) => panic!("{other:?}"),
                Err(_) => break,
            }
        }
        node.kill();
        node.up().await;
    }
    // Messages published before the node learned of the subscriber are not counted in its queue until then.
    wait_for("all of it waits for the kitchen", TIMEOUT, async || {
        let queues: Vec<QueueView> = mesh.nodes[0].run(&["messages", "-o", "json"]).await.json();
        let is_kitchen =
            |queue: &&QueueView| queue.workload.as_ref().is_some_and(|w| w.as_str() == "kitchen");
        let kitchen = queues.iter().find(is_kitchen)?;
        let has_all = kitchen.messages >= acknowledged.len() as u64;
        (has_all && kitchen.way == WayView::Nowhere).then_some(())
    })
    .await;
    mesh.nodes[1].up().await;
    wait_for("all of it arrives", TIMEOUT, async || {
        let printed: BTreeSet<String> =
            printed_messages(&mesh.nodes[1], "kitchen").await.into_iter().collect();
        acknowledged.is_subset(&printed).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn released_nodes_exchange_messages_and_keep_them_through_an_upgrade() {
    let _permit = acquire_permit().await;
    for (release, old) in [("414e7c5", 0), ("414e7c5", 1), ("fb974a9", 0), ("fb974a9", 1)] {
        let mut mesh = Mesh::prepare(&[("n1", &[PUBLISHER_LABEL]), ("n2", &[SUBSCRIBER_LABEL])]);
        let current =
            std::mem::replace(&mut mesh.nodes[old].program, crate::support::released_program(release));
        mesh.init_and_join().await;
        for manifest in [desk_manifest(), subscriber_manifest("kitchen", "orders.*")] {
            mesh.nodes[0].deploy(&manifest).await;
        }
        let response = publish(&mesh.nodes[0], "/orders.new?ask=9000", "tea?").await;
        assert_eq!(response, Some((200, "tea?".to_owned())), "node {old} runs {release}");
        mesh.nodes[1].kill();
        let texts: Vec<String> = (10..30).map(|n| format!("order {n}")).collect();
        for text in &texts {
            assert_eq!(publish(&mesh.nodes[0], "/orders.new", text).await.unwrap().0, 202);
        }
        mesh.nodes[0].kill();
        mesh.nodes[0].program = current;
        for node in &mut mesh.nodes {
            node.up().await;
        }
        wait_for(&format!("the messages arrive after node {old} ran {release}"), TIMEOUT, async || {
            let printed = mesh.nodes[1].run(&["logs", "kitchen", "--here", "--raw"]).await.stdout;
            texts.iter().all(|text| printed.contains(text)).then_some(())
        })
        .await;
    }
}
