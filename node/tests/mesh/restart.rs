//! Tests nodes that restart or lose their peers.

use crate::support::{Mesh, acquire_permit, http_request, manifest, now_ms, secs};
use orbweave_model::Wall;
use orbweave_node::state_dir::KeyFile;
use orbweave_trust::Certificate;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_of_three_nodes_keeps_serving_after_the_others_are_killed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "replicas: 3\nroute: { host: hello.mesh, idempotent: true }\n";
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", spec)).await;
    let spec = "replicas: 1\nroute: { host: single.mesh, idempotent: true }\n";
    mesh.nodes[0].deploy(&manifest("single", "hello-http", spec)).await;
    let ids = mesh.ids().await;
    mesh.wait_for_replicas("single", 1, &ids, secs(60)).await;
    let holder = mesh.nodes[0].holders("single").await[0];
    // The holder of the single replica must be one of the killed nodes.
    let survivor = (0..3).rev().find(|&i| ids[i] != holder).unwrap();
    for (i, node) in mesh.nodes.iter_mut().enumerate() {
        if i != survivor {
            node.kill();
        }
    }
    let text = mesh.nodes[survivor].wait_for_response("hello.mesh", secs(10)).await;
    assert!(text.starts_with("Hello from the mesh"), "{text}");
    mesh.nodes[survivor].wait_for_response("single.mesh", secs(60)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_certificate_expired_while_it_was_down_renews_it_and_rejoins() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let id = mesh.ids().await[1];
    let admission = mesh.nodes[0].dir.read_key(KeyFile::Admission).unwrap();
    let offline = &mut mesh.nodes[1];
    let status: orbweave_node::api::types::Status = offline.get("/v1/status").await;
    offline.kill();
    let (now, day) = (Wall(now_ms()), secs(24 * 3_600));
    let expired = Certificate {
        mesh: status.mesh,
        node: id,
        name: "n2".to_owned(),
        issuer: admission.public(),
        not_before: now - day * 90,
        expires: now - day,
        serial: 1,
    };
    std::fs::write(offline.dir.certificate(), expired.issue(&admission)).unwrap();
    offline.up().await;
    mesh.wait_until_connected(secs(30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_without_flags_reuses_the_saved_settings() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    node.run(&["init", "fleet"]).await.ok();
    let port = format!("--port={}", node.port);
    let flags = ["--listen", "127.0.0.1", "--no-mdns", "--label", "tier=edge", "--instances", "7"];
    node.run(&[&["up", "-d", &port], &flags[..]].concat()).await.ok();
    let down = async || node.run(&["down"]).await.ok();
    let status = async || node.run(&["status"]).await.ok();
    down().await;
    // Flags with which the node fails to start are not saved.
    node.run(&["up", "-d", "--listen", "192.0.2.1"]).await.failed();
    for flags in [&[][..], &["--label", "tier=cloud"], &[]] {
        let output = node.run(&[&["up", "-d"], flags].concat()).await.ok();
        assert!(output.contains(&format!("http://127.0.0.1:{}", node.port)), "{output}");
        let output = status().await;
        let label = if flags.is_empty() && !output.contains("cloud") { "tier=edge" } else { "tier=cloud" };
        assert!(
            output.contains(label) && output.contains("7 replicas") && output.contains("mDNS off"),
            "{output}"
        );
        down().await;
    }
    let saved = std::fs::read_to_string(node.dir.settings()).unwrap();
    assert!(saved.contains("labels: [\"tier=cloud\"]\n") && saved.contains("instances: 7\n"), "{saved}");
    node.run(&["up", "-d", "--forget", "label", "--forget", "instances"]).await.ok();
    let output = status().await;
    assert!(output.contains("labels        none") && output.contains("256 replicas"), "{output}");
    down().await;
    // The settings file can be edited by hand, and errors in it are reported.
    std::fs::write(node.dir.settings(), "mdns: false\nports: 9000\n").unwrap();
    let output = node.run(&["up", "-d"]).await.failed();
    assert!(output.contains("node.yaml:2:1: unknown field `ports`; did you mean `port`?"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_or_restarting_node_never_returns_404_for_a_deployed_service() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.init().await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let [n1, n2] = &mut mesh.nodes[..] else { unreachable!() };
    for round in 0..4 {
        // The node misses this deployment, and has the first one on its disk after its first start.
        let host = format!("web{round}.mesh");
        n1.deploy(&manifest(&format!("web{round}"), "hello-http", &format!("route: {{ host: {host} }}\n")))
            .await;
        let join = ["join", &ticket, "--name", "n2"];
        n2.spawn(if round == 0 { &join } else { &["up"] });
        let poll = async |host: &str| {
            let deadline = std::time::Instant::now() + secs(90);
            loop {
                match http_request(n2.ingress(), host, "/", "").await.map(|response| response.status.as_u16())
                {
                    Ok(200) => return,
                    Ok(status) => assert_eq!(status, 503, "{host} in round {round}"),
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(1)).await,
                }
                assert!(std::time::Instant::now() < deadline, "{host} is not served");
            }
        };
        tokio::join!(poll("web0.mesh"), poll(&host));
        crate::support::wait_for("an unknown host gets 404", secs(30), async || {
            (http_request(n2.ingress(), "nothing.mesh", "/", "").await.ok()?.status == 404).then_some(())
        })
        .await;
        n2.kill();
    }
}

#[tokio::test]
async fn a_service_with_data_is_deployed_right_after_a_first_start_that_failed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mut mesh.nodes[0];
    node.run(&["init", "test"]).await.ok();
    let taken = std::net::UdpSocket::bind(("127.0.0.1", node.port + 1)).unwrap();
    node.spawn(&["up"]);
    assert!(node.wait_for_error_exit(secs(60)).await.contains("cannot listen on"));
    drop(taken);
    // With this directory, the state looks like that of a node that has lost its database, and waits for peers.
    std::fs::create_dir(node.dir.blobs()).expect("a start that could not listen leaves no such directory");
    node.up().await;
    node.deploy(&manifest("counter", "counter", "uses: { keyvalue: { default: mesh } }\n")).await;
}
