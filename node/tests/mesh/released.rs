//! Tests compatibility with released versions: their stored data is fully readable, and their nodes work in
//! one mesh with new nodes. `tests/released` has the state directories of three nodes for each version. The
//! keys in them protect nothing.

use crate::support::{
    CHANGE_TIMEOUT, Fleet, Mesh, Node, acquire_permit, faketime, http_put, http_request, manifest, now_ms,
    secs, up_with_fake_clock, wait_for,
};
use orbweave_node::api::job::{JobState, JobView};
use orbweave_node::api::types::QuotaView;
use orbweave_requires::requires;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::Instant;

/// A time shortly after the state directories were written. The clock is set to it because releases and jobs
/// expire.
const FIXTURE_TIME: &str = "@2026-12-21 04:00:00";
const FOUNDER: &str = "2d5ee6cdca83287a6973974603e35c62db58acc5815f78699058bcc1067f68c4";

/// Duration of each mixed-version run.
const MIXED_RUN_DURATION: Duration = secs(300);

fn unpack(archive: &str, to: &Path) {
    let archive = format!("{}/tests/released/{archive}", env!("CARGO_MANIFEST_DIR"));
    let status = Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(to).status().unwrap();
    assert!(status.success(), "tar: {status}");
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_of_the_first_release_is_fully_readable() {
    let faketime = faketime();
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]);
    unpack("051bea8.tar.gz", mesh.root.path());
    // The nodes have new ports, so the others need the founder's address.
    let founder = format!("--peer={FOUNDER}@127.0.0.1:{}", mesh.nodes[0].port + 1);
    for node in &mut mesh.nodes {
        if node.name != "a" {
            node.flags.push(founder.clone());
        }
        up_with_fake_clock(node, &faketime, FIXTURE_TIME).await;
    }
    mesh.wait_until_connected(secs(60)).await;
    let ids = mesh.ids().await;
    let services = [("counter", 1), ("greeter", 2), ("hello", 2), ("welcome-greeter", 2), ("welcome-web", 2)];
    for (service, replicas) in services {
        mesh.wait_for_replicas(service, replicas, &ids, secs(120)).await;
    }
    let node = &mesh.nodes[0];
    assert_eq!(node.wait_for_response("counter.mesh", secs(30)).await.trim(), "6", "it had counted to 5");
    assert!(
        node.wait_for_response("welcome.mesh", secs(30)).await.starts_with("Hello"),
        "one calls the other"
    );

    let jobs: Vec<JobView> = node.run(&["job", "ls", "-o", "json"]).await.json();
    let mut jobs: Vec<_> = jobs.iter().map(|job| (job.name.as_str(), job.state, job.tasks_ran)).collect();
    jobs.sort_unstable_by_key(|job| job.0);
    assert_eq!(jobs, [("hash-input-eba6b9", JobState::Succeeded, 6), ("kept-job", JobState::Succeeded, 1)]);
    let quotas: Vec<QuotaView> = node.run(&["quota", "ls", "-o", "json"]).await.json();
    assert_eq!((quotas.len(), quotas[0].bounds.instances), (1, Some(50)));
    let nodes = node.run(&["nodes"]).await.ok();
    let cordoned: Vec<&str> = nodes.lines().filter(|line| line.contains("cordoned")).collect();
    assert!(matches!(cordoned[..], [line] if line.starts_with("c ")), "{nodes}");
}

