//! Tests composed services, and the commands that list and replace their parts.

use crate::support::{
    CommandOutput, Mesh, Node, acquire_permit, component_path, http_request, manifest, secs, wait_for,
};
use orbweave_node::api::types::WorkloadView;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

const APPLICATIONS: usize = 20;
/// Traps when the component is instantiated.
const TRAP_AT_START: &str =
    "(core module $m (func $f unreachable) (start $f)) (core instance (instantiate $m))";

/// Writes a component into the node's directory, and returns its path.
fn write_component(node: &Node, name: &str, text: &str) -> String {
    let path = node.dir.path().join(format!("{name}.wasm"));
    std::fs::write(&path, wat::parse_str(text).unwrap()).unwrap();
    path.display().to_string()
}

/// Returns HTTP middleware that passes on every request. Its WASI version is older than that of the guests.
fn open_middleware(extra: &str) -> String {
    format!(
        r#"(component
          (import "wasi:http/types@0.2.0" (instance $types
            (export "incoming-request" (type (sub resource)))
            (export "response-outparam" (type (sub resource)))))
          (alias export $types "incoming-request" (type $request))
          (alias export $types "response-outparam" (type $response))
          (import "wasi:http/incoming-handler@0.2.0" (instance $next
            (export "incoming-request" (type $in (eq $request)))
            (export "response-outparam" (type $out (eq $response)))
            (export "handle" (func (param "request" (own $in)) (param "response-out" (own $out))))))
          {extra}
          (export "wasi:http/incoming-handler@0.2.0" (instance $next)))"#
    )
}

/// Returns a component that exports a function `get`, which appends `digit` to the result of its import.
fn digit_appender(import: Option<&str>, export: &str, digit: u32) -> String {
    let next = match import {
        Some(import) => format!(
            r#"(import "{import}" (instance $next (export "get" (func (result u32)))))
               (core func $get (canon lower (func $next "get")))
               (core instance $source (export "get" (func $get)))"#
        ),
        None => r#"(core module $zero (func (export "get") (result i32) i32.const 0))
                   (core instance $source (instantiate $zero))"#
            .to_owned(),
    };
    format!(
        r#"(component {next}
          (core module $m
            (import "next" "get" (func $get (result i32)))
            (memory 1)
            (func (export "get") (result i32) (i32.add (i32.mul (call $get) (i32.const 10)) (i32.const {digit}))))
          (core instance $i (instantiate $m (with "next" (instance $source))))
          (func $own (result u32) (canon lift (core func $i "get")))
          (instance $api (export "get" (func $own)))
          (export "{export}" (instance $api)))"#
    )
}

fn guest(name: &str) -> String {
    component_path(name).display().to_string()
}

/// Returns the manifest of an HTTP service at `NAME.mesh` with the middleware `guard`.
fn guarded(name: &str, main: &str, (component, version): (&str, &str), rest: &str) -> String {
    let spec = format!(
        "compose: {{ middleware: [{{ name: guard, version: {version}, component: {component} }}] }}\n\
         route: {{ host: {name}.mesh }}\nresources: {{ cpu: 1m, memory: 16Mi }}\nupdate: {{ settle: 100ms }}\n{rest}"
    );
    manifest(name, main, &spec)
}

async fn submit(node: &Node, manifest: &str) -> CommandOutput {
    let file = node.dir.path().join("submitted.yaml");
    std::fs::write(&file, manifest).unwrap();
    node.run(&["deploy", "-f", file.to_str().unwrap()]).await
}

async fn update_guard(node: &Node, file: &str, version: &str, flags: &[&str]) -> CommandOutput {
    node.run(&[&["part", "update", "guard", file, "--version", version], flags].concat()).await
}

/// Returns the workload, version and state of each row of `part ls guard`.
async fn guard_users(node: &Node) -> Vec<String> {
    let rows: Vec<Value> = node.run(&["part", "ls", "guard", "-o", "json"]).await.json();
    rows.iter()
        .map(|row| ["workload", "version", "state"].map(|key| row[key].as_str().unwrap()).join(" "))
        .collect()
}

fn outcomes(output: CommandOutput) -> Vec<String> {
    let report: Value = output.json();
    report["workloads"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["outcome"].as_str().unwrap().into())
        .collect()
}

