//! Runs nodes on the hosts of an [`Internet`], using the README's commands.

use super::internet::Internet;
use crate::support::{Node, ORBWEAVE, component_path, manifest, secs, wait_for};
use orbweave_node::api::types::{InstanceView, Phase, Status};
use serde_json::Value;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Timeout that ends a hung test. It is not a performance target.
pub const DEADLINE: Duration = secs(60);

/// A set of nodes. Each runs on the host with the same name, and has the label `at=NAME`.
pub struct Fleet {
    // Dropped in this order: the nodes' processes, then their networks and directories.
    nodes: Vec<Node>,
    pub internet: Internet,
    pub root: TempDir,
}

impl Fleet {
    /// Creates the mesh on its first node.
    pub async fn init(internet: Internet, name: &str, flags: &[&str]) -> Self {
        let mut fleet = Self { nodes: Vec::new(), internet, root: tempfile::tempdir().unwrap() };
        let node = Node::new(fleet.root.path(), name, &[]);
        node.run(&["init", "fleet", "--name", name]).await.ok();
        fleet.start(node, &[&["up"], flags].concat(), &[]).await;
        fleet
    }

    /// Starts a node that joins with a new ticket from the first node.
    pub async fn join(&mut self, name: &str, flags: &[&str]) {
        self.join_with(name, flags, &[]).await;
    }

    pub async fn join_with(&mut self, name: &str, flags: &[&str], environment: &[(&str, &str)]) {
        let ticket = self.nodes[0].run(&["ticket", "create"]).await.ok();
        let node = Node::new(self.root.path(), name, &[]);
        self.start(node, &[&["join", ticket.trim(), "--name", name], flags].concat(), environment).await;
    }

    /// Runs a node with these arguments, in a new or an existing directory.
    pub async fn start(&mut self, mut node: Node, args: &[&str], environment: &[(&str, &str)]) {
        let mut command = self.internet.command(&node.name, ORBWEAVE);
        command.arg("--dir").arg(node.dir.path()).args(args).arg(format!("--label=at={}", node.name));
        command.envs(environment.iter().copied());
        node.spawn_command(command);
        node.wait_until_ready().await;
        self.nodes.push(node);
    }

    pub fn node(&self, name: &str) -> &Node {
        self.nodes.iter().find(|node| node.name == name).unwrap()
    }

    pub fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    pub fn kill(&mut self, name: &str) {
        self.nodes.retain(|node| node.name != name);
    }

    /// Stops a node with `down`, and restarts it with its saved flags.
    pub async fn restart(&mut self, name: &str) {
        self.node(name).run(&["down"]).await.ok();
        let mut command = self.internet.command(name, ORBWEAVE);
        let node = self.nodes.iter_mut().find(|node| node.name == name).unwrap();
        command.arg("--dir").arg(node.dir.path()).arg("up");
        node.kill();
        node.spawn_command(command);
        node.wait_until_ready().await;
    }

    pub async fn wait_until_all_alive(&self) {
        for node in &self.nodes {
            wait_for(&format!("{} sees all nodes", node.name), DEADLINE, async || {
                (node.get::<Status>("/v1/status").await.members.alive as usize == self.nodes.len())
                    .then_some(())
            })
            .await;
        }
    }

    /// Deploys a service at `NAME.mesh`.
    pub async fn deploy(&self, name: &str, guest: &str, spec: &str) {
        self.nodes[0].deploy(&manifest(name, guest, &format!("{spec}\nroute:\n  host: {name}.mesh"))).await;
    }

    /// Deploys the service `on-NODE`, which runs only on `node`.
    pub async fn deploy_on(&self, node: &str) {
        self.deploy(&format!("on-{node}"), "hello-http", &format!("placement:\n  requires: [at={node}]"))
            .await;
    }

    /// Retries a request to a node's ingress until it succeeds, and returns the body.
    pub async fn request(&self, node: &str, service: &str) -> String {
        wait_for(&format!("{service} responds at {node}"), DEADLINE, async || {
            let mut curl = tokio::process::Command::from(self.internet.command(node, "curl"));
            curl.args(["-sf", "-m", "1", "-H", &format!("Host: {service}.mesh"), "127.0.0.1:8080"]);
            let output = curl.output().await.unwrap();
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        })
        .await
    }

    /// Runs a job with 2 MB of input on a node, and checks its result.
    pub async fn run_job_on(&self, node: &str) {
        let (input, program) = (self.root.path().join("input"), component_path("hash-input"));
        std::fs::write(&input, node.repeat(2_000_000 / node.len())).unwrap();
        let sum = std::process::Command::new("sha256sum").arg(&input).output().unwrap().stdout;
        let (program, input, at) = (program.to_str().unwrap(), input.to_str().unwrap(), format!("at={node}"));
        let args = ["job", "run", program, "--input", input, "--requires", &at, "--deadline", "60s"];
        let output = self.nodes[0].run(&args).await.ok();
        assert!(output.contains(&*String::from_utf8_lossy(&sum[..64])), "{node}: {output}");
    }

    /// Returns the node name of each running replica of `service`, as each node reports its own.
    pub async fn replica_nodes(&self, service: &str) -> Vec<String> {
        let mut running = Vec::new();
        for node in &self.nodes {
            let id = node.get::<Status>("/v1/status").await.node;
            let instances: Vec<InstanceView> = node.get("/v1/instances").await;
            let own = instances.iter().filter(|i| i.workload.as_str() == service && i.node == Some(id));
            running.extend(own.filter(|i| i.phase == Phase::Running).map(|_| node.name.clone()));
        }
        running
    }

    /// Returns the path from one node to another as `orbweave nodes` shows it: `direct`, `tcp`, `via NAME` or
    /// `none`.
    pub async fn path(&self, from: &str, to: &str) -> String {
        let paths: Value = self.node(from).get("/v1/paths").await;
        let link = paths["peers"].as_array().unwrap().iter().find(|link| link["name"] == to);
        match link.map(|link| (link["kind"].as_str().unwrap(), link["viaName"].as_str())) {
            Some((_, Some(relay))) => format!("via {relay}"),
            Some((path, None)) => path.to_owned(),
            None => "none".to_owned(),
        }
    }

    /// Waits until the path between two nodes starts with `expected`, and returns the path.
    pub async fn wait_for_path(&self, from: &str, to: &str, expected: &str) -> String {
        let description = format!("the path from {from} to {to} is {expected}");
        wait_for(&description, DEADLINE, async || {
            Some(self.path(from, to).await).filter(|path| path.starts_with(expected))
        })
        .await
    }
}

/// Awaits `work` and prints how long it took. Use `--nocapture` to see the output.
pub async fn timed<T>(description: &str, work: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let result = work.await;
    println!("{description}: {:.1} s", started.elapsed().as_secs_f64());
    result
}
