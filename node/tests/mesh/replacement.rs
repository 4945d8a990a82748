//! Tests that stored data survives adding, draining, replacing and losing machines.

use crate::support::{
    CHANGE_TIMEOUT, Fleet, Node, Service, Writes, acquire_permit, http_put, http_request, is_nightly,
    manifest, secs, wait_for,
};
use orbweave_node::api::types::{NodeState, NodeView};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::Instant;

const VALUES: Service = Service::Values("values");
const OBJECTS: Service = Service::Objects("objects");
const MESSAGES: Service = Service::Messages("desk");

pub fn values_manifest(name: &str) -> String {
    let spec =
        format!("uses: {{ keyvalue: {{ default: {{ mesh: 256Mi }} }} }}\nroute: {{ host: {name}.mesh }}\n");
    manifest(name, "keep-value", &spec)
}

pub fn objects_manifest() -> String {
    manifest(
        "objects",
        "keep-object",
        "uses: { blobstore: { objects: mesh } }\nroute: { host: objects.mesh }\n",
    )
}

pub fn counter_manifest() -> String {
    manifest(
        "counter",
        "counter",
        "partition: { class: exclusive, lease: 2s }\nroute: { host: counter.mesh }\n",
    )
}

pub async fn increment_counter(node: &Node) -> u64 {
    node.wait_for_response("counter.mesh", CHANGE_TIMEOUT).await.trim().parse().unwrap()
}

pub async fn put(node: &Node, host: &str, path: &str, body: &[u8]) {
    wait_for(&format!("a write to {host}{path}"), CHANGE_TIMEOUT, async || {
        http_put(node.ingress(), host, path, body.to_vec()).await.ok()?.status.is_success().then_some(())
    })
    .await;
}

pub async fn get(node: &Node, host: &str, path: &str) -> (u16, Vec<u8>) {
    wait_for(&format!("a read of {host}{path}"), CHANGE_TIMEOUT, async || {
        let response = http_request(node.ingress(), host, path, "").await.ok()?;
        (!response.status.is_server_error()).then(|| (response.status.as_u16(), response.body.to_vec()))
    })
    .await
}

/// Deploys a service that reads these secrets, and checks their values.
pub async fn assert_secrets(node: &Node, secrets: &[(&str, &str)]) {
    let names: Vec<&str> = secrets.iter().map(|(name, _)| *name).collect();
    let spec = format!("uses: {{ secrets: [{}] }}\nroute: {{ host: config.mesh }}\n", names.join(", "));
    node.deploy(&manifest("config", "read-config", &spec)).await;
    for (name, value) in secrets {
        let (_, body) = get(node, "config.mesh", &format!("/{name}")).await;
        assert_eq!(String::from_utf8_lossy(&body).trim(), *value);
    }
}

async fn reset_statistics(writes: &[Writes]) {
    for writes in writes {
        writes.take_statistics().await;
    }
}

