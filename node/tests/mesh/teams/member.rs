//! A member that passes records to a node without checking them, as a modified or partitioned node could.

use crate::support::{Mesh, Node, now_ms, secs, wait_for};
use orbweave_model::{MeshId, NodeId, Wall};
use orbweave_net::{BoxFuture, Gate, Net, NetConfig, NetEvent, PeerAddress};
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::handshake::Hello;
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::KeyFile;
use orbweave_trust::{Certificate, SecretKey};
use std::sync::Arc;
use tokio::sync::mpsc::Receiver;

pub struct Member {
    pub mesh: MeshId,
    pub key: SecretKey,
    pub certificate: Vec<u8>,
    pub net: Net,
    pub peer: NodeId,
}

struct Greeting(Vec<u8>);

impl Gate for Greeting {
    fn hello(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn admit(&self, _: NodeId, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn join(&self, _: NodeId, _: &[u8]) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async { Err(String::new()) })
    }

    fn may_get(&self, _: NodeId, _: orbweave_model::Hash) -> bool {
        false
    }
}

impl Member {
    /// Links to the founder.
    pub async fn start(of: &Mesh) -> Self {
        let (member, mut events) = Self::start_with_events(of).await;
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        member
    }

    /// Like [`Self::start`], but leaves what the founder sends to the caller.
    pub async fn start_with_events(of: &Mesh) -> (Self, Receiver<NetEvent>) {
        let Status { mesh, node: peer, ports, .. } = of.nodes[0].get("/v1/status").await;
        let (key, admission) =
            (SecretKey::from_bytes([77; 32]), of.nodes[0].dir.read_key(KeyFile::Admission).unwrap());
        let (now, node, name, issuer) =
            (Wall(now_ms()), key.node_id(), "modified".to_owned(), admission.public());
        let (not_before, expires) = (now - secs(60), now + secs(86_400));
        let certificate =
            Certificate { mesh, node, name, issuer, not_before, expires, serial: 1 }.issue(&admission);
        let config = NetConfig {
            secret: key.clone(),
            mesh,
            zone: "default".to_owned(),
            listen: "127.0.0.1:0".parse().unwrap(),
            mdns: false,
            gossip: false,
            blob_dir: of.root.path().join("modified"),
            gate: Arc::new(Greeting(
                Hello { protocol: 1, mesh, certificate: certificate.clone(), now: None }.encode(),
            )),
        };
        let (net, events) = Net::start(config).await.unwrap();
        net.dial(PeerAddress { node: peer, addresses: vec![ports.mesh] });
        wait_for("a link", secs(30), async || net.is_up(peer).then_some(())).await;
        (Self { mesh, key, certificate, net, peer }, events)
    }

    pub fn send(&self, record: &[u8]) {
        assert!(
            self.net
                .send_datagram(self.peer, orbweave_core::message::Datagram::Record(record).encode().into())
        );
    }

    /// Sends a record, and returns the reason for which the founder refuses it.
    pub async fn refusal(&self, founder: &Node, record: &[u8]) -> String {
        let refusals = async || {
            founder.events().await.into_iter().filter(|event| event.kind == NodeEventKind::RecordRefused)
        };
        let before = refusals().await.count();
        self.send(record);
        wait_for("a refusal", secs(30), async || refusals().await.nth(before)?.cause).await
    }
}
