//! Tests the export of telemetry to a receiver that is built on OpenTelemetry's own protobuf package.

use crate::support::passes::{Overpasses, SATELLITE};
use crate::support::{Mesh, Node, Server, acquire_permit, http_request, manifest, now_ms, secs, wait_for};
use crate::toolchains::built_dir;
use orbweave_requires::requires;
use serde_json::Value;
use std::path::Path;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CLIENT_SPAN: &str = "00f067aa0ba902b7";
/// JSON escapes the quote, which must not defeat redaction.
const SECRET: &str = "open\"sesame-4711";

struct Collector {
    server: Server,
    file: NamedTempFile,
}

impl Collector {
    fn start() -> Self {
        let (program, file) = (built_dir().join("otlp-server"), NamedTempFile::new().unwrap());
        Self { server: Server::start(program.to_str().unwrap(), &[file.path().to_str().unwrap()]), file }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.server.port)
    }

    fn records(&self, signal: &str) -> Vec<Value> {
        let path = format!("/v1/{signal}");
        read_lines(self.file.path()).into_iter().filter(|record| record["path"] == path).collect()
    }

    async fn wait_for(&self, signal: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        wait_for(signal, secs(60), async || self.records(signal).into_iter().find(&is_wanted)).await
    }
}

fn read_lines(file: &Path) -> Vec<Value> {
    std::fs::read_to_string(file).unwrap_or_default().lines().flat_map(serde_json::from_str).collect()
}

/// Sends a request as a part of [`TRACE`], and returns the raw response.
async fn send_traced(node: &Node, host: &str, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(node.ingress()).await.unwrap();
    let headers = format!("host: {host}\r\ntraceparent: 00-{TRACE}-{CLIENT_SPAN}-01\r\nconnection: close");
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    response
}

/// Draws the descendants of a span, each with its node and service.
fn draw_tree(spans: &[Value], parent: &str, indent: &str) -> String {
    let mut children: Vec<_> = spans.iter().filter(|span| span["parentSpanId"] == parent).collect();
    children.sort_by_key(|span| span["startTimeUnixNano"].as_str());
    let draw = |span: &&Value| {
        let [node, service, name, id] =
            ["orbweave.node", "service.name", "name", "spanId"].map(|key| span[key].as_str().unwrap());
        format!("\n{indent}{node} {service}: {name}{}", draw_tree(spans, id, &format!("{indent}  ")))
    };
    children.iter().map(draw).collect()
}

/// Returns the sum of the samples whose line starts with `prefix`.
async fn metric(node: &Node, prefix: &str) -> f64 {
    let text = String::from_utf8(node.client.get_bytes("/metrics").await.unwrap().into()).unwrap();
    text.lines()
        .filter(|line| line.starts_with(prefix))
        .flat_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_over_three_nodes_gives_one_connected_trace_without_secrets() {
    let _permit = acquire_permit().await;
    let collector = Collector::start();
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &["--label=at=b"]), ("c", &["--label=at=c"])]);
    let access_log = mesh.root.path().join("access.log");
    mesh.nodes[0].flags.push(format!("--access-log={}", access_log.display()));
    for node in &mut mesh.nodes {
        node.flags.extend([format!("--otlp-endpoint={}", collector.url()), "--trace-sample=0".to_owned()]);
    }
    mesh.init_and_join().await;
    let a = &mesh.nodes[0];
    a.set_secret("token", SECRET).await;
    let shop = "route: { host: shop.mesh }\nreuse: true\nmessages: { publish: [orders.new] }\n\
        links: [{ import: 'orbweave:examples/greeter', workload: greeter }]\n\
        uses: { keyvalue: { default: mesh }, secrets: [token], http: [stock.mesh] }";
    for (name, component, node, spec) in [
        ("greeter", "greeter", "c", ""),
        ("stock", "hello-http", "c", "route: { host: stock.mesh }"),
        ("orders", "print-message", "c", "messages: { subscribe: [orders.new] }"),
        ("shop", built_dir().join("python-traced").to_str().unwrap(), "b", shop),
    ] {
        a.deploy(&manifest(name, component, &format!("placement: {{ requires: [at={node}] }}\n{spec}")))
            .await;
    }
    // The requests before and after are not sampled, although they may share the instance.
    a.wait_for_response("shop.mesh", secs(60)).await;
    send_traced(a, "shop.mesh", "/cart?password=sesame-4711").await;
    a.wait_for_response("shop.mesh", secs(60)).await;

    let expected = "
