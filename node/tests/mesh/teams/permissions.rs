//! A team can use another's services, secrets, messages, stores and hosts only while that team allows it.

use super::{assert_has, expect_output, expect_response, two_namespaces, user};
use crate::support::{User, acquire_permit, component_path, http_put, http_request, manifest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A greeter that returns the name of its caller.
const NAME_CALLER: &str = r#"(component
  (import "wasi:config/store@0.2.0-draft" (instance $config
    (type $cases (variant (case "upstream" string) (case "io" string)))
    (export "error" (type $error (eq $cases)))
    (export "get" (func (param "key" string) (result (result (option string) (error $error)))))))
  (core module $heap (memory (export "memory") 1) (data (i32.const 0) "orbweave.caller")
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) i32.const 1024))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $get (canon lower (func $config "get") (memory $memory) (realloc $realloc)))
  (core module $main (import "" "get" (func $get (param i32 i32 i32)))
    (func (export "greet") (param i32 i32) (result i32)
      (call $get (i32.const 0) (i32.const 15) (i32.const 64)) i32.const 72))
  (core instance $main (instantiate $main (with "" (instance (export "get" (func $get))))))
  (func $greet (param "name" string) (result string)
    (canon lift (core func $main "greet") (memory $memory) (realloc $realloc)))
  (instance $greeter (export "greet" (func $greet)))
  (export "orbweave:examples/greeter" (instance $greeter)))"#;

fn service(name: &str, guest: &str, node: u8, rest: &str) -> String {
    manifest(name, guest, &format!("placement: {{ requires: [at={node}] }}\n{rest}"))
}

