//! Tests of a mesh with two zones: a workload in one zone is reachable from the other, and fails over when
//! its zone is lost.

use crate::support::{Following, Mesh, Node, acquire_all_permits, http_request, manifest, secs, wait_for};
use orbweave_node::api::types::{ZoneState, ZoneView};

/// Waits until the node reports exactly these zones, each with the given state and member count.
async fn wait_for_zones(node: &Node, zones: &[(&str, ZoneState, u32)], timeout: std::time::Duration) {
    let what = format!("{} sees {zones:?}", node.name);
    wait_for(&what, timeout, async || {
        let seen: Vec<ZoneView> = node.client.get("/v1/zones").await.ok()?;
        let is_listed = |(name, state, members): &(&str, ZoneState, u32)| {
            seen.iter().any(|zone| zone.name == *name && zone.state == *state && zone.members == *members)
        };
        (seen.len() == zones.len() && zones.iter().all(is_listed)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_zones_share_work_route_requests_and_survive_the_loss_of_a_zone() {
    let _permit = acquire_all_permits().await;
    let (north, south): (&[&str], &[&str]) =
        (&["--zone", "north", "--label", "at=north"], &["--zone", "south", "--label", "at=south"]);
    let nodes = [("n1", north), ("n2", north), ("s1", south), ("s2", south), ("s3", south)];
    let mut mesh = Mesh::prepare(&nodes);
    mesh.init().await;
    let ticket = mesh.ticket(nodes.len() as u32 - 1, secs(600)).await;
    for node in &mut mesh.nodes[1..] {
        let name = node.name.clone();
        node.spawn(&["join", &ticket, "--name", &name]);
    }
    for node in &mut mesh.nodes[1..] {
        node.wait_until_ready().await;
    }
    let alive = [("north", ZoneState::Alive, 2), ("south", ZoneState::Alive, 3)];
    for node in &mesh.nodes {
        wait_for_zones(node, &alive, secs(60)).await;
        let seen: Vec<ZoneView> = node.get("/v1/zones").await;
        assert!(seen[0].own && seen[0].name.starts_with(&node.name[..1]), "{seen:?}");
    }

    // A workload that is restricted to one zone is reachable from both.
    let far = "replicas: 1\nplacement: { requires: [at=south] }\nroute: { host: far.mesh }\n";
    mesh.nodes[0].deploy(&manifest("far", "hello-http", far)).await;
    for node in &mesh.nodes {
        node.wait_for_response("far.mesh", secs(60)).await;
    }
    let why = mesh.nodes[1].run(&["why", "far/0"]).await.ok();
    assert!(why.contains("runs in zone south"), "{why}");
    let listing = mesh.nodes[1].run(&["ps"]).await.ok();
    assert!(listing.contains("south"), "{listing}");

    // Replicas are spread over both zones. When one zone is lost, the other runs all of them.
    let both = "replicas: 2\nroute: { host: both.mesh, idempotent: true }\n";
    mesh.nodes[0].deploy(&manifest("both", "hello-http", both)).await;
    for node in &mesh.nodes {
        node.wait_for_response("both.mesh", secs(60)).await;
    }
    let running = |node: usize| {
        let mesh = &mesh;
        async move { mesh.nodes[node].holders("both").await.len() }
    };
    wait_for("one replica runs in each zone", secs(60), async || {
        (running(0).await == 1 && running(2).await == 1).then_some(())
    })
    .await;
    for node in &mut mesh.nodes[2..] {
        node.kill();
    }
    let lost = [("north", ZoneState::Alive, 2), ("south", ZoneState::Lost, 3)];
    for node in &mesh.nodes[..2] {
        wait_for_zones(node, &lost, secs(60)).await;
    }
    wait_for("both replicas run in the remaining zone", secs(60), async || {
        (mesh.nodes[0].holders("both").await.len() == 2).then_some(())
    })
    .await;
    for node in &mesh.nodes[..2] {
        node.wait_for_response("both.mesh", secs(10)).await;
    }

    // The lost zone returns, and the surplus replicas stop soon afterwards.
    for node in &mut mesh.nodes[2..] {
        node.up().await;
    }
    for node in &mesh.nodes {
        wait_for_zones(node, &alive, secs(90)).await;
    }
    wait_for("two replicas remain", secs(90), async || {
        let (north, south) =
            (mesh.nodes[0].holders("both").await.len(), mesh.nodes[2].holders("both").await.len());
        (north + south == 2).then_some(())
    })
    .await;
    for node in &mesh.nodes {
        node.wait_for_response("far.mesh", secs(60)).await;
        node.wait_for_response("both.mesh", secs(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_events_and_health_cover_other_zones_and_following_survives_restarts() {
    let _permit = acquire_all_permits().await;
    let names = ["n1", "n2", "n3", "n4", "s1", "s2", "s3", "s4"];
    let mut mesh = Mesh::prepare(&names.map(|name| (name, &[][..])));
    for node in &mut mesh.nodes {
        node.flags.extend([format!("--zone={}", &node.name[..1]), format!("--label=at={}", node.name)]);
    }
    mesh.init().await;
    for index in 1..names.len() {
        mesh.join(index).await;
    }
    for node in &mesh.nodes {
        wait_for_zones(node, &[("n", ZoneState::Alive, 4), ("s", ZoneState::Alive, 4)], secs(90)).await;
    }
    // Neither end is a gateway, so the queries have to be forwarded.
    let ids = mesh.ids().await;
    let (reader, holder) = wait_for("the interim gateways resign", secs(90), async || {
        let zones: Vec<ZoneView> = mesh.nodes[0].get("/v1/zones").await;
        let gateways: Vec<_> =
            zones.iter().flat_map(|zone| &zone.gateways).map(|gateway| gateway.id).collect();
        let is_inner = |index: &usize| !gateways.contains(&ids[*index]);
        (0..4).find(is_inner).zip((4..8).find(is_inner)).filter(|_| gateways.len() == 6)
    })
    .await;
    let spec = format!("placement: {{ requires: [at={}] }}\nroute: {{ host: far.mesh }}\n", names[holder]);
    mesh.nodes[0].deploy(&manifest("far", "answer-as-asked", &spec)).await;
    let send = async |node: &Node, path: &str, count| {
        node.wait_for_response("far.mesh", secs(90)).await;
        for _ in 0..count {
            http_request(node.ingress(), "far.mesh", path, "").await.unwrap();
        }
    };
    send(&mesh.nodes[holder], "/first", 1).await;
    send(&mesh.nodes[holder], "/?status=500", 20).await;
    for (command, expected) in [("logs", "/first"), ("events", "far/0 is running"), ("get", "degraded")] {
        let output =
            async || mesh.nodes[reader].run(&[command, "far"]).await.stdout.contains(expected).then_some(());
        wait_for(command, secs(30), output).await;
    }

    let mut logs = Following::start(&mesh.nodes[reader], &["logs", "far", "-f"]);
    logs.wait_for("/first").await;
    for (restarted, path) in [(holder, "/second"), (reader, "/third")] {
        mesh.nodes[restarted].kill();
        mesh.nodes[restarted].up().await;
        send(&mesh.nodes[holder], path, 1).await;
        logs.wait_for(path).await;
    }
    assert_eq!(logs.lines.iter().filter(|line| line.contains("/second")).count(), 1, "{:?}", logs.lines);
}
