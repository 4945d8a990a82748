//! Tests applications: several components in one manifest, where one imports an interface that another
//! exports.

use crate::support::{Mesh, acquire_permit, component_path, http_request, secs, wait_for};
use orbweave_node::api::types::WorkloadView;
use serde_json::Value;

fn application_manifest(greeter: &str) -> String {
    let welcome = component_path("welcome");
    format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Application\nmetadata: {{ name: shop }}\nspec:\n  components:\n    \
         web:\n      component: {}\n      version: 1.0.0\n      replicas: 2\n      route: {{ host: shop.mesh }}\n      \
         links: [{{ import: \"orbweave:examples/greeter\", workload: greeter }}]\n{greeter}",
        welcome.display()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn application_is_deployed_linked_updated_and_deleted_as_a_unit() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=role=greeter"]), ("n2", &[]), ("n3", &[])]).await;
    let [first, .., last] = &mesh.nodes[..] else { unreachable!() };
    // The greeter runs on only one node, so replicas on other nodes call it remotely.
    let greeter = format!(
        "    greeter: {{ component: {}, version: 1.0.0, placement: {{ requires: [role=greeter] }} }}\n",
        component_path("greeter").display()
    );
    let file = mesh.root.path().join("shop.yaml");
    let path = file.to_str().unwrap();
    std::fs::write(&file, application_manifest(&greeter)).unwrap();
    let output = first.run(&["deploy", "-f", path, "--wait"]).await.ok();
    assert!(output.contains("Deployed shop-greeter, generation 1, 1 replica"), "{output}");
    assert!(output.contains("Deployed shop-web, generation 1, 2 replicas"), "{output}");
    for node in &mesh.nodes {
        let response = wait_for("an answer of both", secs(20), async || {
            let response = http_request(node.ingress(), "shop.mesh", "/Ada", "").await.ok()?;
            (response.status == 200).then_some(response)
        })
        .await;
        assert_eq!(response.text(), "Hello, Ada!\n");
    }
    let all: Vec<WorkloadView> = last.run(&["get", "-o", "json"]).await.json();
    assert!(
        all.iter().all(|w| w.application.as_ref().is_some_and(|name| name.as_str() == "shop")),
        "{all:?}"
    );
    // `get` lists an application's workloads. Commands that need a single workload fail and list them.
    let parts: Vec<WorkloadView> = last.run(&["get", "shop", "-o", "json"]).await.json();
    assert_eq!(parts.len(), 2, "{parts:?}");
    for args in [&["scale", "shop", "2"][..], &["describe", "shop"], &["why", "shop"], &["logs", "shop"]] {
        let output = first.run(args).await.failed();
        assert!(
            output.contains("shop is an application") && output.contains("shop-greeter, shop-web"),
            "{output}"
        );
    }
    assert!(first.run(&["deploy", "-f", path]).await.ok().contains("shop-web is unchanged, generation 1"));
    let planned = first.run(&["plan", "-f", path, "-o", "json"]).await;
    assert_eq!(planned.code, Some(0), "nothing would change");

    // A component that is removed from the manifest is deleted, and services that call it return errors.
    std::fs::write(&file, application_manifest("")).unwrap();
    let planned = first.run(&["plan", "-f", path, "-o", "json"]).await;
    assert_eq!(planned.code, Some(1), "{}", planned.stderr);
    let planned: Value = serde_json::from_str(&planned.stdout).unwrap();
    assert_eq!(planned["deleted"][0], "shop-greeter");
    let output = first.run(&["deploy", "-f", path]).await.ok();
    assert!(output.contains("Deleted shop-greeter, which is no longer in the manifest"), "{output}");
    wait_for("the end of the greeter", secs(20), async || {
        let response = http_request(last.ingress(), "shop.mesh", "/Ada", "").await.ok()?;
        (response.status.is_server_error()).then_some(())
    })
    .await;
    assert_eq!(first.run(&["delete", "shop"]).await.ok(), "Deleted shop-web\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_parts_of_an_interrupted_deploy_still_roll_back_together() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let (node, file) = (&mesh.nodes[0], mesh.root.path().join("shop.yaml"));
    let deploy = async |version: u32, second: &str| {
        let (hello, second) = (
            component_path("hello-http"),
            second.replace("TRAP", component_path("trap-on-call").to_str().unwrap()),
        );
        let second = second.replace("HELLO", hello.to_str().unwrap());
        let parts = format!(
            "a: {{ component: {}, version: {version}.0.0 }}, b: {{ version: {version}.0.0, {second} }}",
            hello.display()
        );
        let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Application\nmetadata: { name: shop }";
        std::fs::write(&file, format!("{head}\nspec: {{ components: {{ {parts} }} }}\n")).unwrap();
        node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]).await
    };
    deploy(1, "component: HELLO").await.ok();
    // The second part is refused, because its route is taken.
    node.deploy(&crate::support::manifest("other", "hello-http", "route: { host: shop.mesh }")).await;
    let failing = "component: TRAP, health: /, route: { host: shop.mesh }";
    assert!(deploy(2, failing).await.stdout.contains("Deployed shop-a, generation 2"));
    node.run(&["delete", "other"]).await.ok();
    deploy(2, failing).await.failed();
    wait_for("the rollback of the first part", secs(60), async || {
        node.run(&["get", "shop-a"]).await.ok().contains("rolled back to 1").then_some(())
    })
    .await;
}
