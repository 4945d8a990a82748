//! Adds, replaces and removes the machines of a mesh, using the same commands as an operator.

use super::{CommandOutput, Mesh, Node, secs, wait_for};
use orbweave_node::api::types::{NodeState, NodeView};
use serde_json::Value;
use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

/// Timeout for a change to take effect. It is generous because tests share the machine.
pub const CHANGE_TIMEOUT: Duration = secs(120);
const KEYS: [&str; 4] = ["operator.key", "publisher.key", "admission.key", "root.key"];

/// A mesh whose nodes are indexed by name. Every node has all keys, so any node can be removed.
pub struct Fleet {
    pub mesh: Mesh,
}

impl Fleet {
    /// Creates a mesh with one node.
    pub async fn create(name: &str, flags: &[&str]) -> Self {
        Self { mesh: Mesh::start(&[(name, flags)]).await }
    }

    /// Returns the running nodes.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.mesh.nodes.iter().filter(|node| node.pid() != 0)
    }

    /// Returns the running node that joined first.
    pub fn any(&self) -> &Node {
        self.running().next().unwrap()
    }

    /// Adds a node, and waits until it and the first running node see each other.
    pub async fn join(&mut self, name: &str, flags: &[&str]) {
        let issuer = self.any();
        let ticket = issuer.run(&["ticket", "create"]).await.ok();
        let mut node = Node::new(self.mesh.root.path(), name, flags);
        node.clock.clone_from(&issuer.clock);
        node.spawn(&["join", ticket.split_whitespace().last().unwrap(), "--name", name]);
        node.wait_until_ready().await;
        for key in KEYS {
            std::fs::copy(issuer.dir.path().join(key), node.dir.path().join(key)).unwrap();
        }
        self.mesh.nodes.push(node);
        self.wait_until_seen(name).await;
    }

    /// Waits until all running nodes see one another alive.
    pub async fn wait_until_connected(&self) {
        for observer in self.running() {
            wait_for(&format!("{} sees all nodes", observer.name), CHANGE_TIMEOUT, async || {
                let nodes: Vec<NodeView> = observer.get("/v1/nodes/everywhere").await;
                let is_alive =
                    |name: &str| nodes.iter().any(|n| n.name == name && n.state == NodeState::Alive);
                self.running().all(|node| is_alive(&node.name)).then_some(())
            })
            .await;
        }
    }

    /// Waits until the node `name` and the first other running node see each other alive.
    pub async fn wait_until_seen(&self, name: &str) {
        let other = self.running().find(|node| node.name != name).unwrap();
        for (observer, seen) in [(other, name), (&self[name], other.name.as_str())] {
            wait_for(&format!("{} sees {seen}", observer.name), CHANGE_TIMEOUT, async || {
                let nodes: Vec<NodeView> = observer.get("/v1/nodes/everywhere").await;
                nodes.iter().any(|node| node.name == seen && node.state == NodeState::Alive).then_some(())
            })
            .await;
        }
    }

    /// Runs `drain --wait` for the node `name`, from another node if one is running.
    pub async fn drain(&self, name: &str, flags: &[&str]) -> CommandOutput {
        let caller = self.running().find(|node| node.name != name).unwrap_or(&self[name]);
        caller.run(&[&["drain", name, "--wait", "--timeout", "2m"], flags].concat()).await
    }

    /// Stops a node cleanly.
    pub async fn down(&mut self, name: &str) {
        self[name].run(&["down"]).await.ok();
        self[name].kill();
    }

    /// Kills a node if it runs, and wipes its disk.
    pub fn destroy(&mut self, name: &str) {
        self[name].kill();
        std::fs::remove_dir_all(self[name].dir.path()).unwrap();
    }

    /// Returns the output of `voters -o json`.
    pub async fn voters(&self, workload: &str) -> Value {
        self.any().run(&["voters", workload, "-o", "json"]).await.json()
    }

    /// Waits until `workload` has three ready, running voters and no change is in progress. Returns their
    /// sorted names.
    pub async fn wait_for_three_copies(&self, workload: &str) -> Vec<String> {
        let started = Instant::now();
        loop {
            let voters = self.voters(workload).await;
            let all = voters["group"]["voters"].as_array().unwrap().iter();
            let mut names: Vec<String> =
                all.map(|voter| voter["name"].as_str().unwrap().to_owned()).collect();
            names.sort();
            let all_run = names.iter().all(|name| self.running().any(|node| node.name == *name));
            if voters["group"]["copies"] == 3 && voters["before"].is_null() && all_run {
                return names;
            }
            assert!(started.elapsed() < CHANGE_TIMEOUT, "{workload} lacks three copies: {voters}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Index<&str> for Fleet {
    type Output = Node;

    fn index(&self, name: &str) -> &Node {
        self.mesh.nodes.iter().find(|node| node.name == name).unwrap()
    }
}

impl IndexMut<&str> for Fleet {
    fn index_mut(&mut self, name: &str) -> &mut Node {
        self.mesh.nodes.iter_mut().find(|node| node.name == name).unwrap()
    }
}