async fn status_of(node: &Node, workload: &str, path: &str) -> u16 {
    http_request(node.ingress(), &format!("{workload}.mesh"), path, "").await.unwrap().status.as_u16()
}

async fn wait_until_settled(node: &Node, workload: &str) {
    node.run(&["rollout", "status", workload, "--wait", "--timeout", "2m"]).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_replaces_middleware_in_twenty_applications_without_a_failed_request() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[]), ("b", &[])]).await;
    let node = &mesh.nodes[0];
    let open = write_component(node, "open", &open_middleware(""));
    let names: Vec<String> = (0..APPLICATIONS).map(|index| format!("app{index:02}")).collect();
    let mains = ["hello-http", "show-request", "echo-body"];
    for (name, main) in names.iter().zip(mains.iter().cycle()) {
        submit(node, &guarded(name, main, (&open, "1.0.0"), "")).await.ok();
    }
    for name in &names {
        node.wait_for_response(&format!("{name}.mesh"), secs(180)).await;
        assert_eq!(status_of(node, name, "/.env").await, 200);
    }
    std::fs::remove_file(&open).unwrap();

    let (stop, ingress) = (Arc::new(AtomicBool::new(false)), node.ingress());
    let send_requests = |names: &[String]| {
        let (stop, names) = (stop.clone(), names.to_vec());
        tokio::spawn(async move {
            while !stop.load(SeqCst) {
                for name in &names {
                    let response = http_request(ingress, &format!("{name}.mesh"), "/", "body").await.unwrap();
                    assert_eq!(response.status, 200, "{name}: {response:?}");
                }
            }
        })
    };
    let clients: Vec<_> = names.chunks(APPLICATIONS / 4).map(send_requests).collect();
    let fixed = guest("hide-dotfiles");
    let updated = update_guard(node, &fixed, "1.0.1", &["--wait", "-o", "json"]).await;
    assert_eq!(outcomes(updated), ["updated"; APPLICATIONS]);
    for name in &names {
        assert_eq!(status_of(node, name, "/.env").await, 403, "{name}");
    }
    stop.store(true, SeqCst);
    for client in clients {
        client.await.unwrap();
    }

    let expected: Vec<String> = names.iter().map(|name| format!("{name} 1.0.1 current")).collect();
    wait_for("the other node's list", secs(60), async || {
        (guard_users(&mesh.nodes[1]).await == expected).then_some(())
    })
    .await;
    let other = write_component(node, "other", &open_middleware(""));
    assert!(update_guard(node, &other, "1.0.1", &[]).await.failed().contains("1.0.1 with other content"));
    let repeated = update_guard(node, &fixed, "1.0.1", &["-o", "json"]).await;
    assert_eq!(outcomes(repeated), ["unchanged"; APPLICATIONS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_part_keeps_bundled_files_and_returns_only_on_purpose() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &["--label=side=a"]), ("b", &[]), ("c", &[]), ("d", &[])]).await;
    let node = &mesh.nodes[0];
    let (open, fixed) = (write_component(node, "open", &open_middleware("")), guest("hide-dotfiles"));
    std::fs::write(node.dir.path().join("page"), "bundled").unwrap();
    let site = |name: &str, guard| {
        let rest = "uses: { files: { /assets/page: page } }\nplacement: { requires: [side=a] }";
        guarded(name, "../toolchains/dist/rust-files", guard, rest)
    };
    let (old, new) = (site("site", (&open, "1")), site("site", (&fixed, "2")));
    node.deploy(&old).await;
    assert!(submit(node, &old).await.ok().contains("is unchanged"));

    // Any node can return the component, including one that has no copy of it.
    let WorkloadView { component, .. } = node.get::<Vec<WorkloadView>>("/v1/workloads").await.remove(0);
    for other in &mesh.nodes[1..] {
        wait_for("the record", secs(60), async || guard_users(other).await.pop()).await;
        other.client.get_bytes(&format!("/v1/workloads/site/components/{component}")).await.unwrap();
    }

    assert_eq!(outcomes(update_guard(node, &fixed, "2", &["--dry-run", "-o", "json"]).await), ["fits"]);
    assert_eq!(guard_users(node).await, ["site 1 current"]);
    update_guard(node, &fixed, "2", &["--wait"]).await.ok();
    assert_eq!(
        http_request(node.ingress(), "site.mesh", "/assets/page", "").await.unwrap().text(),
        "bundled"
    );
    assert_eq!(status_of(node, "site", "/assets/%2Egit").await, 403);
    assert!(submit(node, &new).await.ok().contains("is unchanged"));

    // The old part stays refused after a later release of the application.
    wait_until_settled(node, "site").await;
    node.deploy(&new.replace("version: 1.0.0", "version: 1.1.0")).await;
    let refused = submit(node, &old).await.failed();
    assert!(refused.contains("would bring back the part guard 1"), "{refused}");
    let warned = submit(node, &site("copy", (&open, "1"))).await;
    assert!(warned.stderr.contains("which `orbweave part update` replaced in site"), "{warned:?}");
    node.run(&["delete", "copy"]).await.ok();

    wait_until_settled(node, "site").await;
    update_guard(node, &open, "1", &["--only", "site", "--wait"]).await.ok();
    wait_until_settled(node, "site").await;
    node.run(&["rollout", "undo", "site"]).await.ok();
    wait_until_settled(node, "site").await;
    assert_eq!(guard_users(node).await, ["site 2 current"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_that_does_not_fit_changes_nothing_and_one_that_fails_is_rolled_back() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let open = write_component(node, "open", &open_middleware(""));
    node.deploy(&guarded("plain", "hello-http", (&open, "1"), "health: /")).await;
    let link = "links: [{ import: \"orbweave:examples/greeter\", workload: greeter }]";
    node.deploy(&guarded("linked", "welcome", (&open, "1"), link)).await;

    let import = r#"(import "orbweave:examples/greeter"
        (instance (export "greet" (func (param "name" string) (result string)))))"#;
    let needy = write_component(node, "needy", &open_middleware(import));
    let error = update_guard(node, &needy, "2", &[]).await.failed();
    let expected =
        "plain: with the new part: the component cannot start because it imports orbweave:examples";
    assert!(error.contains(expected), "{error}");
    assert_eq!(guard_users(node).await, ["linked 1 current", "plain 1 current"]);
    let others = update_guard(node, &needy, "2", &["--except", "plain", "--wait", "-o", "json"]).await;
    assert_eq!(outcomes(others), ["updated"]);
    node.run(&["delete", "linked"]).await.ok();

    let broken = write_component(node, "broken", &open_middleware(TRAP_AT_START));
    let error = update_guard(node, &broken, "3", &["--wait"]).await.failed();
    assert!(error.contains("was rolled back to generation 1"), "{error}");
    assert_eq!(guard_users(node).await, ["plain 1 current", "plain 3 failed"]);
    assert_eq!(status_of(node, "plain", "/.env").await, 200);

    update_guard(node, &guest("hide-dotfiles"), "4", &["--wait"]).await.ok();
    assert_eq!(status_of(node, "plain", "/.env").await, 403);
    wait_until_settled(node, "plain").await;
    assert_eq!(guard_users(node).await, ["plain 4 current"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_accepts_the_same_imports_as_deploy() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let (audit, http) = ("test:audit/log@0.1.0", "wasi:http/outgoing-handler@0.2.0");
    let files = "wasi:filesystem/preopens@0.2.0";
    let link = |import: &str| format!("links: [{{ import: \"{import}\", workload: audit }}]");
    // The workload's settings, the old and the new import of the part, and the error.
    let cases = [
        (link("test:audit/log"), audit, "test:audit/log@0.1.1", None),
        (link(audit), audit, "test:audit/log@0.1.1", Some("`links` is set")),
        ("stubUnknownImports: true".into(), audit, "test:other/api@1.0.0", None),
        ("stubUnknownImports: true".into(), audit, "wasi:keyvalue/store@0.2.0-draft2", None),
        ("uses: { http: [audit.mesh] }".into(), http, files, Some("`uses.http` is set")),
        ("uses: { files: { /page: page } }".into(), files, http, Some("`uses.files` is set")),
    ];
    std::fs::write(node.dir.path().join("page"), "bundled").unwrap();
    let main = write_component(node, "main", &digit_appender(None, "test:digits/api@1.0.0", 1));
    let part = |interface: &str| {
        let import =
            format!(r#"(component (import "{interface}" (instance (export "get" (func (result u32)))))"#);
        let text = digit_appender(Some("test:digits/api@1.0.0"), "test:digits/api@1.0.0", 2);
        write_component(node, "guard", &text.replacen("(component", &import, 1))
    };
    for (index, (settings, old, new, expected)) in cases.into_iter().enumerate() {
        let name = format!("app{index}");
        let service = |guard: &str| {
            let middleware = format!("[{{ name: guard, version: 1, component: {guard} }}]");
            let spec = format!("compose: {{ middleware: {middleware} }}\n{settings}");
            manifest(&name, "greeter", &spec).replace(&guest("greeter"), &main)
        };
        submit(node, &service(&part(old))).await.ok();
        let guard = part(new);
        let updated = update_guard(node, &guard, "2", &["--only", &name, "--dry-run"]).await;
        let deployed = submit(node, &service(&guard)).await;
        match expected {
            None => drop((updated.ok(), deployed.ok())),
            Some(expected) => {
                let error = updated.failed();
                assert!(error.contains(expected), "{error}");
                deployed.failed();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_are_connected_in_order_and_mismatches_name_the_interface() {
    const API: &str = "test:digits/api@1.0.0";
    const BASE: &str = "test:digits/base@1.2.0";
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let part = |name: &str, text: String| {
        format!("{{ name: {name}, version: 1, component: {} }}", write_component(node, name, &text))
    };
    let main = write_component(node, "main", &digit_appender(Some("test:digits/base@1.0.0"), API, 2));
    let service = |middleware: &[&str], dependencies: &[&str]| {
        let (middleware, dependencies) = (middleware.join(", "), dependencies.join(", "));
        let spec = format!("compose: {{ middleware: [{middleware}], dependencies: [{dependencies}] }}");
        manifest("digits", "greeter", &spec).replace(&guest("greeter"), &main)
    };
    let base = part("base", digit_appender(None, BASE, 1));
    let cache = part("cache", digit_appender(Some(BASE), BASE, 7));
    let inner = part("inner", digit_appender(Some(API), API, 3));
    let outer = part("outer", digit_appender(Some(API), API, 4));
    node.deploy(&service(&[&outer, &inner], &[&base])).await;
    assert_eq!(node.run(&["call", "digits", "get"]).await.ok().trim(), "1234");
    node.deploy(&service(&[], &[&cache, &base])).await;
    assert_eq!(node.run(&["call", "digits", "get"]).await.ok().trim(), "172");

    let newer = part("newer", digit_appender(None, "test:digits/base@2.0.0", 1));
    let signed = part("signed", digit_appender(None, BASE, 1).replace("u32", "s32"));
    let cases: [(&[&str], &[&str], &str); 6] = [
        (&[], &[&newer], "exports test:digits/base@2.0.0, but the import is test:digits/base@1.0.0"),
        (
            &[],
            &[&signed],
            "imports test:digits/base@1.0.0, but the dependency signed exports it with another",
        ),
        (
            &[&cache],
            &[],
            "exports test:digits/api@1.0.0, but the middleware cache wraps test:digits/base@1.2.0",
        ),
        (
            &[],
            &[&base, &cache],
            "the dependency cache exports test:digits/base@1.2.0, but no remaining import",
        ),
        (&[&inner, &inner], &[&base], "two parts have the name inner"),
        (&[&outer, &inner], &[&cache, &base], "have 5 linear memories"),
    ];
    for (middleware, dependencies, expected) in cases {
        let error = submit(node, &service(middleware, dependencies)).await.failed();
        assert!(error.contains(expected), "{error}");
    }

    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/composed.yaml");
    node.run(&["deploy", "-f", example, "--wait", "--timeout", "5m"]).await.ok();
    assert_eq!(
        http_request(node.ingress(), "composed.mesh", "/Ada", "").await.unwrap().text(),
        "Hello, Ada!\n"
    );
    assert_eq!(status_of(node, "composed", "/.env").await, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_of_a_part_must_match_it_and_have_a_trusted_publisher() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let path = |name: &str| node.dir.path().join(name).display().to_string();
    let (key, release, fixed) = (path("team.key"), path("guard.release"), guest("hide-dotfiles"));
    node.run(&["grant", "--key-file", &key, "--role", "publish"]).await.ok();
    node.run(&["sign", &fixed, "--name", "guard", "--version", "1", "--key", &key, "--out", &release])
        .await
        .ok();
    let service = |file: &str, version| {
        guarded("hello", "hello-http", (&format!("{{ file: {file}, release: {release} }}"), version), "")
    };
    let other = write_component(node, "open", &open_middleware(""));
    assert!(
        submit(node, &service(&other, "1")).await.failed().contains("the release has the component hash")
    );
    assert!(
        submit(node, &service(&fixed, "2")).await.failed().contains("has the version 1, but must have 2")
    );
    submit(node, &service(&fixed, "1")).await.ok();

    let rows: Value = node.run(&["part", "ls", "-o", "json"]).await.json();
    assert_eq!(rows[0]["isPublisherTrusted"], true);
    let revoked = node.run(&["revoke", rows[0]["publisher"].as_str().unwrap()]).await.ok();
    assert!(revoked.lines().any(|line| line.contains("hello") && line.contains("stopped")), "{revoked}");
    wait_for("hello stops", secs(60), async || node.holders("hello").await.is_empty().then_some(())).await;
    assert!(node.run(&["part", "ls"]).await.ok().contains("(not trusted)"));
    assert!(submit(node, &service(&fixed, "1")).await.failed().contains("is not trusted"));
    assert!(
        update_guard(node, &fixed, "1", &["--release", &release]).await.failed().contains("is not trusted")
    );
    update_guard(node, &fixed, "1", &["--wait"]).await.ok();
    wait_until_settled(node, "hello").await;
    assert!(!node.run(&["part", "ls"]).await.ok().contains("(not trusted)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_the_publisher_of_the_main_component_stops_the_service() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let path = |name: &str| node.dir.path().join(name).display().to_string();
    let (key, release, main) = (path("team.key"), path("hello.release"), guest("hello-http"));
    node.run(&["grant", "--key-file", &key, "--role", "publish"]).await.ok();
    node.run(&["sign", &main, "--name", "hello", "--version", "1.0.0", "--key", &key, "--out", &release])
        .await
        .ok();
    let (guard, file) = (guest("hide-dotfiles"), path("hello.yaml"));
    std::fs::write(&file, guarded("hello", "hello-http", (&guard, "1"), "")).unwrap();
    node.run(&["deploy", "-f", &file, "--release", &release, "--wait"]).await.ok();
    update_guard(node, &guard, "2", &["--wait"]).await.ok();

    let statement = orbweave_trust::Release::read(&std::fs::read(&release).unwrap(), &orbweave_trust::Strict);
    let revoked = node.run(&["revoke", &statement.unwrap().publisher.to_string()]).await.ok();
    assert!(revoked.lines().any(|line| line.contains("hello") && line.contains("stopped")), "{revoked}");
    wait_for("hello stops", secs(60), async || node.holders("hello").await.is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signing_again_takes_over_a_revoked_part_and_survives_the_update_of_another_part() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    let path = |name: &str| node.dir.path().join(name).display().to_string();
    let (key, release, greeter) = (path("team.key"), path("greeter.release"), guest("greeter"));
    node.run(&["grant", "--key-file", &key, "--role", "publish"]).await.ok();
    node.run(&["sign", &greeter, "--name", "greeter", "--version", "1", "--key", &key, "--out", &release])
        .await
        .ok();
    let guard = guest("hide-dotfiles");
    let rest = format!(
        "route: {{ host: front.mesh }}\ncompose: {{ middleware: [{{ name: guard, version: '1', component: {guard} }}], \
         dependencies: [{{ name: greeter, version: '1', component: {{ file: {greeter}, release: {release} }} }}] }}"
    );
    submit(node, &manifest("front", "welcome", &rest)).await.ok();
    let rows: Value = node.run(&["part", "ls", "greeter", "-o", "json"]).await.json();
    let revoked = node.run(&["revoke", rows[0]["publisher"].as_str().unwrap(), "--resign"]).await.ok();
    assert!(revoked.contains("front"), "{revoked}");
    wait_until_settled(node, "front").await;
    assert_eq!(status_of(node, "front", "/x").await, 200);

    update_guard(node, &guard, "2", &["--wait"]).await.ok();
    assert!(!node.run(&["part", "ls"]).await.ok().contains("(not trusted)"));
    assert_eq!(status_of(node, "front", "/x").await, 200);
}
