//! Tests the commands that the README shows, and the command line's error messages.

use crate::support::{
    Mesh, Node, ORBWEAVE, acquire_permit, component_path, http_request, manifest, secs, wait_for,
};
use orbweave_node::api::client::Item;
use orbweave_node::api::types::{InstanceView, LogLine, NodeView, Status, WorkloadView};
use serde_json::Value;
use std::path::Path;

/// Runs the README's first six commands as a user would type them, except for the ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readme_commands_start_a_service_on_three_nodes() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]);
    let [a, b, c] = &mesh.nodes[..] else { unreachable!() };
    let port = |node: &Node| format!("--port={}", node.port);
    let listen_flags = ["--listen", "127.0.0.1", "--no-mdns"];

    let output = a.run(&["init", "fleet", "--name", "a"]).await.ok();
    assert!(output.contains("Created the mesh fleet"), "{output}");
    let port_flag = port(a);
    let up = [&["up", "-d", "--label", "tier=cloud", &port_flag], &listen_flags[..]].concat();
    let output = a.run(&up).await.ok();
    assert!(output.contains("is up in the mesh fleet"), "{output}");
    let ticket = a.run(&["ticket", "create", "--uses", "2", "--ttl", "1h"]).await.ok();
    for node in [b, c] {
        let port_flag = port(node);
        let join = ["join", ticket.trim(), "-d", "--label", "tier=edge", "--name", &node.name, &port_flag];
        node.run(&[&join, &listen_flags[..]].concat()).await.ok();
    }
    let yaml = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/hello.yaml"));
    let yaml = yaml
        .unwrap()
        .replace("../components/dist/hello-http.wasm", component_path("hello-http").to_str().unwrap());
    let file = mesh.root.path().join("hello.yaml");
    std::fs::write(&file, yaml).unwrap();
    let output = a.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]).await;
    assert!(output.stderr.contains("publisher key"), "it says that it signed: {}", output.stderr);
    assert!(output.ok().contains("Deployed hello, generation 1, 2 replicas"));
    for node in [b, a, c] {
        let text = node.wait_for_response("hello.mesh", secs(10)).await;
        assert_eq!(text, "hello from the mesh: GET /\n");
    }
    // Nodes that have only just met may both claim a slot, until each has the other's claim.
    for node in [a, b] {
        let has_two = async || {
            let all: Vec<InstanceView> = node.get("/v1/instances").await;
            (all.len() == 2 && node.holders("hello").await.len() == 2).then_some(())
        };
        wait_for("exactly two replicas", secs(20), has_two).await;
    }
    assert_listings_consistent(&mesh).await;
    assert_deletion_persists(&mesh, &up).await;
    for node in &mesh.nodes {
        assert_eq!(node.run(&["down"]).await.ok(), "The node is down\n");
        assert!(!node.dir.socket().exists());
    }
}

async fn assert_listings_consistent(mesh: &Mesh) {
    let [a, b, _] = &mesh.nodes[..] else { unreachable!() };
    let status: Status = b.run(&["status", "-o", "json"]).await.json();
    assert_eq!((status.name.as_str(), status.mesh_name.as_str(), status.members.alive), ("b", "fleet", 3));
    assert!(b.run(&["status"]).await.ok().contains("3 alive"));
    let nodes: Vec<NodeView> = b.run(&["nodes", "-o", "json"]).await.json();
    assert_eq!(nodes.iter().map(|n| n.name.as_str()).collect::<Vec<_>>(), ["a", "b", "c"]);
    assert!(a.run(&["nodes"]).await.ok().contains("tier=edge"));
    let workloads: Vec<WorkloadView> = b.run(&["get", "-o", "json"]).await.json();
    assert_eq!((workloads.len(), workloads[0].running, workloads[0].replicas), (1, 2, 2));
    let instances: Vec<InstanceView> = b.run(&["ps", "-o", "json"]).await.json();
    assert_eq!(instances.len(), 2);
    assert!(instances.iter().all(|i| i.since_ms > 0), "also of what others hold: {instances:?}");
    assert!(a.run(&["ps"]).await.ok().contains("Running"));
    assert_eq!(a.run(&["ps", "hello"]).await.ok().lines().count(), 3);
    assert!(a.run(&["get", "nodes"]).await.failed().contains("nodes`"), "as elsewhere");
    let described: Value = b.run(&["describe", "hello", "-o", "json"]).await.json();
    assert_eq!(described["release"]["version"], "0.1.0");
    assert_eq!(described["verdicts"].as_array().unwrap().len(), 3);
    assert!(b.run(&["describe", "hello"]).await.ok().contains("hello.mesh"));
    assert!(b.run(&["describe", "a"]).await.ok().contains("tier=cloud"));
    let events = b.run(&["events", "--here", "-o", "json"]).await.ok();
    assert!(events.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()));
    assert!(events.contains("workload-accepted"), "{events}");
}