/// Runs a mesh of two released nodes, at the indices `old_indices`, and two current nodes. Node 0 is the
/// founder.
async fn run_mixed_mesh(released: &Path, old_indices: [usize; 2]) {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n0", &[]), ("n1", &[]), ("n2", &[]), ("n3", &[])]);
    for old in old_indices {
        mesh.nodes[old].program = released.to_owned();
    }
    mesh.init_and_join().await;
    // Copy the keys so that commands can run on every node.
    for key in ["operator.key", "publisher.key"] {
        for node in &mesh.nodes[1..] {
            std::fs::copy(mesh.nodes[0].dir.path().join(key), node.dir.path().join(key)).unwrap();
        }
    }
    let ids = mesh.ids().await;
    let exclusive = "partition: { class: exclusive, lease: 2s }\nroute: { host: counter.mesh }\n";
    mesh.nodes[0].deploy(&manifest("counter", "counter", exclusive)).await;
    let started = Instant::now();
    let (mut round, mut counted) = (0, 0);
    while started.elapsed() < MIXED_RUN_DURATION {
        // The nodes take turns deploying, scaling and being killed.
        let (deployer, killed) = (round % 4, (round + 1) % 4);
        let replicas = 2 + round % 3;
        let spec = format!("replicas: {replicas}\nroute: {{ host: hello.mesh }}\n");
        let hello = manifest("hello", "hello-http", &spec).replace("1.0.0", &format!("1.0.{round}"));
        mesh.nodes[deployer].deploy(&hello).await;
        mesh.wait_for_replicas("hello", replicas, &ids, secs(60)).await;
        mesh.nodes[(deployer + 2) % 4].run(&["scale", "hello", "3"]).await.ok();
        mesh.wait_for_replicas("hello", 3, &ids, secs(60)).await;
        let count = mesh.nodes[deployer]
            .wait_for_response("counter.mesh", secs(60))
            .await
            .trim()
            .parse::<u64>()
            .unwrap();
        assert!(count > counted, "round {round}: {count} after {counted}");
        counted = count;

        mesh.nodes[killed].kill();
        let others: Vec<_> = ids.iter().copied().filter(|id| *id != ids[killed]).collect();
        mesh.wait_for_replicas("hello", 3, &others, secs(60)).await;
        mesh.wait_for_replicas("counter", 1, &others, secs(60)).await;
        mesh.nodes[killed].up().await;
        mesh.wait_until_connected(secs(60)).await;
        wait_for("all agree on what runs", secs(60), async || {
            let seen = [&mesh.nodes[0], &mesh.nodes[1], &mesh.nodes[2], &mesh.nodes[3]];
            let mut holders = Vec::new();
            for node in seen {
                holders.push((node.holders("hello").await, node.holders("counter").await));
            }
            holders.windows(2).all(|pair| pair[0] == pair[1]).then_some(())
        })
        .await;
        round += 1;
    }
    eprintln!("{round} rounds, {counted} counted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn new_nodes_work_in_one_mesh_with_051bea8() {
    run_mixed_meshes("051bea8").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn new_nodes_work_in_one_mesh_with_414e7c5() {
    run_mixed_meshes("414e7c5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn new_nodes_work_in_one_mesh_with_fb974a9() {
    run_mixed_meshes("fb974a9").await;
}

async fn run_mixed_meshes(release: &str) {
    let released = crate::support::released_program(release);
    tokio::join!(run_mixed_mesh(&released, [0, 2]), run_mixed_mesh(&released, [1, 3]));
}

/// The 414e7c5 directories were written shortly before this time, in seconds since 1970.
const FIXTURE_TIME_414: i64 = 1_798_243_200;
const FOUNDER_414: &str = "273ffa05f9fda71b8885db28686f146699e0fe38520b4ba044c6f280884c9712";

async fn get_text(node: &Node, host: &str, path: &str) -> (u16, String) {
    wait_for(&format!("{host}{path}"), CHANGE_TIMEOUT, async || {
        let response = http_request(node.ingress(), host, path, "").await.ok()?;
        (!response.status.is_server_error()).then(|| (response.status.as_u16(), response.text()))
    })
    .await
}

/// Checks the contents of the 414e7c5 directories. The counters must continue with `next`.
async fn assert_contents_of_414(node: &Node, next: u32) {
    for counter in ["visits.mesh", "counter.mesh"] {
        assert_eq!(
            node.wait_for_response(counter, CHANGE_TIMEOUT).await.trim(),
            next.to_string(),
            "{counter}"
        );
    }
    assert_values_and_objects(node, "values.mesh").await;
    assert_eq!(get_text(node, "config.mesh", "/api-token").await.1.trim(), "sesame-414");
}

async fn assert_values_and_objects(node: &Node, values_host: &str) {
    for n in 1..200 {
        assert_eq!(get_text(node, values_host, &format!("/k{n}")).await, (200, format!("v{n}")));
    }
    assert_eq!(get_text(node, values_host, "/k200").await.0, 404, "it was deleted");
    for n in 1..=3 {
        let expected: String = (1..=n * 20_000).map(|line| format!("{line}\n")).collect();
        assert!(get_text(node, "objects.mesh", &format!("/o{n}")).await == (200, expected), "o{n}");
    }
}

/// Starts the nodes of a release's state directories, with the clock set to `time_s`.
async fn start_from_archive(archive: &str, founder: &str, time_s: i64) -> Fleet {
    let mut fleet = Fleet { mesh: Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]) };
    unpack(archive, fleet.mesh.root.path());
    let clock = (faketime(), time_s - (now_ms() / 1_000) as i64);
    let founder = format!("--peer={founder}@127.0.0.1:{}", fleet["a"].port + 1);
    for node in &mut fleet.mesh.nodes {
        // The peers file has the founder's former port, which another program may be using.
        let _ = std::fs::remove_file(node.dir.peers());
        node.flags.extend((node.name != "a").then(|| founder.clone()));
        node.clock = Some(clock.clone());
        node.up().await;
    }
    fleet.mesh.wait_until_connected(secs(60)).await;
    fleet
}

#[requires("libfaketime", "xz")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_of_414e7c5_are_fully_readable_and_survive_replacing_their_voters() {
    let _permit = acquire_permit().await;
    let mut fleet = start_from_archive("414e7c5.tar.xz", FOUNDER_414, FIXTURE_TIME_414).await;
    assert_contents_of_414(&fleet["a"], 6).await;
    let jobs: Vec<JobView> = fleet["a"].run(&["job", "ls", "-o", "json"]).await.json();
    assert!(jobs.iter().any(|job| job.name.as_str() == "kept-job" && job.state == JobState::Succeeded));

    for (old, new) in [("b", "d"), ("c", "e")] {
        fleet.join(new, &[]).await;
        fleet.drain(old, &[]).await.ok();
        fleet.destroy(old);
    }
    for group in ["values", "objects", "visits", "counter"] {
        assert_eq!(fleet.wait_for_three_copies(group).await, ["a", "d", "e"]);
    }
    fleet["e"].run(&["drain", "a", "--wait", "--timeout", "2m"]).await.ok();
    fleet.destroy("a");
    assert_contents_of_414(&fleet["e"], 7).await;
    let queues = [fleet["d"].run(&["messages"]).await.ok(), fleet["e"].run(&["messages"]).await.ok()];
    assert!(queues.concat().contains("orders.new"), "the waiting message was handed over: {queues:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn voters_on_an_old_version_are_reported_and_can_be_replaced_manually() {
    let released = crate::support::released_program("414e7c5");
    let _permit = acquire_permit().await;
    let mut fleet = Fleet { mesh: Mesh::prepare(&[("new", &[]), ("old1", &[]), ("old2", &[])]) };
    fleet["old1"].program.clone_from(&released);
    fleet["old2"].program = released;
    fleet.mesh.init_and_join().await;
    let spec = "partition: { class: exclusive, lease: 2s }\nroute: { host: counter.mesh }\n";
    fleet["new"].deploy(&manifest("counter", "counter", spec)).await;
    let before: u64 =
        fleet["new"].wait_for_response("counter.mesh", CHANGE_TIMEOUT).await.trim().parse().unwrap();
    wait_for("doctor names the old voters", CHANGE_TIMEOUT, async || {
        let report = fleet["new"].run(&["doctor"]).await.stdout;
        report.lines().any(|line| line.contains("too old") && line.contains("old1")).then_some(())
    })
    .await;
    fleet.join("spare", &[]).await;
    let drained = fleet.drain("old1", &[]).await;
    assert!(drained.stderr.contains("--replace"), "{}", drained.stderr);
    drained.ok();
    fleet["new"].run(&["voters", "counter", "--replace", "--wait"]).await.ok();
    assert_eq!(fleet.wait_for_three_copies("counter").await, ["new", "old2", "spare"]);
    let after: u64 =
        fleet["new"].wait_for_response("counter.mesh", CHANGE_TIMEOUT).await.trim().parse().unwrap();
    assert!(after > before);
}

#[requires("libfaketime", "xz")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_of_fb974a9_is_fully_readable() {
    let _permit = acquire_permit().await;
    let founder = "d09549bff7040cf526dfa5a3f5e00d53dbf0a3b598aae2f3478998100186750e";
    let fleet = start_from_archive("fb974a9.tar.xz", founder, 1_798_458_000).await;
    let node = &fleet["a"];
    assert_values_and_objects(node, "shop--values.mesh").await;
    assert_eq!(node.wait_for_response("counter.mesh", CHANGE_TIMEOUT).await.trim(), "6");
    assert_eq!(get_text(node, "config.mesh", "/api-token").await.1.trim(), "sesame-fb9");
    node.wait_for_response("composed.mesh", CHANGE_TIMEOUT).await;
    for (command, name) in [("job", "kept-job"), ("schedule", "yearly"), ("policy", "limits")] {
        let listing = node.run(&[command, "ls"]).await.ok();
        assert!(listing.contains(name), "{listing}");
    }
    let mut queues = String::new();
    for node in fleet.running() {
        queues += &node.run(&["messages"]).await.ok();
    }
    assert!(queues.contains("orders.new"), "{queues}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_store_moves_from_voters_on_fb974a9_to_new_nodes() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet { mesh: Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]) };
    for node in &mut fleet.mesh.nodes {
        node.program = crate::support::released_program("fb974a9");
    }
    fleet.mesh.init_and_join().await;
    let spec = "route: { host: values.mesh }\nuses: { keyvalue: { default: { shared: db } } }\n";
    fleet["a"].deploy(&manifest("values", "keep-value", spec)).await;
    for (old, new) in [("c", "d"), ("b", "e"), ("a", "f")] {
        wait_for("a write", CHANGE_TIMEOUT, async || {
            let response =
                http_put(fleet[old].ingress(), "values.mesh", &format!("/{old}"), old.into()).await;
            response.ok()?.status.is_success().then_some(())
        })
        .await;
        fleet.join(new, &[]).await;
        fleet.drain(old, &[]).await.ok();
        fleet.destroy(old);
    }
    for key in ["a", "b", "c"] {
        assert_eq!(get_text(&fleet["f"], "values.mesh", &format!("/{key}")).await, (200, key.to_owned()));
    }
}
