//! Tests interfaces that native processes serve over wRPC.

mod server;

use crate::support::{CommandOutput, Mesh, Node, acquire_permit, http_request, secs, wait_for};
use futures::future::join_all;
use orbweave_node::api::types::{CallRequest, CallResponse};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use server::Plugin;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

const GRANT: &str = "uses: { plugins: [\"acme:test/service\"] }";

/// Starts a mesh whose last node has a plugin for `interface`. Returns the mesh and the plugin's socket.
async fn start_mesh(nodes: &[(&str, &[&str])], interface: &str) -> (Mesh, PathBuf) {
    let mut mesh = Mesh::prepare(nodes);
    let socket = mesh.root.path().join("plugin.sock");
    mesh.nodes.last_mut().unwrap().flags.push(format!("--plugin={interface}={}", socket.display()));
    mesh.init_and_join().await;
    (mesh, socket)
}

/// Deploys `caller.wat` with the given fields of `spec`.
async fn deploy_caller(node: &Node, fields: &str, flags: &[&str]) -> CommandOutput {
    let component = wat::parse_str(include_str!("plugins/caller.wat")).unwrap();
    std::fs::write(node.dir.path().join("caller.wasm"), component).unwrap();
    let file = node.dir.path().join("caller.yaml");
    let text = format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: {{ name: caller }}\n\
         spec: {{ component: caller.wasm, version: 1.0.0, {fields} }}\n"
    );
    std::fs::write(&file, text).unwrap();
    node.run(&[&["deploy", "-f", file.to_str().unwrap()], flags].concat()).await
}

/// Calls the guest, and returns its result or the error.
async fn call_within(node: &Node, function: &str, args: &str, deadline_ms: u64) -> String {
    let (workload, function, args) = ("caller".parse().unwrap(), function.to_owned(), args.to_owned());
    let request = CallRequest { workload, function, args, deadline_ms };
    let response = node.client.post("/v1/calls", &request).await;
    response.map_or_else(|error| error.to_string(), |response: CallResponse| response.result)
}