async fn assert_deletion_persists(mesh: &Mesh, up: &[&str]) {
    let [a, b, _] = &mesh.nodes[..] else { unreachable!() };
    assert_eq!(a.run(&["delete", "hello"]).await.ok(), "Deleted hello\n");
    wait_for("the end of the service at another node", secs(20), async || {
        let response = http_request(b.ingress(), "hello.mesh", "/", "").await.ok()?;
        (response.status == 404).then_some(())
    })
    .await;
    a.run(&["down"]).await.ok();
    a.run(up).await.ok();
    let all: Vec<WorkloadView> = a.run(&["get", "--all", "-o", "json"]).await.json();
    assert!(all.len() == 1 && all[0].deleted, "{all:?}");
    assert_eq!(a.run(&["get", "-o", "json"]).await.json::<Vec<Value>>().len(), 0);
    // A restarted node responds with 503 until its first reconciliation.
    let status = wait_for("the node has caught up", secs(30), async || {
        Some(http_request(a.ingress(), "hello.mesh", "/", "").await.unwrap().status)
            .filter(|status| *status != 503)
    })
    .await;
    assert_eq!(status, 404);
    // Deleting the workload again is an error.
    assert!(a.run(&["delete", "hello"]).await.failed().contains("no workload is called hello"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_accepts_wave_arguments_and_logs_show_guest_output() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=role=worker"]), ("n2", &[])]).await;
    let [holder, other] = &mesh.nodes[..] else { unreachable!() };
    let pinned = "placement: { requires: [role=worker] }\n";
    holder.deploy(&manifest("greeter", "greeter", pinned)).await;
    holder.deploy(&manifest("printer", "print-lines", pinned)).await;
    // Call from the node that runs the workload, and from another node.
    for node in [holder, other] {
        let call = async |function: &str, args: &str| {
            node.run(&["call", "greeter", function, args, "--deadline", "20s"]).await
        };
        wait_for("the workload at the other node", secs(20), async || {
            (call("greet", "\"Ada\"").await.code == Some(0)).then_some(())
        })
        .await;
        assert_eq!(call("greet", "\"Ada\"").await.ok(), "\"Hello, Ada!\"\n");
        assert_eq!(call("greeter.greet", "\"Ada\"").await.ok(), "\"Hello, Ada!\"\n");
        assert_eq!(call("orbweave:examples/greeter.sum", "[1, 2, -7]").await.ok(), "ok(-4)\n");
        assert_eq!(call("greet-all", "[\"Ada\", \"Bo\"]").await.ok(), "[\"Hello, Ada!\", \"Hello, Bo!\"]\n");
        let visitor = "{name: \"Ada\", languages: [\"xx\", \"de\"], age: some(36)}";
        let output = call("greet-visitor", visitor).await.ok();
        assert_eq!(output, "ok({text: \"Guten Tag, Ada.\", language: \"de\", manner: formal})\n");
        let output = call("greet-visitor", "{name: \"\", languages: []}").await.ok();
        assert_eq!(output, "err(nameless)\n", "an error of the interface is an answer");
        let json: Value = node.run(&["call", "greeter", "greet", "\"Ada\"", "-o", "json"]).await.json();
        assert_eq!(json["result"], "\"Hello, Ada!\"");

        for (function, args) in [("nothing", ""), ("greet", "12"), ("greet", ""), ("greet", "\"Ada")] {
            let output = call(function, args).await.failed();
            assert!(output.contains("fix:"), "{function}({args}): {output}");
        }
    }
    let output = holder.run(&["call", "nobody", "greet"]).await.failed();
    assert!(output.contains(" get"), "{output}");

    assert_eq!(other.run(&["call", "printer", "run", "\"line\""]).await.ok(), "\"printed line\\n\"\n");
    let logs = holder.run(&["logs", "printer"]).await.ok();
    assert!(logs.contains("out: line") && logs.contains("err: line"), "{logs}");
    let logs = holder.run(&["logs", "-o", "json"]).await.ok();
    assert!(logs.lines().any(|line| {
        let line: Value = serde_json::from_str(line).unwrap();
        line["stream"] == "stderr" && line["text"] == "err: line" && line["workload"] == "printer"
    }));
    // `logs` distinguishes a silent workload from one that is not running, and prints nothing to stdout.
    let output = holder.run(&["logs", "greeter"]).await;
    assert!(output.stderr.contains("greeter wrote nothing yet; it runs on n1, and "), "{}", output.stderr);
    assert!(output.stderr.contains("--follow"), "{}", output.stderr);
    assert_eq!(output.ok(), "");
    let nowhere = mesh.root.path().join("nowhere.yaml");
    let spec = "placement: { requires: [role=none] }\n";
    std::fs::write(&nowhere, manifest("nowhere", "greeter", spec)).unwrap();
    holder.run(&["deploy", "-f", nowhere.to_str().unwrap()]).await.ok();
    let output = holder.run(&["logs", "nowhere", "-o", "json"]).await;
    assert!(
        output.stderr.contains("it is not running") && output.stderr.contains(" why nowhere`"),
        "{}",
        output.stderr
    );
    assert_eq!(output.ok(), "");
    // Another node shows the logs and events too, unless `--here` is given.
    let output = other.run(&["logs", "printer"]).await.ok();
    assert!(output.contains("out: line") && output.contains("err: line"), "{output}");
    assert_eq!(other.run(&["logs", "printer", "--here"]).await.ok(), "");
    let output = other.run(&["events", "printer"]).await.ok();
    assert!(output.contains("started"), "the holder's own event: {output}");
    assert!(!other.run(&["events", "printer", "--here"]).await.ok().contains("started"), "it is not its own");
    // Following the logs also works from another node.
    let mut stream =
        other.client.lines("/v1/logs?workload=printer&everywhere=true&follow=true").await.unwrap();
    holder.run(&["call", "printer", "run", "\"anew\""]).await.ok();
    let followed = async {
        while let Some(Item::Value(line)) = stream.next::<LogLine>().await.unwrap() {
            if line.text == "out: anew" {
                return;
            }
        }
        panic!("it ended before");
    };
    tokio::time::timeout(secs(20), followed).await.expect("the line of another node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_name_error_suggests_the_closest_name_and_the_list_command() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("worker", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("greeter", "greeter", "replicas: 1\n")).await;
    let program = component_path("hash-input");
    let program = program.to_str().unwrap();
    node.run(&["job", "run", program, "--name", "hashes"]).await.ok();
    for (args, suggestion, list) in [
        (&["get", "greter"][..], "greeter", " get --all`"),
        (&["describe", "greter"], "greeter", " get --all`"),
        (&["logs", "greter"], "greeter", " get --all`"),
        (&["events", "greter"], "greeter", " get --all`"),
        (&["why", "greter/0"], "greeter", " get --all`"),
        (&["call", "greter", "greet", "\"Ada\""], "greeter", " get --all`"),
        (&["scale", "greter", "2"], "greeter", " get --all`"),
        (&["delete", "greter"], "greeter", " get --all`"),
        (&["voters", "greter"], "greeter", " get --all`"),
        (&["rollout", "status", "greter"], "greeter", " get --all`"),
        (&["rollout", "pause", "greter"], "greeter", " get --all`"),
        (&["rollout", "undo", "greter"], "greeter", " get --all`"),
        (&["job", "get", "hashs"], "hashes", " job ls`"),
        (&["job", "logs", "hashs"], "hashes", " job ls`"),
        (&["job", "cancel", "hashs"], "hashes", " job ls`"),
        (&["job", "run", program, "--from", "hashs"], "hashes", " job ls`"),
        (&["describe", "worke"], "worker", " nodes`"),
        (&["describe", "worke", "--node"], "worker", " nodes`"),
        (&["cordon", "worke"], "worker", " nodes`"),
        (&["uncordon", "worke"], "worker", " nodes`"),
        (&["drain", "worke"], "worker", " nodes`"),
        (&["revoke", "worke"], "worker", " nodes`"),
    ] {
        let output = node.run(args).await.failed();
        assert!(
            output.contains(&format!("did you mean {suggestion}?")) && output.contains(list),
            "{args:?}: {output}"
        );
    }
    // A link to a missing workload only causes a warning, because the caller may be deployed first.
    let file = mesh.root.path().join("welcome.yaml");
    let linked = manifest(
        "welcome",
        "welcome",
        "links: [{ import: \"orbweave:examples/greeter\", workload: greter }]\nplacement: { apartFrom: [greter] }\n",
    );
    std::fs::write(&file, linked).unwrap();
    let output = node.run(&["deploy", "-f", file.to_str().unwrap()]).await;
    assert!(
        output.stderr.contains("No workload is called greter: did you mean greeter?"),
        "{}",
        output.stderr
    );
    assert!(output.stderr.contains("until then, `apartFrom` has no effect"), "{}", output.stderr);
    let output = node.run(&["describe", "welcome"]).await.ok();
    assert!(output.contains("Link         orbweave:examples/greeter is provided by greter\n"), "{output}");
    let output: Value = node.run(&["describe", "welcome", "-o", "json"]).await.json();
    assert_eq!(
        (&output["links"][0]["workload"], &output["workload"]["name"]),
        (&"greter".into(), &"welcome".into())
    );
    // The name may belong to a different kind of object.
    let output = node.run(&["logs", "hashes"]).await.failed();
    assert!(output.contains("but a job is") && output.contains("job logs hashes"), "{output}");
    let output = node.run(&["logs", "worker"]).await.failed();
    assert!(output.contains("but a node is"), "{output}");
    let output = node.run(&["job", "logs", "greeter"]).await.failed();
    assert!(output.contains("but a workload is"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_is_rejected_with_a_helpful_error() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let node = &mesh.nodes[0];
    let write = |name: &str, text: &str| {
        let path = mesh.root.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let valid = manifest("hello", "hello-http", "replicas: 2\n");
    let unknown = write("unknown.yaml", &valid.replace("replicas", "replica"));
    let negative = write("negative.yaml", &valid.replace("replicas: 2", "replicas: -2"));
    let missing = write("missing.yaml", &valid.replace("hello-http.wasm", "nowhere.wasm"));
    let broken = write("broken.yaml", "a: [");
    let text = write("text.wasm", "no component");
    let valid = write("honest.yaml", &valid);
    for (args, word) in [
        (&["deploy", "-f", &unknown][..], "replica"),
        (&["deploy", "-f", &negative], "negative.yaml:8:"),
        (&["deploy", "-f", &missing], "nowhere.wasm"),
        (&["deploy", "-f", &broken], "broken.yaml:1:"),
        (&["deploy", "-f", "/nowhere.yaml"], "/nowhere.yaml"),
        (&["deploy", "-f", &valid, "--key", "/nowhere.key"], "/nowhere.key"),
        (&["sign", &text, "--name", "x", "--version", "1", "-o", "/tmp/x.release"], "text.wasm"),
        (&["delete", "nobody"], "no workload is called nobody"),
        (&["get", "nobody"], "no workload is called nobody"),
        (&["describe", "nobody"], "nobody"),
        (&["ticket", "create", "--uses", "0"], "0"),
        (&["ticket", "create", "--ttl", "soon"], "soon"),
        (&["init", "again"], "already"),
        (&["up"], "is already running"),
        (&["call", "No_Such"], "No_Such"),
        (&["frobnicate"], "frobnicate"),
        (&["join", "ow1nonsense"], "ticket"),
    ] {
        let output = node.run(args).await.failed();
        assert!(output.contains(word), "{args:?}: {word:?} is not in: {output}");
    }
    // A node without the required key reports which key is missing and how to fix that.
    let output = mesh.nodes[1].run(&["deploy", "-f", &valid]).await.failed();
    assert!(output.contains("operator.key") && output.contains("fix:"), "{output}");
    let output = mesh.nodes[1].run(&["ticket", "create"]).await.failed();
    assert!(output.contains("admission.key"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_explain_how_to_start_a_node_if_none_is_running() {
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    let output = node.run(&["up"]).await.failed();
    assert!(output.contains(" init ") && output.contains(" join"), "{output}");
    node.run(&["init", "fleet"]).await.ok();
    for command in ["status", "ps", "get", "nodes", "logs", "events"] {
        let output = node.run(&[command]).await.failed();
        assert!(output.contains("no node runs") && output.contains(" up"), "{command}: {output}");
    }
    // `down` succeeds if the node is already stopped.
    node.run(&["down"]).await.ok();
    let schema: Value = node.run(&["schema"]).await.json();
    assert!(schema["properties"]["spec"].is_object());
    let version = node.run(&["--version"]).await.ok();
    assert_eq!(version, format!("orbweave {}\n", env!("ORBWEAVE_VERSION")));
    assert!(Path::new(ORBWEAVE).is_file());
}
