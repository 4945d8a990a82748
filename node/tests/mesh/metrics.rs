//! Tests the metrics, the alert rules and the Grafana dashboard with a real Prometheus.

use crate::support::{
    Mesh, Server, acquire_permit, component_path, http_put, http_request, manifest, secs, wait_for,
};
use orbweave_requires::requires;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name)
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// Returns null while Prometheus is starting.
async fn query(prometheus: &Server, expression: &str) -> Value {
    let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let (address, path) =
        (([127, 0, 0, 1], prometheus.port).into(), format!("/api/v1/query?query={encoded}"));
    let response = http_request(address, "localhost", &path, "").await;
    response.ok().and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default()
}

async fn wait_for_sum(prometheus: &Server, series: &str, expected: u32) {
    wait_for(&format!("{series} adds up to {expected}"), secs(90), async || {
        let response = query(prometheus, &format!("sum({series}) or vector(0)")).await;
        (response["data"]["result"][0]["value"][1].as_str()?.parse() == Ok(expected)).then_some(())
    })
    .await;
}

#[requires("promtool")]
#[test]
fn the_alert_rules_pass_their_promtool_test() {
    assert_succeeds(
        Command::new("promtool").args(["test", "rules"]).arg(example("prometheus/alerts.test.yml")),
    );
}

#[requires("prometheus", "promtool")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_counts_the_requests_of_three_nodes_and_raises_alerts() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]);
    let [token, rules, config, scrape] =
        ["token", "rules.yml", "config.yml", "scrape"].map(|name| mesh.root.path().join(name));
    fs::write(&token, "a-token-for-metrics").unwrap();
    let alerts = fs::read_to_string(example("prometheus/alerts.yml")).unwrap();
    fs::write(&rules, alerts.replace("for: 2m", "for: 1s")).unwrap();
    let targets: Vec<_> = mesh.nodes.iter().map(|node| format!("127.0.0.1:{}", node.port + 2)).collect();
    let job = json!({ "job_name": "orbweave", "authorization": { "credentials_file": token }, "static_configs": [{ "targets": targets }] });
    let global = json!({ "scrape_interval": "1s", "evaluation_interval": "1s" });
    fs::write(
        &config,
        json!({ "global": global, "rule_files": [rules], "scrape_configs": [job] }).to_string(),
    )
    .unwrap();
    let prometheus = Server::prometheus(&config);
    for node in &mut mesh.nodes {
        node.flags.extend(["--admin-tcp".to_owned(), format!("--metrics-token-file={}", token.display())]);
    }
    mesh.init_and_join().await;
    for (name, component, spec) in [
        ("shop", "answer-as-asked", "replicas: 2"),
        ("crashy", "trap-on-call", ""),
        ("values", "keep-value", "uses: { keyvalue: { default: mesh } }"),
    ] {
        mesh.nodes[0]
            .deploy(&manifest(name, component, &format!("route: {{ host: {name}.mesh }}\n{spec}")))
            .await;
    }
    wait_for_sum(&prometheus, "orbweave_replicas_running", 3 * 4).await;

    for node in mesh.nodes.iter().cycle().take(300) {
        for (path, status) in [("/", 200), ("/", 200), ("/?status=404", 404)] {
            assert_eq!(http_request(node.ingress(), "shop.mesh", path, "").await.unwrap().status, status);
        }
    }
    for node in &mesh.nodes {
        assert!(
            http_put(node.ingress(), "values.mesh", "/key", b"v".to_vec()).await.unwrap().status.is_success()
        );
    }
    mesh.nodes[0].run(&["job", "run", component_path("word-count").to_str().unwrap()]).await.ok();
    for (series, expected) in [
        ("http_server_request_duration_seconds_count{workload='shop',http_response_status_code='200'}", 600),
        ("http_server_request_duration_seconds_count{workload='shop',http_response_status_code='404'}", 300),
        ("orbweave_workload_requests_total{namespace='default',workload='shop'}", 900),
        ("orbweave_invocation_duration_seconds_bucket{workload='shop',le='+Inf'}", 900),
        ("orbweave_operation_duration_seconds_count{workload='values',operation='set',target='default'}", 3),
        ("orbweave_invocation_duration_seconds_count{trigger='task'}", 1),
        ("ALERTS{alertstate='firing'}", 0),
    ] {
        wait_for_sum(&prometheus, series, expected).await;
    }
    for sent in 1..=3 {
        assert_eq!(http_request(mesh.nodes[0].ingress(), "crashy.mesh", "/", "").await.unwrap().status, 502);
        wait_for_sum(&prometheus, "orbweave_workload_failures_total", sent).await;
    }
    wait_for_sum(&prometheus, "orbweave_invocation_duration_seconds_count{error_type='trapped'}", 3).await;

    let text = mesh.nodes[0].client.get_bytes("/metrics").await.unwrap();
    fs::write(&scrape, &text).unwrap();
    assert_succeeds(
        Command::new("promtool").args(["check", "metrics"]).stdin(fs::File::open(scrape).unwrap()),
    );
    let grafana = fs::read_to_string(example("grafana.json")).unwrap();
    assert_metrics_exist(&(alerts + &grafana), &String::from_utf8_lossy(&text));
    for panel in serde_json::from_str::<Value>(&grafana).unwrap()["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
            assert_eq!(query(&prometheus, &expression).await["status"], "success", "{expression}");
        }
    }

    mesh.nodes[2].kill();
    for alert in ["WorkloadFailing", "StoreDegraded", "NodeLost"] {
        wait_for_sum(&prometheus, &format!("ALERTS{{alertstate='firing',alertname='Orbweave{alert}'}}"), 1)
            .await;
    }
}

fn assert_metrics_exist(queries: &str, scrape: &str) {
    let words = queries.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in
        words.filter(|word| ["orbweave_", "process_", "http_server_"].iter().any(|p| word.starts_with(p)))
    {
        let family = name.trim_end_matches("_bucket").trim_end_matches("_count");
        assert!(scrape.contains(&format!("# TYPE {family} ")), "no metric is called {name}");
    }
}
