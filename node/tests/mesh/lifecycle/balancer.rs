//! Restarts and upgrades nodes behind HAProxy, following `docs/operate/SERVICE.md`. No request may fail.

use super::readiness;
use crate::support::{
    CHANGE_TIMEOUT, HaProxy, Mesh, ORBWEAVE, READY_PATH, acquire_all_permits, http_request, manifest,
    released_program, wait_for,
};
use orbweave_requires::requires;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const REPLICAS: usize = 3;
/// Pause between two requests of a client, which leaves CPU time for the nodes to start.
const REQUEST_PAUSE: Duration = Duration::from_millis(5);

/// Clients that send GET and POST requests. The route is not idempotent, so the ingress hides no failure.
struct Clients {
    stop: CancellationToken,
    tasks: JoinSet<(usize, Vec<String>)>,
}

impl Clients {
    fn start(address: SocketAddr) -> Self {
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        for body in ["", "", "a body", "a body"] {
            let stop = stop.clone();
            tasks.spawn(async move {
                let (mut successes, mut failures) = (0, Vec::new());
                while !stop.is_cancelled() {
                    match http_request(address, "hello.mesh", "/", body).await {
                        Ok(response) if response.status == 200 => successes += 1,
                        failure => failures.push(format!("{failure:?}")),
                    }
                    tokio::time::sleep(REQUEST_PAUSE).await;
                }
                (successes, failures)
            });
        }
        Self { stop, tasks }
    }

    async fn assert_no_request_failed(self) {
        self.stop.cancel();
        let (successes, failures): (Vec<_>, Vec<_>) = self.tasks.join_all().await.into_iter().unzip();
        let (successes, failures) = (successes.iter().sum::<usize>(), failures.concat());
        eprintln!("{successes} requests succeeded");
        assert!(
            failures.is_empty(),
            "{} requests failed: {:#?}",
            failures.len(),
            &failures[..failures.len().min(5)]
        );
    }
}

async fn deploy_and_start_clients(mesh: &Mesh, balancer: &HaProxy) -> Clients {
    let spec = format!("replicas: {REPLICAS}\nroute: {{ host: hello.mesh }}\n");
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", &spec)).await;
    for node in &mesh.nodes {
        node.wait_for_response("hello.mesh", CHANGE_TIMEOUT).await;
        balancer.wait_for_statistic(&node.name, "status", "UP").await;
    }
    Clients::start(balancer.address)
}

/// Waits until every node sees all members and all replicas.
async fn wait_until_settled(mesh: &Mesh) {
    mesh.wait_until_connected(CHANGE_TIMEOUT).await;
    mesh.wait_for_replicas("hello", REPLICAS, &mesh.ids().await, CHANGE_TIMEOUT).await;
}

#[requires("haproxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_behind_haproxy_fails_no_request() {
    let _permit = acquire_all_permits().await;
    let flags: &[&str] = &["--shutdown-delay=5s"];
    let mut mesh = Mesh::start(&[("a", flags), ("b", flags), ("c", flags)]).await;
    let balancer = HaProxy::start(&mesh.nodes, Some(READY_PATH));
    let clients = deploy_and_start_clients(&mesh, &balancer).await;
    for index in 0..mesh.nodes.len() {
        wait_until_settled(&mesh).await;
        let node = &mut mesh.nodes[index];
        if index == 1 {
            node.run(&["down"]).await.ok();
        } else {
            node.signal(Signal::TERM);
        }
        assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
        node.spawn(&["start"]);
        balancer.wait_for_responses(&node.name, 20).await;
    }
    clients.assert_no_request_failed().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_rolling_upgrade_from_the_released_414e7c5_behind_haproxy_fails_no_request() {
    check_rolling_upgrade("414e7c5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn a_rolling_upgrade_from_the_released_fb974a9_behind_haproxy_fails_no_request() {
    check_rolling_upgrade("fb974a9").await;
}

/// Drains each node in HAProxy, because 414e7c5 has no readiness endpoint.
async fn check_rolling_upgrade(release: &str) {
    let _permit = acquire_all_permits().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[])]);
    for node in &mut mesh.nodes {
        node.program = released_program(release);
    }
    mesh.init_and_join().await;
    let balancer = HaProxy::start(&mesh.nodes, None);
    let clients = deploy_and_start_clients(&mesh, &balancer).await;
    // The old processes keep running, but all commands use the new program.
    for node in &mut mesh.nodes {
        node.program = ORBWEAVE.into();
    }
    for index in 0..mesh.nodes.len() {
        wait_until_settled(&mesh).await;
        let name = mesh.nodes[index].name.clone();
        mesh.nodes[0].run(&["drain", &name, "--keep-data", "--wait"]).await.ok();
        balancer.set_state(&name, "drain").await;
        balancer.wait_for_statistic(&name, "scur", "0").await;
        let node = &mut mesh.nodes[index];
        node.run(&["down"]).await.ok();
        assert_eq!(node.wait_for_exit(CHANGE_TIMEOUT).await, Some(0));
        node.spawn(&["start"]);
        node.wait_until_ready().await;
        mesh.nodes[0].run(&["uncordon", &name]).await.ok();
        let node = &mesh.nodes[index];
        wait_for("the node is ready", CHANGE_TIMEOUT, async || (readiness(node).await? == 200).then_some(()))
            .await;
        balancer.set_state(&name, "ready").await;
        balancer.wait_for_responses(&name, 20).await;
    }
    clients.assert_no_request_failed().await;
}