async fn call(node: &Node, function: &str, command: &str) -> String {
    call_within(node, function, &format!("{command:?}"), 25_000).await
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing from: {text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_every_type_reach_a_wrpc_server_and_failures_are_typed() {
    let _permit = acquire_permit().await;
    let (mesh, socket) = start_mesh(&[("a", &[])], "acme:test/service").await;
    let (node, plugin) = (&mesh.nodes[0], Plugin::start(&socket, "one").await);
    deploy_caller(node, GRANT, &["--wait"]).await.ok();

    let numbers = "(true, -128, 255, -300, 65535, -2147483648, 4294967295, -9223372036854775808, \
                   18446744073709551615, 1.5, -0.25)";
    let all = format!(
        "({numbers}, ('ø', \"søm\", [97, 200], [-65, 64], some(some('€')), err(200), ok), \
         ({{name: \"sea\", depth: -70}}, count(300), unavailable, {{b, i}}))"
    );
    assert_eq!(call_within(node, "echo", &all, 25_000).await, all);
    let decoded = format!(
        "({numbers}, ('ø', \"søm\", b\"a\\xc8\", [-65, 64], Some(Some('€')), Err(200), Ok(())), \
         ((\"sea\", -70), (0, 300), 1, (2, 1)))"
    );
    assert_eq!(plugin.received(), [decoded]);

    let closed = "err(\"the call to acme:test/service.text failed: the plugin closed the connection";
    assert_contains(&call(node, "text", "close").await, closed);
    assert_contains(&call(node, "text", "flood").await, "response is larger than 4 MiB\")");
    assert_eq!(plugin.received()[1..], ["close", "flood"], "no call is repeated");
    let undecodable = "err(unavailable(\"the call to acme:test/service.detailed failed: cannot decode";
    assert_contains(&call(node, "detailed", "").await, undecodable);
    assert_eq!(call(node, "brief", "").await, "err(unavailable)");
    let unserved = "does not serve plain of acme:test/service@1.0.0";
    assert_contains(&call(node, "plain", "").await, unserved);
    wait_for("the trap in the log", secs(30), async || {
        node.run(&["logs", "caller"]).await.ok().contains(unserved).then_some(())
    })
    .await;

    // On a busy machine, the guest itself may miss so short a deadline.
    wait_for("a timeout", secs(60), async || {
        call_within(node, "text", "\"hang\"", 1_000).await.contains("did not respond within").then_some(())
    })
    .await;
    assert_contains(&node.run(&["status"]).await.stdout, "the last call failed");
    assert_eq!(call(node, "text", "").await, "ok(\"one\")");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugin_is_replaced_under_load_without_a_failed_or_repeated_call() {
    let _permit = acquire_permit().await;
    let (mesh, socket) = start_mesh(&[("a", &[])], "acme:test/service").await;
    let (node, first) = (&mesh.nodes[0], Plugin::start(&socket, "one").await);
    deploy_caller(node, GRANT, &["--wait"]).await.ok();

    let (sent, is_done) = (Cell::new(0), Cell::new(false));
    let client = async || {
        while !is_done.get() {
            sent.set(sent.get() + 1);
            let result = call(node, "text", "").await;
            assert!(result.starts_with("ok("), "{result}");
        }
    };
    let wait_for_calls = async |plugin: &Plugin| {
        wait_for("calls", secs(60), async || (plugin.received().len() >= 20).then_some(())).await;
    };
    let replace = async {
        wait_for_calls(&first).await;
        let second = Plugin::start(&socket, "two").await;
        wait_for_calls(&second).await;
        // A restart leaves a time without a socket.
        std::fs::remove_file(&socket).unwrap();
        let is_waiting = || sent.get() == first.received().len() + second.received().len() + 4;
        wait_for("calls that wait", secs(60), async || is_waiting().then_some(())).await;
        let third = Plugin::start(&socket, "three").await;
        wait_for_calls(&third).await;
        is_done.set(true);
        (second, third)
    };
    let (_, (second, third)) = tokio::join!(join_all((0..4).map(|_| client())), replace);
    assert_eq!(
        [first, second, third].iter().map(|plugin| plugin.received().len()).sum::<usize>(),
        sent.get()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_is_checked_on_each_call() {
    let _permit = acquire_permit().await;
    let (mesh, socket) = start_mesh(&[("a", &[])], "acme:test/service").await;
    let (node, plugin) = (&mesh.nodes[0], Plugin::start(&socket, "one").await);
    assert_contains(&deploy_caller(node, "replicas: 1", &[]).await.failed(), "acme:test/service");
    let versioned = GRANT.replace("service", "service@1.0.0");
    assert_contains(&deploy_caller(node, &versioned, &[]).await.failed(), "write acme:test/service");
    let linked = format!("{GRANT}, links: [{{ import: \"acme:test/service@1.0.0\", workload: other }}]");
    assert_contains(&deploy_caller(node, &linked, &[]).await.failed(), "both spec.links and");

    let denied = "`uses.plugins` of caller does not grant acme:test/service";
    for (grant, expected) in [("replicas: 1", denied), (GRANT, "ok(\"one\")"), ("replicas: 1", denied)] {
        deploy_caller(node, &format!("stubUnknownImports: true, {grant}"), &["--wait"]).await.ok();
        assert_contains(&call(node, "text", "").await, expected);
    }
    assert_eq!(plugin.received().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_leaves_a_node_whose_plugin_has_stopped() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[])]);
    let mut plugins = Vec::new();
    for (node, name) in mesh.nodes.iter_mut().zip(["a", "b"]) {
        let socket = mesh.root.path().join(format!("{name}.sock"));
        node.flags.push(format!("--plugin=acme:test/service={}", socket.display()));
        plugins.push(Plugin::start(&socket, name).await);
    }
    mesh.init_and_join().await;
    let node = &mesh.nodes[0];
    deploy_caller(node, GRANT, &["--wait"]).await.ok();
    let holder = usize::from(call(node, "text", "").await == "ok(\"b\")");
    drop(plugins.remove(holder));
    let expected = ["ok(\"b\")", "ok(\"a\")"][holder];
    wait_for("the other plugin", secs(90), async || (call(node, "text", "").await == expected).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_and_diagnostics_follow_the_node_that_offers_the_plugin() {
    let _permit = acquire_permit().await;
    let (mut mesh, socket) = start_mesh(&[("a", &[]), ("b", &[])], "acme:test/service").await;
    let plugin = Plugin::start(&socket, "one").await;
    let wait_for_state = async |node: &Node, state: &str| {
        wait_for(state, secs(60), async || {
            let listed: Value = node.run(&["plugin", "ls", "-o", "json"]).await.json();
            (listed[0]["state"] == state).then_some(listed)
        })
        .await
    };
    let node = &mesh.nodes[0];
    deploy_caller(node, GRANT, &["--wait"]).await.ok();
    assert_eq!(node.holders("caller").await, mesh.ids().await[1..]);
    assert_eq!(call(node, "text", "").await, "ok(\"one\")");
    assert_eq!(
        wait_for_state(node, "Ready").await,
        serde_json::json!([{
            "interface": "acme:test/service", "node": "b", "socket": socket, "state": "Ready", "grantedTo": ["caller"]
        }])
    );

    drop(plugin);
    wait_for_state(node, "Failing").await;
    let finding = "the plugin for acme:test/service is failing on b: no process listens";
    assert_contains(&mesh.nodes[1].run(&["status"]).await.stdout, finding);
    assert_contains(&node.run(&["doctor"]).await.stdout, finding);
    assert_contains(&call(node, "text", "").await, "text failed: no process listens");

    // The flag is saved, and the plugin may start after the node.
    mesh.nodes[1].kill();
    wait_for_state(&mesh.nodes[0], "Unknown").await;
    mesh.nodes[1].flags.pop();
    mesh.nodes[1].up().await;
    let _plugin = Plugin::start(&socket, "two").await;
    wait_for("a call to the new plugin", secs(90), async || {
        (call(&mesh.nodes[1], "text", "").await == "ok(\"two\")").then_some(())
    })
    .await;

    mesh.nodes[1].kill();
    mesh.nodes[1].flags.push("--forget=plugin".to_owned());
    mesh.nodes[1].up().await;
    let (node, missing) = (&mesh.nodes[0], "2 of 2: has no plugin for acme:test/service");
    wait_for("the reason", secs(60), async || {
        node.run(&["why", "caller"]).await.stdout.contains(missing).then_some(())
    })
    .await;
    assert_eq!(node.run(&["plugin", "ls", "-o", "json"]).await.ok().trim(), "[]");
    assert_contains(&deploy_caller(node, &format!("replicas: 2, {GRANT}"), &[]).await.stderr, missing);
}

/// Starts the plugin of `examples/sensor`, and waits until it listens.
async fn start_sensor_plugin(program: &Path, socket: &Path, sensors: &Path) -> Child {
    let mut command = Command::new(program);
    let mut child =
        command.args([socket, sensors]).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    child
}

async fn terminate(mut child: Child) {
    let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    assert!(child.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn sensor_example_survives_replacements_of_its_process() {
    let _permit = acquire_permit().await;
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/sensor");
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("sensor-plugin");
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--locked", "--target-dir"]).arg(&target).current_dir(example.join("plugin"));
    assert!(build.status().await.unwrap().success());

    let (mesh, socket) = start_mesh(&[("a", &[])], "acme:sensor/thermometer").await;
    let (node, sensors) = (&mesh.nodes[0], mesh.root.path().join("sensors"));
    std::fs::create_dir_all(sensors.join("boiler")).unwrap();
    std::fs::write(sensors.join("boiler/temp"), "61200\n").unwrap();
    let start = async || start_sensor_plugin(&target.join("debug/sensor-plugin"), &socket, &sensors).await;
    let mut process = start().await;
    node.run(&["deploy", "-f", example.join("sensor.yaml").to_str().unwrap(), "--wait"]).await.ok();
    let get = async |path: &str| http_request(node.ingress(), "sensor.mesh", path, "").await.unwrap();
    assert_eq!(get("/attic").await.status, 404);

    let is_done = Cell::new(false);
    let client = async || {
        while !is_done.get() {
            assert_eq!(get("/boiler").await.text(), "61 °C\n");
        }
    };
    let replace = async {
        terminate(std::mem::replace(&mut process, start().await)).await;
        terminate(process).await;
        let process = start().await;
        is_done.set(true);
        process
    };
    let (_, process) = tokio::join!(join_all((0..4).map(|_| client())), replace);
    terminate(process).await;
    assert_eq!(get("/boiler").await.status, 503);
}
