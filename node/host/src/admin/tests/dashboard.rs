//! Tests for the browser-facing routes: access control, the live stream and metrics.

use super::{FakeBackend, NODE, TestServer, event, start_server};
use crate::api::dashboard::{DashboardRequest, DashboardResponse};
use crate::api::types::{NodeState, NodeView, Status};
use crate::api::{AdminServer, Backend, Client};
use crate::state_dir::StateDir;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

/// Sends an HTTP request, and returns the lowercased response head and the body.
async fn send_request(
    at: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(at).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\n{headers}content-type: application/json\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let end = response.windows(4).position(|w| w == b"\r\n\r\n").unwrap();
    (String::from_utf8_lossy(&response[..end]).to_lowercase(), response.split_off(end + 4))
}

async fn status(at: SocketAddr, method: &str, path: &str, headers: &str) -> u16 {
    let (head, _) = send_request(at, method, path, headers, "{}").await;
    head.split(' ').nth(1).unwrap().parse().unwrap()
}

fn bearer(served: &TestServer, file: &str) -> String {
    let token = std::fs::read_to_string(served.dir.path().join(file)).unwrap();
    format!("host: localhost\r\nauthorization: Bearer {}\r\n", token.trim())
}

#[tokio::test]
async fn the_read_only_token_reads_and_changes_nothing() {
    let served = start_server().await;
    let (read, change) = (bearer(&served, "read.token"), bearer(&served, "admin.token"));
    for path in ["/v1/status", "/v1/nodes", "/v1/sky", "/v1/links", "/v1/rollouts", "/v1/events", "/metrics"]
    {
        assert_eq!(status(served.tcp, "GET", path, &read).await, 200, "{path}");
        assert_eq!(status(served.tcp, "GET", path, "host: localhost\r\n").await, 401, "{path}");
    }
    let secrets =
        [("GET", "/v1/workloads/known/spec"), ("GET", "/v1/jobs/a/ticket"), ("GET", "/v1/jobs/a/outputs/0")];
    let changes = ["records", "blobs", "tickets", "calls", "plans/a", "dashboard", "shutdown"];
    let changes = changes.map(|route| ("POST", format!("/v1/{route}")));
    let forbidden = secrets.map(|(method, path)| (method, path.to_owned())).into_iter().chain(changes);
    for (method, path) in forbidden {
        assert_eq!(status(served.tcp, method, &path, &read).await, 403, "{path}");
        assert_eq!(status(served.tcp, method, &path, "host: localhost\r\n").await, 401, "{path}");
    }
    assert_eq!(status(served.tcp, "GET", "/v1/workloads/known/spec", &change).await, 200);
}

#[tokio::test]
async fn the_dashboard_is_served_only_to_loopback_hosts_with_security_headers() {
    let served = start_server().await;
    let (head, body) = send_request(served.tcp, "GET", "/", "host: localhost:9\r\n", "").await;
    assert!(head.starts_with("http/1.1 200") && body.starts_with(&[0x1f, 0x8b]), "{head}");
    for line in [
        "content-type: text/html; charset=utf-8",
        "content-encoding: gzip",
        "x-content-type-options: nosniff",
        "x-frame-options: deny",
        "referrer-policy: no-referrer",
        "cache-control: no-store",
    ] {
        assert!(head.lines().any(|l| l == line), "{line} is not in\n{head}");
    }
    let policy = head.lines().find_map(|line| line.strip_prefix("content-security-policy: ")).unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(!policy.contains("unsafe") && policy.contains("frame-ancestors 'none'"), "{policy}");
    // DNS rebinding: a foreign name that resolves to this machine.
    let token = bearer(&served, "admin.token").replace("host: localhost", "host: evil.example");
    for (path, headers) in [("/", "host: evil.example\r\n"), ("/", ""), ("/v1/status", &token)] {
        assert_eq!(status(served.tcp, "GET", path, headers).await, 421, "{path} {headers}");
    }
}

#[tokio::test]
async fn the_dashboard_opens_on_demand_and_a_code_works_once() {
    let temp = tempfile::tempdir().unwrap();
    let dir = StateDir::locate(Some(temp.path().join("s"))).unwrap();
    dir.create().unwrap();
    let server = AdminServer::bind(&dir, None).await.unwrap();
    let stop = CancellationToken::new();
    let task = tokio::spawn(server.serve(FakeBackend::new(stop.clone()), stop.clone()));
    assert!(!dir.read_token().exists(), "no token is created before the dashboard is requested");
    let client = Client::new(&dir);
    let opened: DashboardResponse = client.post("/v1/dashboard", &DashboardRequest::default()).await.unwrap();
    assert!(opened.address.ip().is_loopback());
    let read = format!("host: {}\r\nauthorization: Bearer {}\r\n", opened.address, opened.token);
    assert_eq!(status(opened.address, "GET", "/v1/status", &read).await, 200);
    assert_eq!(status(opened.address, "POST", "/v1/shutdown", &read).await, 403);

    let request = DashboardRequest { may_change: true };
    let again: DashboardResponse = client.post("/v1/dashboard", &request).await.unwrap();
    assert_eq!(again.address, opened.address, "the listener is reused");
    let code = serde_json::json!({ "code": again.code }).to_string();
    let redeem = || send_request(again.address, "POST", "/v1/dashboard/token", "host: localhost\r\n", &code);
    let (head, body) = redeem().await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert_eq!(serde_json::from_slice::<Value>(&body).unwrap()["token"], *again.token);
    assert!(redeem().await.0.starts_with("http/1.1 401"));
    stop.cancel();
    task.await.unwrap().unwrap();
}

