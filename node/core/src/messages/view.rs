//! What messages ask of the rest of the node. They read it, and change nothing of it.

use crate::messaging::{Topic, Topics};
use orbweave_contact::Contact;
use orbweave_model::{InstanceId, NodeId, Wall, WorkloadName};
use std::time::Duration;

/// The rest of the node at this moment.
pub(crate) struct View<'a> {
    /// Whether this node itself is on scheduled links: then it knows only workloads that concern it.
    pub is_scheduled: bool,
    /// Whether it has heard of all others by now.
    pub is_settled: bool,
    /// Whether what it holds is to go to others.
    pub is_drained: bool,
    pub others: &'a dyn Others,
}

/// What this node knows of a workload.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known<'a> {
    /// Nothing, or nothing yet.
    Nothing,
    /// It is deleted.
    Deleted,
    /// It is to run, with these topics.
    Wanted(&'a Topics),
}

/// What is to be computed, and is asked for where something waits.
pub(crate) trait Others {
    fn known(&self, workload: &WorkloadName) -> Known<'_>;
    /// The workloads that subscribe to a topic.
    fn subscribers(&self, topic: &Topic) -> Vec<WorkloadName>;
    /// Instances of a workload that run here, by their slots.
    fn instances(&self, workload: &WorkloadName) -> Vec<(u32, InstanceId)>;
    /// The longest that one call of a workload may take.
    fn call_time(&self, workload: &WorkloadName) -> Duration;
    /// The calls that one of its replicas takes at once.
    fn concurrency(&self, workload: &WorkloadName) -> u32;
    /// The other nodes of this zone that run a workload, the nearest first.
    fn holders(&self, workload: &WorkloadName) -> Vec<NodeId>;
    /// The nodes through which a workload is reached that runs in another zone, the nearest first.
    fn gateways(&self, workload: &WorkloadName) -> Vec<NodeId>;
    /// Linked nodes on land that take new work, the nearest first: of this zone, or if it has none, of others.
    fn neighbours(&self) -> Vec<NodeId>;
    /// The hosts to which this node is attached, where it is on scheduled links.
    fn hosts(&self) -> Vec<NodeId>;
    fn is_linked(&self, node: NodeId) -> bool;
    /// Whether another node is on scheduled links.
    fn is_scheduled(&self, node: NodeId) -> bool;
    /// The round trip to a linked node.
    fn round_trip(&self, node: NodeId) -> Duration;
    /// The next contacts of a node on scheduled links, with each of its hosts.
    fn contacts(&self, node: NodeId, from: Wall) -> Vec<Contact<NodeId>>;
    /// A node's name for people.
    fn name(&self, node: NodeId) -> String;
}
