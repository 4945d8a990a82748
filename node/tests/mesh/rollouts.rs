//! Tests that rollouts update a few replicas at a time under load, and roll back if the new revision fails to
//! start.

use crate::support::{Load, Mesh, Node, acquire_all_permits, acquire_permit, manifest, secs};
use orbweave_node::api::types::{InstanceView, Phase, RolloutState, WorkloadDetails};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use tokio::task::JoinHandle;

const REPLICAS: usize = 12;
const MAX_UNAVAILABLE: usize = 3;

fn spec(greeting: &str) -> String {
    format!(
        "replicas: {REPLICAS}\nenv: {{ GREETING: {greeting} }}\nhealth: /health\n\
         resources: {{ cpu: 10m, memory: 16Mi }}\nupdate: {{ maxUnavailable: {MAX_UNAVAILABLE}, settle: 1s }}\n\
         route: {{ host: hello.mesh, idempotent: true }}\n"
    )
}

/// A background task that tracks the minimum number of running replicas.
struct ReplicaMonitor {
    stop: Arc<AtomicBool>,
    task: JoinHandle<usize>,
    polls: Arc<AtomicU32>,
}

impl ReplicaMonitor {
    fn start(node: &Node) -> Self {
        let (stop, polls) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let client = node.client.clone();
        let (stopped, poll_count) = (stop.clone(), polls.clone());
        let task = tokio::spawn(async move {
            let mut min_running = usize::MAX;
            while !stopped.load(SeqCst) {
                let instances: Vec<InstanceView> = client.get("/v1/instances").await.unwrap();
                let running: BTreeSet<u32> =
                    instances.iter().filter(|i| i.phase == Phase::Running).map(|i| i.slot).collect();
                min_running = min_running.min(running.len());
                poll_count.fetch_add(1, SeqCst);
            }
            min_running
        });
        Self { stop, task, polls }
    }

    async fn finish(self) -> usize {
        self.stop.store(true, SeqCst);
        assert!(self.polls.load(SeqCst) > 3, "it looked");
        self.task.await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn good_update_completes_and_bad_update_rolls_back_without_failing_a_request() {
    let _permit = acquire_all_permits().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let node = &mesh.nodes[0];
    let file = mesh.root.path().join("hello.yaml");
    let deploy = async |component: &str, spec: &str| {
        std::fs::write(&file, manifest("hello", component, spec)).unwrap();
        node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "90s"]).await
    };
    deploy("hello-http", &spec("one")).await.ok();
    let output = node.run(&["rollout", "status", "hello"]).await.ok();
    assert_eq!(
        output,
        "hello: no rollout in progress: generation 1 is running, and there is no previous revision\n"
    );

    let (load, min_running) = (Load::start(&mesh.nodes[1]), ReplicaMonitor::start(node));
    deploy("hello-http", &spec("two")).await.ok();
    let output = node.run(&["rollout", "status", "hello", "--wait"]).await.ok();
    assert_eq!(output, "hello: generation 2 is rolled out; 12 of 12 replicas run it, 12 have settled\n");
    assert_eq!(load.finish().await, BTreeSet::from(["one".to_owned(), "two".to_owned()]));
    assert!(min_running.finish().await >= REPLICAS - MAX_UNAVAILABLE);

    // A revision that traps in its health check never replaces a healthy one.
    let (load, min_running) = (Load::start(&mesh.nodes[2]), ReplicaMonitor::start(node));
    let output = deploy("trap-on-call", &spec("three")).await.failed();
    assert!(output.contains("generation 3 of hello failed"), "{output}");
    assert!(output.contains("was rolled back to generation 2"), "{output}");
    let output = node.run(&["rollout", "status", "hello"]).await.ok();
    assert!(output.contains("and the replicas were rolled back to generation 2"), "{output}");
    assert_eq!(load.finish().await, BTreeSet::from(["two".to_owned()]));
    assert!(min_running.finish().await >= REPLICAS - MAX_UNAVAILABLE);
    let events = node.run(&["events", "hello"]).await.ok();
    assert!(events.contains("generation 3 of hello is rolled back"), "{events}");
    assert!(events.contains("health check /health"), "{events}");
    // Later queries still report the rollback.
    let described: WorkloadDetails = mesh.nodes[2].get("/v1/workloads/hello").await;
    assert_eq!(described.rollout.unwrap().state, RolloutState::RolledBack);

