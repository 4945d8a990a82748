//! Tests the server and the client together over a real socket, with a fake backend.

#![expect(deprecated, reason = "the test backend implements only the released methods")]

mod dashboard;
mod openapi;

use crate::api::backend::{Elsewhere, Source};
use crate::api::client::Item;
use crate::api::event::{Event, EventKind};
use crate::api::types::{
    BlobResponse, CallRequest, CallResponse, Describe, InstanceView, LogLine, LogStream, MemberCounts,
    NodeRef, NodeSettings, NodeView, Plan, Ports, QuotaView, Status, TicketRequest, TicketResponse, Why,
    WorkloadView, ZONE_DEFAULT, ZoneState, ZoneView,
};
use crate::api::{AdminServer, ApiError, Backend, Client, ClientError};
use crate::state_dir::StateDir;
use bytes::Bytes;
use http::StatusCode;
use orbweave_core::WorkloadSpec;
use orbweave_model::{Hash, InstanceId, MeshId, NodeId, Resources, WorkloadName, limit};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

const NODE: NodeId = NodeId([1; 32]);

#[derive(Clone)]
struct FakeBackend {
    nodes: Arc<Mutex<Vec<NodeView>>>,
    events: broadcast::Sender<Event>,
    logs: broadcast::Sender<LogLine>,
    stop: CancellationToken,
}

impl FakeBackend {
    fn new(stop: CancellationToken) -> Self {
        Self { nodes: Arc::default(), events: broadcast::channel(4).0, logs: broadcast::channel(4).0, stop }
    }
}

fn event(at_ms: u64, workload: &str) -> Event {
    let mut event = Event::new(at_ms, NODE, EventKind::Started, "runs");
    event.workload = Some(workload.parse().unwrap());
    event
}

fn zone(name: &str, own: bool, state: ZoneState) -> ZoneView {
    let gateways = vec![NodeRef { id: NODE, name: "a".into() }];
    let name = name.to_owned();
    ZoneView { name, own, state, leaders: Vec::new(), gateways, members: 5, replicas: 3, running: 2 }
}

impl Backend for FakeBackend {
    async fn status(&self) -> Status {
        let address: SocketAddr = "127.0.0.1:8080".parse().unwrap();
        Status {
            node: NODE,
            name: "a".into(),
            mesh: MeshId([2; 32]),
            mesh_name: "fleet".into(),
            version: "0".into(),
            pid: 1,
            uptime_ms: 5,
            peers: 0,
            members: MemberCounts { alive: 1, ..Default::default() },
            ports: Ports { http: address, https: None, mesh: address, admin: None },
            memory_bytes: 1,
            settings: None,
            conflicts: Vec::new(),
            findings: Vec::new(),
            counters: [("records".to_owned(), 3)].into(),
        }
    }

    async fn nodes(&self) -> Vec<NodeView> {
        self.nodes.lock().unwrap().clone()
    }

    async fn zones(&self) -> Vec<ZoneView> {
        vec![zone("north", true, ZoneState::Alive), zone("south", false, ZoneState::Lost)]
    }

    async fn quotas(&self) -> Vec<QuotaView> {
        Vec::new()
    }

    async fn workloads(&self) -> Vec<WorkloadView> {
        Vec::new()
    }

    async fn instances(&self) -> Vec<InstanceView> {
        Vec::new()
    }

    async fn describe(&self, _: &WorkloadName) -> Option<Describe> {
        None
    }

    async fn why(&self, _: &WorkloadName, _: u32) -> Option<Why> {
        None
    }

    async fn plan(&self, workload: &WorkloadName, spec: WorkloadSpec) -> Option<Plan> {
        let (workload, changes) = (workload.clone(), spec.replicas > 0);
        Some(Plan { workload, changes, fits: true, refused: None, slots: Vec::new(), unsought: 0 })
    }

    async fn spec(&self, workload: &WorkloadName) -> Option<Vec<u8>> {
        (workload.as_str() == "known").then(|| WorkloadSpec::deletion(7).encode())
    }

    async fn submit(&self, record: Vec<u8>) -> Result<(), ApiError> {
        match record.first() {
            Some(0) => Err(ApiError::refused("the signature is wrong").fix("sign it again")),
            _ => Ok(()),
        }
    }

    async fn add_blob(&self, bytes: Bytes) -> Result<Hash, ApiError> {
        Ok(Hash::of(&bytes))
    }

