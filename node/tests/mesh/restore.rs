//! Tests that everything a mesh keeps survives the replacement of all machines, and their destruction.

use crate::replacement::{
    assert_secrets, counter_manifest, get, increment_counter, objects_manifest, put, values_manifest,
};
use crate::support::{
    CHANGE_TIMEOUT, Fleet, Node, User, acquire_permit, component_path, corrupt_file, manifest, now_ms, secs,
    wait_for,
};
use serde_json::Value;
use std::collections::BTreeSet;

const POLICY: &str = "package small\n\ndeny contains \"at most 5 replicas\" if input.replicas > 5\n";

fn greeter(component: &str) -> String {
    manifest("web", component, "route: { host: web.mesh }\n")
}

/// What a mesh was given, as far as it is not constant.
struct Contents {
    user: User,
    counter: u64,
    first_greeting: String,
    /// A ticket with uses left.
    ticket: String,
    audit_log: BTreeSet<String>,
}

async fn audit_log(node: &Node) -> BTreeSet<String> {
    let export: Value = node.run(&["audit", "-o", "json"]).await.json();
    export["entries"].as_array().unwrap().iter().map(|entry| entry["record"].to_string()).collect()
}

async fn fill(node: &Node) -> Contents {
    for text in [
        values_manifest("values"),
        objects_manifest(),
        counter_manifest(),
        values_manifest("kept"),
        greeter("hello-http"),
    ] {
        node.deploy(&text).await;
    }
    let first_greeting = node.wait_for_response("web.mesh", CHANGE_TIMEOUT).await;
    node.deploy(&greeter("show-request")).await;
    put(node, "values.mesh", "/key", b"value").await;
    put(node, "objects.mesh", "/photo", &vec![7; 3 << 20]).await;
    put(node, "kept.mesh", "/key", b"kept").await;
    node.run(&["delete", "kept"]).await.ok();
    node.set_secret("unused", "sesame").await;
    let policy = node.dir.path().join("small.rego");
    std::fs::write(&policy, POLICY).unwrap();
    node.run_line(&format!("policy set small -f {}", policy.display())).await.ok();
    let program = component_path("hash-input");
    node.run(&["schedule", "set", "tick", program.to_str().unwrap(), "--cron", "* * * * *"]).await.ok();
    Contents {
        user: User::new("ada").invited(node, "--role deployer").await,
        counter: increment_counter(node).await,
        first_greeting,
        ticket: node.run(&["ticket", "create", "--uses", "9"]).await.ok(),
        audit_log: audit_log(node).await,
    }
}

async fn has_lone_keys(node: &Node) -> bool {
    node.run(&["doctor", "-o", "json"]).await.stdout.contains("lone-keys")
}

async fn ticks(node: &Node) -> BTreeSet<String> {
    let jobs: Vec<Value> = node.run(&["job", "ls", "-o", "json"]).await.json();
    let succeeded = jobs.iter().filter(|job| job["state"] == "succeeded");
    succeeded.filter_map(|job| Some(job["name"].as_str()?.strip_prefix("tick-")?.to_owned())).collect()
}