fn node(state: NodeState, last_heard_ms: u64) -> NodeView {
    let text = r#"{"name":"b \"x\"","state":"Alive","labels":{},"addresses":[],"capacity":{},"free":{},"generation":1}"#;
    let mut value: Value = serde_json::from_str(text).unwrap();
    value["id"] = NODE.to_string().into();
    let resources = serde_json::to_value(orbweave_model::Resources::default()).unwrap();
    (value["capacity"], value["free"]) = (resources.clone(), resources);
    let view: NodeView = serde_json::from_value(value).unwrap();
    NodeView { state, last_heard_ms: Some(last_heard_ms), rtt_us: Some(1_500), ..view }
}

/// Returns the stream's lines up to the next `at` marker.
async fn next_update(lines: &mut crate::api::client::Lines) -> Vec<Value> {
    let mut seen = Vec::new();
    loop {
        let Some(crate::api::client::Item::Value(line)) = lines.next::<Value>().await.unwrap() else {
            panic!("the stream ended after {seen:?}");
        };
        if line["at"].is_u64() {
            return seen;
        }
        seen.push(line);
    }
}

#[tokio::test]
async fn the_live_stream_sends_the_full_state_and_then_changes() {
    let served = start_server().await;
    *served.fake.nodes.lock().unwrap() = vec![node(NodeState::Alive, 10)];
    let mut lines = Client::new(&served.dir).lines("/v1/live").await.unwrap();
    let first = next_update(&mut lines).await;
    let kinds: BTreeSet<&str> = first.iter().map(|line| line["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, BTreeSet::from(["event", "network", "node", "reader", "status", "zone"]));

    // A change in the last-seen time alone is not sent.
    *served.fake.nodes.lock().unwrap() = vec![node(NodeState::Alive, 20)];
    assert_eq!(next_update(&mut lines).await, Vec::<Value>::new());
    *served.fake.nodes.lock().unwrap() = vec![node(NodeState::Down, 900)];
    served.fake.events.send(event(3, "a")).unwrap();
    let mut received = next_update(&mut lines).await;
    while received.iter().all(|line| line["kind"] != "node") {
        received.extend(next_update(&mut lines).await);
    }
    assert!(received.iter().any(|line| line["kind"] == "event"));
    let down = received.iter().find(|line| line["kind"] == "node").unwrap();
    assert_eq!((&down["value"]["state"], &down["value"]["lastHeardMs"]), (&"Down".into(), &900.into()));
    served.fake.nodes.lock().unwrap().clear();
    let gone = next_update(&mut lines).await;
    assert_eq!(gone, [serde_json::json!({ "kind": "node", "id": NODE.to_string() })]);
}

async fn fetch_metrics(served: &TestServer) -> String {
    let text = Client::new(&served.dir).get_bytes("/metrics").await.unwrap();
    String::from_utf8(text.to_vec()).unwrap()
}

#[tokio::test]
async fn metrics_have_help_texts_and_escaped_labels() {
    let served = start_server().await;
    *served.fake.nodes.lock().unwrap() = vec![node(NodeState::Alive, 10)];
    let text = fetch_metrics(&served).await;
    assert!(text.contains(r#"orbweave_round_trip_seconds{peer="b \"x\"",peer_node="#), "{text}");
    assert!(text.contains("\norbweave_members{state=\"alive\"} 1.0\n"));
    assert!(text.contains("\norbweave_records 3.0\n"), "the fake backend reports three records");
    let described: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '))
        .map(|(n, _)| n)
        .collect();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap();
        assert!(described.contains(name), "{line}");
    }
    // Prometheus requests the OpenMetrics format.
    let accept = format!("{}accept: application/openmetrics-text\r\n", bearer(&served, "read.token"));
    let (head, body) = send_request(served.tcp, "GET", "/metrics", &accept, "").await;
    assert!(
        head.contains("content-type: application/openmetrics-text") && body.ends_with(b"# EOF\n"),
        "{head}"
    );
    assert_eq!(
        served.fake.status().await.version,
        Client::new(&served.dir).get::<Status>("/v1/status").await.unwrap().version
    );
}
