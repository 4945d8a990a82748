//! Tests draining and uncordoning nodes under load.

use crate::support::{Load, Mesh, acquire_permit, http_request, manifest, secs, wait_for};
use orbweave_node::api::types::{InstanceView, NodeView, Phase, Service};

const SPEC: &str = "replicas: 2\nroute: { host: hello.mesh, idempotent: true }\n";

/// Returns the sorted node names of all running replicas.
async fn holders(mesh: &Mesh) -> Vec<String> {
    let instances: Vec<InstanceView> = mesh.nodes[0].get("/v1/instances").await;
    let mut names: Vec<String> =
        instances.into_iter().filter(|i| i.phase == Phase::Running).map(|i| i.node_name).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_moves_all_replicas_without_failing_a_request() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", SPEC)).await;
    mesh.wait_for_replicas("hello", 2, &mesh.ids().await, secs(30)).await;
    let before = holders(&mesh).await;
    let victim = before[0].clone();

    let load = Load::start(node);
    let output = node.run(&["drain", &victim, "--wait"]).await;
    assert!(output.stderr.contains(&format!("{victim} holds no")), "{}", output.stderr);
    assert_eq!(
        output.ok(),
        format!("Draining {victim}: its replicas, messages and data move to other nodes\n")
    );
    node.wait_for_response("hello.mesh", secs(20)).await;
    load.finish().await;

    let after = holders(&mesh).await;
    assert_eq!(after.len(), 2);
    assert!(!after.contains(&victim) && after.contains(&before[1]), "{before:?} {after:?}");
    let nodes: Vec<NodeView> = node.get("/v1/nodes").await;
    assert_eq!(nodes.iter().filter(|n| n.service == Service::Drained).count(), 1);
    assert!(node.run(&["nodes"]).await.ok().contains("Alive, drained"));

    // Scaling up places no replica on the drained node.
    let output = node.run(&["scale", "hello", "3"]).await.ok();
    assert!(output.contains("from 2 replicas to 3"), "{output}");
    wait_for("a third replica beside the others", secs(20), async || {
        (holders(&mesh).await.len() == 3).then_some(())
    })
    .await;
    assert!(!holders(&mesh).await.contains(&victim));
    assert!(node.run(&["why", "hello/0"]).await.ok().contains("is cordoned and accepts no new work"));

    assert_eq!(
        node.run(&["uncordon", &victim]).await.ok(),
        format!("Uncordoned {victim}: it accepts new work again\n")
    );
    assert_eq!(node.run(&["uncordon", &victim]).await.ok(), format!("{victim} is already in service\n"));
    node.run(&["scale", "hello", "6", "--wait"]).await.ok();
    assert!(holders(&mesh).await.contains(&victim), "it takes work again");
    assert!(node.run(&["cordon", "nobody"]).await.failed().contains("no node is called"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_replica_stays_on_a_drained_node_until_another_can_take_it() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=role=worker"])]).await;
    let node = &mesh.nodes[0];
    let spec = "placement: { requires: [role=worker] }\nroute: { host: hello.mesh }\n";
    node.deploy(&manifest("hello", "hello-http", spec)).await;
    let output = node.run(&["drain", "n2", "--wait", "--timeout", "3s"]).await.failed();
    assert!(output.contains("n2 still holds 1") && output.contains("hello/0: "), "{output}");
    assert!(output.contains("its labels do not satisfy `role=worker`"), "{output}");
    assert_eq!(
        http_request(node.ingress(), "hello.mesh", "/", "").await.unwrap().status,
        200,
        "nothing is lost"
    );
    let why = node.run(&["why", "hello"]).await.ok();
    assert!(
        why.contains(
            "the replica will move once another node is running the slot: the replica's node is drained"
        ),
        "{why}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_keep_running_until_a_node_meets_their_new_requirements() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=role=web"]), ("n2", &["--label=role=worker"])]).await;
    let node = &mesh.nodes[0];
    let requires = |role: &str| {
        let placement = format!("placement: {{ requires: [role={role}] }}\n");
        manifest(
            "hello",
            "hello-http",
            &format!("{placement}route: {{ host: hello.mesh, idempotent: true }}\n"),
        )
    };
    node.deploy(&requires("web")).await;
    assert_eq!(holders(&mesh).await, ["n1"]);
    let load = Load::start(node);
    let file = mesh.root.path().join("hello.yaml");
    let deploy = ["deploy", "-f", file.to_str().unwrap()];
    std::fs::write(&file, requires("wroker")).unwrap();
    node.run(&deploy).await.ok();
    let why = node.run(&["why", "hello"]).await.ok();
    assert!(
        why.contains("once another node is running the slot: its labels do not satisfy `role=wroker`"),
        "{why}"
    );
    assert_eq!(holders(&mesh).await, ["n1"]);
    std::fs::write(&file, requires("worker")).unwrap();
    node.run(&deploy).await.ok();
    wait_for("the other node runs it alone", secs(30), async || {
        (holders(&mesh).await == ["n2"]).then_some(())
    })
    .await;
    load.finish().await;
}
