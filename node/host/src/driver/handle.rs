//! What the rest of the program holds of a running node.

use super::parts::NodeParts;
use crate::inbox::Inbox;
use crate::ingress::IngressHandle;
use crate::peers::gate::NodeGate;
use crate::queries::zones::Beyond;
use orbweave_api::event::Event;
use orbweave_api::finding::Finding;
use orbweave_api::log::LogEntry;
use orbweave_api::types::NodeSettings;
use orbweave_core::{Node, event};
use orbweave_data::Files;
use orbweave_ingress::{RouteTable, Traffic};
use orbweave_model::{InstanceId, MeshId, NodeId, Wall, WorkloadName};
use orbweave_net::Net;
use orbweave_wasm::Service;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// A running node. Clones are the same node.
#[derive(Clone)]
pub struct NodeHandle(pub(super) Arc<NodeParts>);

impl NodeHandle {
    /// The node.
    pub fn id(&self) -> NodeId {
        self.0.actor.id()
    }

    /// Its mesh.
    pub fn mesh(&self) -> MeshId {
        self.0.actor.mesh()
    }

    /// Its network.
    pub fn net(&self) -> &Net {
        &self.0.net
    }

    /// Where its inputs go.
    pub fn inbox(&self) -> &Inbox {
        self.0.actor.inbox()
    }

    /// The bytes of objects that it has.
    pub fn objects(&self) -> &Arc<Files> {
        self.0.stores.files()
    }

    /// Its gate.
    pub fn gate(&self) -> &Arc<NodeGate> {
        &self.0.gate
    }

    /// Its traffic.
    pub fn traffic(&self) -> &Arc<Traffic> {
        self.0.services.traffic()
    }

    /// Its addresses at the start. `GET /v1/paths` has the current ones.
    pub fn advertised(&self) -> &[SocketAddr] {
        &self.0.advertised
    }

    /// What else it was told.
    pub fn settings(&self) -> &NodeSettings {
        &self.0.diagnostics.settings
    }

    /// What is known of other zones.
    pub fn beyond(&self) -> &Beyond {
        &self.0.zones.beyond
    }

    /// The routes as they are now.
    pub fn routes(&self) -> Arc<RouteTable> {
        self.0.routes.current()
    }

    /// Changes whenever the routes do.
    pub fn route_changes(&self) -> watch::Receiver<u64> {
        self.0.routes.changes()
    }

    /// A new table of routes.
    pub fn set_routes(&self, routes: RouteTable) {
        self.0.routes.set(routes);
    }

    /// The wall clock as the node corrected it.
    pub fn corrected_wall(&self) -> Wall {
        self.0.clock.corrected_wall()
    }

    /// The node corrected it, a moment ago.
    pub fn set_corrected_wall(&self, wall: Wall) {
        self.0.clock.set_corrected_wall(wall);
    }

    /// The time that peers are told.
    pub fn told_wall(&self) -> Wall {
        self.0.clock.told_wall()
    }

    /// The node told it, a moment ago.
    pub fn set_told_wall(&self, wall: Wall) {
        self.0.clock.set_told_wall(wall);
    }

    /// Why the disk takes no writes, if so.
    pub fn disk_refusal(&self) -> Option<Arc<String>> {
        self.0.disk_fault.get()
    }

    /// The disk takes none, or takes them again.
    pub fn set_disk_refusal(&self, why: Option<String>) {
        self.0.disk_fault.set(why);
    }

    /// Why the file of emulated links is not followed as it is now, if so.
    pub fn links_refusal(&self) -> Option<Arc<String>> {
        self.0.links_fault.get()
    }

    /// It cannot be read, or can be read again.
    pub fn set_links_refusal(&self, why: Option<String>) {
        self.0.links_fault.set(why);
    }

    /// Keeps an event of the node and tells those who listen.
    pub fn record(&self, event: event::Event) {
        self.0.events.record(event);
    }

    /// A peer was turned away, or turned us away.
    pub fn peer_refused(&self, peer: Option<NodeId>, reason: String) {
        self.0.events.peer_refused(peer, reason);
    }

    /// The events that are kept and pass, oldest first.
    pub fn events_that(&self, pass: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.0.events.events_that(pass)
    }

    /// Something begins to be wrong with this node.
    pub fn found(&self, finding: &Finding) {
        self.0.events.found(finding);
    }

    /// Keeps a line of a guest.
    pub fn log(&self, entry: LogEntry) {
        self.0.logs.push(entry);
    }

    /// Done when the node has stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.actor.stopped()
    }

    /// The node's task has ended.
    pub fn mark_stopped(&self) {
        self.0.actor.mark_stopped();
    }

    /// Asks the node between two of its inputs.
    pub async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        self.0.actor.ask(question).await
    }

    /// A service of this workload that runs here, in turn where there are several.
    pub fn local_service(&self, workload: &WorkloadName) -> Option<Service> {
        self.0.services.local_service(workload)
    }

    /// What can be called of a workload that runs here.
    pub fn functions(&self, workload: &WorkloadName) -> Vec<String> {
        self.0.services.functions(workload)
    }

    /// A service runs now.
    pub fn add_service(&self, workload: WorkloadName, slot: u32, instance: InstanceId, service: Service) {
        self.0.services.add_service(workload, slot, instance, service);
    }

    /// A service takes no more calls.
    pub fn remove_service(&self, instance: InstanceId) {
        self.0.services.remove_service(instance);
    }

    /// All services ended.
    pub fn remove_all_services(&self) {
        self.0.services.remove_all_services();
    }

    /// The service of one instance, while it runs.
    pub fn service(&self, workload: &WorkloadName, slot: u32, instance: InstanceId) -> Option<Service> {
        self.0.services.service(workload, slot, instance)
    }

    pub(crate) fn ingress(&self) -> &IngressHandle {
        &self.0.ingress
    }

    pub(super) fn counters(&self) -> BTreeMap<String, u64> {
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
