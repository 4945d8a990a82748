//! Tests requests from one service to another, to any public host, and to routes that strip their prefix.

use crate::support::{Mesh, acquire_permit, http_request, http_with_method, manifest, secs, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_reaches_the_routes_that_its_manifest_names_on_another_node() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &["--label=side=a"]), ("b", &["--label=side=b"])]).await;
    let node = &mesh.nodes[0];
    let on = |side: &str, rest: &str| format!("placement: {{ requires: [side={side}] }}\n{rest}\n");
    node.deploy(&manifest("shop", "show-request", &on("b", "route: { host: shop.example, path: /api }")))
        .await;
    node.deploy(&manifest("echo", "echo-body", &on("b", "route: { host: mirror.mesh }"))).await;
    node.deploy(&manifest("private", "hello-http", &on("a", "route: { host: private.mesh }"))).await;
    let uses = "route: { host: front.mesh }\nuses: { http: [shop.mesh, mirror.mesh] }";
    node.deploy(&manifest("front", "fetch-url", &on("a", uses))).await;
    let fetch = async |url: &str| {
        http_request(node.ingress(), "front.mesh", &format!("/{url}"), "").await.unwrap().text()
    };

    let seen = wait_for("the route of shop", secs(30), async || {
        Some(fetch("http://shop.mesh/api/cart?id=7").await).filter(|text| text.starts_with("GET"))
    })
    .await;
    assert!(seen.starts_with("GET http://shop.mesh/api/cart?id=7\n"), "{seen}");
    assert!(seen.contains("x-forwarded-for: 127.0.0.1\n"), "{seen}");

    node.wait_for_response("mirror.mesh", secs(30)).await;
    let body: Vec<u8> = (0..300_000u32).map(|n| n as u8).collect();
    let echoed = http_request(node.ingress(), "front.mesh", "/http://mirror.mesh/", body.clone()).await;
    assert!(echoed.unwrap().body == body);

    assert!(fetch("http://private.mesh/").await.contains("HttpRequestDenied"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_public_host_excludes_the_networks_that_the_operator_allows() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &["--allow-network=127.0.0.1/32"])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "route: { path: /hello }\n")).await;
    let (address, port) = (node.ingress(), node.ingress().port());
    let fetch_with = async |name: &str, host: &str| {
        let spec = format!("route: {{ host: {name}.mesh }}\nuses: {{ http: [\"{host}:{port}\"] }}\n");
        node.deploy(&manifest(name, "fetch-url", &spec)).await;
        let path = format!("/http://127.0.0.1:{port}/hello");
        http_request(address, &format!("{name}.mesh"), &path, "").await.unwrap().text()
    };
    assert!(fetch_with("named", "127.0.0.1").await.starts_with("Hello"));
    let refused = fetch_with("hooks", "*").await;
    assert!(refused.contains("DestinationIpProhibited"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_is_stripped_on_local_and_remote_requests_until_it_is_turned_off() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let deploy = async |strips: bool| {
        let route = format!("route: {{ host: shop.mesh, path: /api/, stripPrefix: {strips} }}\n");
        mesh.nodes[0].deploy(&manifest("shop", "show-request", &route)).await;
    };
    let expect = async |path: &str, seen: &str| {
        let mut text = String::new();
        for node in &mesh.nodes {
            text = wait_for(seen, secs(30), async || {
                let text = http_with_method(node.ingress(), "shop.mesh", "GET", path).await.ok()?.text();
                text.starts_with(&format!("GET http://shop.mesh{seen}\n")).then_some(text)
            })
            .await;
        }
        text
    };
    deploy(true).await;
    assert!(expect("/api/cart?id=7", "/cart?id=7").await.contains("x-forwarded-prefix: /api\n"));
    expect("/api", "/").await;
    expect("/api?all", "/?all").await;
    deploy(false).await;
    assert!(!expect("/api/cart", "/api/cart").await.contains("x-forwarded-prefix"));
}
