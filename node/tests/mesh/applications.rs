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
