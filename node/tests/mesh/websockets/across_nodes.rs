//! Tests connections and pushes while replicas move, between zones, and beside a released node.

use super::assert_nothing_is_forged;
use super::client::{Client, HOST, chat_manifest, handshake, push, wait_for_log};
use crate::leaves::{join, wait_for_uplink};
use crate::support::{CHANGE_TIMEOUT, Fleet, Mesh, acquire_permit, released_program, secs};
use futures::future::join_all;
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::types::Status;
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_survives_a_rollout_and_a_lost_replica_and_is_closed_at_shutdown() {
    let _permit = acquire_permit().await;
    let runs: &[&str] = &["--label=runs=chat"];
    let mut mesh = Mesh::start(&[("a", &[]), ("b", runs), ("c", runs)]).await;
    let revision =
        |text| chat_manifest(&format!("placement: {{ requires: [runs=chat] }}\nenv: {{ GREETING: {text} }}"));
    let a = &mesh.nodes[0];
    a.deploy(&revision("one")).await;
    a.wait_for_response(HOST, secs(30)).await;
    let mut client = Client::connect(a, "user=ann&channel=room").await;
    let chatting = async {
        while client.request("greeting").await == "one" {
            push(a, "room", "still here").await;
            assert_eq!(client.text().await, "still here");
        }
    };
    let second = revision("two");
    tokio::join!(a.deploy(&second), chatting);

    let (ids, holders) = (mesh.ids().await, a.holders("chat").await);
    let lost = ids.iter().position(|id| holders.contains(id)).unwrap();
    mesh.nodes[lost].kill();
    // The node does not know yet that the replica is gone.
    assert_eq!(client.request("user").await, "ann");
    push(&mesh.nodes[0], "room", "from the new replica").await;
    assert_eq!(client.text().await, "from the new replica");

    mesh.nodes[0].signal(Signal::TERM);
    assert_eq!(client.closed().await.0, 1012);
    wait_for_log(&mesh.nodes[3 - lost], "ann ended with CLOSE").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_cross_zones_and_a_leaf_pays_only_for_its_subscriptions() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("east", &["--zone=east", "--label=site=east"]).await;
    join(&mut fleet, "west", "west", &[]).await;
    join(&mut fleet, "bridge", "ship", &["--metered=1GB"]).await;
    join(&mut fleet, "engine", "ship", &[]).await;
    let uplink = wait_for_uplink(&fleet["engine"], "an uplink", |of| of.carrier_zone.is_some()).await;
    // The replica is in the hub that does not carry the leaf.
    let home = if uplink.carrier_zone.unwrap() == "east" { "west" } else { "east" };
    fleet["east"].deploy(&chat_manifest(&format!("placement: {{ requires: [site={home}] }}"))).await;
    let mut clients = Vec::new();
    for node in fleet.running() {
        node.wait_for_response(HOST, CHANGE_TIMEOUT).await;
        let channel = if ["east", "west"].contains(&node.name.as_str()) { "ashore" } else { "aboard" };
        let mut client = Client::connect(node, &format!("channel={channel}")).await;
        let own_channel = format!("connection:{}", client.request("id").await);
        push(&fleet[home], &own_channel, "hello").await;
        assert_eq!(client.text().await, "hello");
        clients.push(client);
    }
    let (ashore, aboard) = clients.split_at_mut(2);
    for (channel, clients, text) in
        [("ashore", ashore, "x".repeat(1 << 20)), ("aboard", aboard, "x".repeat(200_000))]
    {
        push(&fleet[home], channel, &text).await;
        for client in clients {
            assert!(client.text().await == text);
        }
    }
    let holder = &fleet[uplink.holder.as_deref().unwrap()];
    let counted =
        wait_for_uplink(holder, "the push", |of| of.bytes_by_purpose.get("requests") > Some(&200_000)).await;
    assert!(counted.bytes_by_purpose["requests"] < 300_000, "{:?}", counted.bytes_by_purpose);

    // A leaf that alone runs the service pushes to the hubs. None is lost while the hub's replica drains.
    let aboard = chat_manifest("placement: { requires: [node=engine] }\nenv: { GREETING: ahoy }");
    let pushing = async {
        // Both clients must keep responding to pings.
        while join_all(clients[..2].iter_mut().map(|client| client.request("greeting"))).await != ["ahoy"; 2]
        {
        }
        for client in &mut clients[..2] {
            assert_eq!(client.request("subscribe news").await, "done");
        }
        let (mut push_count, mut has_drained) = (0, false);
        while !has_drained {
            has_drained = fleet[home].events().await.iter().any(|event| event.kind == NodeEventKind::Stopped);
            for _ in 0..20 {
                push(&fleet["engine"], "news", &push_count.to_string()).await;
                push_count += 1;
            }
        }
        for client in &mut clients[..2] {
            for number in 0..push_count {
                assert_eq!(client.text().await, number.to_string());
            }
        }
    };
    tokio::join!(fleet["east"].deploy(&aboard), pushing);

    // If all zones run it, a leaf's push reaches the hubs and the other leaf, and its own clients only once.
    join(&mut fleet, "deck", "boat", &["--metered=1GB"]).await;
    fleet["east"].deploy(&chat_manifest("replicas: each-node")).await;
    let mut clients = Vec::new();
    for node in fleet.running() {
        node.wait_for_response(HOST, CHANGE_TIMEOUT).await;
        clients.push(Client::connect(node, "channel=fleet").await);
    }
    for from in ["engine", "deck", "bridge", "west"] {
        let own_pushes =
            async || fleet[from].get::<Status>("/v1/status").await.counters.get("websockets.pushes").copied();
        // The hubs learn of a new replica a moment after it has started.
        let started_at = Instant::now();
        let mut is_ready = false;
        while !is_ready {
            assert!(started_at.elapsed() < CHANGE_TIMEOUT, "the pushes of {from} do not reach all clients");
            let before = own_pushes().await;
            push(&fleet[from], "fleet", "probe").await;
            let probes = clients.iter_mut().map(|client| timeout(secs(1), client.text()));
            is_ready = join_all(probes).await.iter().all(Result::is_ok) && own_pushes().await > before;
        }
        push(&fleet[from], "fleet", from).await;
        for client in &mut clients {
            let mut text = client.text().await;
            while text == "probe" {
                text = client.text().await;
            }
            assert_eq!(text, from);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_released_ingress_passes_on_no_forged_events() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("new", &[]), ("old", &[])]);
    mesh.nodes[1].program = released_program("fb974a9");
    mesh.init_and_join().await;
    mesh.nodes[0].deploy(&chat_manifest("replicas: each-node")).await;
    let old = &mesh.nodes[1];
    old.wait_for_response(HOST, secs(30)).await;
    assert_eq!(mesh.nodes[0].holders("chat").await, mesh.ids().await[..1]);
    assert_nothing_is_forged(old).await;
    assert!(handshake(old, "/", "").await.0.starts_with("HTTP/1.1 501"));
}
