//! Tests nodes on emulated links that are slow, lossy or temporarily closed.

use crate::support::{Mesh, acquire_permit, manifest, now_ms, secs, wait_for};
use orbweave_node::api::types::{NodeState, NodeView, Status};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DELAY_MS: u64 = 60;

/// Atomically writes the link configuration that all nodes read. `links` holds the exceptions to the default.
fn write_links_file(root: &Path, links: &str) -> PathBuf {
    let (file, draft) = (root.join("links.toml"), root.join("draft"));
    let text = format!("[default]\ndelay-ms = {DELAY_MS}\njitter-ms = 2\nloss-ppm = 10_000\n{links}");
    std::fs::write(&draft, text).unwrap();
    std::fs::rename(draft, &file).unwrap();
    file
}

/// Formats a Unix time in milliseconds as a contacts file expects it.
fn format_utc(ms: u64) -> String {
    format!("{}Z", orbweave_model::Wall(ms).to_string().replace(' ', "T"))
}

/// Two nodes become unreachable. The one on scheduled links is dark and keeps its replicas; the other is
/// declared down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_contact_fails_calls_but_a_scheduled_node_is_not_declared_down() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("ground", &[]), ("city", &[]), ("rover", &["--label=role=rover"])]);
    let links = write_links_file(mesh.root.path(), "");
    mesh.nodes.iter_mut().for_each(|node| node.flags.push(format!("--links={}", links.display())));
    mesh.init_and_join().await;
    let rover = mesh.ids().await[2];

    let settings = mesh.nodes[0].get::<Status>("/v1/status").await.settings.unwrap();
    assert_eq!((settings.links, settings.gossip, settings.mdns), (Some(links), false, false));
    let node_view = async |mesh: &Mesh, name: &str| {
        let nodes: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
        nodes.into_iter().find(|node| node.name == name).unwrap()
    };
    for name in ["city", "rover"] {
        let round_trip =
            wait_for("a measured round trip", secs(60), async || node_view(&mesh, name).await.rtt_us).await;
        assert!(round_trip >= 2_000 * DELAY_MS, "{name}: {round_trip} µs");
    }

    let pinned = "placement: { requires: [role=rover] }\n";
    mesh.nodes[0].deploy(&manifest("greeter", "greeter", pinned)).await;
    let call = async |mesh: &Mesh, deadline: &str| {
        let args = ["call", "greeter", "greet", "\"Ada\"", "--deadline", deadline];
        mesh.nodes[0].run(&args).await
    };

    // From here on, the rover is on scheduled links, and its next contact is an hour away.
    let contacts = mesh.root.path().join("contacts.yaml");
    let hour = 3_600_000;
    let pass =
        |begins: u64, ends: u64| format!("{{ begins: {}, ends: {} }}", format_utc(begins), format_utc(ends));
    let passes = [pass(now_ms() - hour, now_ms() + 60_000), pass(now_ms() + hour, now_ms() + 2 * hour)];
    std::fs::write(&contacts, format!("passes: [{}]\n", passes.join(", "))).unwrap();
    mesh.nodes[2].run(&["down"]).await.ok();
    mesh.nodes[2].kill();
    mesh.nodes[2].flags.push(format!("--contacts={}", contacts.display()));
    mesh.nodes[2].up().await;
    wait_for("a call in the contact", secs(90), async || {
        (node_view(&mesh, "rover").await.scheduled && call(&mesh, "5s").await.code == Some(0)).then_some(())
    })
    .await;

    let closed =
        "[[link]]\nbetween = [\"rover\"]\ncontacts = []\n[[link]]\nbetween = [\"city\"]\ncontacts = []\n";
    write_links_file(mesh.root.path(), closed);
    let failed = wait_for("a call that fails", secs(30), async || {
        let output = call(&mesh, "2s").await;
        (output.code != Some(0)).then(|| output.failed())
    })
    .await;
    assert!(failed.contains("deadline-exceeded"), "{failed}");
    wait_for("the city to be held for dead", secs(120), async || {
        (node_view(&mesh, "city").await.state == NodeState::Down).then_some(())
    })
    .await;
    wait_for("the rover to be dark", secs(120), async || {
        let rover = node_view(&mesh, "rover").await;
        assert!(matches!(rover.state, NodeState::Alive | NodeState::Dark), "{rover:?}");
        (rover.state == NodeState::Dark).then_some(())
    })
    .await;
    assert_eq!(mesh.nodes[0].holders("greeter").await, [rover], "its work is still its own");

    write_links_file(mesh.root.path(), "");
    wait_for("a call once it is open again", secs(120), async || {
        (call(&mesh, "5s").await.code == Some(0)).then_some(())
    })
    .await;
    wait_for("the city to be back", secs(120), async || {
        (node_view(&mesh, "city").await.state == NodeState::Alive).then_some(())
    })
    .await;
    tokio::time::timeout(Duration::from_secs(60), mesh.nodes[0].run(&["down"])).await.unwrap().ok();
}
