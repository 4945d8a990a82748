//! A test mesh of three in-process nodes on loopback, with a workload that has a container but no running
//! replicas.

use super::ports;
use crate::clock::wall_now;
use crate::driver::{self, NodeHandle, UpOptions};
use crate::inbox::Message;
use orbweave_core::exclusive::Exclusive;
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_data::{MeshContainer, Place};
use orbweave_dir::{KeyFile, StateDir};
use orbweave_ingress::proxies::TrustedProxies;
use orbweave_model::uses::{ContainerUse, Uses};
use orbweave_model::{Hash, Hlc, Labels, MeshId, NodeId, Resources, Wall, WorkloadName};
use orbweave_net::PeerAddress;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Certificate, Genesis, Grant, ReleaseStatement, Roles, SecretKey, Strict};
use orbweave_wasm::Container;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const HOUR: Duration = Duration::from_secs(3_600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The workload's call timeout, which determines how long replaced objects are retained.
pub const CALL_TIME: Duration = Duration::from_secs(1);

pub struct Mesh {
    pub nodes: Vec<NodeHandle>,
    dirs: Vec<tempfile::TempDir>,
    id: MeshId,
    /// A key that has all roles.
    key: SecretKey,
    since: Wall,
    generation: u64,
}

/// Polls until the closure returns `Some`, and returns the value. Panics on timeout.
pub async fn wait_until<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub fn workload() -> WorkloadName {
    "shop".parse().unwrap()
}

impl Mesh {
    /// Starts a mesh in which all nodes store the container `images`, with a size limit of `bytes_max`.
    pub async fn start(bytes_max: u64) -> Self {
        let (key, now) = (SecretKey::from_bytes([7; 32]), wall_now());
        let genesis = Genesis {
            name: "test".into(),
            roots: vec![key.public()],
            threshold: 1,
            grants: vec![Grant { key: key.public(), roles: Roles::ADMIT | Roles::PUBLISH | Roles::OPERATE }],
            partition_max_ms: HOUR.as_millis() as u64,
            created: now,
            salt: [1; 16],
        };
        let document = genesis.sign(&[&key]);
        let (id, genesis) = Genesis::verify(&document, None, &Strict).unwrap();
        let authority = Authority::new(id, genesis);
        let mut mesh = Self { nodes: Vec::new(), dirs: Vec::new(), id, key, since: now, generation: 0 };
        let mut peers: Vec<PeerAddress> = Vec::new();
        for name in ["n1", "n2", "n3"] {
            let temp = tempfile::tempdir().unwrap();
            let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
            dir.create().unwrap();
            let node = dir.create_key(KeyFile::Node).unwrap().node_id();
            let draft = Certificate::draft(&authority, node, name, mesh.key.public(), now, None, 1).unwrap();
            dir.write(&dir.certificate(), &draft.issue(&mesh.key)).unwrap();
            dir.write(&dir.genesis(), &document).unwrap();
            let (listen, port) = (IpAddr::V4(Ipv4Addr::LOCALHOST), ports::allocate_four());
            let options = UpOptions {
                labels: Labels::default(),
                zone: "default".into(),
                listen,
                port,
                peers: peers.clone(),
                mdns: false,
                gossip: false,
                capacity: Resources::default(),
                denies: Vec::new(),
                plan: None,
                admin: None,
                certificate: None,
                proxies: TrustedProxies::default(),
            };
            let (ready, is_ready) = oneshot::channel();
            tokio::spawn(driver::run(dir, options, ready));
            mesh.nodes.push(is_ready.await.expect("the node is up"));
            mesh.dirs.push(temp);
            peers.push(PeerAddress { node, addresses: vec![SocketAddr::new(listen, port + 1)] });
        }
        mesh.submit_spec(Some(bytes_max)).await;
        for node in &mesh.nodes {
            wait_until("the node keeps the container", async || {
                let report = node.ask(|node| node.container(&workload(), "images")).await.flatten()?;
                report.is_kept_here.then_some(())
            })
            .await;
        }
        mesh
    }

    /// Sets the container's size limit. `None` deletes the workload and all its data.
    pub async fn submit_spec(&mut self, bytes_max: Option<u64>) {
        self.generation += 1;
        let now = wall_now();
        let release = ReleaseStatement {
            name: "shop".into(),
            version: "1.0.0".into(),
            blake3: Hash([1; 32]),
            sha256: [1; 32],
            size: 1,
            imports: Vec::new(),
            exports: Vec::new(),
            publisher: self.key.public(),
            not_before: now - HOUR,
            expires: now + HOUR,
            sequence: 1,
            mesh: None,
        };
        let spec = match bytes_max {
            Some(_) => WorkloadSpec {
                deleted: false,
                release: release.sign(&self.key),
                replicas: 1,
                requires: "role=nobody".parse().unwrap(),
                call_time_ms: CALL_TIME.as_millis() as u64,
                concurrency: 1,
                ..WorkloadSpec::deletion(self.generation)
            },
            None => WorkloadSpec::deletion(self.generation),
        };
        let voters: Vec<NodeId> = self.nodes.iter().map(NodeHandle::id).collect();
        let voters = Exclusive { voters, lease_ms: 10_000, next: None };
        let mut options = WorkloadOptions::default();
        options.stores = Some(StoreVoters { voters, since: self.since });
        options.drops_stores = bytes_max.is_none().then_some(true);
        if bytes_max.is_some() {
            let (mut uses, mut images) = (Uses::default(), ContainerUse::default());
            images.mesh = bytes_max;
            uses.containers.insert("images".into(), images);
            options.uses = Some(uses);
        }
        let (hlc, body) = (Hlc { wall: now, count: 0 }, spec.encode_with(&options));
        let record = Record::sign(&self.key, self.id, RecordKind::WORKLOAD, "shop", hlc, body);
        // Submit directly, because the admin API would refuse a workload whose component does not exist.
        let submitted = wait_until("the node has synchronised with a peer", async || {
            let (reply, result) = oneshot::channel();
            let bytes = record.clone();
            let input = Box::new(|id| orbweave_core::interface::Input::Submit { id, bytes });
            assert!(self.nodes[0].inbox().send(Message::Command(input, reply)).await.is_ok());
            Some(result.await.unwrap())
                .filter(|result| !result.as_ref().is_err_and(|e| e.contains("just started")))
        });
        submitted.await.unwrap();
    }

    /// Returns the container as guests on node `i` access it.
    pub fn container(&self, i: usize) -> Arc<dyn Container> {
        Arc::new(MeshContainer::new(&self.nodes[i].0.store_driver, workload(), "images".to_owned()))
    }

    pub fn place(&self) -> Place {
        Place { workload: workload(), container: "images".to_owned(), since: self.since }
    }

    /// Returns the container's files on node `i`.
    pub fn files(&self, i: usize) -> Vec<std::path::PathBuf> {
        let dir = self.dirs[i].path().join(format!("state/objects/shop/images@{}", self.since.0));
        let files = std::fs::read_dir(dir).into_iter().flatten();
        files.map(|file| file.unwrap().path()).collect()
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            let _ = node.inbox().send(Message::Stop).await;
        }
        for node in &self.nodes {
            node.stopped().await;
        }
    }
}
