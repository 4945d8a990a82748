//! The account service of the examples: each transfer changes two keys, and is never left half done.

use crate::support::{Dice, Mesh, Node, secs, turn, until, web, web_method};
use futures::future::join_all;
use orbweave_node::api::types::ZoneView;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const PATIENCE: Duration = secs(60);
const ACCOUNTS: u64 = 4;
const OPENED_WITH: u64 = 1_000;
const CLIENTS: u64 = 3;
/// Of each client.
const TRANSFERS: u64 = 15;
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/accounts");

/// Repeats a request at one node after the other until it is done (true) or refused.
async fn put(nodes: &[SocketAddr], path: &str) -> bool {
    let mut attempts = 0;
    until(path, PATIENCE, async || {
        attempts += 1;
        let node = nodes[attempts % nodes.len()];
        let answer = web_method(node, "accounts.mesh", "PUT", path).await.ok()?;
        matches!(answer.status.as_u16(), 200 | 409).then_some(answer.status == 200)
    })
    .await
}

/// Returns the acknowledged transfers: source, target and amount.
async fn transfer(nodes: &[SocketAddr], client: u64, answered: &AtomicU64) -> Vec<(u64, u64, u64)> {
    let (mut dice, mut done) = (Dice(client), Vec::new());
    for n in 0..TRANSFERS {
        let from = dice.below(ACCOUNTS);
        let to = (from + 1 + dice.below(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = 1 + dice.below(OPENED_WITH / 4);
        if put(nodes, &format!("/transfers/{client}-{n}?from={from}&to={to}&amount={amount}")).await {
            done.push((from, to, amount));
        }
        answered.fetch_add(1, Relaxed);
    }
    done
}

/// One node in each of three zones, with the example's WAN links.
async fn three_zones() -> Mesh {
    let links = format!("--links={EXAMPLE}/links.toml");
    let mut mesh = Mesh::prepare(&[
        ("a1", &["--zone=a", &links]),
        ("b1", &["--zone=b", &links]),
        ("c1", &["--zone=c", &links]),
    ]);
    mesh.found().await;
    mesh.join(1).await;
    mesh.join(2).await;
    for node in &mesh.nodes {
        until("three zones with leaders", PATIENCE, async || {
            let zones: Vec<ZoneView> = node.get("/v1/zones").await;
            (zones.iter().filter(|zone| !zone.leaders.is_empty() && zone.members == 1).count() == 3)
                .then_some(())
        })
        .await;
    }
    mesh
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_transfer_is_lost_with_a_zone() {
    let _turn = turn().await;
    let mut mesh = three_zones().await;
    mesh.nodes[0].run(&["deploy", "-f", &format!("{EXAMPLE}/accounts.yaml"), "--wait"]).await.ok();
    let nodes: Vec<SocketAddr> = mesh.nodes.iter().map(Node::ingress).collect();
    for account in 0..ACCOUNTS {
        put(&nodes, &format!("/accounts/{account}?balance={OPENED_WITH}")).await;
    }

    let answered = AtomicU64::new(0);
    let clients = join_all((0..CLIENTS).map(|client| transfer(&nodes, client, &answered)));
    let kill = async {
        until("a third of the transfers", PATIENCE, async || {
            (answered.load(Relaxed) >= CLIENTS * TRANSFERS / 3).then_some(())
        })
        .await;
        // The zone where the service was deployed.
        mesh.nodes[0].kill();
    };
    let (done, ()) = tokio::join!(clients, kill);
    let mut expected = [OPENED_WITH as i64; ACCOUNTS as usize];
    for (from, to, amount) in done.into_iter().flatten() {
        expected[from as usize] -= amount as i64;
        expected[to as usize] += amount as i64;
    }
    let listed: Value = until("all accounts", PATIENCE, async || {
        let answer = web(nodes[1], "accounts.mesh", "/accounts", "").await.ok()?;
        (answer.status == 200).then(|| serde_json::from_slice(&answer.body).unwrap())
    })
    .await;
    let accounts = listed["accounts"].as_array().unwrap().iter();
    let balances: Vec<i64> = accounts.map(|account| account["balance"].as_i64().unwrap()).collect();
    assert_eq!(balances, expected, "{listed}");
}