    async fn create_ticket(&self, uses: u32, ttl: Duration) -> Result<String, ApiError> {
        Ok(format!("ow1-{uses}-{}", ttl.as_secs()))
    }

    async fn call(&self, request: CallRequest) -> Result<CallResponse, ApiError> {
        Ok(CallResponse { result: format!("{}({})", request.function, request.args), node: Some(NODE) })
    }

    fn logs(&self, _: Option<&WorkloadName>) -> (Vec<LogLine>, broadcast::Receiver<LogLine>) {
        (Vec::new(), self.logs.subscribe())
    }

    fn events(&self) -> (Vec<Event>, broadcast::Receiver<Event>) {
        (vec![event(1, "a"), event(2, "b")], self.events.subscribe())
    }

    async fn elsewhere(&self, source: Source, workload: &WorkloadName, follow: bool) -> Elsewhere {
        let line = |at: u64, text: &str| {
            let event = Event { text: text.to_owned(), ..event(at, workload.as_str()) };
            Bytes::from(serde_json::to_string(&event).unwrap() + "\n")
        };
        let (sender, follows) = tokio::sync::mpsc::channel(4);
        if follow {
            sender.send(line(9, "later")).await.unwrap();
        }
        let text = format!("{source:?} elsewhere");
        Elsewhere { lines: vec![(3, line(3, &text)), (0, line(0, &text))], follows }
    }

    async fn jobs(&self, _: Option<&WorkloadName>) -> Vec<crate::api::job::JobView> {
        Vec::new()
    }

    async fn job_ticket(&self, _: &WorkloadName) -> Option<Bytes> {
        None
    }

    async fn output(&self, job: &WorkloadName, _: u32) -> Result<Bytes, ApiError> {
        Err(ApiError::not_found(format!("no job is called {job}")))
    }

    async fn shutdown(&self) {
        self.stop.cancel();
    }
}

struct TestServer {
    _temp: tempfile::TempDir,
    dir: StateDir,
    fake: FakeBackend,
    tcp: SocketAddr,
    task: tokio::task::JoinHandle<std::io::Result<()>>,
}

async fn start_server() -> TestServer {
    let temp = tempfile::tempdir().unwrap();
    let dir = StateDir::locate(Some(temp.path().join("s"))).unwrap();
    dir.create().unwrap();
    let server = AdminServer::bind(&dir, Some("127.0.0.1:0".parse().unwrap())).await.unwrap();
    let tcp = server.tcp_address().unwrap();
    let stop = CancellationToken::new();
    let fake = FakeBackend::new(stop.clone());
    let task = tokio::spawn(server.serve(fake.clone(), stop));
    TestServer { _temp: temp, dir, fake, tcp, task }
}

fn expect_api_error(error: ClientError) -> ApiError {
    match error {
        ClientError::Refused(error) => error,
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn backend_responses_reach_the_client() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    assert_eq!(client.get::<Status>("/v1/status").await.unwrap(), served.fake.status().await);
    assert_eq!(client.get::<Vec<ZoneView>>("/v1/zones").await.unwrap(), served.fake.zones().await);
    let request = CallRequest {
        workload: "a".parse().unwrap(),
        function: "f".into(),
        args: "1".into(),
        deadline_ms: 9,
    };
    let response: CallResponse = client.post("/v1/calls", &request).await.unwrap();
    assert_eq!(response.result, "f(1)");
    for out_of_range in [0, 3_600_001, u64::MAX] {
        let request = CallRequest { deadline_ms: out_of_range, ..request.clone() };
        let error = expect_api_error(client.post::<CallResponse>("/v1/calls", &request).await.unwrap_err());
        assert_eq!(error.status, StatusCode::BAD_REQUEST);
        assert!(error.error.contains("1ms to 1h are allowed"), "{}", error.error);
    }
    let ticket: TicketResponse =
        client.post("/v1/tickets", &TicketRequest { uses: 2, ttl_ms: 60_000 }).await.unwrap();
    assert_eq!(ticket.ticket, "ow1-2-60");
    let bytes = Bytes::from(vec![7; 3_000_000]);
    let blob: BlobResponse =
        serde_json::from_slice(&client.post_bytes("/v1/blobs", bytes.clone()).await.unwrap()).unwrap();
    assert_eq!(blob, BlobResponse { hash: Hash::of(&bytes), size: 3_000_000 });
}

#[tokio::test]
async fn an_error_carries_its_reason_and_its_fix() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    let error =
        expect_api_error(client.post_bytes("/v1/records", Bytes::from_static(&[0])).await.unwrap_err());
    assert_eq!(error, ApiError::refused("the signature is wrong").fix("sign it again"));
    assert!(client.post_bytes("/v1/records", Bytes::from_static(&[1])).await.unwrap().is_empty());
    let error = expect_api_error(client.get::<Describe>("/v1/workloads/nobody").await.unwrap_err());
    assert_eq!((error.status, error.error.as_str()), (StatusCode::NOT_FOUND, "no workload is called nobody"));
    let error = expect_api_error(client.get::<Describe>("/v1/workloads/No%20Name").await.unwrap_err());
    assert_eq!(error.status, StatusCode::BAD_REQUEST);
    let error = expect_api_error(client.get::<Status>("/v2/status").await.unwrap_err());
    assert_eq!(error.error, "the admin API has no route for GET /v2/status");
    let error = expect_api_error(
        client.post::<TicketResponse>("/v1/tickets", &serde_json::json!({"uses": 1})).await.unwrap_err(),
    );
    assert!(error.error.contains("missing field `ttlMs`"), "{}", error.error);
}

