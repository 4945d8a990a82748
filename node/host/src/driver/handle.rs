//! The handle through which the rest of the program accesses a running node.

use super::parts::NodeParts;
use crate::inbox::Inbox;
use crate::ingress::IngressHandle;
use crate::peers::gate::NodeGate;
use crate::queries::zones::Beyond;
use orbweave_api::finding::Finding;
use orbweave_api::log::LogEntry;
use orbweave_api::types::NodeSettings;
use orbweave_core::Node;
use orbweave_data::Files;
use orbweave_ingress::health::HealthState;
use orbweave_ingress::{RouteTable, Traffic};
use orbweave_model::{InstanceId, MeshId, NodeId, Wall, WorkloadName};
use orbweave_net::Net;
use orbweave_wasm::Service;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// A handle to a running node. Clones refer to the same node.
#[derive(Clone)]
pub struct NodeHandle(pub(super) Arc<NodeParts>);

impl NodeHandle {
    /// Returns the node's ID.
    pub fn id(&self) -> NodeId {
        self.0.actor.id()
    }

    /// Returns the ID of the node's mesh.
    pub fn mesh(&self) -> MeshId {
        self.0.actor.mesh_id()
    }

    /// Returns the network layer.
    pub fn net(&self) -> &Net {
        &self.0.net
    }

    /// Returns the node's input queue.
    pub fn inbox(&self) -> &Inbox {
        self.0.actor.inbox()
    }

    /// Returns the files that hold the contents of this node's objects.
    pub fn objects(&self) -> &Arc<Files> {
        self.0.store_driver.files()
    }

    /// Returns the authorizer, which decides which peers may connect to this node.
    pub fn gate(&self) -> &Arc<NodeGate> {
        &self.0.authorizer
    }

    /// Returns the node's request routing state and counters.
    pub fn traffic(&self) -> &Arc<Traffic> {
        self.0.local_replicas.traffic()
    }

    /// Returns the addresses that the node advertised at startup. `GET /v1/paths` returns the current
    /// addresses.
    pub fn advertised(&self) -> &[SocketAddr] {
        &self.0.advertised_addresses
    }

    /// Returns the settings with which the node was started.
    pub fn settings(&self) -> &NodeSettings {
        &self.0.diagnostics.settings
    }

    /// Returns the cache of reports from remote zones.
    pub fn beyond(&self) -> &Beyond {
        &self.0.zone_queries.remote_zone_cache
    }

    /// Returns the current route table.
    pub fn routes(&self) -> Arc<RouteTable> {
        self.0.routes.current()
    }

    /// Returns a receiver whose value changes whenever the route table does.
    pub fn route_changes(&self) -> watch::Receiver<u64> {
        self.0.routes.subscribe()
    }

    /// Replaces the route table and notifies subscribers.
    pub fn set_routes(&self, routes: RouteTable) {
        self.0.routes.set(routes);
    }

    /// Returns the wall clock time with the node's correction applied.
    pub fn corrected_wall(&self) -> Wall {
        self.0.clock.corrected_wall_time()
    }

    /// Updates the clock offset so that the corrected wall-clock time currently equals `wall`.
    pub fn set_corrected_wall(&self, wall: Wall) {
        self.0.clock.set_corrected_wall_time(wall);
    }

    /// Returns the time that this node reports to peers.
    pub fn told_wall(&self) -> Wall {
        self.0.clock.wall_time_reported_to_peers()
    }

    /// Updates the clock offset so that the time reported to peers currently equals `wall`.
    pub fn set_told_wall(&self, wall: Wall) {
        self.0.clock.set_wall_time_reported_to_peers(wall);
    }

    /// Returns the reason why the disk does not accept writes, if any.
    pub fn disk_refusal(&self) -> Option<Arc<String>> {
        self.0.disk_fault.get()
    }

    /// Sets the reason why the disk does not accept writes, or clears it with `None`.
    pub fn set_disk_refusal(&self, why: Option<String>) {
        self.0.disk_fault.set(why);
    }

