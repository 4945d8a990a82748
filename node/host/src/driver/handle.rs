//! What the rest of the program holds of a running node.

mod backend;
mod services;

use super::actor::{ActorInput, Inbox, wall_now};
use super::beyond::Beyond;
use super::gate::NodeGate;
use super::history::History;
use super::journal::Journal;
use super::network::Network;
use super::secrets::Keyring;
use super::view;
use crate::api::event::{Event, EventKind};
use crate::api::finding::Finding;
use crate::api::log::LogEntry;
use crate::api::types::{NodeSettings, Ports};
use arc_swap::{ArcSwap, ArcSwapOption};
use orbweave_core::{Node, event};
use orbweave_ingress::{RouteTable, Traffic, TrafficEvent};
use orbweave_model::{InstanceId, MeshId, NodeId, Wall, WorkloadName};
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use orbweave_store::{Driver, Files};
use orbweave_wasm::Service;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::{Mutex, oneshot, watch};

/// Events that a node remembers, and how much of what its guests wrote to their logs.
const EVENTS_KEPT: usize = 4_096;
const LOG_BYTES_KEPT: usize = 32 << 20;

/// What a handle is made of.
pub struct HandleParts {
    /// The node.
    pub id: NodeId,
    /// Its mesh.
    pub mesh: MeshId,
    /// What the founder called it.
    pub mesh_name: String,
    /// Where the node listens.
    pub ports: Ports,
    /// What else it was told.
    pub settings: NodeSettings,
    /// Its addresses at the start.
    pub advertised: Vec<SocketAddr>,
    /// The state of its own addresses and of its peers'.
    pub network: Network,
    /// Its network.
    pub net: Net,
    /// Where its inputs go.
    pub inbox: Inbox,
    /// Its gate.
    pub gate: Arc<NodeGate>,
    /// When the process started.
    pub started: Instant,
    /// Draws replicas.
    pub seed: u64,
    /// Its stores and containers.
    pub stores: Driver,
    /// Its secrets.
    pub keyring: Keyring,
    /// What its guests use.
    pub providers: NodeProviders,
}

/// A running node. Clones are the same node.
#[derive(Clone)]
pub struct NodeHandle(Arc<Inner>);

struct Inner {
    parts: HandleParts,
    traffic: OnceLock<Arc<Traffic>>,
    routes: ArcSwap<RouteTable>,
    route_version: watch::Sender<u64>,
    services: ArcSwap<BTreeMap<(WorkloadName, u32), (InstanceId, Service)>>,
    next_service: AtomicU64,
    clock_offset_ms: AtomicI64,
    told_offset_ms: AtomicI64,
    disk_refusal: ArcSwapOption<String>,
    links_refusal: ArcSwapOption<String>,
    events: History<Event>,
    lines: Journal,
    stopped: watch::Sender<bool>,
    submitting: Mutex<()>,
    beyond: Beyond,
}

impl NodeHandle {
    /// A handle; the node's task is started by the caller.
    pub fn new(parts: HandleParts) -> Self {
        let seed = parts.seed;
        let handle = Self(Arc::new(Inner {
            parts,
            traffic: OnceLock::new(),
            routes: ArcSwap::default(),
            route_version: watch::Sender::new(0),
            services: ArcSwap::default(),
            next_service: AtomicU64::new(0),
            clock_offset_ms: AtomicI64::new(0),
            told_offset_ms: AtomicI64::new(0),
            disk_refusal: ArcSwapOption::empty(),
            links_refusal: ArcSwapOption::empty(),
            events: History::new(EVENTS_KEPT),
            lines: Journal::new(LOG_BYTES_KEPT),
            stopped: watch::Sender::new(false),
            submitting: Mutex::new(()),
            beyond: Beyond::default(),
        }));
        // Weak, since the traffic is part of what it observes.
        let observer = Arc::downgrade(&handle.0);
        let traffic = Traffic::new(seed, move |event| {
            if let Some(inner) = observer.upgrade() {
                NodeHandle(inner).traffic_event(event);
            }
        });
        let _ = handle.0.traffic.set(traffic);
        handle
    }

    /// The node.
    pub fn id(&self) -> NodeId {
        self.0.parts.id
    }

    /// Its mesh.
    pub fn mesh(&self) -> MeshId {
        self.0.parts.mesh
    }

    /// Its network.
    pub fn net(&self) -> &Net {
        &self.0.parts.net
    }

    /// Where its inputs go.
    pub fn inbox(&self) -> &Inbox {
        &self.0.parts.inbox
    }

    /// The bytes of objects that it has.
    pub fn objects(&self) -> &Arc<Files> {
        self.stores().files()
    }

    pub(super) fn stores(&self) -> &Driver {
        &self.0.parts.stores
    }

    pub(super) fn keyring(&self) -> &Keyring {
        &self.0.parts.keyring
    }

    pub(super) fn providers(&self) -> &NodeProviders {
        &self.0.parts.providers
    }

    pub(super) fn network(&self) -> &Network {
        &self.0.parts.network
    }

    /// Its gate.
    pub fn gate(&self) -> &Arc<NodeGate> {
        &self.0.parts.gate
    }

    /// Its traffic.
    pub fn traffic(&self) -> &Arc<Traffic> {
        // Set in `new`, before anybody has the handle.
        self.0.traffic.get_or_init(|| Traffic::new(0, |_| {}))
    }

    /// Its addresses at the start. `GET /v1/paths` has the current ones.
    pub fn advertised(&self) -> &[SocketAddr] {
        &self.0.parts.advertised
    }

    /// What else it was told.
    pub fn settings(&self) -> &NodeSettings {
        &self.0.parts.settings
    }