/// Checks that `wanted` is refused, has the owner follow the advice in the refusal, and deploys it.
async fn deploy_with_permission((owner, own): (&User, &str), (other, wanted): (&User, &str), denial: &str) {
    owner.deploy(own).await.ok();
    let refusal = other.deploy(wanted).await.failed();
    assert_has(&refusal, denial);
    owner.deploy(&format!("{own}  {}\n", refusal.split('`').nth(1).unwrap())).await.ok();
    other.deploy(wanted).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_secrets_stores_and_hosts_need_the_owners_permission() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, red, blue) =
        (&mesh.nodes[0], user(&mesh, "red", "deployer").await, user(&mesh, "blue", "deployer").await);

    red.write("caller.wasm", wat::parse_str(NAME_CALLER).unwrap());
    let api = service("api", "greeter", 2, "reuse: true\nuses: { config: { a: b } }")
        .replace(component_path("greeter").to_str().unwrap(), "caller.wasm");
    let web = |target| {
        service(
            "web",
            "welcome",
            1,
            &format!(
                "route: {{ host: web.mesh }}\nlinks: [{{ import: 'orbweave:examples/greeter', workload: {target} }}]"
            ),
        )
    };
    deploy_with_permission((&red, &api), (&blue, &web("red--api")), "blue--web may not call red--api").await;
    red.deploy(&web("api")).await.ok();
    for caller in ["blue--web", "red--web", "blue--web"] {
        expect_response(node, &format!("{caller}.mesh/"), &format!("200 {caller}\n")).await;
    }
    assert_has(&red.deploy(&api).await.stderr, "this removes blue--web from `allow.calls`");
    let response = expect_response(node, "blue--web.mesh/", "a call to another component failed").await;
    assert!(!response.contains("red"), "{response}");
    expect_output(node, "logs blue--web", "may not call red--api").await;
    assert_has(&blue.run("status").await.ok(), "blue--web");

    for (team, value) in [(&red, "red-value"), (&blue, "blue-value")] {
        team.write("value", value);
        team.run("secret set token --file value").await.ok();
    }
    let reader = service(
        "reader",
        "read-config",
        1,
        "route: { host: reader.mesh }\nuses: { secrets: [token, red--token] }",
    );
    deploy_with_permission((&red, &api), (&blue, &reader), "may not read the secret token").await;
    expect_response(node, "blue--reader.mesh/token", "blue-value").await;
    expect_response(node, "blue--reader.mesh/red--token", "red-value").await;
    red.deploy(&api).await.ok();
    expect_response(node, "blue--reader.mesh/red--token", "404").await;

    let store = |name| {
        service(
            "data",
            "keep-value",
            1,
            &format!(
                "route: {{ host: data.mesh }}\nuses: {{ keyvalue: {{ default: {{ shared: {name} }} }} }}"
            ),
        )
    };
    deploy_with_permission(
        (&red, &store("orders")),
        (&blue, &store("red--orders")),
        "may not open the store orders",
    )
    .await;
    expect_response(node, "red--data.mesh/k", "404").await;
    http_put(node.ingress(), "red--data.mesh", "/k", "red-order".into()).await.unwrap();
    expect_response(node, "blue--data.mesh/k", "red-order").await;
    red.deploy(&store("orders")).await.ok();
    expect_response(node, "blue--data.mesh/k", "50").await;

    let (site, login) = (service("site", "hello-http", 1, "route: { path: / }"), |route| {
        service("login", "show-request", 1, route)
    });
    red.deploy(&site).await.ok();
    blue.deploy(&login("route: { path: /login }")).await.ok();
    node.deploy(&login("route: { path: /login }")).await;
    expect_response(node, "blue.example/login", "200 GET").await;
    expect_response(node, "red.example/login", "Hello").await;
    let taken = login("route: { host: red.example, path: /login }");
    deploy_with_permission((&red, &site), (&blue, &taken), "may not serve red.example/login").await;
    expect_response(node, "red.example/login", "200 GET").await;
    red.deploy(&site).await.ok();
    expect_response(node, "red.example/login", "Hello").await;

    assert_has(
        &blue.deploy(&login("route: { host: free.example }")).await.failed(),
        "namespace set blue --host free.example",
    );
    let files = service("files", "keep-object", 1, "uses: { blobstore: { default: { folder: data } } }");
    assert_has(&blue.deploy(&files).await.failed(), "namespace set blue --folder data");
    node.run_line("namespace set blue --folder data").await.ok();
    let outsider = user(&mesh, "default", "deployer").await;
    assert_has(&outsider.deploy(&files).await.failed(), "assigned to the namespace blue");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_stay_in_their_namespace_unless_both_sides_agree() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, red, blue) =
        (&mesh.nodes[0], user(&mesh, "red", "deployer").await, user(&mesh, "blue", "deployer").await);
    let desk = |topics| {
        service(
            "desk",
            "publish-request",
            1,
            &format!("route: {{ host: desk.mesh }}\nmessages: {{ publish: [{topics}] }}"),
        )
    };
    let inbox =
        |topics| service("inbox", "print-message", 2, &format!("messages: {{ subscribe: [{topics}] }}"));
    for team in [&red, &blue] {
        team.deploy(&desk("'>'")).await.ok();
        team.deploy(&inbox("'>'")).await.ok();
    }
    let publish = async |team: &str, topic: &str, text: &str| {
        let response = http_request(
            node.ingress(),
            &format!("{team}--desk.mesh"),
            &format!("/{topic}"),
            text.to_owned(),
        )
        .await;
        response.unwrap().status.as_u16()
    };
    assert_eq!(publish("red", "orders.new", "private").await, 202);
    expect_output(node, "logs red--inbox", " orders.new private").await;
    assert_eq!(publish("blue", "red--orders.new", "forged").await, 503);

    deploy_with_permission(
        (&red, &desk("'>'")),
        (&blue, &inbox("'>', 'red--orders.*'")),
        "may not subscribe to the topic orders.*",
    )
    .await;
    assert_has(&blue.deploy(&inbox("'red--orders.>'")).await.failed(), "may not subscribe");
    assert_eq!(
        [publish("red", "wages.new", "private").await, publish("red", "orders.new", "public").await],
        [202; 2]
    );
    assert!(!expect_output(node, "logs blue--inbox", " red--orders.new public").await.contains("private"));

    deploy_with_permission(
        (&red, &desk("'>'")),
        (&blue, &desk("red--returns")),
        "may not publish to the topic returns",
    )
    .await;
    assert_eq!(publish("blue", "red--returns?ask=30000", "welcome").await, 200);
    assert!(!expect_output(node, "logs red--inbox", " returns welcome").await.contains("forged"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_internal_route_serves_allowed_workloads_and_a_client_cannot_pose_as_one() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, red, blue) =
        (&mesh.nodes[0], user(&mesh, "red", "deployer").await, user(&mesh, "blue", "deployer").await);
    let api = |rest| service("api", "show-request", 2, rest);
    red.deploy(&api("route: { host: api.mesh, internal: true }")).await.ok();
    for team in [&red, &blue] {
        team.deploy(&service(
            "web",
            "fetch-url",
            1,
            "route: { host: web.mesh }\nuses: { http: [api.mesh, red--api.mesh] }",
        ))
        .await
        .ok();
    }
    expect_response(node, "red--web.mesh/http://api.mesh/", "orbweave-caller: red--web\n").await;
    expect_response(node, "blue--web.mesh/http://red--api.mesh/", "may not call red--api").await;
    let allowing =
        "route: { host: api.mesh, internal: true }\nallow: { calls: ['blue--*'] }\nenv: { NEW: revision }";
    red.deploy(&api(allowing)).await.ok();
    expect_response(node, "blue--web.mesh/http://red--api.mesh/", "orbweave-caller: blue--web\n").await;
    red.run("rollout undo api").await.ok();
    expect_response(node, "blue--web.mesh/http://red--api.mesh/", "may not call red--api").await;

    for (route, status) in
        [("route: { host: api.mesh, internal: true }", "404"), ("route: { host: api.mesh }", "200")]
    {
        red.deploy(&api(route)).await.ok();
        for node in &mesh.nodes {
            expect_response(node, "red--api.mesh/", status).await;
            let response = pose_as_workload(node, "red--api.mesh").await;
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}")) && !response.contains("caller"),
                "{response}"
            );
        }
    }
}

pub async fn pose_as_workload(node: &crate::support::Node, host: &str) -> String {
    let headers = "Orbweave-Caller: red--web\r\norbweave_caller: red--web\r\nconnection: close";
    let (mut stream, mut response) =
        (tokio::net::TcpStream::connect(node.ingress()).await.unwrap(), String::new());
    stream
        .write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}
