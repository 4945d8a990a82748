//! Tests commands at nodes that have missed other commands, and the deletion of exclusive data.

use crate::support::{
    CHANGE_TIMEOUT, CommandOutput, Fleet, Node, Service, acquire_permit, http_put, http_request, manifest,
    wait_for,
};
use orbweave_node::api::types::Status;
use serde_json::Value;

const LARGE_SIDE: [&str; 3] = ["a", "b", "c"];
const SMALL_SIDE: [&str; 2] = ["d", "e"];
const EXCLUSIVE: &str = "partition: { class: exclusive, lease: 2s }\nroute: { host: till.mesh }\n";
const SERVICES: [(Service, &str, &str, &str); 2] = [
    (Service::Values("values"), "values", "keep-value", "keyvalue: { default: mesh }"),
    (Service::Objects("objects"), "objects", "keep-object", "blobstore: { objects: mesh }"),
];

async fn deploy_and_write(node: &Node, site: &str, number: u32) {
    for (service, name, guest, uses) in SERVICES {
        let spec = format!("uses: {{ {uses} }}\nroute: {{ host: {name}.mesh }}\nenv: {{ {site}: x }}\n");
        node.deploy(&manifest(name, guest, &spec)).await;
        wait_for("a write", CHANGE_TIMEOUT, async || {
            let (host, path) = (format!("{name}.mesh"), format!("/w{number}"));
            let response = http_put(node.ingress(), &host, &path, service.body(number).into()).await;
            response.ok().filter(|response| response.status.is_success())
        })
        .await;
    }
}

async fn deploy_till(node: &Node, spec: &str, flags: &[&str]) -> CommandOutput {
    let file = node.dir.path().join("till.yaml");
    std::fs::write(&file, manifest("till", "counter", spec)).unwrap();
    node.run(&[&["deploy", "-f", file.to_str().unwrap()], flags].concat()).await
}

async fn next_number(node: &Node) -> u64 {
    wait_for("a number", CHANGE_TIMEOUT, async || {
        let response = http_request(node.ingress(), "till.mesh", "/", "").await.ok()?;
        response.status.is_success().then(|| response.text().trim().parse().unwrap())
    })
    .await
}

