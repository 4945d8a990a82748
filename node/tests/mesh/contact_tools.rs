//! The commands that show passes, routes and planned work. All passes are at least an hour away, so the
//! predictions do not depend on the speed of the machine.

use crate::support::{Mesh, Node, ORBWEAVE, acquire_permit, component_path, now_ms, secs, wait_for};
use orbweave_model::{NodeId, Wall};
use orbweave_node::api::ClientError;
use orbweave_node::api::contacts::{BatchStage, ContactsView, RouteView, TransferDirection};
use serde_json::Value;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const PASS_BUDGET: u64 = 50_000_000;

/// Runs a command whose arguments contain no spaces. `PROGRAM` stands for a job's component.
async fn run(node: &Node, line: &str) -> crate::support::CommandOutput {
    let program = component_path("hash-input");
    let args = line.split(' ').map(|word| if word == "PROGRAM" { program.to_str().unwrap() } else { word });
    node.run(&args.collect::<Vec<_>>()).await
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

/// Returns a contacts file with one pass of ten minutes per hour, from `first_ms`.
fn hourly_passes(first_ms: u64, stations: &[NodeId]) -> String {
    let time = |ms: u64| format!("{}Z", Wall(ms).to_string().replace(' ', "T"));
    let mut text = "link: { uplink: 2Mbit/s, downlink: 8Mbit/s, passBudget: 50MB }\npasses:\n".to_owned();
    for (hour, station) in (0..).zip(stations) {
        let (begins, ends) =
            (time(first_ms + hour * HOUR_MS), time(first_ms + hour * HOUR_MS + 10 * MINUTE_MS));
        text.push_str(&format!("  - {{ begins: {begins}, ends: {ends}, with: \"{station}\" }}\n"));
    }
    text
}

async fn wait_for_work(node: &Node, batches: usize) -> ContactsView {
    wait_for("the batches are assigned", secs(60), async || {
        Some(node.get::<ContactsView>("/v1/contacts").await).filter(|view| view.work.len() == batches)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_passes_routes_planned_work_and_the_cost_of_a_lost_station() {
    let _permit = acquire_permit().await;
    let on_board: &[&str] = &["--label=tier=orbit", "--cpu=4"];
    let mut mesh =
        Mesh::start(&[("office", &[]), ("svalbard", &[]), ("troll", &[]), ("sat", on_board)]).await;
    let ids: [NodeId; 4] = mesh.ids().await.try_into().unwrap();
    let [_, svalbard, troll, _] = ids;
    let first_ms = now_ms() / 1_000 * 1_000 + HOUR_MS;
    let file = mesh.root.path().join("contacts.yaml");
    std::fs::write(&file, hourly_passes(first_ms, &[svalbard, troll, svalbard])).unwrap();
    let satellite = &mut mesh.nodes[3];
    satellite.kill();
    satellite.spawn(&["up", "--contacts", file.to_str().unwrap()]);
    satellite.wait_until_ready().await;
    for node in &mesh.nodes[..3] {
        wait_for("the passes are known", secs(60), async || {
            (node.get::<ContactsView>("/v1/contacts").await.passes.len() == 3).then_some(())
        })
        .await;
    }
    for line in ["contacts", "route sat office"] {
        assert_contains(
            &run(&mesh.nodes[3], line).await.failed(),
            &["predicts no passes", "on a ground node"],
        );
    }
    mesh.nodes[3].kill();

    let office = &mesh.nodes[0];
    check_passes(office, ids, first_ms).await;
    check_routes(office, ids, first_ms).await;
    check_jobs(office, ids, first_ms).await;

    std::fs::write(&file, hourly_passes(first_ms, &[svalbard, troll, svalbard, troll])).unwrap();
    office.run(&["contacts", "set", "sat", file.to_str().unwrap()]).await.ok();
    assert_contains(&run(office, "contacts").await.ok(), &["has not been delivered to sat yet"]);
    assert_eq!(office.get::<ContactsView>("/v1/contacts").await.passes.len(), 4);
}

async fn check_passes(office: &Node, [_, svalbard, troll, sat]: [NodeId; 4], first_ms: u64) {
    let view: ContactsView = run(office, "contacts -o json").await.json();
    let passes: Vec<_> =
        view.passes.iter().map(|pass| (pass.node, pass.station, pass.begins_ms - first_ms)).collect();
    assert_eq!(passes, [(sat, svalbard, 0), (sat, troll, HOUR_MS), (sat, svalbard, 2 * HOUR_MS)]);
    assert_eq!(
        (view.passes[0].upload_bytes_max, view.passes[0].download_bytes_max),
        (PASS_BUDGET, PASS_BUDGET)
    );
    for (line, count, has_more) in [
        ("contacts sat -o json", 3, false),
        ("contacts troll -o json", 1, false),
        ("contacts office -o json", 0, false),
        ("contacts --hours 1 -o json", 1, false),
        ("contacts --limit 2 -o json", 2, true),
        ("contacts --without svalbard -o json", 1, false),
    ] {
        let view: ContactsView = run(office, line).await.json();
        assert_eq!((view.passes.len(), view.has_more_passes), (count, has_more), "{line}");
    }
    assert_contains(&run(office, "contacts").await.ok(), &["STATION", "svalbard", "10m", "47.6 MiB"]);
    assert_contains(&run(office, "contacts --without troll").await.ok(), &["nothing is delayed"]);
    assert_contains(&run(office, "contacts --without sat").await.failed(), &["takes a ground station"]);
    assert_contains(&run(office, "contacts trol").await.failed(), &["did you mean troll?"]);
}

async fn check_routes(office: &Node, [office_id, svalbard, troll, sat]: [NodeId; 4], first_ms: u64) {
    let hops = |route: &RouteView| route.hops.iter().map(|hop| (hop.from, hop.to)).collect::<Vec<_>>();
    // 5 MB take 20 s at 2 Mbit/s.
    let route: RouteView = run(office, "route office sat --size 5MB -o json").await.json();
    assert_eq!(hops(&route), [(office_id, svalbard), (svalbard, sat)]);
    assert!((20_000..22_000).contains(&(route.arrives_ms - first_ms)), "{route:?}");
    let route: RouteView = run(office, "route sat troll --size 80MB -o json").await.json();
    assert_eq!(hops(&route), [(sat, svalbard), (svalbard, troll), (sat, troll)]);
    assert_eq!([route.hops[0].bytes, route.hops[2].bytes], [PASS_BUDGET, 30_000_000]);
    assert_contains(&run(office, "route office sat").await.ok(), &["can reach sat at", "ground", "pass "]);
    let output = run(office, "route office sat --size 1Gi").await;
    assert_eq!(output.code, Some(1));
    assert_contains(&output.stderr, &["no route from office to sat", "cannot carry 1.0 GiB"]);
}

async fn check_jobs(office: &Node, [_, svalbard, troll, sat]: [NodeId; 4], first_ms: u64) {
    let refusal =
        run(office, "job run PROGRAM --name early --requires tier=orbit --deadline 30m").await.failed();
    assert_contains(&refusal, &["deadline", "earliest"]);
    assert_contains(&run(office, "job get early").await.failed(), &["no job is called early"]);

    let mut watch = tokio::process::Command::new(ORBWEAVE);
    watch.arg("--dir").arg(office.dir.path()).args(["contacts", "--watch", "-o", "json"]);
    let mut watch =
        watch.env_remove("ORBWEAVE_ADMIN").stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next_change = async || -> ContactsView {
        let line = tokio::time::timeout(secs(60), lines.next_line()).await.unwrap();
        serde_json::from_str(&line.unwrap().unwrap()).unwrap()
    };
    assert!(next_change().await.work.is_empty());
    run(office, "job run PROGRAM --name ice --requires tier=orbit --deadline 90m --detach").await.ok();
    let view = loop {
        let view = next_change().await;
        if !view.work.is_empty() {
            break view;
        }
    };
    let batch = &view.work[0];
    assert_eq!((batch.stage, batch.prediction.worker), (BatchStage::Upload, sat));
    assert_eq!((batch.prediction.through, batch.prediction.late_by_ms), (Some(svalbard), None));
    let queued: Vec<_> =
        view.passes[0].queued.iter().map(|queued| (queued.job.as_str(), queued.direction)).collect();
    assert_eq!(queued, [("ice", TransferDirection::Up), ("ice", TransferDirection::Down)]);
    assert!(view.passes[1..].iter().all(|pass| pass.queued.is_empty()), "{view:?}");
    assert_contains(
        &run(office, "contacts").await.ok(),
        &["ice (", " up)", "upload", "UTC through svalbard"],
    );
    assert_contains(
        &run(office, "why ice").await.ok(),
        &["is running", "sat", "result at ", "UTC through svalbard"],
    );
    assert_eq!(run(office, "why ice/0 -o json").await.json::<Value>()["work"][0]["stage"], "upload");
    wait_for("`job get` names the pass", secs(60), async || {
        run(office, "job get ice").await.stderr.contains("UTC through svalbard").then_some(())
    })
    .await;

    let view: ContactsView = run(office, "contacts --without svalbard -o json").await.json();
    let (batch, without) = (&view.work[0], view.work[0].without.unwrap());
    assert_eq!((batch.prediction.through, without.through), (Some(svalbard), Some(troll)));
    assert_eq!(without.result_ms, batch.prediction.result_ms.map(|ms| ms + HOUR_MS));
    assert_eq!(without.late_by_ms, without.result_ms.map(|ms| ms - batch.deadline_ms));
    let text = run(office, "contacts --without svalbard").await.ok();
    assert_contains(&text, &["1 of 1 batches delayed, 1 newly late", "through troll", "1h0m", "late by "]);
    assert_contains(&run(office, "contacts --without troll").await.ok(), &["0 of 1 batches delayed"]);
    assert_contains(
        &run(office, "contacts --without troll --without svalbard").await.ok(),
        &["no result", "missed"],
    );

    // The task outlasts the first pass, and its output exceeds the budget of the second.
    let flags = "--time 1h --expect-time 30m --expect-output 60MB";
    run(office, &format!("job run PROGRAM --name slow --requires tier=orbit {flags} --detach")).await.ok();
    let slow = wait_for_work(office, 2).await.work.remove(1);
    assert!(slow.prediction.result_ms > Some(first_ms + 2 * HOUR_MS), "{slow:?}");
    run(office, "job cancel slow").await.ok();
    wait_for_work(office, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tools_explain_a_mesh_without_passes_and_reject_invalid_input() {
    let _permit = acquire_permit().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a1"), "one\n").unwrap();
    std::fs::write(folder.path().join("b1"), "two\n").unwrap();
    let allow = format!("--allow-folder=camera={}", folder.path().display());
    let mut mesh = Mesh::start(&[("office", &[]), ("sat", &[allow.as_str()])]).await;
    let office = &mesh.nodes[0];
    assert_contains(&run(office, "contacts").await.ok(), &["no node of this zone is on scheduled links"]);
    assert_contains(&run(office, "route office sat").await.ok(), &["no pass is needed"]);

    let selected = run(office, "job run PROGRAM --name local --input-folder camera/a").await.ok();
    let direct =
        run(office, &format!("job run PROGRAM --input {}", folder.path().join("a1").display())).await.ok();
    assert_eq!(selected, direct);
    assert_contains(&run(office, "job get local").await.ok(), &["sat"]);
    assert_contains(&run(office, "why local").await.ok(), &["The job local has succeeded: 1 of 1 tasks ran"]);

    for (line, error) in [
        ("why local/1", "has no batch 1"),
        ("contacts --hours 0", "--hours"),
        ("route office nobody", "no node is called"),
        ("route office sat --size 0", "from 1 byte"),
        ("route office sat --size much", "such as"),
        ("job run PROGRAM --input-folder /srv/camera", "not a path"),
        ("job run PROGRAM --input-folder camera --tasks 2", "cannot be used with"),
        ("job run PROGRAM --expect-time 0s", "out of bounds"),
        ("job run PROGRAM --expect-output 1Ti", "at most 64Gi"),
        ("job run --file jobs.yaml --expect-time 1s", "cannot be used with"),
    ] {
        assert_contains(&run(office, line).await.failed(), &[error]);
    }
    let unknown = NodeId([7; 32]);
    for (path, status) in [
        ("/v1/contacts?hours=169".to_owned(), 400),
        ("/v1/contacts?limit=2001".to_owned(), 400),
        ("/v1/contacts?without=troll".to_owned(), 400),
        (format!("/v1/route?from={unknown}"), 400),
        (format!("/v1/route?from={unknown}&to={unknown}"), 422),
    ] {
        let result = office.client.get_bytes(&path).await;
        assert!(
            matches!(&result, Err(ClientError::Refused(error)) if error.status == status),
            "{path}: {result:?}"
        );
    }

    let file = mesh.root.path().join("orbit.yaml");
    let orbit = "walker: { inclinationDeg: 53, altitudeKm: 550, planes: 72, satellitesPerPlane: 22, phasing: 39, \
                 epoch: 2026-11-27T00:00:00Z, plane: 3, slot: 4 }";
    std::fs::write(&file, orbit).unwrap();
    mesh.nodes[1].kill();
    mesh.nodes[1].spawn(&["up", "--contacts", file.to_str().unwrap()]);
    let office = &mesh.nodes[0];
    wait_for("the lack of stations is reported", secs(60), async || {
        run(office, "contacts").await.ok().contains("no ground station is alive").then_some(())
    })
    .await;
    assert_contains(&run(office, "route office sat").await.failed(), &["no ground station is alive"]);
}
