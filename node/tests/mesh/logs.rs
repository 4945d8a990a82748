//! Tests that logs preserve the output of services exactly.

use crate::support::{Mesh, acquire_permit, expected_guest_output, manifest, secs, wait_for};
use orbweave_node::api::client::Item;
use orbweave_node::api::log::LogEntry;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_logs_are_byte_exact_and_long_lines_are_not_split() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    mesh.nodes[0].deploy(&manifest("writer", "write-output", "replicas: 1\n")).await;
    let guest_args = "\"stdout 2000000 bytes stderr 200000 flat stdout 64 lines\"";
    let output = mesh.nodes[0].run(&["call", "writer", "run", guest_args]).await.ok();
    assert!(output.starts_with("\"wrote "), "{output}");
    let stdout = [expected_guest_output(2_000_000, "bytes"), expected_guest_output(64, "lines")].concat();
    let stderr = expected_guest_output(200_000, "flat");
    // The last output arrives after the instance has exited.
    wait_for("all of it is there", secs(10), async || {
        let output = mesh.nodes[0].run_raw(&["logs", "writer", "--raw"]).await;
        (output.stderr.len() >= stderr.len()).then_some(())
    })
    .await;
    // Every node returns the same logs, wherever the replica runs.
    for node in &mesh.nodes {
        let raw = async |more: &[&str]| node.run_raw(&[&["logs", "writer", "--raw"], more].concat()).await;
        let both = raw(&[]).await;
        assert!(both.status.success() && both.stdout == stdout && both.stderr == stderr, "{}", node.name);
        let only = raw(&["--stream", "stderr"]).await;
        assert!(only.stdout == stderr && only.stderr.is_empty(), "{}", node.name);
        // The text format shows the long line as a single line.
        let listed = node.run(&["logs", "writer", "--stream", "stderr"]).await.ok();
        assert_eq!(listed.lines().count(), 1);
        assert!(listed.trim_end().as_bytes().ends_with(&stderr));
    }
    assert!(mesh.nodes[0].run(&["logs", "--raw", "-o", "json"]).await.failed().contains("--raw"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_burst_loses_nothing_and_lines_dropped_in_a_flood_are_reported() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("writer", "write-output", "replicas: 1\nlimits: { callTime: 10m }\n")).await;
    let mut stream = node.client.lines("/v1/logs?workload=writer&follow=true").await.unwrap();
    node.run(&["call", "writer", "run", "\"stdout 65 bytes\""]).await.ok();
    let first = stream.next::<LogEntry>().await.unwrap();
    assert!(matches!(first, Some(Item::Value(entry)) if entry.bytes() == expected_guest_output(11, "bytes")));
    // A burst of 100,000 lines.
    node.run(&["call", "writer", "run", "\"stdout 6400000 lines\""]).await.ok();
    let raw = node.run_raw(&["logs", "writer", "--raw"]).await;
    let all = [expected_guest_output(65, "bytes"), expected_guest_output(6_400_000, "lines")].concat();
    assert!(raw.stdout == all && raw.stderr.is_empty());

    node.run(&["call", "writer", "run", "\"stdout 60000000 lines\"", "--deadline", "10m"]).await.ok();
    wait_for("it is told", secs(60), async || {
        let output = node.run(&["logs", "writer", "--raw"]).await;
        (output.stderr.contains("lines are dropped from here on")
            || output.stderr.contains("earlier lines were discarded"))
        .then_some(())
    })
    .await;
}