async fn wait_for_findings(fleet: &Fleet, code: &str, count: usize) {
    for node in fleet.running() {
        wait_for(&format!("{} has {count} of {code}", node.name), CHANGE_TIMEOUT, async || {
            let status: Status = node.get("/v1/status").await;
            (status.findings.iter().filter(|finding| finding.code == code).count() == count).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployments_on_both_sides_lose_no_data_and_wait_for_a_decision() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    for name in LARGE_SIDE[1..].iter().chain(&SMALL_SIDE) {
        fleet.join(name, &[]).await;
    }
    fleet.wait_until_connected().await;
    for name in SMALL_SIDE {
        fleet[name].kill();
    }
    wait_for("the small side is missed", CHANGE_TIMEOUT, async || {
        (fleet["a"].get::<Status>("/v1/status").await.members.alive == 3).then_some(())
    })
    .await;
    deploy_and_write(&fleet["a"], "FLEET", 1).await;
    deploy_till(&fleet["a"], EXCLUSIVE, &[]).await.ok();
    assert_eq!((next_number(&fleet["a"]).await, next_number(&fleet["a"]).await), (1, 2));
    for name in LARGE_SIDE {
        fleet[name].kill();
    }
    for name in SMALL_SIDE {
        fleet[name].up().await;
    }
    wait_for("the large side is missed", CHANGE_TIMEOUT, async || {
        let refusal = deploy_till(&fleet["d"], EXCLUSIVE, &[]).await.failed();
        refusal.contains("reaches only 2 of the 5 nodes").then_some(())
    })
    .await;
    deploy_and_write(&fleet["d"], "SHIP", 2).await;
    deploy_till(&fleet["d"], EXCLUSIVE, &["--without-quorum"]).await.ok();
    assert_eq!(next_number(&fleet["d"]).await, 1);
    for name in LARGE_SIDE {
        fleet[name].up().await;
    }
    wait_for_findings(&fleet, "workload-conflict", 3).await;
    wait_for_findings(&fleet, "data-set-aside", 3).await;
    let node = &fleet["e"];
    assert!(next_number(node).await > 2);
    let set_aside_name = async |name: &str| {
        let group: Value = node.get(&format!("/v1/stores/{name}")).await;
        format!("{name}@{}", group["setAside"][0]["id"])
    };
    let till = set_aside_name("till").await;
    assert_eq!(node.run(&["store", "keys", &till]).await.ok().lines().count(), 1);
    for (service, name, ..) in SERVICES {
        service.assert_has(node, &[1]).await;
        let (other, backup) =
            (set_aside_name(name).await, node.dir.path().join(name).with_extension("backup"));
        assert!(node.run(&["store", "ls"]).await.ok().contains(&other));
        node.run(&["store", "export", &other, backup.to_str().unwrap()]).await.ok();
        assert!(node.run(&["store", "discard", &other]).await.failed().contains("rollout resolve"));

        let history = node.run(&["rollout", "history", name]).await.ok();
        let ship = history
            .lines()
            .find(|line| line.ends_with(": not in effect"))
            .unwrap()
            .split(' ')
            .next()
            .unwrap();
        assert!(history.contains("spec.env.SHIP: - -> (set)"), "{history}");
        node.run(&["rollout", "resolve", name, "--keep", ship]).await.ok();
        node.run(&["rollout", "status", name, "--wait"]).await.ok();
        service.assert_has(node, &[1]).await;
        node.run(&["store", "discard", &other]).await.ok();
        node.run(&["store", "import", name, backup.to_str().unwrap(), "--replace"]).await.ok();
        service.assert_has(node, &[2]).await;
    }
    node.run(&["rollout", "resolve", "till"]).await.ok();

    // Only the small side has the second data of till.
    let group: Value = node.get("/v1/stores/till").await;
    let holders: Vec<String> = serde_json::from_value(group["setAside"][0]["holders"].clone()).unwrap();
    let drain = fleet["a"].run(&["drain", &holders[0], "--wait"]).await;
    assert!(drain.failed().contains("of data that was set aside"));
    for (lost, holder) in (1..).zip(&holders) {
        fleet[holder.as_str()].kill();
        fleet["a"].run(&["revoke", holder]).await.ok();
        let loss = if lost < holders.len() { "it has lost 1 of its" } else { "all its copies are lost" };
        wait_for(loss, CHANGE_TIMEOUT, async || {
            let status: Status = fleet["a"].get("/v1/status").await;
            status.findings.iter().any(|finding| finding.what.contains(loss)).then_some(())
        })
        .await;
    }
    fleet["a"].run(&["store", "discard", &till]).await.ok();
    wait_for_findings(&fleet, "workload-conflict", 0).await;
    wait_for_findings(&fleet, "data-set-aside", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exclusive_work_is_recovered_from_its_third_copy_after_two_voters_are_wiped() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    for name in ["b", "c"] {
        fleet.join(name, &[]).await;
    }
    fleet.wait_until_connected().await;
    deploy_till(&fleet["a"], EXCLUSIVE, &["--wait"]).await.ok();
    let wait_for_health = async |node: &Node, health: &str| {
        wait_for(health, CHANGE_TIMEOUT, async || {
            (node.get::<Value>("/v1/stores/till").await["health"] == health).then_some(())
        })
        .await;
    };
    // In the second round, the voters have grown from the recovered copy.
    for _ in 0..2 {
        // A write needs only two voters, so the survivor is certain to have one only while another voter is down.
        fleet["b"].kill();
        let before = next_number(&fleet["a"]).await;
        fleet["c"].kill();
        for name in ["b", "c"] {
            fleet[name].spawn(&["up", "--fresh-store"]);
            fleet[name].wait_until_ready().await;
        }
        wait_for("both losses are reported", CHANGE_TIMEOUT, async || {
            let voters = fleet["a"].run(&["voters", "till"]).await.stdout;
            (voters.matches("restoring lost data").count() >= 2).then_some(())
        })
        .await;
        wait_for_health(&fleet["a"], "unavailable").await;
        fleet["a"].run(&["store", "recover", "till", "--yes"]).await.ok();
        assert!(next_number(&fleet["a"]).await > before);
        wait_for_health(&fleet["a"], "healthy").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_exclusive_work_with_its_data_frees_its_name() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    for name in ["b", "c"] {
        fleet.join(name, &[]).await;
    }
    let node = &fleet["a"];
    for (flags, first) in [(&[][..], 1), (&["--data"], 2), (&["--data"], 1)] {
        deploy_till(node, EXCLUSIVE, &["--wait"]).await.ok();
        assert_eq!(next_number(node).await, first);
        node.run(&[&["delete", "till"], flags].concat()).await.ok();
    }
    deploy_till(node, "uses: { keyvalue: { default: mesh } }\nroute: { host: till.mesh }\n", &["--wait"])
        .await
        .ok();
    assert_eq!(next_number(node).await, 1);
}
