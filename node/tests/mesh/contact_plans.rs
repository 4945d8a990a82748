//! Tests changes to the contact plans of running nodes: reloaded files, and plans that an operator sends.

use crate::support::{CHANGE_TIMEOUT, Mesh, Node, acquire_permit, now_ms, wait_for};
use orbweave_model::Wall;
use orbweave_node::api::contacts::ContactsView;
use orbweave_node::api::finding::Finding;
use orbweave_node::api::sky::Sky;
use orbweave_node::api::types::{NodeState, NodeView, Status};
use std::path::{Path, PathBuf};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const CATALOGUE: &str = "ISS (ZARYA)\n\
    1 25544U 98067A   24349.52694444  .00017111  00000-0  30535-3 0  9990\n\
    2 25544  51.6393 160.4574 0007019 290.0943  69.9400 15.50219591486419\n";

/// Returns the current time in whole seconds, as contacts files have it.
fn now_rounded_ms() -> u64 {
    now_ms() / 1_000 * 1_000
}

/// Formats `count` hourly passes of half an hour, the first of which ends at `first_ends_ms`.
fn passes(first_ends_ms: u64, count: u64) -> String {
    let utc = |ms: u64| format!("{}Z", Wall(ms).to_string().replace(' ', "T"));
    let pass = |ends: u64| format!("  - {{ begins: {}, ends: {} }}\n", utc(ends - 30 * MINUTE_MS), utc(ends));
    format!("passes:\n{}", (0..count).map(|hour| pass(first_ends_ms + hour * HOUR_MS)).collect::<String>())
}

/// Starts the nodes `ground` and `sat`, gives `sat` a contacts file, and waits until `ground` has its plan.
async fn start_with_satellite(contacts: &str) -> (Mesh, PathBuf) {
    let mut mesh = Mesh::start(&[("ground", &[]), ("sat", &[])]).await;
    let file = mesh.root.path().join("contacts.yaml");
    std::fs::write(&file, contacts).unwrap();
    mesh.nodes[1].kill();
    mesh.nodes[1].flags.push(format!("--contacts={}", file.display()));
    mesh.nodes[1].up().await;
    wait_for("the satellite's plan", CHANGE_TIMEOUT, async || first_pass_end(&mesh.nodes[0]).await).await;
    (mesh, file)
}

async fn first_pass_end(node: &Node) -> Option<u64> {
    node.get::<Sky>("/v1/sky").await.passes.first().map(|pass| pass.ends_ms)
}

async fn satellite_view(node: &Node) -> NodeView {
    node.get::<Vec<NodeView>>("/v1/nodes").await.into_iter().find(|node| node.name == "sat").unwrap()
}

async fn finding(node: &Node, path: &str, code: &str) -> Option<Finding> {
    let findings = match path {
        "/v1/status" => node.get::<Status>(path).await.findings,
        _ => node.get::<Vec<Finding>>(path).await,
    };
    findings.into_iter().find(|finding| finding.code == code)
}

/// Waits until `node` reports a fault of its contacts file that contains `expected`, or none.
async fn wait_for_fault(node: &Node, expected: Option<&str>) {
    wait_for(&format!("the fault {expected:?}"), CHANGE_TIMEOUT, async || {
        let is_expected = match (finding(node, "/v1/status", "contacts-file").await, expected) {
            (Some(found), Some(text)) => found.what.contains(text),
            (found, text) => found.is_none() && text.is_none(),
        };
        is_expected.then_some(())
    })
    .await;
}

