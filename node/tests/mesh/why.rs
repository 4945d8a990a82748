//! Tests of `why` and `plan` against real nodes: why a replica is not placed, and the changes that a manifest
//! would make.

use crate::support::{Keys, Mesh, acquire_permit, component_bytes, manifest, now_ms, secs, wait_for};
use orbweave_model::Wall;
use orbweave_node::api::types::{Fate, InstanceView, Phase, Plan, QuotaView, Why, WorkloadView};
use orbweave_trust::{ReleaseStatement, SecretKey};
use serde_json::{Value, json};

/// Workloads that cannot be placed: name, specification, and the reason that `plan` and `why` report.
const UNPLACEABLE: [(&str, &str, &str); 9] = [
    (
        "missing-label",
        "placement: { requires: [tier=orbit] }\n",
        "no node can take it (2 of 2: its labels do not satisfy `tier=orbit`)",
    ),
    (
        "contradiction",
        "placement: { requires: [tier=edge, \"tier in (cloud, orbit)\"] }\n",
        "the workload's node requirements `tier=edge` and `tier in (cloud, orbit)` contradict each other",
    ),
    (
        "memory",
        "resources: { memory: 2Gi }\n",
        "no node can take it (2 of 2: needs 2048 MiB of memory, 1024 MiB are free)",
    ),
    ("cpu", "resources: { cpu: 8 }\n", "no node can take it (2 of 2: needs 8000m of cpu, 2000m are free)"),
    (
        "accelerator",
        "resources: { accelerator: 1 }\n",
        "no node can take it (2 of 2: needs 1000m of an accelerator, 500m are free)",
    ),
    (
        "power",
        "resources: { power: 2W }\n",
        "no node can take it (2 of 2: needs 2000 mW of power, 1000 mW are free)",
    ),
    (
        "capability",
        "resources: { cpu: 100m }\n",
        "no node can take it (2 of 2: denies guests access to `wasi:http/types@0.2.12`)",
    ),
    (
        "spread",
        "placement: { spread: [{ over: rack, atMost: 1 }] }\n",
        "no node can take it (2 of 2: has no label `rack`, over which replicas are spread)",
    ),
    (
        "latency",
        "placement: { near: [{ labels: [site=moon], within: 5ms }] }\n",
        "no node can take it (2 of 2: has no path to nodes with site=moon)",
    ),
];

