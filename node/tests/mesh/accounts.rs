//! Tests the example account service, in which each transfer atomically changes two keys.

use crate::support::{Mesh, Node, SeededRng, acquire_permit, http_request, http_with_method, secs, wait_for};
use futures::future::join_all;
use orbweave_node::api::types::ZoneView;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const TIMEOUT: Duration = secs(60);
const ACCOUNTS: u64 = 4;
const OPENING_BALANCE: u64 = 1_000;
const CLIENTS: u64 = 3;
/// Number of transfers per client.
const TRANSFERS: u64 = 15;
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/accounts");

/// Retries a request on each node in turn until it succeeds (`true`) or is rejected (`false`).
async fn put(nodes: &[SocketAddr], path: &str) -> bool {
    let mut attempts = 0;
    wait_for(path, TIMEOUT, async || {
        attempts += 1;
        let node = nodes[attempts % nodes.len()];
        let response = http_with_method(node, "accounts.mesh", "PUT", path).await.ok()?;
        matches!(response.status.as_u16(), 200 | 409).then_some(response.status == 200)
    })
    .await
}

/// Runs one client's transfers, and returns the source, target and amount of each acknowledged one.
async fn run_transfers(nodes: &[SocketAddr], client: u64, completed: &AtomicU64) -> Vec<(u64, u64, u64)> {
    let (mut rng, mut done) = (SeededRng(client), Vec::new());
    for n in 0..TRANSFERS {
        let from = rng.below(ACCOUNTS);
        let to = (from + 1 + rng.below(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = 1 + rng.below(OPENING_BALANCE / 4);
        if put(nodes, &format!("/transfers/{client}-{n}?from={from}&to={to}&amount={amount}")).await {
            done.push((from, to, amount));
        }
        completed.fetch_add(1, Relaxed);
    }
    done
}

/// Starts one node in each of three zones, with the example's WAN links.
async fn start_three_zones() -> Mesh {
    let links = format!("--links={EXAMPLE}/links.toml");
    let mut mesh = Mesh::prepare(&[
        ("a1", &["--zone=a", &links]),
        ("b1", &["--zone=b", &links]),
        ("c1", &["--zone=c", &links]),
    ]);
    mesh.init().await;
    mesh.join(1).await;
    mesh.join(2).await;
    for node in &mesh.nodes {
        wait_for("three zones with leaders", TIMEOUT, async || {
            let zones: Vec<ZoneView> = node.get("/v1/zones").await;
            (zones.iter().filter(|zone| !zone.leaders.is_empty() && zone.members == 1).count() == 3)
                .then_some(())
        })
        .await;
    }
    mesh
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_transfer_is_lost_when_a_zone_fails() {
    let _permit = acquire_permit().await;
    let mut mesh = start_three_zones().await;
    mesh.nodes[0].run(&["deploy", "-f", &format!("{EXAMPLE}/accounts.yaml"), "--wait"]).await.ok();
    let nodes: Vec<SocketAddr> = mesh.nodes.iter().map(Node::ingress).collect();
    for account in 0..ACCOUNTS {
        put(&nodes, &format!("/accounts/{account}?balance={OPENING_BALANCE}")).await;
    }

    let completed = AtomicU64::new(0);
    let clients = join_all((0..CLIENTS).map(|client| run_transfers(&nodes, client, &completed)));
    let kill = async {
        wait_for("a third of the transfers", TIMEOUT, async || {
            (completed.load(Relaxed) >= CLIENTS * TRANSFERS / 3).then_some(())
        })
        .await;
        // Kill the zone in which the service was deployed.
        mesh.nodes[0].kill();
    };
    let (done, ()) = tokio::join!(clients, kill);
    let mut expected = [OPENING_BALANCE as i64; ACCOUNTS as usize];
    for (from, to, amount) in done.into_iter().flatten() {
        expected[from as usize] -= amount as i64;
        expected[to as usize] += amount as i64;
    }
    let listed: Value = wait_for("all accounts", TIMEOUT, async || {
        let response = http_request(nodes[1], "accounts.mesh", "/accounts", "").await.ok()?;
        (response.status == 200).then(|| serde_json::from_slice(&response.body).unwrap())
    })
    .await;
    let accounts = listed["accounts"].as_array().unwrap().iter();
    let balances: Vec<i64> = accounts.map(|account| account["balance"].as_i64().unwrap()).collect();
    assert_eq!(balances, expected, "{listed}");
}
