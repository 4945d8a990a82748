//! Tests that a node keeps idle services and large stores out of its memory.

use crate::support::{Mesh, Node, acquire_permit, http_put, http_request, manifest, secs, wait_for};

fn mapped_code_count(node: &Node) -> usize {
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", node.pid())).unwrap();
    maps.lines().filter(|line| line.contains(" r-xp ") && line.split_whitespace().count() == 5).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_share_their_code_and_release_it_while_they_are_idle() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &["--reclaim-after=20s"])]).await;
    let node = &mesh.nodes[0];
    let spec = |name| format!("route: {{ host: {name}.mesh }}\nuses: {{ keyvalue: {{ default: memory }} }}");
    for name in ["one", "two", "three"] {
        node.deploy(&manifest(name, "keep-value", &spec(name))).await;
    }
    assert_eq!(http_put(node.ingress(), "one.mesh", "/k", b"kept".to_vec()).await.unwrap().status, 200);
    assert_eq!(mapped_code_count(node), 1);
    wait_for("the release of the code", secs(60), async || (mapped_code_count(node) == 0).then_some(()))
        .await;
    assert!(node.run(&["get", "one"]).await.ok().contains("1/1"));

    let requests = (0..8).map(|_| http_request(node.ingress(), "one.mesh", "/k", ""));
    for response in futures::future::join_all(requests).await {
        assert_eq!(response.unwrap().text(), "kept");
    }
    assert_eq!(mapped_code_count(node), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_beyond_the_cache_are_read_from_disk_and_copied_to_new_voters() {
    let _permit = acquire_permit().await;
    // The cache has 8 MiB.
    let flags: &[&str] = &["--memory=96Mi"];
    let mut mesh = Mesh::prepare(&[("a", flags), ("b", flags), ("c", flags)]);
    mesh.init().await;
    let spec = "resources: { memory: 48Mi }\nroute: { host: shop.mesh }\nuses: { keyvalue: { default: { mesh: 4Gi } } }";
    mesh.nodes[0].deploy(&manifest("shop", "keep-value", spec)).await;
    let value = |key: usize| format!("{key:04}").repeat(64 << 10);
    for key in 0..240 {
        wait_for("a write", secs(60), async || {
            let response =
                http_put(mesh.nodes[0].ingress(), "shop.mesh", &format!("/{key}"), value(key).into()).await;
            response.ok().filter(|response| response.status == 200)
        })
        .await;
    }
    let assert_has_all = async |node: &Node| {
        for key in 0..240 {
            let response = wait_for("a read", secs(90), async || {
                let response = http_request(node.ingress(), "shop.mesh", &format!("/{key}"), "").await;
                response.ok().filter(|response| !response.status.is_server_error())
            });
            assert!(response.await.text() == value(key), "key {key} through {}", node.name);
        }
    };
    mesh.nodes[0].kill();
    mesh.nodes[0].up().await;
    assert_has_all(&mesh.nodes[0]).await;

    mesh.join(1).await;
    mesh.join(2).await;
    wait_for("three copies", secs(180), async || {
        let voters: serde_json::Value = mesh.nodes[0].run(&["voters", "shop", "-o", "json"]).await.json();
        (voters["group"]["copies"] == 3 && voters["before"].is_null()).then_some(())
    })
    .await;
    mesh.nodes[0].kill();
    assert_has_all(&mesh.nodes[1]).await;
}