    // `get` reports the revision that is running, and `plan` shows the effect of another attempt.
    let output = node.run(&["get", "hello"]).await;
    let expected = "hello runs version 1.0.0 of generation 2, because generation 3 failed; ";
    assert!(output.stderr.starts_with(expected), "{}", output.stderr);
    let output = node.run(&["plan", "-f", file.to_str().unwrap()]).await;
    assert!(output.stdout.starts_with("hello: 12 would restart\n"), "{}", output.stdout);
    assert!(output.stdout.contains("generation 3 failed and will be retried"), "{}", output.stdout);
    assert!(output.stdout.contains("spec.env.GREETING"), "beside what runs: {}", output.stdout);

    // Scaling applies to the running revision, and neither retries nor mentions the failed one.
    let output = node.run(&["scale", "hello", "13", "--wait"]).await.ok();
    assert!(output.contains("to 13, generation 4"), "{output}");
    assert!(node.run(&["get"]).await.ok().contains("4, rolled back to 2"));
    // Deploying the failed revision again retries it.
    let output = deploy("trap-on-call", &spec("three")).await;
    assert!(output.stdout.contains("Deployed hello, generation 5"), "{}", output.stdout);
    assert!(output.failed().contains("generation 5 of hello failed"));

    // `rollout undo` makes the rollback permanent. A second undo is rejected.
    let load = Load::start(&mesh.nodes[1]);
    let output = node.run(&["rollout", "undo", "hello"]).await.ok();
    assert_eq!(output, "Rolling hello back to version 1.0.0 (generation 2), as generation 6\n");
    node.run(&["rollout", "status", "hello", "--wait", "--timeout", "90s"]).await.ok();
    assert_eq!(load.finish().await, BTreeSet::from(["two".to_owned()]));
    let output = node.run(&["rollout", "undo", "hello"]).await.failed();
    assert!(output.contains("hello was already rolled back to version 1.0.0"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_rollout_makes_no_progress_until_it_is_resumed() {
    let _permit = acquire_all_permits().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let node = &mesh.nodes[0];
    let file = mesh.root.path().join("greeter.yaml");
    let write = |env: &str| {
        let spec =
            format!("replicas: 4\nenv: {{ A: {env} }}\nupdate: {{ maxUnavailable: 1, settle: 30s }}\n");
        std::fs::write(&file, manifest("greeter", "greeter", &spec)).unwrap();
    };
    let rollout = async || {
        let described: WorkloadDetails = node.get("/v1/workloads/greeter").await;
        described.rollout.unwrap()
    };
    assert!(node.run(&["rollout", "pause", "greeter"]).await.failed().contains("no workload is called"));
    write("one");
    let deploy = ["deploy", "-f", file.to_str().unwrap()];
    node.run(&[&deploy[..], &["--wait"]].concat()).await.ok();
    assert!(node.run(&["rollout", "pause", "greeter"]).await.failed().contains("greeter has no rollout"));
    write("two");
    node.run(&deploy).await.ok();
    crate::support::wait_for("the first replica on what is new", secs(30), async || {
        (rollout().await.updated == 1).then_some(())
    })
    .await;
    assert_eq!(node.run(&["rollout", "pause", "greeter"]).await.ok(), "Paused the rollout of greeter\n");
    crate::support::wait_for("what runs under the new generation", secs(30), async || {
        let paused = rollout().await;
        let seen = (paused.state, paused.updated, paused.settled);
        (seen == (RolloutState::Paused, 1, 0)).then_some(())
    })
    .await;
    let output = node.run(&["rollout", "pause", "greeter"]).await.ok();
    assert_eq!(output, "The rollout of greeter is already paused\n");
    assert_eq!(node.run(&["rollout", "resume", "greeter"]).await.ok(), "Resumed the rollout of greeter\n");
    assert_eq!(rollout().await.state, RolloutState::Progressing);
    // An undo is an ordinary rollout, so it also updates one replica at a time.
    node.run(&["rollout", "undo", "greeter"]).await.ok();
    let output = node.run(&["rollout", "status", "greeter", "-o", "json"]).await.ok();
    assert!(output.contains("\"maxUnavailable\": 1"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_restores_the_whole_specification() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=tier=edge"])]).await;
    let node = &mesh.nodes[0];
    let first = manifest("hello", "hello-http", "env: { GREETING: one }\nroute: { host: one.mesh }\n");
    let second = "replicas: 2\nenv: { GREETING: two }\nroute: { host: two.mesh }\n\
                  placement: { requires: [tier=edge] }\n";
    node.deploy(&first).await;
    node.deploy(&manifest("hello", "hello-http", second)).await;
    let undone = node.run(&["rollout", "undo", "hello"]).await;
    assert!(undone.stderr.contains("spec.replicas: 2 -> 1"), "{undone:?}");
    node.run(&["rollout", "status", "hello", "--wait"]).await.ok();
    assert!(node.wait_for_response("one.mesh", secs(30)).await.starts_with("one"));
    let restored = node.run(&["get", "hello", "-o", "json"]).await.ok();
    for field in ["two.mesh", "edge"] {
        assert!(!restored.contains(field), "{field}: {restored}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_hands_over_its_only_replica_without_failing_a_request() {
    let _permit = acquire_all_permits().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let spec = "env: { GREETING: one }\nroute: { host: hello.mesh }\n";
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", spec)).await;
    let holder = mesh.nodes[0].holders("hello").await[0];
    let holder = mesh.ids().await.iter().position(|id| *id == holder).unwrap();
    let other = (holder + 1) % 3;
    mesh.nodes[other].wait_for_response("hello.mesh", secs(30)).await;
    let load = Load::start(&mesh.nodes[other]);
    mesh.nodes[holder].signal(rustix::process::Signal::TERM);
    assert_eq!(mesh.nodes[holder].wait_for_exit(secs(45)).await, Some(0));
    assert_eq!(load.finish().await, BTreeSet::from(["one".to_owned()]));
    // Without a handover, the node leaves before any replacement is placed.
    assert!(mesh.nodes[holder].output().contains("keeps the slot"), "{}", mesh.nodes[holder].output());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_of_a_zone_hands_its_replica_to_another_zone_or_says_why_not() {
    let _permit = acquire_permit().await;
    let mut fleet = crate::support::Fleet::create("n1", &["--zone=east"]).await;
    crate::leaves::join(&mut fleet, "n2", "west", &[]).await;
    let mesh = &mut fleet.mesh;
    let spec = "env: { GREETING: one }\nroute: { host: hello.mesh }\n";
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", spec)).await;
    for node in &mesh.nodes {
        node.wait_for_response("hello.mesh", secs(30)).await;
    }
    let holder = usize::from(!mesh.nodes[0].holders("hello").await.contains(&mesh.ids().await[0]));
    let load = Load::start(&mesh.nodes[1 - holder]);
    mesh.nodes[holder].signal(rustix::process::Signal::TERM);
    assert_eq!(mesh.nodes[holder].wait_for_exit(secs(45)).await, Some(0));
    assert_eq!(load.finish().await, BTreeSet::from(["one".to_owned()]));
    mesh.nodes[1 - holder].signal(rustix::process::Signal::TERM);
    assert_eq!(mesh.nodes[1 - holder].wait_for_exit(secs(45)).await, Some(0));
    for (node, text) in
        [(holder, "keeps the slot"), (1 - holder, "hello stops without a replacement: no other")]
    {
        assert!(mesh.nodes[node].output().contains(text), "{}", mesh.nodes[node].output());
    }
}
