//! The read-only view that messaging has of the rest of the node.

use crate::messaging::queue::Target;
use crate::messaging::settings::DeliverySettings;
use crate::messaging::{Topic, Topics};
use crate::queues::ZonePeer;
use orbweave_contact::Contact;
use orbweave_model::isolation::Isolation;
use orbweave_model::{InstanceId, NodeId, Wall, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// The current state of the rest of the node, as needed by messaging.
pub(crate) struct MessagingView<'a> {
    /// Whether this node is on scheduled links (reachable only at planned times, like a satellite). Such a
    /// node has records of only the workloads that are relevant to it.
    pub is_on_scheduled_links: bool,
    /// Whether this node has had time to learn of all other members.
    pub has_discovered_all_members: bool,
    /// Whether this node is drained, so that its messages must move to other nodes.
    pub is_drained: bool,
    pub zone: &'a str,
    /// The longest partition that the mesh plans for.
    pub partition_max: Duration,
    pub node_queries: &'a dyn MessagingQueries,
}

impl MessagingView<'_> {
    pub fn delivery_settings(&self, workload: &WorkloadName) -> DeliverySettings {
        match self.node_queries.workload_status(workload) {
            WorkloadStatus::Deployed(topics) => topics.delivery.unwrap_or_default(),
            _ => DeliverySettings::default(),
        }
    }

    /// Returns whether the workload of a target asks for its messages in order.
    pub fn is_ordered(&self, target: &Target) -> bool {
        target.workload().is_some_and(|name| self.delivery_settings(name).is_ordered)
    }
}

/// What this node knows of a workload in one zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ZoneState {
    Runs,
    DoesNotRun,
    /// The workload runs on each node, and the zone has one that matches, but no replica yet.
    Expected,
    /// The zone is out of reach, and may run the workload.
    OutOfReach,
}

/// The state of a workload as known to this node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WorkloadStatus<'a> {
    /// This node has no record of the workload, at least not yet.
    Unknown,
    /// The workload was deleted.
    Deleted,
    /// The workload is deployed, with these topics.
    Deployed(&'a Topics),
}

/// Provides the messaging subsystem with information about workloads, peers and links. The results are
/// computed on demand, and only while messages are queued.
pub(crate) trait MessagingQueries {
    fn workload_status(&self, workload: &WorkloadName) -> WorkloadStatus<'_>;
    /// Returns the workloads that subscribe to a topic.
    fn subscribers(&self, publisher: &WorkloadName, topic: &Topic) -> Vec<WorkloadName>;
    /// Returns the namespaces and their permissions.
    fn isolation(&self) -> &Isolation;
    /// Returns a workload's namespace and its limit on the bytes of waiting messages, if it has one.
    fn message_quota(&self, workload: &WorkloadName) -> Option<(orbweave_model::Namespace, u64)>;
    /// Returns the running local instances of a workload, with their slots.
    fn local_instances(&self, workload: &WorkloadName) -> Vec<(u32, InstanceId)>;
    /// Returns the maximum duration of one call to a workload.
    fn call_timeout(&self, workload: &WorkloadName) -> Duration;
    /// Returns the number of concurrent calls that one replica of a workload accepts.
    fn concurrency_limit(&self, workload: &WorkloadName) -> u32;
    /// Returns a number that changes with the subscriptions of any workload.
    fn subscriptions_digest(&self) -> u64;
    /// Returns the other nodes in this zone that run a workload, or one slot of it, nearest first.
    fn other_nodes_running(&self, workload: &WorkloadName, slot: Option<u32>) -> Vec<NodeId>;
    /// Returns the gateways through which a workload, or that zone or slot of it, is reached, nearest first.
    fn gateways_to(&self, workload: &WorkloadName, zone: Option<&str>, slot: Option<u32>) -> Vec<NodeId>;
    fn slot_count(&self, workload: &WorkloadName) -> u32;
    /// Returns the slots that nodes of this zone have claimed, whether or not they are reachable.
    fn slots_in_zone(&self, workload: &WorkloadName) -> Vec<u32>;
    /// Returns the slots that this zone should run and no node claims, in order.
    fn vacant_slots_in_zone(&self, workload: &WorkloadName) -> Vec<u32>;
    /// Returns the zones that may run a workload, including this one.
    fn zones_of(&self, workload: &WorkloadName) -> BTreeMap<String, ZoneState>;
    /// Returns whether a node's release has queues and sessions.
    fn has_queues(&self, node: NodeId) -> bool;
    /// Returns the linked members of this zone that have queues, and the number of those that are not linked.
    fn zone_peers(&self) -> (BTreeMap<NodeId, ZonePeer>, usize);
    /// Returns the linked ground nodes that accept new work, nearest first. Nodes in other zones are returned
    /// only if this zone has none.
    fn nearest_ground_nodes_accepting_work(&self) -> Vec<NodeId>;
    /// Returns the members that this node is directly connected to (its hosts), if this node is on scheduled
    /// links.
    fn attached_ground_nodes(&self) -> Vec<NodeId>;
    fn is_linked(&self, node: NodeId) -> bool;
    /// Returns whether another node is on scheduled links.
    fn is_on_scheduled_links(&self, node: NodeId) -> bool;
    /// Returns the round-trip time to a linked node.
    fn round_trip_time(&self, node: NodeId) -> Duration;
    /// Returns the upcoming contacts of a node on scheduled links: the periods in which it can reach the
    /// members that it connects to directly.
    fn predict_contacts(&self, node: NodeId, from: Wall) -> Vec<Contact<NodeId>>;
    /// Returns a node's display name.
    fn display_name(&self, node: NodeId) -> String;
}