/// Waits until `node` predicts 64 passes, and the last one has the given end and upload volume.
async fn wait_for_64_passes(node: &Node, first_ends_ms: u64, upload_bytes: u64) {
    wait_for("64 passes", CHANGE_TIMEOUT, async || {
        let view: ContactsView = node.get("/v1/contacts?hours=100&limit=100").await;
        let last = view.passes.last().map(|pass| (pass.ends_ms, pass.upload_bytes_max));
        (view.passes.len() == 64 && last == Some((first_ends_ms + 63 * HOUR_MS, upload_bytes))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_file_takes_effect_and_an_invalid_one_is_reported() {
    let _permit = acquire_permit().await;
    let ends = now_rounded_ms() + 20 * MINUTE_MS;
    let (mut mesh, file) = start_with_satellite(&(passes(ends, 64) + "link: { passBudget: 50MB }\n")).await;
    let (ground, sat) = (&mesh.nodes[0], &mesh.nodes[1]);
    wait_for_64_passes(ground, ends, 50_000_000).await;

    let ends = ends + MINUTE_MS;
    let changed = passes(ends, 64) + "link: { uplink: 8kbit/s }\n";
    std::fs::write(&file, &changed).unwrap();
    wait_for_64_passes(ground, ends, 1_800_000).await;

    let site = "site: { latitude: 1, longitude: 2, minElevation: 5 }\n";
    let too_many = passes(ends + MINUTE_MS, 65);
    for (text, expected) in [
        (&changed[..100], "contacts.yaml:"),
        ("", "is empty"),
        (&too_many[..], "65 passes"),
        (site, "restart"),
    ] {
        std::fs::write(&file, text).unwrap();
        wait_for_fault(sat, Some(expected)).await;
        assert_eq!(first_pass_end(sat).await, Some(ends), "the previous plan stays in effect");
    }
    std::fs::write(&file, "").unwrap();
    mesh.nodes[1].kill();
    mesh.nodes[1].up().await;
    let sat = &mesh.nodes[1];
    wait_for_fault(sat, Some("is empty")).await;
    assert_eq!(first_pass_end(sat).await, Some(ends), "the previous plan outlasts a restart");
    assert!(sat.run(&["doctor"]).await.stdout.contains("the previous contact plan remains in effect"));
    let metrics = String::from_utf8(sat.client.get_bytes("/metrics").await.unwrap().to_vec()).unwrap();
    for sample in
        ["orbweave_findings{code=\"contacts-file\"", "orbweave_assigned_batches 0", "orbweave_late_batches 0"]
    {
        assert!(metrics.contains(sample), "{sample}: {metrics}");
    }
    std::fs::write(&file, &changed).unwrap();
    wait_for_fault(sat, None).await;

    std::fs::write(&file, "catalogue: all.tle\nsatellite: iss (zarya)\n").unwrap();
    wait_for_fault(sat, Some("all.tle cannot be read")).await;
    std::fs::write(file.with_file_name("all.tle"), CATALOGUE).unwrap();
    wait_for_fault(sat, None).await;
    wait_for("the orbit from the catalogue", CHANGE_TIMEOUT, async || {
        (first_pass_end(sat).await != Some(ends)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_plan_reaches_a_dark_satellite_and_survives_its_restart() {
    let _permit = acquire_permit().await;
    let old_ends = now_rounded_ms() + 3 * HOUR_MS;
    let (mut mesh, file) = start_with_satellite(&passes(old_ends, 1)).await;
    // Close the link over which the ground received the first plan.
    mesh.nodes[1].run(&["down"]).await.ok();
    mesh.nodes[1].wait_for_exit(CHANGE_TIMEOUT).await;
    mesh.nodes[1].up().await;
    let (ground, sat) = (&mesh.nodes[0], &mesh.nodes[1]);
    let new_file = file.with_file_name("new.yaml");
    let set = async |node: &str, text: &str, key: Option<&Path>| {
        std::fs::write(&new_file, text).unwrap();
        let mut args = vec!["contacts", "set", node, new_file.to_str().unwrap()];
        args.extend(key.into_iter().flat_map(|key| ["--operator-key", key.to_str().unwrap()]));
        ground.run(&args).await
    };

    let (key, later) = (file.with_file_name("publisher.key"), passes(old_ends - HOUR_MS, 1));
    ground.run(&["grant", "--key-file", key.to_str().unwrap(), "--role", "publish"]).await.ok();
    let refused = set("sat", &later, Some(&key)).await.failed();
    assert!(refused.contains("not authorised to set contact plans"), "{refused}");
    let refused = set("ground", &later, None).await.failed();
    assert!(refused.contains("restart"), "{refused}");
    assert_eq!(first_pass_end(ground).await, Some(old_ends));

    let output = set("sat", CATALOGUE, None).await;
    assert!(output.stderr.contains("the orbital elements are"), "{output:?}");
    assert!(output.ok().contains("ground nodes use it now, and sat gets it at its next contact"));
    let outdated = finding(ground, "/v1/doctor", "contacts-elements").await.unwrap();
    assert!(
        outdated.is_wrong() && outdated.what.contains("for sat, the orbital elements are"),
        "{outdated:?}"
    );
    set("sat", &later, None).await.ok();
    assert_eq!(finding(ground, "/v1/doctor", "contacts-elements").await, None);
    assert_eq!(first_pass_end(ground).await, Some(old_ends - HOUR_MS));
    let waiting = finding(ground, "/v1/doctor", "contacts-undelivered").await.unwrap();
    assert!(!waiting.is_wrong() && waiting.what.contains("sat"), "{waiting:?}");
    assert_eq!(first_pass_end(sat).await, Some(old_ends));
    wait_for("the satellite to be dark", CHANGE_TIMEOUT, async || {
        (satellite_view(ground).await.state == NodeState::Dark).then_some(())
    })
    .await;

    // The first pass begins in two seconds.
    let ends = now_rounded_ms() + 2_000 + 30 * MINUTE_MS;
    set("sat", &passes(ends, 64), None).await.ok();
    wait_for("the satellite to confirm the plan", CHANGE_TIMEOUT, async || {
        ground.get::<ContactsView>("/v1/contacts?limit=1").await.undelivered_plans.is_empty().then_some(())
    })
    .await;
    assert_eq!(first_pass_end(sat).await, Some(ends));
    assert_eq!(finding(ground, "/v1/doctor", "contacts-undelivered").await, None);

    // Without the ground, the plan can only come from the satellite's disk.
    mesh.nodes[0].kill();
    mesh.nodes[1].run(&["down"]).await.ok();
    mesh.nodes[1].wait_for_exit(CHANGE_TIMEOUT).await;
    mesh.nodes[1].up().await;
    assert_eq!(first_pass_end(&mesh.nodes[1]).await, Some(ends));

    std::fs::write(&file, passes(ends + MINUTE_MS, 1)).unwrap();
    wait_for("a newer file to replace the operator's plan", CHANGE_TIMEOUT, async || {
        (first_pass_end(&mesh.nodes[1]).await == Some(ends + MINUTE_MS)).then_some(())
    })
    .await;
}