a orbweave: GET shop
  b shop: GET
    b shop: checkout
      b shop: increment default
      b shop: orbweave:examples/greeter.greet
        c greeter: orbweave:examples/greeter.greet
    b shop: publish orders.new
      c orders: process orders.new
    b shop: GET
      b orbweave: GET stock
        c stock: GET";
    collector.wait_for("traces", |span| span["service.name"] == "orders").await;
    let activity: Value = a.get("/v1/activity").await;
    assert!(a.run(&["logs", "shop"]).await.ok().contains("WARN paid with"));
    // A node that stops exports the rest.
    for node in &mesh.nodes {
        node.run(&["down"]).await.ok();
    }
    let spans = collector.records("traces");
    assert_eq!(draw_tree(&spans, CLIENT_SPAN, ""), expected);
    assert!(spans.len() == 11 && spans.iter().all(|span| span["traceId"] == TRACE), "{spans:#?}");
    let own = spans.iter().find(|span| span["name"] == "checkout").unwrap();
    assert_eq!(own["attributes"][1]["value"]["intValue"], "3");
    for text in ["paid with", "Ada"] {
        collector
            .wait_for("logs", |log| log["spanId"] == own["spanId"] && log["body"].to_string().contains(text))
            .await;
    }
    let line = read_lines(&access_log).into_iter().find(|line| line["traceId"] == TRACE).unwrap();
    assert!(line["path"] == "/cart" && line["status"] == 200 && line["client"] == "127.0.0.1", "{line}");
    for file in [collector.file.path(), &access_log] {
        assert!(!std::fs::read_to_string(file).unwrap().contains("sesame-4711"), "{}", file.display());
    }
    let edge = |call: &Value| ["from", "to", "kind"].map(|key| call[key].as_str().unwrap()).join(" ");
    let edges: Vec<_> = activity["calls"].as_array().unwrap().iter().map(edge).collect();
    assert_eq!(edges, ["shop greeter call", "shop orders message", "shop stock http"]);
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn telemetry_waits_for_an_absent_collector_within_its_buffer_and_losses_are_counted() {
    let _permit = acquire_permit().await;
    let mut collector = Collector::start();
    collector.server.kill();
    let mut mesh = Mesh::start(&[("a", &["--telemetry-buffer=300Ki"])]).await;
    let node = &mut mesh.nodes[0];
    node.kill();
    let mut command = node.command(&[], &["up"]);
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url()).env("OTEL_METRIC_EXPORT_INTERVAL", "500");
    command.env("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20key");
    node.spawn_command(command);
    node.wait_until_ready().await;
    node.deploy(&manifest("shop", "show-request", "route: { host: shop.mesh }")).await;
    for _ in 0..499 {
        assert_eq!(http_request(node.ingress(), "shop.mesh", "/", "").await.unwrap().status, 200);
    }
    let seen_by_guest = send_traced(node, "shop.mesh", "/").await;
    let is_reported = async || node.run(&["doctor"]).await.stdout.contains("telemetry is not being exported");
    wait_for("doctor reports the collector", secs(30), async || is_reported().await.then_some(())).await;
    let buffered = async || metric(node, "orbweave_telemetry_buffered_bytes{signal=\"traces\"").await;
    wait_for("the buffer is within its limit", secs(30), async || {
        (buffered().await <= 100.0 * 1024.0).then_some(())
    })
    .await;

    collector.server.restart();
    let span =
        collector.wait_for("traces", |span| span["traceId"] == TRACE && span["service.name"] == "shop").await;
    assert!(
        seen_by_guest.contains(&format!("traceparent: 00-{TRACE}-{}-01", span["spanId"].as_str().unwrap()))
    );
    assert_eq!(span["authorization"], "Bearer key");
    let dropped = async || metric(node, "orbweave_telemetry_dropped_total{signal=\"traces\"").await as usize;
    assert!(dropped().await > 0);
    let is_accounted =
        async || (collector.records("traces").len() + dropped().await == 2 * 500).then_some(());
    wait_for("each span has arrived or is counted as dropped", secs(30), is_accounted).await;
    let is_complete = |m: &Value| {
        m["name"] == "http.server.request.duration" && m["histogram"]["dataPoints"][0]["count"] == "500"
    };
    assert_eq!(collector.wait_for("metrics", is_complete).await["unit"], "s");
    wait_for("the report ends", secs(60), async || (!is_reported().await).then_some(())).await;
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_satellite_keeps_its_telemetry_until_the_next_pass() {
    let _permit = acquire_permit().await;
    let collector = Collector::start();
    let sky = Overpasses::start(&[&format!("--otlp-endpoint={}", collector.url())], "").await;
    let next_pass = sky.wait_until_dark().await;
    http_request(sky.node(SATELLITE).ingress(), "nothing.mesh", "/", "").await.unwrap();
    collector.wait_for("traces", |_| true).await;
    assert!(now_ms() >= sky.begins_ms(next_pass), "{} ms early", sky.begins_ms(next_pass) - now_ms());
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_telemetry_survives_a_kill_and_a_stop_and_arrives_in_order() {
    let _permit = acquire_permit().await;
    let mut collector = Collector::start();
    collector.server.kill();
    let endpoint = format!("--otlp-endpoint={}", collector.url());
    let mut mesh = Mesh::start(&[("a", &[endpoint.as_str()])]).await;
    let node = &mut mesh.nodes[0];
    let request =
        async |node: &Node| drop(http_request(node.ingress(), "nothing.mesh", "/", "").await.unwrap());
    let restart = async |node: &mut Node| {
        node.kill();
        node.spawn_command(node.command(&[], &["up"]));
        node.wait_until_ready().await;
    };
    let buffered =
        async |node: &Node| metric(node, "orbweave_telemetry_buffered_bytes{signal=\"traces\"").await;

    request(node).await;
    // Only the time shows that a record has moved to the disk: the node promises about a second after the failure.
    let deadline = now_ms() + 5_000;
    let is_spooled = async || (buffered(node).await > 0.0 && now_ms() > deadline).then_some(());
    wait_for("the span is on the disk", secs(30), is_spooled).await;
    restart(node).await;
    request(node).await;
    node.run(&["down"]).await.ok();
    restart(node).await;
    request(node).await;

    collector.server.restart();
    let all = async || Some(collector.records("traces")).filter(|spans| spans.len() >= 3);
    let spans = wait_for("the three spans arrive", secs(60), all).await;
    assert!(
        spans.len() == 3 && spans.is_sorted_by_key(|span| span["startTimeUnixNano"].as_str()),
        "{spans:#?}"
    );
    wait_for("the buffer is empty", secs(30), async || (buffered(node).await == 0.0).then_some(())).await;
}
