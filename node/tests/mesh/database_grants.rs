//! Tests how `uses.sqlite` and `uses.postgres` are converted, planned, deployed and shown. No statement runs.

use crate::conversion::{assert_contains, convert};
use crate::support::{Mesh, acquire_permit};
use std::fs;

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-sql.wasm");

const POLICY: &str = r#"
package databases
deny contains "seen" if {
    input.uses.tcp == ["db.example:5432"]
    input.uses.sqlite.own == "mesh:"
    input.uses.postgres.shop == "postgres://db.example/shop"
    input.uses.keyvalue == {}
}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn databases_get_stores_of_their_own_and_are_visible_to_plans_and_policies() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, dir) = (&mesh.nodes[0], tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| {
        fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).to_str().unwrap().to_owned()
    };
    let manifest = |uses: &str| {
        let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: shop }";
        write(
            "shop.yaml",
            &format!("{head}\nspec: {{ component: {GUEST}, version: '1', uses: {{ {uses} }} }}"),
        )
    };
    let refusal = node.run(&["deploy", "-f", &manifest("")]).await.failed();
    assert_contains(
        &refusal,
        &["sqlite: { default: mesh }", "names no PostgreSQL database", "stubUnknownImports"],
    );

    write("01.sql", "CREATE TABLE a (b);");
    let file = manifest(
        "sqlite: { own: { mesh: 8Mi, migrations: . }, orders: { shared: orders, mesh: 16Mi } }, \
         postgres: { shop: { url: 'postgres://db.example/shop' } }",
    );
    let plan = node.run(&["plan", "-f", &file, "-o", "json"]).await.stdout;
    assert_contains(&plan, &["spec.uses.sqlite.own", "spec.uses.postgres.shop", "shared:orders sqlite"]);
    let deployed = node.run(&["deploy", "-f", &file, "--wait", "--timeout", "10m"]).await.ok();
    assert_contains(&deployed, &["may use sqlite orders, own; postgres shop"]);
    let described = node.run(&["describe", "shop"]).await.ok();
    assert_contains(&described, &["sqlite own: mesh 8", "postgres shop: postgres://db.example/shop"]);
    let stores = node.run(&["store", "ls"]).await.ok();
    assert_contains(&stores, &["sqlite:own", "sqlite:default"]);
    assert!(!described.contains("keyvalue sqlite:") && !stores.contains("postgres"), "{described}{stores}");
    let denied = node.run(&["call", "shop", "postgres", r#"4, "other", "SELECT 1""#]).await.ok();
    assert_contains(&denied, &["denied: no entry of `uses.postgres`"]);

    let policy = write("policy.rego", POLICY);
    let judged = node.run(&["policy", "set", "databases", "-f", &policy]).await.failed();
    assert_contains(&judged, &["the policy was not published, because these workloads"]);
    let moved = node.run(&["provider", "set", "shop", "keyvalue.sqlite:own=memory"]).await.failed();
    assert_contains(&moved, &["has no keyvalue.sqlite:own"]);

    // A migration is part of the release.
    assert_contains(&node.run(&["deploy", "-f", &file]).await.ok(), &["unchanged"]);
    write("02.sql", "CREATE TABLE c (d);");
    assert_contains(&node.run(&["deploy", "-f", &file]).await.ok(), &["generation 2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_platform_has_its_databases_converted_without_their_passwords() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let (node, dir) = (&mesh.nodes[0], tempfile::tempdir().unwrap());
    fs::copy(GUEST, dir.path().join("sql.wasm")).unwrap();
    let spin = r#"
spin_manifest_version = 2
application = { name = "shop" }
trigger.http = [{ route = { private = true }, component = "one" }, { route = { private = true }, component = "two" }]

[component.one]
source = "sql.wasm"
sqlite_databases = ["default"]
allowed_outbound_hosts = ["postgres://db.example"]
environment = { DB_URL = "host=db.example user=me dbname=orders" }

[component.two]
source = "sql.wasm"
sqlite_databases = ["default"]
allowed_outbound_hosts = ["postgres://*:*"]
"#;
    let (manifest, differences) = convert(node, &dir.path().join("spin.toml"), spin, &[]).await;
    assert_contains(&manifest, &["sqlite:", "shared: shop-default", "postgres://db.example:5432/orders"]);
    assert_contains(&differences, &["which the component seems to open", "names no database: for each one"]);

    let wadm = "
apiVersion: core.oam.dev/v1beta1
kind: Application
metadata: { name: shop }
spec:
  components:
    - name: api
      type: component
      properties: { image: 'file://sql.wasm' }
      traits:
        - type: link
          properties:
            namespace: wasmcloud
            package: postgres
            interfaces: [query]
            target:
              name: sqldb
              config:
                - name: default-postgres
                  properties: { POSTGRES_HOST: db.example, POSTGRES_DATABASE: orders, POSTGRES_PASSWORD: battery }
";
    let deployment = "
apiVersion: runtime.wasmcloud.dev/v1alpha1
kind: WorkloadDeployment
metadata: { name: shop }
spec:
  template:
    spec:
      hostInterfaces:
        - { namespace: wasmcloud, package: postgres, config: { url: 'postgres://me:battery@db.example/orders' } }
      components: [{ name: api, image: 'file://sql.wasm' }]
";
    for source in [wadm, deployment] {
        let (manifest, differences) = convert(node, &dir.path().join("source.yaml"), source, &[]).await;
        assert_contains(&manifest, &["postgres://db.example:5432/orders", "secret: shop-postgres"]);
        assert_contains(&differences, &["orbweave secret set shop-postgres"]);
        assert!(!(manifest + &differences).contains("battery"));
    }
}
