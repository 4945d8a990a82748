//! The read-only view that messaging has of the rest of the node.

use crate::messaging::{Topic, Topics};
use orbweave_contact::Contact;
use orbweave_model::isolation::Isolation;
use orbweave_model::{InstanceId, NodeId, Wall, WorkloadName};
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
    pub node_queries: &'a dyn MessagingQueries,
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
    /// Returns the other nodes in this zone that run a workload, nearest first.
    fn other_nodes_running_workload(&self, workload: &WorkloadName) -> Vec<NodeId>;
    /// Returns the gateways through which a workload in another zone is reached, nearest first.
    fn gateways_to_workload(&self, workload: &WorkloadName) -> Vec<NodeId>;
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
