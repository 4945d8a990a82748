//! Tests the quotas on stored data, messages and jobs.

use crate::support::{Mesh, acquire_permit, component_path, http_request, manifest};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_limits_stored_data_messages_and_jobs() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    node.run(&["quota", "set", "default", "--storage=100Mi", "--messages=1Mi", "--jobs=1"]).await.ok();

    let store = |name, size| {
        manifest(name, "keep-value", &format!("uses: {{ keyvalue: {{ default: {{ mesh: {size} }} }} }}"))
    };
    node.deploy(&store("first", "60Mi")).await;
    let file = mesh.root.path().join("second.yaml");
    std::fs::write(&file, store("second", "41Mi")).unwrap();
    let deploy = ["deploy", "-f", file.to_str().unwrap()];
    assert!(node.run(&deploy).await.failed().contains("its quota allows 100 MiB"));
    assert!(node.run(&["plan", "-f", deploy[2]]).await.stdout.contains("its quota allows 100 MiB"));
    assert!(node.run(&["quota", "ls"]).await.ok().contains("60Mi/100Mi"));
    node.run(&["delete", "first"]).await.ok();
    node.run(&deploy).await.failed();
    node.run(&["delete", "first", "--data"]).await.ok();
    node.run(&deploy).await.ok();

    // The subscriber cannot run, so the messages wait.
    let file = mesh.root.path().join("absent.yaml");
    let spec = "messages: { subscribe: [orders] }\nplacement: { requires: [tier=moon] }";
    std::fs::write(&file, manifest("absent", "print-message", spec)).unwrap();
    node.run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
    for name in ["one", "two"] {
        let spec = format!("messages: {{ publish: [orders] }}\nroute: {{ host: {name}.mesh }}");
        node.deploy(&manifest(name, "publish-request", &spec)).await;
    }
    let publish =
        async |host| http_request(node.ingress(), host, "/orders", "x".repeat(50_000)).await.unwrap();
    for host in ["one.mesh", "two.mesh"].repeat(10) {
        assert!(publish(host).await.status.is_success());
    }
    let refused = publish("one.mesh").await.text();
    assert!(refused.contains("its quota allows 1048576"), "{refused}");

    let program = component_path("hash-input");
    let job = ["job", "run", program.to_str().unwrap(), "--requires", "tier=moon", "--detach"];
    node.run(&job).await.ok();
    assert!(node.run(&job).await.failed().contains("allows 1 unfinished jobs"));
    node.run(&["quota", "rm", "default"]).await.ok();
    node.run(&job).await.ok();
    assert!(publish("one.mesh").await.status.is_success());
}
