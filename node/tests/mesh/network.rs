//! Tests the mesh on realistic networks, with NAT, firewalls, proxies, broken routes and changing addresses.

mod fleet;
mod internet;

use crate::support::{ORBWEAVE, User, acquire_all_permits, component_path, manifest, secs, wait_for};
use fleet::{DEADLINE, Fleet, timed};
use internet::{Internet, Nat};
use orbweave_node::api::event::NodeEventKind;
use orbweave_requires::requires;
use std::collections::BTreeSet;
use std::time::Instant;

async fn wait_for_two_replicas(fleet: &Fleet, service: &str) -> Vec<String> {
    let description = format!("{service} runs twice");
    wait_for(&description, DEADLINE, async || {
        Some(fleet.replica_nodes(service).await).filter(|nodes| nodes.len() == 2)
    })
    .await
}

/// Increments the shared counter through every node, and asserts that no value is returned twice.
async fn increment_on_every_node(fleet: &Fleet, seen: &mut BTreeSet<String>) {
    for node in fleet.names() {
        let count = fleet.request(&node, "visits").await;
        assert!(seen.insert(count.clone()), "{count} was given twice");
    }
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clouds_two_homes_and_an_office_work_as_one_mesh() {
    let _permit = acquire_all_permits().await;
    let mut internet = Internet::new("sites");
    internet.add_cloud_host("cloud1", "198.51.100.1");
    internet.add_cloud_host("cloud2", "198.51.100.2");
    internet.add_home_host("home1", "203.0.113.1", Nat::Symmetric);
    internet.add_home_host("home2", "203.0.113.2", Nat::Symmetric);
    internet.add_office_host("office", "203.0.113.3", Some(443));
    let mut fleet =
        Fleet::init(internet, "cloud1", &["--advertise", "198.51.100.1", "--fallback-port", "443"]).await;
    fleet.join("cloud2", &["--fallback-port", "443"]).await;
    for node in ["home1", "home2", "office"] {
        fleet.join(node, &[]).await;
    }
    fleet.wait_until_all_alive().await;
    fleet.deploy("hello", "hello-http", "replicas: 2").await;
    fleet.deploy("visits", "counter", "replicas: 2\nuses:\n  keyvalue: { default: mesh }").await;
    for node in fleet.names() {
        fleet.deploy_on(&node).await;
        fleet.run_job_on(&node).await;
        for other in fleet.names() {
            fleet.request(&other, &format!("on-{node}")).await;
        }
    }
    let mut counts = BTreeSet::new();
    increment_on_every_node(&fleet, &mut counts).await;
    fleet.wait_for_path("cloud1", "cloud2", "direct").await;
    fleet.wait_for_path("home1", "cloud2", "direct").await;
    fleet.wait_for_path("home1", "home2", "via cloud").await;
    fleet.wait_for_path("office", "cloud2", "tcp").await;
    fleet.wait_for_path("office", "home1", "via cloud").await;
    assert!(fleet.node("home1").run(&["nodes"]).await.ok().contains("via cloud"));
    assert!(fleet.node("home1").run(&["doctor"]).await.ok().contains("symmetric"));
    assert!(fleet.node("office").run(&["doctor"]).await.ok().contains("UDP is blocked"));

    // The cloud nodes cannot dial any other site, and those sites still have links relayed through them.
    fleet.restart("cloud1").await;
    fleet.restart("cloud2").await;
    let rejoined = async {
        for node in ["home1", "home2", "office"] {
            fleet.request(node, "on-cloud1").await;
            fleet.request(node, "on-cloud2").await;
            fleet.request("home1", &format!("on-{node}")).await;
        }
        fleet.wait_until_all_alive().await;
    };
    timed("both clouds restart", rejoined).await;

    let victim = wait_for_two_replicas(&fleet, "hello").await.pop().unwrap();
    fleet.kill(&victim);
    timed(&format!("the replica of {victim} is replaced"), wait_for_two_replicas(&fleet, "hello")).await;
    for node in fleet.names() {
        fleet.request(&node, "hello").await;
    }
    increment_on_every_node(&fleet, &mut counts).await;
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traffic_resumes_when_a_route_breaks_an_address_changes_or_a_relay_dies() {
    let _permit = acquire_all_permits().await;
    let mut internet = Internet::new("faults");
    internet.add_public_host("a", &["198.51.100.1"]);
    internet.add_public_host("b", &["198.51.100.2"]);
    internet.add_home_host("x", "203.0.113.1", Nat::Symmetric);
    internet.add_home_host("y", "203.0.113.2", Nat::Symmetric);
    let mut fleet = Fleet::init(internet, "a", &[]).await;
    for node in ["b", "x", "y"] {
        fleet.join(node, &[]).await;
    }
    fleet.wait_until_all_alive().await;
    for node in ["b", "y"] {
        fleet.deploy_on(node).await;
        fleet.request("x", &format!("on-{node}")).await;
    }
    fleet.wait_for_path("x", "b", "direct").await;
    let links_lost = async || {
        let events = fleet.node("x").events().await;
        events.iter().filter(|event| event.kind == NodeEventKind::LinkDown).count()
    };
    let before = links_lost().await;

    fleet.internet.cut("x-gw", "b");
    timed("a route breaks", fleet.request("x", "on-b")).await;
    fleet.wait_for_path("x", "b", "via a").await;
    fleet.internet.heal();
    timed("it is direct again", fleet.wait_for_path("x", "b", "direct")).await;

    fleet.internet.change_address("b", "198.51.100.2", "198.51.100.77");
    timed("a public address changes", fleet.request("x", "on-b")).await;
    timed("it is direct again", fleet.wait_for_path("x", "b", "direct")).await;
    fleet.internet.change_address("y-gw", "203.0.113.2", "203.0.113.77");
    timed("a router's address changes", fleet.request("x", "on-y")).await;
    assert_eq!(links_lost().await, before, "the links were kept");

    let relay = fleet.wait_for_path("x", "y", "via ").await;
    fleet.kill(&relay["via ".len()..]);
    timed("the relay is killed", fleet.request("x", "on-y")).await;
    assert_ne!(fleet.wait_for_path("x", "y", "via ").await, relay);
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_join_an_issuer_behind_nat_also_by_proxy_and_from_another_ip_version() {
    let _permit = acquire_all_permits().await;
    let mut internet = Internet::new("issuer");
    internet.add_home_host("issuer", "203.0.113.1", Nat::Home);
    internet.add_public_host("hub", &["198.51.100.1", "2001:db8::1"]);
    internet.add_home_host("home", "203.0.113.2", Nat::Home);
    internet.add_public_host("six", &["2001:db8::6"]);
    internet.add_office_host("office", "203.0.113.3", None);
    // The hub joins through a forwarded port, which is then closed.
    internet.forward_port("issuer", true);
    let mut fleet = Fleet::init(internet, "issuer", &[]).await;
    let status: orbweave_node::api::types::Status = fleet.node("issuer").get("/v1/status").await;
    fleet.join("hub", &["--peer", &format!("{}@203.0.113.1:8081", status.node)]).await;
    fleet.wait_until_all_alive().await;
    fleet.internet.forward_port("issuer", false);

    let settings = fleet.root.path().join("proxy.conf");
    std::fs::write(&settings, "Port 3128\nListen 10.0.0.1\nBasicAuth user secret\nLogLevel Critical\n")
        .unwrap();
    let mut proxy = tokio::process::Command::from(fleet.internet.command("office-gw", "tinyproxy"));
    let _proxy = proxy.arg("-d").arg("-c").arg(&settings).kill_on_drop(true).spawn().unwrap();
    fleet.join("home", &[]).await;
    timed("two home routers are punched through", fleet.wait_for_path("home", "issuer", "direct")).await;
    fleet.join("six", &[]).await;
    fleet.join_with("office", &[], &[("HTTPS_PROXY", "http://user:secret@10.0.0.1:3128")]).await;
    fleet.wait_until_all_alive().await;
    fleet.wait_for_path("six", "issuer", "via hub").await;
    fleet.wait_for_path("office", "hub", "tcp").await;
    fleet.run_job_on("office").await;
    fleet.run_job_on("six").await;
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_without_dns_joins_and_returns_through_a_proxy_that_allows_only_a_name() {
    let _permit = crate::support::acquire_permit().await;
    let mut internet = Internet::new("no-dns");
    internet.add_public_host("hub", &["198.51.100.1"]);
    internet.add_office_host("plant", "203.0.113.3", None);
    let mut fleet = Fleet::init(internet, "hub", &["--fallback-port", "443"]).await;
    let root = fleet.root.path().to_owned();
    std::fs::write(root.join("hosts"), "198.51.100.1 hub.test\n").unwrap();
    std::fs::write(root.join("allowed"), "hub.test\n").unwrap();
    let settings =
        "Port 3128\nListen 10.0.0.1\nLogLevel Critical\nFilter \"allowed\"\nFilterDefaultDeny Yes\n";
    std::fs::write(root.join("proxy.conf"), settings).unwrap();
    let mut proxy = tokio::process::Command::from(fleet.internet.command("plant-gw", "unshare"));
    proxy.args(["--mount", "sh", "-c", "mount --bind hosts /etc/hosts && exec tinyproxy -d -c proxy.conf"]);
    let _proxy = proxy.current_dir(&root).kill_on_drop(true).spawn().unwrap();
    wait_for("the proxy listens", DEADLINE, async || {
        let sockets = fleet.internet.command("plant-gw", "ss").arg("-Hltn").output().unwrap().stdout;
        String::from_utf8_lossy(&sockets).contains(":3128").then_some(())
    })
    .await;

    let environment = [("HTTPS_PROXY", "http://10.0.0.1:3128"), ("RES_OPTIONS", "timeout:1 attempts:1")];
    let ticket = format!("{}@hub.test:443", fleet.node("hub").run(&["ticket", "create"]).await.ok().trim());
    let join = ["join", &ticket, "--name", "plant", "--zone", "plant"];
    fleet.start(crate::support::Node::new(&root, "plant", &[]), &join, &environment).await;
    fleet.deploy("hello", "hello-http", "placement: { requires: [at=hub] }").await;
    fleet.request("plant", "hello").await;
    fleet.kill("plant");
    fleet.start(crate::support::Node::new(&root, "plant", &[]), &["up"], &environment).await;
    fleet.request("plant", "hello").await;
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zones_whose_gateways_are_behind_nat_reach_each_other() {
    let _permit = acquire_all_permits().await;
    let mut internet = Internet::new("zones");
    internet.add_public_host("hub", &["198.51.100.1"]);
    internet.add_home_host("north", "203.0.113.1", Nat::Symmetric);
    internet.add_home_host("south", "203.0.113.2", Nat::Symmetric);
    let mut fleet = Fleet::init(internet, "hub", &[]).await;
    fleet.join("north", &["--zone", "north"]).await;
    fleet.join("south", &["--zone", "south"]).await;
    fleet.deploy_on("south").await;
    fleet.request("north", "on-south").await;
    fleet.wait_for_path("north", "south", "via hub").await;
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hub_that_does_not_relay_causes_no_duplicates_and_doctor_names_it() {
    let _permit = acquire_all_permits().await;
    let mut internet = Internet::new("no-relay");
    internet.add_public_host("hub", &["198.51.100.1"]);
    internet.add_home_host("x", "203.0.113.1", Nat::Symmetric);
    internet.add_home_host("y", "203.0.113.2", Nat::Symmetric);
    let mut fleet = Fleet::init(internet, "hub", &["--no-relay"]).await;
    fleet.join("x", &[]).await;
    fleet.join("y", &[]).await;
    for node in ["hub", "x"] {
        wait_for(&format!("doctor on {node} names the cause"), DEADLINE, async || {
            fleet.node(node).run(&["doctor"]).await.stdout.contains("--no-relay").then_some(())
        })
        .await;
    }
    assert_eq!(fleet.path("x", "y").await, "none");
    fleet.deploy("hello", "hello-http", "replicas: 3").await;
    // No event proves that a duplicate will not appear, so watch for longer than any failover takes.
    let started = Instant::now();
    while started.elapsed() < secs(15) {
        assert_eq!(fleet.replica_nodes("hello").await.len(), 3);
        tokio::time::sleep(secs(1) / 4).await;
    }
}

#[requires("root", "ip", "nft", "curl", "tinyproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_without_a_node_work_from_behind_nat_and_a_firewall() {
    let _permit = crate::support::acquire_permit().await;
    let mut internet = Internet::new("users");
    internet.add_cloud_host("cloud", "198.51.100.1");
    internet.add_home_host("plant", "203.0.113.1", Nat::Symmetric);
    internet.add_home_host("home", "203.0.113.2", Nat::Symmetric);
    internet.add_office_host("office", "203.0.113.3", Some(443));
    let mut fleet =
        Fleet::init(internet, "cloud", &["--advertise", "198.51.100.1", "--fallback-port", "443"]).await;
    fleet.join("plant", &[]).await;
    fleet.wait_until_all_alive().await;
    fleet.node("cloud").run_line("namespace set red").await.ok();
    for host in ["home", "office"] {
        let user = User { program: fleet.internet.command(host, ORBWEAVE), ..User::new(host) };
        let user = user.invited(fleet.node("cloud"), "-n red --role deployer").await;
        let spec = format!(
            "route: {{ host: {host}.mesh }}\nplacement: {{ requires: [at=plant] }}\nuses: {{ config: {{ a: b }} }}"
        );
        user.deploy(&manifest(host, "read-config", &spec)).await.ok();
        let (mut logs, mut ui) =
            (user.follow(&format!("--via plant logs -f --here {host}")), user.follow("ui --no-open"));
        fleet.request("cloud", &format!("red--{host}")).await;
        logs.wait_for("").await;
        user.run(&format!("job run {}", component_path("hash-input").display())).await.ok();

        ui.wait_for("#token=").await;
        let (page, token) = ui.lines[0].split_once("#token=").unwrap();
        let mut curl = tokio::process::Command::from(fleet.internet.command(host, "curl"));
        curl.args(["-s", "--compressed", "--oauth2-bearer", token, page, &format!("{page}v1/workloads")]);
        let shown = String::from_utf8(curl.output().await.unwrap().stdout).unwrap();
        assert!(shown.contains("<html") && shown.contains(&format!("red--{host}")), "{shown}");

        fleet.node("cloud").run_line(&format!("revoke {}", user.key().public())).await.ok();
        assert!(logs.failure().await.contains("was revoked"));
    }
}