async fn assert_has(node: &Node, contents: &Contents) {
    assert_eq!(get(node, "values.mesh", "/key").await, (200, b"value".to_vec()));
    assert!(get(node, "objects.mesh", "/photo").await == (200, vec![7; 3 << 20]));
    assert!(increment_counter(node).await > contents.counter);
    assert!(contents.audit_log.len() > 8);
    assert_eq!(contents.audit_log.difference(&audit_log(node).await).collect::<Vec<_>>(), [""; 0]);
    node.deploy(&values_manifest("kept")).await;
    assert_eq!(get(node, "kept.mesh", "/key").await, (200, b"kept".to_vec()));
    assert_secrets(node, &[("unused", "sesame")]).await;
    assert!(node.run(&["scale", "values", "6"]).await.failed().contains("at most 5 replicas"));
    node.run(&["rollout", "undo", "web"]).await.ok();
    node.run(&["rollout", "status", "web", "--wait"]).await.ok();
    let greeting = node.wait_for_response("web.mesh", CHANGE_TIMEOUT).await;
    assert_eq!(greeting.split_whitespace().next(), contents.first_greeting.split_whitespace().next());
    let listing: Value = node.run(&["ticket", "ls", "-o", "json"]).await.json();
    let tickets = listing["tickets"].as_array().unwrap();
    assert!(tickets.iter().any(|ticket| ticket["uses"] == 9), "{} is not among {tickets:?}", contents.ticket);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_machine_is_replaced_twice_and_nothing_is_lost() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("n0", &[]).await;
    let contents = fill(&fleet["n0"]).await;
    let first_minute = now_ms() / 60_000 + 1;
    let run = format!("job run {} --name report", component_path("hash-input").display());
    let output = fleet["n0"].run_line(&run).await.ok();
    for new in 1..9 {
        fleet.join(&format!("n{new}"), &[]).await;
        if new >= 3 {
            let old = format!("n{}", new - 3);
            wait_for("the keys were copied", CHANGE_TIMEOUT, async || {
                (!has_lone_keys(&fleet[old.as_str()]).await).then_some(())
            })
            .await;
            let drained = fleet.drain(&old, &[]).await;
            assert!(drained.stderr.contains("no data is lost"), "{}", drained.stderr);
            fleet.destroy(&old);
        }
    }
    let node = &fleet["n8"];
    assert_has(node, &contents).await;
    assert_eq!(node.run(&["job", "logs", "report"]).await.ok(), output);
    assert!(node.run_line(&run).await.stderr.contains("already exists"));
    let wanted = (now_ms() / 60_000 + 2 - first_minute) as usize;
    let ticks = wait_for("the next tick", secs(200), async || {
        Some(ticks(node).await).filter(|ticks| ticks.len() >= wanted)
    })
    .await;
    let minute =
        |tick: &String| tick[9..11].parse::<u64>().unwrap() * 60 + tick[11..13].parse::<u64>().unwrap();
    let ran: BTreeSet<u64> = ticks.iter().map(minute).collect();
    assert!((first_minute..).take(wanted - 1).all(|wanted| ran.contains(&(wanted % 1_440))), "{ticks:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destroyed_mesh_is_restored_from_its_backup() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    let contents = fill(&fleet["a"]).await;
    let root = fleet.mesh.root.path().to_owned();
    let (file, key) = (root.join("mesh.backup"), root.join("backup.key"));
    let backup = format!("backup {} --key {}", file.display(), key.display());
    wait_for("doctor names the keys", CHANGE_TIMEOUT, async || {
        has_lone_keys(&fleet["a"]).await.then_some(())
    })
    .await;
    fleet["a"].run_line(&backup).await.ok();
    wait_for("the keys are backed up", CHANGE_TIMEOUT, async || {
        (!has_lone_keys(&fleet["a"]).await).then_some(())
    })
    .await;
    let (leaver, program) =
        (User::new("bob").invited(&fleet["a"], "--role deployer").await, component_path("hash-input"));
    leaver.deploy(&values_manifest("of-bob")).await.ok();
    leaver.run(&format!("schedule set bobs {} --cron @yearly", program.display())).await.ok();
    fleet["a"].deploy(&values_manifest("shrunk")).await;
    for key in ["/1", "/2", "/3"] {
        put(&fleet["a"], "shrunk.mesh", key, &[1; 400_000]).await;
    }
    fleet["a"].deploy(&values_manifest("shrunk").replace("256Mi", "1Mi")).await;
    fleet.join("b", &[]).await;
    fleet.join("c", &[]).await;
    fleet.wait_for_three_copies("counter").await;
    fleet.wait_for_three_copies("values").await;
    let contents = Contents { counter: increment_counter(&fleet["c"]).await, ..contents };
    let summary: Value = fleet["c"].run_line(&format!("{backup} -o json")).await.json();
    assert_eq!(summary["omitted"], serde_json::json!([]));
    let mistyped = format!("backup {} --key {}.typo", file.display(), key.display());
    assert!(fleet["c"].run_line(&mistyped).await.failed().contains("is a backup for another key"));
    let wrong_root = format!("{backup} --root-key {}", key.display());
    assert!(fleet["c"].run_line(&wrong_root).await.failed().contains("is not a current root key"));
    let bytes = std::fs::read(&file).unwrap();
    assert!(!bytes.windows(6).any(|part| part == b"sesame"));
    ["a", "b", "c"].into_iter().for_each(|name| fleet.destroy(name));

    // The user's context knows the address of the first node.
    let mut first = Node::new(&root, "restored", &[]);
    first.port = fleet["a"].port;
    let restore = |file: &std::path::Path, key: &std::path::Path| {
        let flags = format!("--name restored --port {} --listen 127.0.0.1 --no-mdns", first.port);
        format!("restore {} --key {} {flags}", file.display(), key.display())
    };
    let (damaged, other_key) = (root.join("damaged"), root.join("other.key"));
    first.dir.create_key_at(&other_key).unwrap();
    assert!(first.run_line(&restore(&file, &other_key)).await.failed().contains("does not open"));
    std::fs::write(&damaged, &bytes[..bytes.len() - 100]).unwrap();
    assert!(first.run_line(&restore(&damaged, &key)).await.failed().contains("Nothing was changed"));
    std::fs::write(&damaged, &bytes).unwrap();
    corrupt_file(&damaged);
    first.run_line(&restore(&damaged, &key)).await.failed();
    assert!(!first.dir.genesis().exists());
    let restored = first.run_line(&restore(&file, &key)).await;
    assert!(restored.stderr.contains("shrunk/default holds more than its limit"), "{}", restored.stderr);
    restored.ok();
    assert!(get(&first, "shrunk.mesh", "/3").await == (200, vec![1; 400_000]));
    assert!(first.run_line(&restore(&file, &key)).await.failed().contains("already belongs to a mesh"));
    assert_has(&first, &contents).await;
    assert!(contents.user.run("get").await.ok().contains("values"));
    contents.user.run("scale values 2").await.ok();
    let revoked = first.run_line(&format!("revoke {} --dry-run", leaver.key().public())).await.ok();
    assert!(revoked.contains("of-bob") && revoked.contains("bobs"), "{revoked}");
    first.run_line("access rm bob").await.ok();
    let schedules = first.run_line("schedule ls").await.stderr;
    assert!(schedules.contains("the schedule bobs starts no jobs"), "{schedules}");

    first.run(&["down"]).await.ok();
    first.up().await;
    fleet.mesh.nodes.push(first);
    fleet.join("d", &[]).await;
    fleet.join("e", &[]).await;
    for group in ["values", "objects", "counter", "kept"] {
        assert_eq!(fleet.wait_for_three_copies(group).await, ["d", "e", "restored"]);
    }
    wait_for("a tick", secs(200), async || ticks(&fleet["e"]).await.first().cloned()).await;
}