#[tokio::test]
async fn oversized_bodies_are_rejected() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    let large = Bytes::from(vec![1; limit::RECORD_BYTES_MAX + 1]);
    let error = expect_api_error(client.post_bytes("/v1/records", large).await.unwrap_err());
    assert_eq!(error.status, StatusCode::PAYLOAD_TOO_LARGE);
    // The request is rejected by its declared length, before the body is read.
    let stream = tokio::net::UnixStream::connect(served.dir.socket()).await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let head = format!(
        "POST /v1/blobs HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n",
        limit::COMPONENT_BYTES_MAX + 1
    );
    tokio::io::AsyncWriteExt::write_all(&mut write, head.as_bytes()).await.unwrap();
    let mut response = [0; 12];
    tokio::io::AsyncReadExt::read_exact(&mut read, &mut response).await.unwrap();
    assert_eq!(&response, b"HTTP/1.1 413");
}

#[tokio::test]
async fn only_the_owner_opens_the_socket_and_only_the_token_opens_tcp() {
    let served = start_server().await;
    let mode = |path: std::path::PathBuf| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(served.dir.socket()), 0o600);
    assert_eq!(mode(served.dir.token()), 0o600);
    for wrong in ["", "wrong"] {
        let client = Client::over_tcp(served.tcp, wrong.to_owned());
        let error = expect_api_error(client.get::<Status>("/v1/status").await.unwrap_err());
        assert_eq!(error.status, StatusCode::UNAUTHORIZED);
    }
    let token = std::fs::read_to_string(served.dir.token()).unwrap().trim().to_owned();
    let client = Client::over_tcp(served.tcp, token);
    assert_eq!(client.get::<Status>("/v1/status").await.unwrap().name, "a");
}

#[tokio::test]
async fn the_api_listens_only_on_loopback() {
    let temp = tempfile::tempdir().unwrap();
    let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
    let error = AdminServer::bind(&dir, Some("0.0.0.0:0".parse().unwrap())).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the admin API can listen only on loopback, and 0.0.0.0:0 is not a loopback address"
    );
}

async fn next(lines: &mut crate::api::client::Lines) -> Option<Item<Event>> {
    lines.next().await.unwrap()
}

#[tokio::test]
async fn a_stream_sends_past_values_and_then_new_ones() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    let mut ended = client.lines("/v1/events").await.unwrap();
    assert!(matches!(next(&mut ended).await, Some(Item::Value(e)) if e.at_ms == 1));
    assert!(matches!(next(&mut ended).await, Some(Item::Value(e)) if e.at_ms == 2));
    assert!(next(&mut ended).await.is_none());

    let mut followed = client.lines("/v1/events?follow=true&workload=b").await.unwrap();
    assert!(matches!(next(&mut followed).await, Some(Item::Value(e)) if e.at_ms == 2));
    served.fake.events.send(event(3, "a")).unwrap();
    served.fake.events.send(event(4, "b")).unwrap();
    assert!(matches!(next(&mut followed).await, Some(Item::Value(e)) if e.at_ms == 4));

    let line = LogLine {
        at_ms: 1,
        node: NODE,
        workload: "a".parse().unwrap(),
        instance: InstanceId(1),
        stream: LogStream::Stdout,
        text: "x\ny".into(),
    };
    let mut logs = client.lines("/v1/logs?follow=true").await.unwrap();
    served.fake.logs.send(line.clone()).unwrap();
    assert!(matches!(logs.next::<LogLine>().await.unwrap(), Some(Item::Value(l)) if l == line));
}

