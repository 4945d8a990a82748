//! Tests that the health of a workload, and the fate of its rollout, follow from its real requests.

use crate::support::{Mesh, Node, acquire_permit, http_request, manifest, secs, wait_for};
use serde_json::Value;

async fn send(node: &Node, host: &str, path: &str, count: u32) {
    for _ in 0..count {
        // A truncated response is one of the cases.
        let _ = http_request(node.ingress(), host, path, "").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_workloads_are_shown_as_degraded_on_every_node_until_they_recover() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let [a, b] = &mesh.nodes[..] else { unreachable!() };
    let cases = [
        ("shop", "answer-as-asked", "/?status=502", Some("502 Bad Gateway")),
        ("cut", "answer-as-asked", "/?body=half&then=trap", Some("incomplete")),
        ("crashy", "trap-on-call", "/", Some("unreachable")),
        ("picky", "answer-as-asked", "/?status=404", None),
    ];
    for (name, component, path, _) in cases {
        a.deploy(&manifest(name, component, &format!("route: {{ host: {name}.mesh }}"))).await;
        send(a, &format!("{name}.mesh"), path, 20).await;
    }
    for (name, _, _, error) in cases {
        for args in [&["get"][..], &["describe", name], &["status"], &["doctor"]] {
            let subject = if args.len() == 1 { format!("{name} is degraded") } else { "degraded".to_owned() };
            wait_for(&format!("{args:?} shows {error:?} for {name}"), secs(20), async || {
                let output = b.run(args).await;
                let text = (output.stdout + &output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
                (text.contains(&subject) == error.is_some() && text.contains(error.unwrap_or("")))
                    .then_some(())
            })
            .await;
        }
    }
    assert!(b.run(&["get", "shop"]).await.ok().contains("1/1 degraded"));
    a.run(&["scale", "crashy", "2"]).await.ok();
    wait_for("two replicas", secs(30), async || {
        b.run(&["get", "crashy"]).await.ok().contains("2/2").then_some(())
    })
    .await;
    let top = b.run(&["top"]).await.ok();
    assert_eq!(top.matches("degraded").count(), 3, "{top}");

    wait_for("shop recovers, and top shows its load", secs(30), async || {
        send(a, "shop.mesh", "/", 20).await;
        let top: Value = b.run(&["top", "shop", "-o", "json"]).await.json();
        let is_measured = |load: &Value| {
            ["requestsPerSecond", "p99Ms", "cpuCores", "memoryBytes"]
                .iter()
                .all(|key| load[key].as_f64() > Some(0.0))
        };
        let shop = &top["workloads"][0];
        (shop["degraded"].is_null() && is_measured(shop) && is_measured(&top["nodes"][0])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_that_starts_but_fails_its_requests_is_rolled_back() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let (node, spec) = (&mesh.nodes[0], "replicas: 2\nroute: { host: shop.mesh }");
    node.deploy(&manifest("shop", "hello-http", spec)).await;
    wait_for("the first revision has served requests", secs(30), async || {
        send(node, "shop.mesh", "/", 50).await;
        let activity: Value = node.get("/v1/activity").await;
        (activity["workloads"][0]["requestsPerSecond"].as_f64() > Some(10.0)).then_some(())
    })
    .await;
    node.deploy(&manifest("shop", "trap-on-call", spec).replace("1.0.0", "2.0.0")).await;
    wait_for("the rollback", secs(40), async || {
        send(node, "shop.mesh", "/", 10).await;
        node.run(&["get", "shop"]).await.ok().contains("rolled back to 1").then_some(())
    })
    .await;
    for node in &mesh.nodes {
        assert!(node.wait_for_response("shop.mesh", secs(30)).await.starts_with("Hello"));
    }
    let events = node.run(&["events", "shop"]).await.ok();
    assert!(
        events.contains("100 % of its requests failed, against 0 % before: the component trapped"),
        "{events}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_outlasts_the_timeouts_of_its_clients_is_degraded() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("stuck", "spin-forever", "route: { host: stuck.mesh }")).await;
    wait_for("stuck is degraded", secs(60), async || {
        tokio::time::timeout(secs(1), send(node, "stuck.mesh", "/", 1)).await.unwrap_err();
        node.run(&["events", "stuck"])
            .await
            .ok()
            .contains("most often with: the client stopped waiting")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_provokes_errors_after_an_update_causes_no_rollback() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, first) = (&mesh.nodes[0], manifest("shop", "answer-as-asked", "route: { host: shop.mesh }"));
    node.deploy(&first).await;
    send(node, "shop.mesh", "/", 50).await;
    node.deploy(&first.replace("1.0.0", "2.0.0")).await;
    wait_for("the end of the trial", secs(60), async || {
        send(node, "shop.mesh", "/?status=500", 10).await;
        node.run(&["events", "shop"]).await.ok().contains("generation 2 of shop stays").then_some(())
    })
    .await;
    node.run(&["rollout", "status", "shop", "--wait"]).await.ok();
}