async fn assert_no_failed_write(during: &str, writes: &[Writes]) {
    for writes in writes {
        let (failures, longest) = writes.take_statistics().await;
        println!("the longest write during {during} took {longest:?}");
        assert!(failures.is_empty(), "during {during}: {failures:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_copy_grows_to_three_and_survives_upgrades_replacements_and_a_revocation() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    for text in [values_manifest("values"), objects_manifest(), counter_manifest(), values_manifest("kept")] {
        fleet["a"].deploy(&text).await;
    }
    put(&fleet["a"], "kept.mesh", "/key", b"kept").await;
    fleet["a"].run(&["delete", "kept"]).await.ok();
    fleet["a"].set_secret("unused", "sesame").await;
    let counted = increment_counter(&fleet["a"]).await;
    let writes = [Writes::start(VALUES, &fleet["a"]).await, Writes::start(OBJECTS, &fleet["a"]).await];
    let groups = ["values", "objects", "counter", "kept"];

    let started = Instant::now();
    let error = fleet.drain("a", &[]).await.failed();
    assert!(started.elapsed() < secs(60), "waiting cannot help, so it fails before its timeout");
    for expected in ["kept: a has the only reachable copy", "secret unused: a has", "add a node"] {
        assert!(error.contains(expected), "{error}");
    }
    fleet["a"].run(&["uncordon", "a"]).await.ok();
    fleet.join("b", &[]).await;
    fleet.join("c", &[]).await;
    for group in groups {
        assert_eq!(fleet.wait_for_three_copies(group).await, ["a", "b", "c"]);
    }

    // A rolling upgrade without a spare node.
    writes.iter().for_each(|writes| writes.switch_to(&fleet["c"]));
    let drained = fleet.drain("a", &[]).await;
    assert!(
        drained.stderr.contains("2 copies of") && drained.stderr.contains("no spare node"),
        "{}",
        drained.stderr
    );
    drained.ok();
    fleet.down("a").await;
    writes[0].wait_for_next_write().await;
    let error = fleet.drain("b", &[]).await.failed();
    assert!(error.contains("values: the voters have no quorum without b"), "{error}");
    assert!(error.contains("start a again"), "{error}");
    fleet["a"].up().await;
    fleet["c"].run(&["uncordon", "a"]).await.ok();
    fleet.wait_for_three_copies("values").await;
    fleet.drain("b", &[]).await.ok();
    fleet.down("b").await;
    writes[0].wait_for_next_write().await;
    fleet["b"].up().await;
    fleet["c"].run(&["uncordon", "b"]).await.ok();
    for group in groups {
        fleet.wait_for_three_copies(group).await;
    }

    // With --keep-data the copies stay although there is a spare node. Without it they move.
    fleet.join("d", &[]).await;
    let drained = fleet.drain("a", &["--keep-data"]).await;
    assert!(
        drained.stderr.contains("It stays a voter: the node was drained with --keep-data"),
        "{}",
        drained.stderr
    );
    drained.ok();
    assert_eq!(fleet.wait_for_three_copies("values").await, ["a", "b", "c"]);
    reset_statistics(&writes).await;
    fleet.drain("a", &[]).await.ok();
    assert_no_failed_write("a drain", &writes).await;
    fleet.destroy("a");
    fleet.join("e", &[]).await;
    fleet.drain("b", &[]).await.ok();
    fleet.destroy("b");

    fleet.join("f", &[]).await;
    fleet["d"].run(&["revoke", "c"]).await.ok();
    fleet.destroy("c");
    for group in groups {
        assert_eq!(fleet.wait_for_three_copies(group).await, ["d", "e", "f"]);
    }

    // `--replace` does not wait for the delay.
    fleet.join("g", &[]).await;
    fleet.down("e").await;
    wait_for("e has left", CHANGE_TIMEOUT, async || {
        (fleet.voters("values").await["group"]["copies"] == 2).then_some(())
    })
    .await;
    fleet["d"].run(&["voters", "values", "--replace", "--wait"]).await.ok();
    assert_eq!(fleet.wait_for_three_copies("values").await, ["d", "f", "g"]);
    for writes in &writes {
        writes.assert_none_lost(&fleet["f"]).await;
    }
    assert!(increment_counter(&fleet["f"]).await > counted);
    fleet["f"].deploy(&values_manifest("kept")).await;
    assert_eq!(get(&fleet["f"], "kept.mesh", "/key").await, (200, b"kept".to_vec()));
    assert_secrets(&fleet["f"], &[("unused", "sesame")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drain_of_a_stopped_node_needs_the_confirmation_of_a_quorum() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    fleet["a"].deploy(&values_manifest("values")).await;
    fleet.join("b", &[]).await;
    fleet.join("c", &[]).await;
    assert_eq!(fleet.wait_for_three_copies("values").await, ["a", "b", "c"]);
    fleet.join("d", &[]).await;
    fleet.down("d").await;
    wait_for("d has stopped", CHANGE_TIMEOUT, async || {
        let nodes: Vec<NodeView> = fleet["a"].get("/v1/nodes").await;
        let has_stopped = |node: &NodeView| matches!(node.state, NodeState::Left | NodeState::Down);
        nodes.iter().any(|node| node.name == "d" && has_stopped(node)).then_some(())
    })
    .await;

    // For a moment, a still lists the frozen voters as alive. Afterwards it refuses for the lack of a quorum.
    let signal_voters = |signal| ["b", "c"].into_iter().for_each(|name| fleet[name].signal(signal));
    wait_for("a refusal while the voters count as alive", CHANGE_TIMEOUT, async || {
        signal_voters(Signal::STOP);
        let refused = fleet["a"].run(&["drain", "d", "--wait", "--timeout", "1s"]).await;
        signal_voters(Signal::CONT);
        let error = refused.failed();
        fleet.wait_until_connected().await;
        fleet.wait_for_three_copies("values").await;
        error.contains("no quorum of the voters of values has confirmed").then_some(())
    })
    .await;
    fleet.drain("d", &[]).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_without_a_link_confirm_a_drain_through_the_gateways() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &["--zone", "site", "--label", "place=site"]).await;
    for name in ["b", "c", "d"] {
        fleet.join(name, &["--zone", "site"]).await;
    }
    for name in ["office", "stopped"] {
        fleet.join(name, &["--zone", "office"]).await;
    }
    fleet.wait_until_connected().await;
    // Each of the four nodes is the only voter of a store, and only three of them are gateways.
    for name in ["a", "b", "c", "d"] {
        let (store, uses) = (
            format!("on-{name}"),
            "placement: { requires: [place=site] }\nuses: { keyvalue: { default: mesh } }\n",
        );
        fleet["a"].deploy(&manifest(&store, "keep-value", uses)).await;
        fleet.wait_for_three_copies(&store).await;
        fleet["a"].run(&["voters", &store, "--to", name, "--wait"]).await.ok();
    }
    fleet.down("stopped").await;
    fleet["office"].run(&["drain", "stopped", "--wait", "--timeout", "2m"]).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_voters_copy_first_a_dead_one_is_replaced_and_one_copy_can_be_recovered() {
    let _permit = acquire_permit().await;
    let links = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    std::fs::write(&links, "[default]\nclass = \"lan\"\nbits-per-s = 50_000_000\n").unwrap();
    let flags = ["--links", links.path().to_str().unwrap(), "--replace-voters-after", "5s"];
    let mut fleet = Fleet::create("a", &flags).await;
    fleet.join("b", &flags).await;
    fleet.join("c", &flags).await;
    for text in
        [values_manifest("values"), objects_manifest(), counter_manifest(), values_manifest("dropped")]
    {
        fleet["a"].deploy(&text).await;
    }
    put(&fleet["a"], "dropped.mesh", "/key", b"old").await;
    // Write enough data that copying it takes seconds.
    let (large, body) = (if is_nightly() { 150 } else { 15 }, vec![7; 400_000]);
    for n in 0..large {
        put(&fleet["a"], "values.mesh", &format!("/large{n}"), &body).await;
        put(&fleet["a"], "objects.mesh", &format!("/large{n}"), &body).await;
    }
    let counted = increment_counter(&fleet["a"]).await;
    let writes = [Writes::start(VALUES, &fleet["a"]).await, Writes::start(OBJECTS, &fleet["a"]).await];
    let error = fleet["a"].run(&["store", "recover", "values", "--yes"]).await.failed();
    assert!(error.contains("has a quorum"), "{error}");

    fleet.join("d", &flags).await;
    reset_statistics(&writes).await;
    fleet["a"].run(&["voters", "values", "--to", "a,b,d"]).await.ok();
    assert!(!fleet.voters("values").await["before"].is_null(), "the change is visible while d copies");
    fleet["a"].run(&["voters", "objects", "--to", "a,b,d", "--wait"]).await.ok();
    assert!(fleet.voters("objects").await["before"].is_null());
    assert_eq!(fleet.wait_for_three_copies("values").await, ["a", "b", "d"]);
    assert_no_failed_write("a change of voters", &writes).await;

    fleet.destroy("b");
    for group in ["values", "objects", "counter", "dropped"] {
        assert_eq!(fleet.wait_for_three_copies(group).await, ["a", "c", "d"]);
    }
    // Writes before this point have reached all three voters by the time of the loss.
    let acknowledged = writes.each_ref().map(Writes::acknowledged);
    for writes in writes {
        writes.wait_for_next_write().await;
    }
    fleet.destroy("a");
    fleet.destroy("c");
    for group in ["values", "objects", "counter"] {
        wait_for("the lost quorum is noticed", CHANGE_TIMEOUT, async || {
            (fleet.voters(group).await["group"]["copies"] == 1).then_some(())
        })
        .await;
        let error = fleet["d"].run(&["store", "recover", group]).await.failed();
        assert!(error.contains("are lost") && error.contains("--yes"), "{error}");
        fleet["d"].run(&["store", "recover", group, "--yes"]).await.ok();
    }
    VALUES.assert_has(&fleet["d"], &acknowledged[0]).await;
    OBJECTS.assert_has(&fleet["d"], &acknowledged[1]).await;
    for (n, host) in (0..large).flat_map(|n| [(n, "values.mesh"), (n, "objects.mesh")]) {
        assert!(get(&fleet["d"], host, &format!("/large{n}")).await == (200, body.clone()), "{host} {n}");
    }
    assert!(increment_counter(&fleet["d"]).await > counted);

    // `delete --data` frees a name whose voters have no quorum.
    fleet["d"].run(&["delete", "dropped", "--data"]).await.ok();
    fleet["d"].deploy(&values_manifest("dropped")).await;
    put(&fleet["d"], "dropped.mesh", "/new", b"new").await;
    assert_eq!(get(&fleet["d"], "dropped.mesh", "/key").await.0, 404);

    fleet.join("e", &flags).await;
    fleet.join("f", &flags).await;
    assert_eq!(fleet.wait_for_three_copies("values").await, ["d", "e", "f"]);

    // Once a change is complete, a previous voter has no copy to recover from.
    fleet["d"].run(&["voters", "dropped", "--to", "f", "--wait"]).await.ok();
    fleet.down("f").await;
    wait_for("f has left", CHANGE_TIMEOUT, async || {
        (fleet.voters("dropped").await["group"]["copies"] == 0).then_some(())
    })
    .await;
    let error = fleet["d"].run(&["store", "recover", "dropped", "--from", "d", "--yes"]).await.failed();
    assert!(error.contains("no voter of dropped with a complete copy"), "{error}");
    let error = fleet["d"].run(&["voters", "values", "--replace"]).await.failed();
    assert!(error.contains("no spare node"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_every_machine_is_replaced_and_a_zone_dies() {
    let _permit = acquire_permit().await;
    let (zones, rounds): (&[&str], _) = match is_nightly() {
        true => (&["east", "west", "north", "east", "west"], 2),
        false => (&["east", "west", "north"], 1),
    };
    let name = |machine: usize, round: u32| format!("{}{machine}-{round}", zones[machine]);
    let mut fleet = Fleet::create(&name(0, 0), &["--zone", zones[0]]).await;
    let desk = "messages: { publish: [orders.new] }\nroute: { host: desk.mesh }\n";
    for text in [values_manifest("values"), objects_manifest(), manifest("desk", "publish-request", desk)] {
        fleet.any().deploy(&text).await;
    }
    fleet.any().set_secret("first", "sesame").await;
    let mut writes = Vec::new();
    for service in [VALUES, OBJECTS, MESSAGES] {
        writes.push(Writes::start(service, fleet.any()).await);
    }
    for (machine, zone) in zones.iter().enumerate().skip(1) {
        fleet.join(&name(machine, 0), &["--zone", zone]).await;
    }
    let mut rotated = String::new();
    for (round, machine) in
        (0..rounds).flat_map(|round| (0..zones.len()).map(move |machine| (round, machine)))
    {
        let (old, new) = (name(machine, round), name(machine, round + 1));
        fleet.join(&new, &["--zone", zones[machine]]).await;
        rotated = format!("set on {old}");
        fleet[&old].set_secret("rotated", &rotated).await;
        writes.iter().for_each(|writes| writes.switch_to(&fleet[&new]));
        fleet.drain(&old, &[]).await.ok();
        fleet.down(&old).await;
        fleet.destroy(&old);
        for writes in &writes {
            writes.wait_for_next_write().await;
        }
    }
    // New stores span the zones from the start.
    fleet.any().deploy(&values_manifest("late")).await;
    put(fleet.any(), "late.mesh", "/key", b"late").await;
    for group in ["values", "objects", "late"] {
        wait_for(&format!("a voter of {group} in each zone"), CHANGE_TIMEOUT, async || {
            let voters = fleet.wait_for_three_copies(group).await;
            (voters.iter().map(|name| &name[..4]).collect::<BTreeSet<_>>().len() == 3).then_some(())
        })
        .await;
    }

    let east: Vec<String> =
        fleet.running().map(|node| node.name.clone()).filter(|n| n.starts_with("east")).collect();
    east.iter().for_each(|name| fleet[name].kill());
    writes[2].switch_to(fleet.any());
    for writes in &writes[..2] {
        writes.assert_none_lost(fleet.any()).await;
    }
    assert_eq!(get(fleet.any(), "late.mesh", "/key").await, (200, b"late".to_vec()));
    assert_secrets(fleet.any(), &[("first", "sesame"), ("rotated", &rotated)]).await;

    // A message is stored on only one disk, so messages queued in the failed zone arrive when it recovers.
    for name in &east {
        fleet[name].up().await;
    }
    let published: BTreeSet<String> =
        writes[2].acknowledged().into_iter().map(|n| MESSAGES.body(n)).collect();
    let written = writes.drain(..).map(|writes| writes.acknowledged().len()).collect::<Vec<_>>();
    fleet
        .any()
        .deploy(&manifest("kitchen", "print-message", "messages: { subscribe: [orders.new] }\n"))
        .await;
    wait_for("every acknowledged message", CHANGE_TIMEOUT, async || {
        let mut log = String::new();
        for node in fleet.running() {
            log.push_str(&node.run(&["logs", "kitchen", "--here", "--raw"]).await.stdout);
        }
        published.is_subset(&log.split_whitespace().map(str::to_owned).collect()).then_some(())
    })
    .await;
    println!("values, objects and messages that were acknowledged and found: {written:?}");
}
