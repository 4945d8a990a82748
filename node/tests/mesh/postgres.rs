//! Tests a component on a real node with a real PostgreSQL server.

#[path = "../../postgres/tests/server/process.rs"]
#[allow(dead_code, reason = "the crate's own tests use the rest")]
mod process;

use crate::conversion::assert_contains;
use crate::support::{Mesh, Node, acquire_permit, secs, wait_for};
use orbweave_requires::requires;
use process::Postgres;

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-sql.wasm");
pub const LOOPBACK: &str = "--allow-network=127.0.0.1/32";

/// Starts a server with the database `shop`, and gives the node its login as the secret `login`. Returns the
/// server, and the database's entry in `uses.postgres`.
pub async fn start_server(node: &Node) -> (Postgres, String) {
    let server = Postgres::start();
    let mut psql = server.command("psql", &format!("-h 127.0.0.1 -p {} -U admin postgres", server.port));
    psql.args(["-c", "CREATE USER clerk PASSWORD 'battery'", "-c", "CREATE DATABASE shop OWNER clerk"]);
    assert!(psql.output().unwrap().status.success());
    node.set_secret("login", "clerk:battery").await;
    let url = format!("postgres://127.0.0.1:{}/shop?sslmode=disable", server.port);
    (server, format!("{{ url: '{url}', secret: login }}"))
}

#[requires("pg_ctlcluster")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_logs_in_with_a_secret_and_an_outage_shows_in_doctor_until_the_server_returns() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[LOOPBACK])]).await;
    let node = &mesh.nodes[0];
    let (server, entry) = start_server(node).await;
    let file = mesh.root.path().join("shop.yaml");
    let spec = format!(
        "component: {GUEST}, version: '1', stubUnknownImports: true, uses: {{ postgres: {{ default: {entry} }} }}"
    );
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: shop }";
    std::fs::write(&file, format!("{head}\nspec: {{ {spec} }}\n")).unwrap();
    node.run(&["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout=10m"]).await.ok();
    let call =
        async |function: &str, arguments: &str| node.run(&["call", "shop", function, arguments]).await.ok();

    // `prepare` runs the statement with the parameter 3, and prints the number of changed rows.
    call("prepare", r#""CREATE TABLE orders (id int PRIMARY KEY, clerk text DEFAULT current_user)""#).await;
    let insert = r#""INSERT INTO orders VALUES ($1)""#;
    assert_contains(&call("prepare", insert).await, &["Ok(Ok(1))"]);
    assert_contains(&call("prepare", insert).await, &["23505"]);
    // The guest repeats this query with its first row as the parameters.
    let echo = r#""SELECT FROM orders WHERE id = 3 AND clerk = 'clerk'""#;
    assert_contains(&call("wasmcloud", echo).await, &["Ok([[]])"]);
    // The server quotes the value that it cannot convert, and Spin's error has its fields.
    let read = r#"4, "default", "SELECT clerk::int, $1::jsonb, $2::int4range, $3::text[] FROM orders""#;
    let row = [r#"code: \"22P02\""#, "clerk"];
    assert_contains(&call("postgres", read).await, &row);

    server.stop();
    assert_contains(&call("postgres", read).await, &["ConnectionFailed", "unavailable:"]);
    let doctor = async || node.run(&["doctor", "-o", "json"]).await.stdout;
    let is_failing = |report: &String| report.contains("provider-failing");
    let report = wait_for("the outage", secs(30), async || Some(doctor().await).filter(is_failing)).await;
    assert_contains(&report, &["postgres.default", "refused"]);
    assert!(!report.contains("battery"), "{report}");

    server.launch();
    wait_for("the recovery", secs(60), async || (!is_failing(&doctor().await)).then_some(())).await;
    assert_contains(&call("postgres", read).await, &row);

    node.set_secret("login", "clerk:wrong").await;
    let is_refused = async || call("postgres", read).await.contains("28P01").then_some(());
    wait_for("the new login", secs(30), is_refused).await;
}