const CAPACITY_FLAGS: [&str; 5] =
    ["--cpu=2", "--memory=1Gi", "--instances=16", "--power=1W", "--deny=wasi:http"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unplaceable_workload_is_explained_before_and_after_deploy() {
    let _permit = acquire_permit().await;
    let cloud = [&CAPACITY_FLAGS[..], &["--label=tier=cloud"]].concat();
    let edge = [&CAPACITY_FLAGS[..], &["--label=tier=edge", "--accelerators=500m"]].concat();
    let mesh = Mesh::start(&[("n1", &cloud), ("n2", &edge)]).await;
    let [first_node, second_node] = &mesh.nodes[..] else { unreachable!() };
    for (name, spec, reason) in UNPLACEABLE {
        let component = if name == "capability" { "hello-http" } else { "greeter" };
        let file = mesh.root.path().join(format!("{name}.yaml"));
        let file = file.to_str().unwrap();
        std::fs::write(file, manifest(name, component, spec)).unwrap();
        let output = first_node.run(&["plan", "-f", file]).await;
        assert_eq!(output.code, Some(1), "{name}: {}", output.stderr);
        assert!(output.stdout.contains(reason), "{name}: {}", output.stdout);
        first_node.run(&["deploy", "-f", file]).await.ok();
        // Also query the node that has not been queried yet.
        for node in [first_node, second_node] {
            let mut last = String::new();
            wait_for(
                &format!("the placement reason for {name} on {}: {reason}", node.name),
                secs(30),
                async || {
                    let output = node.run(&["why", name]).await;
                    last = output.stdout.lines().next().unwrap_or_default().to_owned();
                    let expected = format!("{name}/0 is not running: {reason}");
                    (last == expected).then_some(())
                },
            )
            .await;
            println!("{last}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_lists_replicas_that_would_start_stay_restart_or_stop_and_changes_nothing() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=tier=cloud"]), ("n2", &["--label=tier=edge"])]).await;
    let node = &mesh.nodes[0];
    let file = mesh.root.path().join("greeter.yaml");
    let write = |spec: &str| std::fs::write(&file, manifest("greeter", "greeter", spec)).unwrap();
    let args = ["plan", "-f", file.to_str().unwrap()];
    let json = [&args[..], &["-o", "json"]].concat();
    let plan = async |code: i32| -> Plan {
        let output = node.run(&json).await;
        assert_eq!(output.code, Some(code), "{}{}", output.stdout, output.stderr);
        serde_json::from_str(&output.stdout).unwrap()
    };
    let actions = |plan: &Plan| plan.slots.iter().map(|slot| slot.fate).collect::<Vec<_>>();

    write("replicas: 2\n");
    let first = plan(1).await;
    assert_eq!(actions(&first), [Fate::Starts, Fate::Starts]);
    let node_names: std::collections::BTreeSet<_> =
        first.slots.iter().map(|slot| slot.to.clone().unwrap().name).collect();
    assert_eq!(node_names.len(), 2, "the replicas are on different nodes");
    assert!(node.run(&["get", "-o", "json"]).await.ok().starts_with("[]"), "a plan changes nothing");
    node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]).await.ok();

    let same = plan(0).await;
    assert!(!same.changes && same.fits, "{same:?}");
    assert_eq!(node.run(&args).await.ok(), "greeter: nothing would change\n");
    let output = node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]).await.ok();
    assert_eq!(output, "greeter is unchanged, generation 1\n");

    write("replicas: 1\n");
    assert_eq!(actions(&plan(1).await), [Fate::Stays, Fate::Ends]);
    write("replicas: 2\nenv: { A: b }\n");
    assert_eq!(actions(&plan(1).await), [Fate::BeginsAnew, Fate::BeginsAnew]);
    let output = node.run(&args).await;
    assert!(
        output.stdout.contains("spec.env.A") && !output.stdout.contains("spec.replicas"),
        "{}",
        output.stdout
    );
    write("replicas: 2\nplacement: { requires: [tier=edge] }\n");
    let moved = plan(1).await;
    let mut all = actions(&moved);
    all.sort();
    assert_eq!(all, [Fate::Stays, Fate::Moves]);
    let moved = moved.slots.iter().find(|slot| slot.fate == Fate::Moves).unwrap();
    assert_eq!(moved.to.as_ref().unwrap().name, "n2");
    assert!(moved.why.as_ref().unwrap().contains("tier=edge"), "{moved:?}");

    let why: Why = node.get("/v1/workloads/greeter/why?slot=1").await;
    let holder = why.keeper.unwrap().name;
    assert!(why.answer.starts_with(&format!("greeter/1 runs on {holder} (epoch 1)")), "{}", why.answer);
    assert_eq!(why.places.iter().filter(|place| place.fits).count(), 2);
    assert!(node.run(&["why", "greeter/1"]).await.ok().contains("holds the slot"));
    let output = node.run(&["why", "nobody"]).await.failed();
    assert!(output.contains("no workload is called nobody"), "{output}");
    let output = node.run(&["why", "greeter/x"]).await.failed();
    assert!(output.contains("is not a valid slot"), "{output}");
    std::fs::write(&file, "a: [").unwrap();
    let output = node.run(&args).await;
    assert_eq!(output.code, Some(255), "an error must not be reported as a change: {}", output.stderr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_reports_a_release_that_nodes_would_reject() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let keys = Keys::load(node).await;
    let file = mesh.root.path().join("greeter.yaml");
    std::fs::write(&file, manifest("greeter", "greeter", "replicas: 1\n")).unwrap();
    let valid = keys.statement("greeter", &component_bytes("greeter"));
    let untrusted_key = SecretKey::from_bytes([9; 32]);
    let expired = ReleaseStatement { expires: Wall(now_ms() - 1_000), ..valid.clone() };
    let untrusted = ReleaseStatement { publisher: untrusted_key.public(), ..valid };
    for (release, expected) in
        [(expired.sign(&keys.publisher), "expired"), (untrusted.sign(&untrusted_key), "not trusted")]
    {
        let path = mesh.root.path().join("greeter.release");
        std::fs::write(&path, release).unwrap();
        let args = ["plan", "-f", file.to_str().unwrap(), "--release", path.to_str().unwrap()];
        let output = node.run(&args).await;
        assert_eq!(output.code, Some(1), "{}{}", output.stdout, output.stderr);
        assert!(
            output.stdout.contains("The deployment would be rejected") && output.stdout.contains(expected),
            "{}",
            output.stdout
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_over_quota_are_not_placed_until_the_quota_allows_them() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let [node, other] = &mesh.nodes[..] else { unreachable!() };
    let file = mesh.root.path().join("greeter.yaml");
    let path = file.to_str().unwrap();
    let write = |replicas: u32| {
        let text = manifest("greeter", "greeter", &format!("replicas: {replicas}\n"));
        std::fs::write(&file, text.replacen("name: greeter", "name: greeter\n  namespace: tenant", 1))
            .unwrap();
    };
    let output = node.run(&["quota", "set", "tenant", "--replicas", "2", "--cpu", "1"]).await.ok();
    assert_eq!(output, "Set the quota of namespace tenant\n");
    let quota_reason =
        "the quota of namespace tenant covers 2 of 3 replicas: the quota allows no more replicas";
    write(3);
    let output = node.run(&["plan", "-f", path]).await;
    assert_eq!(output.code, Some(1), "{}{}", output.stdout, output.stderr);
    assert!(output.stdout.contains(quota_reason), "{}", output.stdout);
    node.run(&["deploy", "-f", path]).await.ok();
    let error = node.run(&["deploy", "-f", path, "--wait", "--timeout=1s"]).await.failed();
    assert!(error.contains(quota_reason), "{error}");
    for node in [node, other] {
        let expected = format!("greeter/2 is not running: {quota_reason}");
        wait_for(&format!("the placement reason on {}", node.name), secs(30), async || {
            let output = node.run(&["why", "greeter/2"]).await;
            (output.stdout.lines().next() == Some(&expected)).then_some(())
        })
        .await;
    }
    let quotas: Vec<QuotaView> = node.get("/v1/quotas").await;
    assert_eq!((quotas.len(), quotas[0].used.instances, quotas[0].uncovered), (1, 2, 1), "{quotas:?}");
    let listed = node.run(&["quota", "ls"]).await.ok();
    assert!(listed.contains("tenant     2/2       200m/1"), "{listed}");

    let running = async || {
        let workloads: Vec<WorkloadView> = other.get("/v1/workloads").await;
        workloads.first().map_or(0, |workload| workload.running)
    };
    wait_for("two replicas are running", secs(30), async || (running().await == 2).then_some(())).await;
    node.run(&["quota", "rm", "tenant"]).await.ok();
    wait_for("all replicas are running", secs(30), async || (running().await == 3).then_some(())).await;
    node.run(&["quota", "set", "tenant", "--replicas", "1"]).await.ok();
    wait_for("one replica remains", secs(30), async || (running().await == 1).then_some(())).await;
    let output = node.run(&["quota", "set", "tenant"]).await.failed();
    assert!(output.contains("--replicas"), "{output}");
    let output = node.run(&["quota", "set", "tenant", "--cpu", "many"]).await.failed();
    assert!(output.contains("many"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn why_reports_the_next_pass_if_only_a_dark_node_fits() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=tier=orbit"])]).await;
    let satellite = &mut mesh.nodes[1];
    satellite.kill();
    let next = Wall(now_ms()) + secs(2 * 3_600);
    let rfc3339 = |at: Wall| format!("{}Z", at.to_string().replace(' ', "T"));
    let passes =
        format!("passes:\n  - {{ begins: {}, ends: {} }}\n", rfc3339(next), rfc3339(next + secs(600)));
    let file = satellite.dir.path().join("contacts.yaml");
    std::fs::write(&file, passes).unwrap();
    satellite.spawn(&["up", "--contacts", file.to_str().unwrap()]);
    satellite.wait_until_ready().await;
    let (ground, satellite) = (&mesh.nodes[0], &mesh.nodes[1]);
    // A link that happens to stay open does not count as a contact.
    wait_for("n2 is reported as dark", secs(60), async || {
        ground.run(&["nodes"]).await.ok().to_lowercase().contains("dark").then_some(())
    })
    .await;
    // A dark node does not declare unreachable members down.
    assert!(satellite.run(&["status"]).await.ok().contains(", 0 down"));
    satellite.run(&["down"]).await.ok();
    let file = mesh.root.path().join("orbiter.yaml");
    std::fs::write(&file, manifest("orbiter", "greeter", "placement: { requires: [tier=orbit] }\n")).unwrap();
    ground.run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
    let when = wait_for("the time of the next pass", secs(60), async || {
        let output = ground.run(&["why", "orbiter"]).await.ok();
        let (_, when) = output.lines().next()?.split_once("is unreachable until ")?;
        Some(when.split(" UTC").next()?.to_owned())
    })
    .await;
    // Contacts are searched for in steps of 15 s.
    let mut moments = (0..=15).map(|s| (next + secs(s)).to_string());
    assert!(moments.any(|moment| moment == when), "{when}, and the pass is at {next}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_a_workload_keeps_existing_replicas_running() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--instances=2"]), ("n2", &["--instances=2"])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("greeter", "greeter", "replicas: 1\n")).await;
    let output = node.run(&["scale", "greeter", "3", "--wait"]).await.ok();
    assert_eq!(output, "Scaled greeter from 1 replica to 3, generation 2\n");
    let output = node.run(&["scale", "greeter", "3"]).await.ok();
    assert_eq!(output, "greeter already has 3 replicas\n");
    let started = |events: &str| events.lines().filter(|line| line.contains("greeter/0 is running")).count();
    assert_eq!(started(&node.run(&["events", "greeter"]).await.ok()), 1, "slot 0 was not restarted");
    assert!(node.run(&["scale", "nobody", "2"]).await.failed().contains("no workload is called nobody"));
    assert!(node.run(&["scale", "greeter", "0"]).await.failed().contains("`orbweave delete NAME`"));
    let output: Value = node.run(&["scale", "greeter", "6", "-o", "json"]).await.json();
    let expected =
        json!({ "workload": "greeter", "generation": 3, "replicas": 6, "before": 3, "unchanged": false });
    assert_eq!(output, expected);
    wait_for("unplaced replicas are reported", secs(30), async || {
        let output = node.run(&["scale", "greeter", "6"]).await;
        output.stderr.starts_with("2 of 6 replicas cannot be placed yet: ").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failure_on_another_node_is_reported_by_the_queried_node() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=tier=edge"])]).await;
    let node = &mesh.nodes[0];
    let file = mesh.root.path().join("bad.yaml");
    let spec = "health: /health\nroute: { host: bad.mesh }\nplacement: { requires: [tier=edge] }\n";
    std::fs::write(&file, manifest("bad", "trap-on-call", spec)).unwrap();
    let error = wait_for("a deployment that outlasts the first start", secs(120), async || {
        let output = node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "15s"]).await;
        Some(output.failed()).filter(|error| error.contains("bad/0 failed"))
    })
    .await;
    assert!(error.contains("bad/0 failed: the health check /health"), "{error}");
    let why = node.run(&["why", "bad"]).await.ok();
    let line = why.lines().find(|line| line.starts_with("Last failure: ")).expect(&why);
    assert!(line.contains(" n2 ") && line.contains("health check /health"), "{line}");
    let why: Why = node.run(&["why", "bad", "-o", "json"]).await.json();
    assert_eq!(
        orbweave_node::api::event::NodeEvent::from(why.last_failure.unwrap()).node,
        mesh.ids().await[1]
    );
    // Between two start attempts, the holder reports the failure and its age.
    let failed = wait_for("the failure in the list of replicas", secs(90), async || {
        let replicas: Vec<InstanceView> = node.run(&["ps", "bad", "-o", "json"]).await.json();
        replicas.into_iter().find(|replica| replica.phase == Phase::Failed)
    })
    .await;
    assert!(failed.note.starts_with("the health check /health") && failed.since_ms > 0, "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_holder_scores_no_lower_than_an_idle_standby() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    mesh.nodes[0].deploy(&manifest("greeter", "greeter", "")).await;
    let holder = mesh.nodes[0].holders("greeter").await[0];
    let index = mesh.ids().await.iter().position(|id| *id == holder).unwrap();
    let why: Why = mesh.nodes[index].run(&["why", "greeter", "-o", "json"]).await.json();
    let score =
        |is_holder| why.places.iter().find(|p| (p.node.id == holder) == is_holder).unwrap().score.unwrap();
    assert!(score(true) >= score(false), "{:?}", why.places);
}
