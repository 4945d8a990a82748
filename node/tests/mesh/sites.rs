//! Tests of a cloud with sites that are out of reach at times.

use crate::support::{
    CHANGE_TIMEOUT, Fleet, Node, acquire_permit, faketime, http_put, http_request, manifest,
    up_with_fake_clock, wait_for,
};
use orbweave_node::api::types::{ZoneState, ZoneView};

const CLOUD: [&str; 3] = ["--zone=cloud", "--label=site=cloud", "--replace-voters-after=5s"];
const SHIP: [&str; 2] = ["--zone=ship", "--label=site=ship"];

/// Waits until a node reports a zone in the given state, with or without a leader.
async fn wait_for_zone(node: &Node, name: &str, state: ZoneState, has_leader: bool) -> ZoneView {
    wait_for(&format!("{} sees {name} as {state:?}", node.name), CHANGE_TIMEOUT, async || {
        let zones: Vec<ZoneView> = node.get("/v1/zones").await;
        zones
            .into_iter()
            .find(|zone| zone.name == name && zone.state == state && zone.leaders.is_empty() != has_leader)
    })
    .await
}

fn store_at(site: &str, name: &str, store: &str) -> String {
    let spec = format!(
        "placement: {{ requires: [site={site}] }}\nuses: {{ keyvalue: {{ default: {store} }} }}\n\
         route: {{ host: {name}.mesh }}\n"
    );
    manifest(name, "keep-value", &spec)
}

async fn voter_names(fleet: &Fleet, workload: &str) -> Vec<String> {
    let voters = fleet.voters(workload).await;
    voters["group"]["voters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|voter| voter["name"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_created_at_its_site_stays_there_and_can_be_brought_home() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &CLOUD).await;
    for name in ["b", "c"] {
        fleet.join(name, &CLOUD).await;
    }
    fleet.wait_until_connected().await;
    fleet["a"].deploy(&store_at("cloud", "early", "mesh")).await;
    fleet["a"].deploy(&store_at("cloud", "orders", "mesh")).await;
    fleet.join("ship", &SHIP).await;
    wait_for_zone(&fleet["a"], "ship", ZoneState::Alive, true).await;
    fleet["a"].deploy(&store_at("ship", "early", "mesh")).await;
    wait_for("the stray copies are reported", CHANGE_TIMEOUT, async || {
        fleet["a"].run(&["doctor"]).await.stdout.contains("voters early --home").then_some(())
    })
    .await;
    let put = async |node: &Node, host: &str| {
        wait_for(&format!("{host} accepts a write"), CHANGE_TIMEOUT, async || {
            http_put(node.ingress(), host, "/fuel", b"17".to_vec()).await.ok().filter(|put| put.status == 200)
        })
        .await;
    };
    put(&fleet["ship"], "early.mesh").await;
    let error = fleet["a"].run(&["voters", "early", "--home"]).await.failed();
    assert!(error.contains("accept fewer copies"), "{error}");
    fleet["a"]
        .run(&["voters", "early", "--to", error.split_whitespace().last().unwrap(), "--wait"])
        .await
        .ok();
    fleet["a"].run(&["voters", "orders", "--to", "a,b,ship", "--wait"]).await.ok();
    fleet["a"].run(&["voters", "orders", "--home", "--wait"]).await.ok();
    fleet["a"].deploy(&store_at("ship", "stock", "mesh")).await;
    fleet["a"].deploy(&store_at("ship", "galley", "{ shared: food }")).await;
    for workload in ["early", "stock", "shared:food"] {
        assert_eq!(voter_names(&fleet, workload).await, ["ship"], "{workload}");
    }
    put(&fleet["ship"], "stock.mesh").await;

    assert_eq!(fleet.wait_for_three_copies("orders").await, ["a", "b", "c"]);
    fleet["c"].kill();
    wait_for("the cloud's store waits for a node of its zone", CHANGE_TIMEOUT, async || {
        (fleet.voters("orders").await["group"]["obstacle"] == "no-spare-node").then_some(())
    })
    .await;
    let error = fleet["a"].run(&["voters", "orders", "--replace"]).await.failed();
    assert!(error.contains("add a node to zone cloud"), "{error}");

    fleet["a"].kill();
    fleet["b"].kill();
    for host in ["early.mesh", "stock.mesh"] {
        let response = http_request(fleet["ship"].ingress(), host, "/fuel", "").await.unwrap();
        assert_eq!(response.text().trim(), "17", "{host}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ship_keeps_its_logs_and_its_way_back_while_it_is_away() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("first", &CLOUD).await;
    fleet.join("ship", &SHIP).await;
    let spec = "placement: { requires: [site=ship] }\nroute: { host: pump.mesh }\n";
    fleet["first"].deploy(&manifest("pump", "print-lines", spec)).await;
    fleet["ship"].wait_for_response("pump.mesh", CHANGE_TIMEOUT).await;
    http_request(fleet["ship"].ingress(), "pump.mesh", "/overheated", "").await.unwrap();
    // The ship's ticket names only the first machine, which does not return.
    fleet.join("second", &CLOUD).await;
    wait_for("the ship knows the second gateway", CHANGE_TIMEOUT, async || {
        (wait_for_zone(&fleet["ship"], "cloud", ZoneState::Alive, true).await.gateways.len() == 2)
            .then_some(())
    })
    .await;
    let lines = fleet["ship"].run(&["logs", "pump", "--here"]).await.ok();
    assert!(lines.contains("overheated"), "{lines}");
    for name in ["ship", "first", "second"] {
        fleet.down(name).await;
    }

    up_with_fake_clock(&mut fleet["ship"], &faketime(), "+1d").await;
    let restored = fleet["ship"].run(&["logs", "pump", "--here"]).await.ok();
    assert!(restored.starts_with(&lines), "{restored}");
    let events = fleet["ship"].run(&["events"]).await.ok();
    assert!(events.contains("zone cloud is reachable"), "{events}");
    wait_for("the absent zone is reported", CHANGE_TIMEOUT, async || {
        fleet["ship"].run(&["doctor"]).await.stdout.contains("zone cloud was last seen").then_some(())
    })
    .await;
    fleet["ship"].kill();

    let journal = fleet["ship"].dir.journal();
    std::fs::remove_dir_all(&journal).unwrap();
    std::fs::write(&journal, "not a directory").unwrap();
    up_with_fake_clock(&mut fleet["ship"], &faketime(), "+1d").await;
    wait_for_zone(&fleet["ship"], "cloud", ZoneState::Lost, false).await;
    up_with_fake_clock(&mut fleet["second"], &faketime(), "+1d").await;
    wait_for_zone(&fleet["ship"], "cloud", ZoneState::Alive, true).await;
    wait_for("the unsaved events are reported", CHANGE_TIMEOUT, async || {
        fleet["ship"].run(&["doctor"]).await.stdout.contains("events cannot be saved").then_some(())
    })
    .await;
}