#[tokio::test]
async fn lines_from_other_nodes_are_merged_by_time() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    let mut lines = client.lines("/v1/events?workload=a&everywhere=true").await.unwrap();
    let mut at = Vec::new();
    while let Some(Item::Value(event)) = next(&mut lines).await {
        at.push((event.at_ms, event.text));
    }
    let entry = |at: u64, text: &str| (at, text.to_owned());
    assert_eq!(at, [entry(0, "Events elsewhere"), entry(1, "runs"), entry(3, "Events elsewhere")]);
    let mut lines = client.lines("/v1/events?workload=a&everywhere=true&follow=true").await.unwrap();
    for expected in [0, 1, 3, 9] {
        assert!(matches!(next(&mut lines).await, Some(Item::Value(e)) if e.at_ms == expected));
    }
    served.fake.events.send(event(10, "a")).unwrap();
    assert!(matches!(next(&mut lines).await, Some(Item::Value(e)) if e.at_ms == 10));
    // `last=1` keeps the newest local event and the newest remote event.
    let mut lines = client.lines("/v1/events?workload=a&everywhere=true&last=1").await.unwrap();
    for expected in [1, 3] {
        assert!(matches!(next(&mut lines).await, Some(Item::Value(e)) if e.at_ms == expected));
    }
    assert!(next(&mut lines).await.is_none());
    let error = expect_api_error(client.lines("/v1/logs?everywhere=true").await.unwrap_err());
    assert!(error.error.contains("workload"), "{}", error.error);
}

#[tokio::test]
async fn a_slow_reader_receives_the_number_of_skipped_values() {
    let served = start_server().await;
    let mut lines = Client::new(&served.dir).lines("/v1/events?follow=true&workload=b").await.unwrap();
    assert!(matches!(next(&mut lines).await, Some(Item::Value(_))));
    // Send without yielding, so that the server cannot read in between. The channel keeps four of the ten.
    for at in 10..20 {
        served.fake.events.send(event(at, "b")).unwrap();
    }
    assert!(matches!(next(&mut lines).await, Some(Item::Skipped(6))));
    assert!(matches!(next(&mut lines).await, Some(Item::Value(e)) if e.at_ms == 16));
}

#[tokio::test]
async fn shutdown_closes_streams_and_removes_the_socket() {
    let served = start_server().await;
    let client = Client::new(&served.dir);
    let mut lines = client.lines("/v1/events?follow=true").await.unwrap();
    client.post_bytes("/v1/shutdown", Bytes::new()).await.unwrap();
    while next(&mut lines).await.is_some() {}
    served.task.await.unwrap().unwrap();
    assert!(!served.dir.socket().exists());
    let error = client.get::<Status>("/v1/status").await.unwrap_err();
    assert_eq!(error.to_string(), format!("no node runs in {}", served.dir.path().display()));
}

#[test]
fn a_zone_serializes_to_the_expected_json() {
    let zone = zone("north", true, ZoneState::Split);
    let text = r#"{"name":"north","own":true,"state":"Split","leaders":[],"gateways":[{"id":"NODE","name":"a"}],"members":5,"replicas":3,"running":2}"#;
    assert_eq!(serde_json::to_string(&zone).unwrap(), text.replace("NODE", &NODE.to_string()));
}

#[test]
fn settings_without_a_zone_use_the_default_zone() {
    let text = r#"{"labels":{},"capacity":CAPACITY,"peers":[],"mdns":true,"gossip":true}"#;
    let capacity = serde_json::to_string(&Resources::default()).unwrap();
    let settings: NodeSettings = serde_json::from_str(&text.replace("CAPACITY", &capacity)).unwrap();
    assert_eq!(settings.zone, ZONE_DEFAULT);
}

#[test]
fn an_event_kind_from_a_newer_version_parses_as_unknown() {
    let text = r#"{"atMs":1,"node":"NODE","kind":"moon-landing","text":"t","later":7}"#;
    let event: Event = serde_json::from_str(&text.replace("NODE", &NODE.to_string())).unwrap();
    assert_eq!(event.kind, EventKind::Unknown);
    assert_eq!(EventKind::AnsweredFirstRequest.to_string(), "answered-first-request");
}
