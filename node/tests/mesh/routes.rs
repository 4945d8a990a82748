//! Tests that deployed workloads are reachable: unreachable deployments are rejected, and route conflicts
//! that arise during a partition are reported.

use crate::support::{Keys, Mesh, acquire_permit, component_bytes, http_request, manifest, secs, wait_for};
use orbweave_core::workload::Route;
use orbweave_node::api::types::{InstanceView, Phase, Status, WorkloadView};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_or_unrunnable_deployment_is_rejected_with_advice() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let write = |name: &str, text: &str| {
        let path = mesh.root.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    // A route to a component without an HTTP handler, through the command line and directly through the API.
    let no_handler = write("deaf.yaml", &manifest("deaf", "greeter", "route: { host: deaf.mesh }\n"));
    let output = node.run(&["deploy", "-f", &no_handler]).await.failed();
    for word in ["deaf.yaml: spec.route", "greeter.wasm", "wasi:http/incoming-handler", " call`"] {
        assert!(output.contains(word), "{word:?} is not in: {output}");
    }
    let keys = Keys::load(node).await;
    node.upload(&component_bytes("greeter")).await.unwrap();
    let output = node.submit(keys.record("deaf", &keys.spec(1, keys.release("deaf", "greeter")))).await;
    let output = output.unwrap_err();
    assert!(output.starts_with("422: ") && output.contains("deaf has a route"), "{output}");

    // A release that does not match the manifest.
    let release = mesh.root.path().join("hello.release");
    let release = release.to_str().unwrap();
    let wasm = crate::support::component_path("hello-http");
    let sign = ["sign", wasm.to_str().unwrap(), "--name", "hello", "--version", "1.0.0", "-o", release];
    node.run(&sign).await.ok();
    let valid = manifest("hello", "hello-http", "route: { host: hello.mesh }\n");
    let hash = |name: &str| orbweave_model::Hash::of(&component_bytes(name)).to_string();
    for (text, words) in [
        (valid.replace("name: hello", "name: other"), ["hello".to_owned(), "other".to_owned()]),
        (valid.replace("1.0.0", "2.0.0"), ["1.0.0".to_owned(), "2.0.0".to_owned()]),
        (valid.replace("hello-http.wasm", "echo-body.wasm"), [hash("hello-http"), hash("echo-body")]),
    ] {
        let file = write("differs.yaml", &text);
        let output = node.run(&["deploy", "-f", &file, "--release", release]).await.failed();
        assert!(words.iter().all(|word| output.contains(word)), "{words:?} are not in: {output}");
        assert!(output.contains("hello.release") && output.contains("fix:"), "{output}");
    }
    let valid = write("honest.yaml", &valid);
    node.run(&["deploy", "-f", &valid, "--release", release]).await.ok();

    // A route that is in use is rejected. Another path on the same host is allowed, and so is redeploying the
    // route's owner.
    let second =
        write("second.yaml", &manifest("second", "hello-http", "route: { host: hello.mesh, path: / }\n"));
    let output = node.run(&["deploy", "-f", &second]).await.failed();
    assert!(
        output.contains("cannot use the route hello.mesh/ for second: the route is already used by hello"),
        "{output}"
    );
    let other_path = manifest("beside", "hello-http", "route: { host: hello.mesh, path: /api }\n");
    node.run(&["deploy", "-f", &write("beside.yaml", &other_path)]).await.ok();
    node.run(&["deploy", "-f", &valid]).await.ok();
    node.run(&["delete", "hello"]).await.ok();
    node.run(&["deploy", "-f", &second]).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_conflict_from_a_partition_is_reported_and_the_first_workload_by_name_wins() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let keys = Keys::load(&mesh.nodes[0]).await;
    let route =
        Route { host: Some("shop.mesh".to_owned()), path: None, idempotent: true, deadline_ms: 10_000 };
    let record = |name: &str| {
        let spec = keys.spec(1, keys.release(name, "hello-http"));
        keys.record(name, &orbweave_core::workload::WorkloadSpec { route: Some(route.clone()), ..spec })
    };
    // Each node accepts its workload while the other is down, so neither can detect the conflict.
    for (deployer, offline, name) in [(1, 0, "beta"), (0, 1, "alpha")] {
        mesh.nodes[offline].kill();
        if deployer == 0 {
            mesh.nodes[deployer].up().await;
        }
        let node = &mesh.nodes[deployer];
        node.upload(&component_bytes("hello-http")).await.unwrap();
        node.submit(record(name)).await.unwrap();
    }
    mesh.nodes[1].up().await;
    mesh.wait_until_connected(secs(60)).await;
    for node in &mesh.nodes {
        wait_for(&format!("the conflict at {}", node.name), secs(30), async || {
            let status: Status = node.get("/v1/status").await;
            (status.conflicts.len() == 1).then_some(())
        })
        .await;
        let output = node.run(&["status"]).await.ok();
        assert!(output.contains("shop.mesh/ is the route of alpha and beta: alpha serves it"), "{output}");
        for name in ["alpha", "beta"] {
            let output = node.run(&["describe", name]).await.ok();
            assert!(
                output.contains("shop.mesh/ is the route of alpha and beta: alpha serves it"),
                "{output}"
            );
        }
        let views: Vec<WorkloadView> = node.get("/v1/workloads").await;
        assert_eq!(views[0].rivals, [views[1].name.clone()]);
    }
    // Now that the nodes are connected, a third workload with the same route is rejected.
    let output = mesh.nodes[0].submit(record("gamma")).await.unwrap_err();
    assert!(
        output.contains("cannot use the route shop.mesh/ for gamma: the route is already used by alpha"),
        "{output}"
    );
    mesh.nodes[0].run(&["delete", "beta"]).await.ok();
    wait_for("the end of the conflict", secs(20), async || {
        mesh.nodes[1].get::<Status>("/v1/status").await.conflicts.is_empty().then_some(())
    })
    .await;
    mesh.nodes[1].wait_for_response("shop.mesh", secs(30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacant_and_surplus_slots_report_their_reason() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=role=worker"])]).await;
    let [observer, holder] = &mesh.nodes[..] else { unreachable!() };
    let spec = "replicas: 2\nlimits: { callTime: 30s }\nplacement: { requires: [role=worker] }\n\
                route: { host: slow.mesh, deadline: 30s }\n";
    observer.deploy(&manifest("slow", "sleep-then-answer", spec)).await;
    let nowhere = manifest("nowhere", "hello-http", "placement: { requires: [role=moon] }\n");
    let file = mesh.root.path().join("nowhere.yaml");
    std::fs::write(&file, nowhere).unwrap();
    observer.run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
    for node in &mesh.nodes {
        wait_for(&format!("the reason at {}", node.name), secs(20), async || {
            let output = node.run(&["ps"]).await.ok();
            output
                .contains("no node can take it (2 of 2: its labels do not satisfy `role=moon`)")
                .then_some(())
        })
        .await;
    }
    // Delete the workload during a request. The other node sees the replica drain.
    let at = holder.ingress();
    let request = tokio::spawn(async move { http_request(at, "slow.mesh", "/?ms=1500", "").await });
    observer.run(&["delete", "slow"]).await.ok();
    wait_for("a surplus slot in another node's view", secs(20), async || {
        let instances: Vec<InstanceView> = observer.get("/v1/instances").await;
        let slow = instances.iter().find(|i| i.workload.as_str() == "slow")?;
        assert!(slow.node.is_some() && slow.note.contains("the workload was deleted"), "{slow:?}");
        (slow.phase == Phase::Draining).then_some(())
    })
    .await;
    let _ = request.await;
    wait_for("its end", secs(20), async || {
        let instances: Vec<InstanceView> = observer.get("/v1/instances").await;
        instances.iter().all(|i| i.workload.as_str() != "slow").then_some(())
    })
    .await;
}
