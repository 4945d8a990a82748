//! Tests the diagnostics of `doctor`, `status` and `support-bundle` for nodes that are down or disconnected.

use crate::support::{Mesh, Node, acquire_permit, component_path, manifest, secs, wait_for};
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::finding::{Finding, Level};
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::KeyFile;
use orbweave_trust::Ticket;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Runs `doctor` and returns its findings. Checks that its exit code reflects whether it found a problem.
async fn run_doctor(node: &Node) -> Vec<Finding> {
    let output = node.run(&["doctor", "-o", "json"]).await;
    let findings: Vec<Finding> =
        serde_json::from_str(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output:?}"));
    assert_eq!(output.code, Some(i32::from(findings.iter().any(Finding::is_wrong))), "{output:?}");
    findings
}

fn find_by_code<'a>(findings: &'a [Finding], code: &str) -> &'a Finding {
    findings
        .iter()
        .find(|finding| finding.code == code)
        .unwrap_or_else(|| panic!("no {code} in {findings:#?}"))
}

/// Waits until the node's status has a finding with `code`, and returns the finding.
async fn wait_for_finding(node: &Node, code: &str) -> Finding {
    wait_for(&format!("{} says what is wrong: {code}", node.name), secs(60), async || {
        let status: Status = node.client.get("/v1/status").await.ok()?;
        status.findings.into_iter().find(|finding| finding.code == code)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_distinguishes_a_healthy_node_from_a_stopped_one_and_reports_the_cause() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let all = run_doctor(&mesh.nodes[0]).await;
    for (code, expected) in [
        ("reach-udp", "n2 reaches this node over UDP"),
        ("reach-tcp", "n2 reaches this node over TCP"),
        ("clock", "agrees with that of n2"),
        ("certificate", "the certificate of n1 is valid until"),
        ("version", "all members run version"),
        ("links", "linked members: 1"),
    ] {
        let finding = find_by_code(&all, code);
        assert!(finding.level == Level::Ok && finding.what.contains(expected), "{finding:?}");
    }
    let node = &mut mesh.nodes[1];
    let key = node.dir.key(KeyFile::Node);
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let output = node.run(&["doctor"]).await;
    let first = output.stdout.lines().next().unwrap_or_default();
    assert!(
        first.starts_with("error ") && first.ends_with(&format!("chmod 600 {}", key.display())),
        "{output:?}"
    );
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();

    node.kill();
    let down = run_doctor(node).await;
    assert!(find_by_code(&down, "node").what.contains("was killed"), "{down:#?}");
    for code in ["certificate", "store", "ports"] {
        assert_eq!(find_by_code(&down, code).level, Level::Ok, "{down:#?}");
    }
    std::fs::write(node.dir.ended(), "2026-12-21 08:00:00 UTC\nthe disk was full\nfix: make room\n").unwrap();
    std::fs::write(node.dir.database(), "").unwrap();
    std::fs::write(node.dir.settings(), "").unwrap();
    std::fs::remove_file(node.dir.certificate()).unwrap();
    let down = run_doctor(node).await;
    assert!(find_by_code(&down, "node").what.ends_with(": the disk was full"), "{down:#?}");
    for (code, expected_fix) in [
        ("store", "`orbweave up -d --fresh-store`"),
        ("member", "orbweave join TICKET"),
        ("node", "make room"),
    ] {
        let finding = find_by_code(&down, code);
        let fix = finding.fix.as_deref().unwrap_or_default();
        assert!(finding.level == Level::Error && fix.contains(expected_fix), "{finding:?}");
    }
}

/// All nodes restart with new addresses, as after a move to another network.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_peer_is_reported_and_the_suggested_fix_reconnects_it() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let before: Status = mesh.nodes[0].get("/v1/status").await;
    for (node, ip) in mesh.nodes.iter_mut().zip(["127.0.0.10", "127.0.0.11"]) {
        node.kill();
        let mut command = node.command(&[], &["up"]);
        command.args(["--listen", ip, "--no-mdns"]);
        node.spawn_command(command);
    }
    for node in &mut mesh.nodes {
        node.wait_until_ready().await;
    }
    let finding = wait_for_finding(&mesh.nodes[1], "unreached").await;
    assert_eq!(finding.level, Level::Error, "nobody else is linked");
    assert!(finding.what.contains(&format!("n1 at {}", before.ports.mesh)), "{finding:?}");
    let output = mesh.nodes[1].run(&["status"]).await.ok();
    assert!(output.contains("failed to connect to") && output.contains(" doctor`"), "{output}");
    wait_for("the event", secs(30), async || {
        let events = mesh.nodes[1].events().await;
        events
            .into_iter()
            .find(|e| e.kind == NodeEventKind::Trouble && e.text.contains("failed to connect to"))
    })
    .await;
    // Follow the advice, using the address from the other node's status.
    let now: Status = mesh.nodes[0].get("/v1/status").await;
    let peer = format!("--peer {}@IP:PORT", before.node);
    assert!(finding.fix.unwrap().contains(&peer), "the node id is filled in");
    let node = &mut mesh.nodes[1];
    node.run(&["down"]).await.ok();
    node.kill();
    node.run(&["up", "-d", &format!("--peer={}@{}", before.node, now.ports.mesh)]).await.ok();
    wait_for("nothing is wrong with the links", secs(60), async || {
        let status: Status = mesh.nodes[1].client.get("/v1/status").await.ok()?;
        (status.peers == 1 && status.findings.iter().all(|f| f.code != "unreached")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_a_network_that_allows_tcp_but_blocks_udp() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let blocked: Status = mesh.nodes[1].get("/v1/status").await;
    mesh.nodes[1].kill();
    // Imitate the node behind a firewall: the libp2p greeting works over TCP, but nothing responds on UDP.
    let port =
        wait_for("the port", secs(10), async || TcpListener::bind(blocked.ports.mesh).await.ok()).await;
    let greeter = tokio::spawn(async move {
        while let Ok((mut stream, _)) = port.accept().await {
            let mut greeting = [0; 20];
            if stream.read_exact(&mut greeting).await.is_ok() {
                let _ = stream.write_all(&greeting).await;
            }
        }
    });
    // After a restart, n1 still has n2's address but has never been linked to it.
    mesh.nodes[0].kill();
    mesh.nodes[0].up().await;
    let finding = wait_for_finding(&mesh.nodes[0], "udp-blocked").await;
    assert!(finding.what.contains(&format!("n2 at {}", blocked.ports.mesh)), "{finding:?}");
    let output = mesh.nodes[0].run(&["status"]).await.ok();
    assert!(output.contains("the network allows TCP but blocks UDP"), "{output}");
    greeter.abort();
    let _ = greeter.await;
    mesh.nodes[1].up().await;
    wait_for("it passes again", secs(60), async || {
        let status: Status = mesh.nodes[0].client.get("/v1/status").await.ok()?;
        (status.peers == 1 && status.findings.iter().all(|f| f.code != "udp-blocked")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn support_bundle_contains_diagnostics_but_no_secrets() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--admin-tcp"])]).await;
    let node = &mesh.nodes[0];
    let env = "env: { PLANTED: in-the-environment, NAMED: hello, DEBUG: \"true\" }\n";
    node.deploy(&manifest("hello", "hello-http", env)).await;
    let wasm = component_path("hash-input");
    let args = ["job", "run", wasm.to_str().unwrap(), "--name", "nightly", "--", "in-an-argument"];
    node.run(&args).await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let mut secrets = vec![ticket, "in-the-environment".to_owned(), "in-an-argument".to_owned()];
    for key in [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator] {
        secrets.push(std::fs::read_to_string(node.dir.key(key)).unwrap().trim().to_owned());
    }
    secrets.push(std::fs::read_to_string(node.dir.token()).unwrap().trim().to_owned());
    // Write the secrets to the log, as a program might have. Job arguments never appear in a log.
    let repeated: String =
        secrets.iter().filter(|s| *s != "in-an-argument").map(|secret| format!("said {secret}\n")).collect();
    std::fs::write(node.dir.log(), format!("a line that helps\n{repeated}")).unwrap();

    let file = mesh.root.path().join("bundle.txt");
    let output = node.run(&["support-bundle", file.to_str().unwrap()]).await.ok();
    assert!(output.contains("bundle.txt"), "{output}");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let bundle = std::fs::read_to_string(&file).unwrap();
    for secret in &secrets {
        assert!(!bundle.contains(secret.as_str()), "{secret} is in\n{bundle}");
    }
    for word in [
        "a line that helps",
        "\"meshName\": \"test\"",
        "workload-accepted",
        "state.redb",
        "nightly",
        "\"name\": \"hello\"",
    ] {
        assert!(bundle.contains(word), "{word} is not in\n{bundle}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paths_and_advertised_names_are_shown_by_nodes_status_describe_and_metrics() {
    let _permit = acquire_permit().await;
    let flags: &[&str] = &["--advertise=localhost", "--relay-limit=2Mi"];
    let mesh = Mesh::start(&[("n1", flags), ("n2", &["--no-relay"])]).await;
    let (n1, n2) = (&mesh.nodes[0], &mesh.nodes[1]);
    let nodes: Value = wait_for("a direct path", secs(30), async || {
        let nodes: Value = n1.run(&["nodes", "-o", "json"]).await.json();
        (nodes[1]["path"]["kind"] == "direct").then_some(nodes)
    })
    .await;
    let address = format!("127.0.0.1:{}", n2.port + 1);
    assert_eq!((&nodes[0]["path"], &nodes[1]["path"]["address"]), (&Value::Null, &json!(address)));
    let table = n1.run(&["nodes"]).await.ok();
    assert!(table.contains(" PATH ") && table.contains(" direct "), "{table}");
    let described = n1.run(&["describe", "n2"]).await.ok();
    assert!(described.contains(&format!("Path         direct to {address} (")), "{described}");
    let status = n1.run(&["status"]).await.ok();
    for line in [format!("addresses     localhost:{}, ", n1.port + 1), format!("n2: direct to {address}")] {
        assert!(status.contains(&line), "{line} is not in\n{status}");
    }
    for (node, limit) in [(n1, json!(2 << 20)), (n2, Value::Null)] {
        let status: Value = node.run(&["status", "-o", "json"]).await.json();
        assert_eq!((&status["name"], &status["network"]["relayBytesPerSecond"]), (&json!(node.name), &limit));
    }
    let metrics = String::from_utf8(n1.client.get_bytes("/metrics").await.unwrap().to_vec()).unwrap();
    for sample in [
        "orbweave_paths{path=\"direct\"} 1",
        "orbweave_path_info{peer=\"n2\"",
        "orbweave_relayed_bytes_total 0",
    ] {
        assert!(metrics.contains(sample), "{sample} is not in\n{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_join_lists_its_attempts_and_a_peer_name_makes_it_succeed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.init().await;
    let ticket: Ticket = mesh.ticket(1, secs(600)).await.parse().unwrap();
    // Nothing listens on n2's dashboard port.
    let nowhere = SocketAddr::from(([127, 0, 0, 1], mesh.nodes[1].port + 2));
    let peer = format!("--peer={}@localhost:{}", ticket.issuer, mesh.nodes[0].port + 1);
    let ticket = Ticket { addresses: vec![nowhere], ..ticket }.to_string();
    let port = format!("--port={}", mesh.nodes[1].port);
    let error = mesh.nodes[1].run(&["join", &ticket, &port, "--listen=127.0.0.1"]).await.failed();
    assert!(error.contains(&format!("{nowhere}  UDP: ")) && error.contains("likely cause: "), "{error}");

    mesh.nodes[1].spawn(&["join", &ticket, "--name", "n2", &peer]);
    mesh.nodes[1].wait_until_ready().await;
    mesh.wait_until_connected(secs(30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_fails_with_advice_if_the_fallback_port_is_in_use() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    node.run(&["init", "test"]).await.ok();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (port, cause) in [(node.port, "HTTP ingress"), (taken.local_addr().unwrap().port(), "cannot listen")]
    {
        let ports = [format!("--port={}", node.port), format!("--fallback-port={port}")];
        let error =
            node.run(&["up", "-d", "--listen=127.0.0.1", "--no-mdns", &ports[0], &ports[1]]).await.failed();
        assert!(error.contains(cause) && error.contains("choose another --fallback-port"), "{error}");
    }
}