    /// What is known of other zones.
    pub fn beyond(&self) -> &Beyond {
        &self.0.beyond
    }

    /// The routes as they are now.
    pub fn routes(&self) -> Arc<RouteTable> {
        self.0.routes.load_full()
    }

    /// Changes whenever the routes do.
    pub fn route_changes(&self) -> watch::Receiver<u64> {
        self.0.route_version.subscribe()
    }

    /// A new table of routes.
    pub fn set_routes(&self, routes: RouteTable) {
        self.0.routes.store(Arc::new(routes));
        self.0.route_version.send_modify(|version| *version += 1);
    }

    /// The wall clock as the node corrected it.
    pub fn corrected_wall(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.clock_offset_ms.load(Ordering::Relaxed)))
    }

    /// The node corrected it, a moment ago.
    pub fn set_corrected_wall(&self, wall: Wall) {
        self.0.clock_offset_ms.store(ahead_of_now(wall), Ordering::Relaxed);
    }

    /// The time that peers are told.
    pub fn told_wall(&self) -> Wall {
        Wall(wall_now().0.saturating_add_signed(self.0.told_offset_ms.load(Ordering::Relaxed)))
    }

    /// The node told it, a moment ago.
    pub fn set_told_wall(&self, wall: Wall) {
        self.0.told_offset_ms.store(ahead_of_now(wall), Ordering::Relaxed);
    }

    /// Why the disk takes no writes, if so.
    pub fn disk_refusal(&self) -> Option<Arc<String>> {
        self.0.disk_refusal.load_full()
    }

    /// The disk takes none, or takes them again.
    pub fn set_disk_refusal(&self, why: Option<String>) {
        self.0.disk_refusal.store(why.map(Arc::new));
    }

    /// Why the file of emulated links is not followed as it is now, if so.
    pub fn links_refusal(&self) -> Option<Arc<String>> {
        self.0.links_refusal.load_full()
    }

    /// It cannot be read, or can be read again.
    pub fn set_links_refusal(&self, why: Option<String>) {
        self.0.links_refusal.store(why.map(Arc::new));
    }

    /// Keeps an event of the node and tells those who listen.
    pub fn record(&self, event: event::Event) {
        self.keep(view::event(wall_now().0, self.id(), event));
    }

    pub(super) fn keep(&self, event: Event) {
        match &event.cause {
            Some(cause) => tracing::info!(kind = %event.kind, %cause, "{}", event.text),
            None => tracing::info!(kind = %event.kind, "{}", event.text),
        }
        self.0.events.push(event);
    }

    /// A peer was turned away, or turned us away.
    pub fn peer_refused(&self, peer: Option<NodeId>, reason: String) {
        let mut event = Event::new(wall_now().0, self.id(), EventKind::PeerRefused, "a peer was refused");
        (event.about, event.cause) = (peer, Some(reason));
        self.keep(event);
    }

    /// The events that are kept and pass, oldest first.
    pub fn events_that(&self, pass: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.0.events.listen(pass).0
    }

    /// Something begins to be wrong with this node.
    pub fn found(&self, finding: &Finding) {
        let mut event = Event::new(wall_now().0, self.id(), EventKind::Trouble, finding.what.clone());
        event.cause = finding.fix.as_ref().map(|fix| format!("to mend it: {fix}"));
        self.keep(event);
    }

    fn traffic_event(&self, event: TrafficEvent) {
        let event = match event {
            TrafficEvent::Retried { workload, from, to, why } => Event {
                workload: Some(workload),
                about: Some(from),
                cause: Some(why),
                ..Event::new(
                    wall_now().0,
                    self.id(),
                    EventKind::RequestRetried,
                    format!("a request went from {} to {}", from.short(), to.short()),
                )
            },
            TrafficEvent::FirstAnswer { workload } => Event {
                workload: Some(workload.clone()),
                ..Event::new(
                    wall_now().0,
                    self.id(),
                    EventKind::AnsweredFirstRequest,
                    format!("{workload} answered for the first time here"),
                )
            },
        };
        self.keep(event);
    }

    /// Keeps a line of a guest.
    pub fn log(&self, entry: LogEntry) {
        self.0.lines.push(entry);
    }

    /// Done when the node has stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopped = self.0.stopped.subscribe();
        async move {
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// The node's task has ended.
    pub fn mark_stopped(&self) {
        self.0.stopped.send_replace(true);
    }

    /// Asks the node between two of its inputs.
    pub async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let question = Box::new(move |node: &Node| {
            let _ = answer.send(question(node));
        });
        self.inbox().send(ActorInput::Ask(question)).await.ok()?;
        answered.await.ok()
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        let (net, paths) = (self.net().counters(), self.net().paths());
        let mut named = self.traffic().to_status();
        for (name, count) in [
            ("net.quinnSentBytes", net.quinn_sent_bytes),
            ("net.quinnReceivedBytes", net.quinn_received_bytes),
            ("net.libp2pSentBytes", net.libp2p_sent_bytes),
            ("net.libp2pReceivedBytes", net.libp2p_received_bytes),
            ("net.datagramsDropped", net.datagrams_dropped),
            ("net.blobsDenied", net.blobs_denied),
            ("net.relayedBytes", paths.relayed_bytes),
            ("net.relayDroppedPackets", paths.relay_dropped_packets),
            ("net.pathChanges", paths.path_changes),
        ] {
            named.insert(name.to_owned(), count);
        }
        named
    }
}

/// How far a time is ahead of the operating system's clock.
fn ahead_of_now(wall: Wall) -> i64 {
    let ahead = i128::from(wall.0) - i128::from(wall_now().0);
    i64::try_from(ahead).unwrap_or(0)
}
