//! Policies deny at submission and at start, report running work, and cannot hold up a node.

use super::member::Member;
use super::records::{keys_of, service, sign_statement};
use super::{assert_has, expect_output, expect_response, two_namespaces, user};
use crate::support::{acquire_permit, component_bytes, manifest};
use orbweave_core::WorkloadSpec;
use orbweave_trust::access::{POLICY_BYTES_MAX, Policy, Scope, Statement};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/policies");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_reports_then_warns_then_denies_and_a_modified_client_cannot_skip_it() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, red) = (&mesh.nodes[0], user(&mesh, "red", "deployer").await);
    let large = manifest("api", "hello-http", "route: { host: api.mesh }\nresources: { memory: 300Mi }");
    red.deploy(&large).await.ok();
    let set = async |name: &str, flags: &str| {
        node.run_line(&format!("policy set {name} -f {EXAMPLES}/{name}.rego {flags}")).await
    };
    for (name, rule) in
        [("limits", "deny_memory"), ("publishers", "deny_publisher"), ("region", "deny_placement")]
    {
        assert_has(&set(name, "--dry-run").await.ok(), rule);
        assert_has(&set(name, "--dry-run -n blue").await.ok(), "No deployed workload");
    }
    assert_has(&set("limits", "").await.failed(), "not published");

    let denial = "red--api violates the policy limits, rule deny_memory: set resources.memory";
    set("limits", "--warn").await.ok();
    let warned = red.deploy(&large).await;
    assert_has(&warned.stderr, denial);
    warned.ok();

    set("limits", "--force").await.ok();
    assert_has(&red.deploy(&large).await.failed(), denial);
    assert_has(&red.run("plan -f service.yaml").await.stdout, denial);
    assert_has(&red.run("scale api 2").await.failed(), denial);
    red.write("job.wasm", component_bytes("hash-input"));
    assert_has(&red.run("job run job.wasm --memory 300Mi").await.failed(), "deny_memory");
    red.run("job run job.wasm --memory 64Mi").await.ok();
    expect_output(&mesh.nodes[1], "doctor", denial).await;
    expect_response(node, "red--api.mesh/", "Hello").await;
    red.deploy(&large.replace("300Mi", "64Mi")).await.ok();

    // One record comes from a peer, and the release in the other one states no imports.
    set("no-outgoing-http", "").await.ok();
    let (member, origin) = (Member::start(&mesh).await, Some(mesh.ids().await[0]));
    let keys = keys_of(&red, member.mesh);
    let slow =
        WorkloadSpec { call_time_ms: 99_000, origin, ..service(&keys, "red", "red--slow", "hello-http") };
    assert_has(&node.submit(keys.record("red--slow", &slow)).await.unwrap_err(), "deny_call_time");
    member.send(&keys.record("red--slow", &slow));
    node.upload(&component_bytes("fetch-url")).await.unwrap();
    node.submit(
        keys.record("red--sly", &WorkloadSpec { origin, ..service(&keys, "red", "red--sly", "fetch-url") }),
    )
    .await
    .unwrap();
    for (name, rule) in [("red--slow", "deny_call_time"), ("red--sly", "deny_http")] {
        expect_output(node, &format!("events {name}"), rule).await;
        assert_eq!(node.holders(name).await, []);
    }
    node.run_line("policy rm limits").await.ok();
    red.deploy(&large).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_that_loops_grows_or_is_too_large_is_stopped_and_holds_up_no_other_namespace() {
    const LOOP: &str = "n := numbers.range(1, 9999)\nsome a in n\nsome b in n\nsome c in n\na + b + c < 0";
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, red, blue) =
        (&mesh.nodes[0], user(&mesh, "red", "admin").await, user(&mesh, "blue", "deployer").await);
    let source = |body: &str| format!("package p\ndeny contains \"no\" if {{\n{body}\n}}\n");
    let keys = keys_of(&red, crate::support::Keys::load(node).await.mesh);
    for (source, error) in [
        (source(LOOP), "stopped at the limit"),
        (source("count(numbers.range(1, 999999999)) < 0"), "memory"),
        (source("opa.runtime().env.HOME"), "opa.runtime"),
        (source("input.replicas > 9\nnet.cidr_is_valid(input.name)"), "net.cidr_is_valid does not exist"),
        (source("1 +"), "policy:4"),
        ("package p\nallow := false".to_owned(), "no rule that denies"),
        (source("false") + &"#\n".repeat(POLICY_BYTES_MAX / 2), "16"),
    ] {
        red.write("p.rego", &source);
        assert_has(&red.run("policy set p -f p.rego").await.failed(), error);
        let (name, scope) = ("p".parse().unwrap(), Scope(Some(["red".parse().unwrap()].into())));
        let record =
            sign_statement(&keys, Statement::Policy(Policy { name, scope, source, warn_only: false }));
        assert_has(&node.submit(record).await.unwrap_err(), error);
    }

    red.write("p.rego", source(&format!("input.replicas > 1\n{LOOP}")));
    red.run("policy set p -f p.rego").await.ok();
    node.run_line(&format!("policy set limits -f {EXAMPLES}/limits.rego")).await.ok();
    for team in [&red, &blue] {
        team.deploy(&manifest("api", "hello-http", "")).await.ok();
    }
    // Each of these occupies the interpreter of `red` for a second of CPU time.
    let scale = async |count| red.run(&format!("scale api {count}")).await.failed();
    let mut stuck: futures::stream::FuturesUnordered<_> = (2..18).map(scale).collect();
    assert_has(
        &futures::StreamExt::next(&mut stuck).await.unwrap(),
        "cannot be checked against the policy p",
    );
    tokio::select! {
        scaled = blue.run("scale api 2") => drop(scaled.ok()),
        _ = futures::StreamExt::count(futures::StreamExt::take(stuck, 10)) => panic!("blue waited for red"),
    }
}