    /// Returns the error from the last reload of the link emulation file, or `None` if the current file is in
    /// effect.
    pub fn links_refusal(&self) -> Option<Arc<String>> {
        self.0.link_emulation_fault.get()
    }

    /// Sets the error from reading the link emulation file, or clears it with `None`.
    pub fn set_links_refusal(&self, why: Option<String>) {
        self.0.link_emulation_fault.set(why);
    }

    /// Records that this node refused a peer, or that a peer refused this node.
    pub fn peer_refused(&self, peer: Option<NodeId>, reason: String) {
        self.0.events.record_peer_refused(peer, reason);
    }

    /// Records a `trouble` event for a new problem with this node.
    pub fn found(&self, finding: &Finding) {
        self.0.events.record_finding(finding);
    }

    /// Records a line of a guest's log.
    pub fn log(&self, entry: LogEntry) {
        self.0.logs.push(entry);
    }

    /// Returns a future that completes when the node has stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.actor.wait_until_stopped()
    }

    /// Signals that the node's actor task has ended, which completes the futures returned by
    /// [`stopped`](Self::stopped).
    pub fn mark_stopped(&self) {
        self.0.actor.mark_stopped();
    }

    /// Runs a read-only query on the node's state while the node is not processing an input. Returns `None`
    /// if the node has stopped.
    pub async fn ask<T: Send + 'static>(&self, query: impl FnOnce(&Node) -> T + Send + 'static) -> Option<T> {
        self.0.actor.query_node(query).await
    }

    /// Returns a replica of the workload that runs on this node. If there are several, selects them in
    /// round-robin order.
    pub fn local_service(&self, workload: &WorkloadName) -> Option<Service> {
        self.0
            .local_replicas
            .select_local_replica(workload)
            .and_then(|replica| replica.loaded_service())
            .as_deref()
            .cloned()
    }

    /// Returns the names of the functions that can be called on a workload that runs on this node.
    pub fn functions(&self, workload: &WorkloadName) -> Vec<String> {
        self.0.local_replicas.exported_functions(workload)
    }

    /// Registers a replica that has started on this node, so that it receives calls.
    pub fn add_service(&self, workload: WorkloadName, slot: u32, instance: InstanceId, service: Service) {
        self.0.local_replicas.register_replica(workload, slot, instance, service, None);
    }

    /// Unregisters a replica, so that it receives no more calls.
    pub fn remove_service(&self, instance: InstanceId) {
        self.0.local_replicas.unregister_replica(instance);
    }

    /// Unregisters all replicas that run on this node.
    pub fn remove_all_services(&self) {
        self.0.local_replicas.unregister_all_replicas();
    }

    /// Returns the handle for calling a specific replica, or `None` if that replica is not running on this
    /// node.
    pub fn service(&self, workload: &WorkloadName, slot: u32, instance: InstanceId) -> Option<Service> {
        self.0
            .local_replicas
            .find_replica(workload, slot, instance)
            .and_then(|replica| replica.loaded_service())
            .as_deref()
            .cloned()
    }

    /// Completes when the node knows where the routed services run, has stopped waiting for its peers, or is
    /// stopping. It also completes on a drained node, whose readiness endpoint keeps responding with 503.
    #[doc(hidden)]
    pub async fn wait_until_ready(&self) {
        self.traffic().health().wait_until_started().await;
    }

    /// Reads the certificates of the HTTPS ingress again, in the background.
    #[doc(hidden)]
    pub fn reload_certificates(&self) {
        self.0.ingress.reload_certificates();
    }

    /// Makes the readiness endpoint respond with 503 from now on, and winds down keep-alive connections.
    /// Requests are still served.
    #[doc(hidden)]
    pub fn stop_being_ready(&self) {
        self.traffic().health().set(HealthState::Stopping);
    }

    pub(crate) fn ingress(&self) -> &IngressHandle {
        &self.0.ingress
    }

    pub(super) fn status_counters(&self) -> BTreeMap<String, u64> {
        let (net, paths) = (self.net().counters(), self.net().path_report());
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
            ("net.pathChanges", paths.path_change_count),
        ] {
            named.insert(name.to_owned(), count);
        }
        named
    }
}
