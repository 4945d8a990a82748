//! The read-only view of the node that all roles in jobs share, and the checks and estimates based on it.

mod demand;
mod describe;
mod refusals;
mod tickets;
mod workers;

pub(crate) use demand::estimate_demand;
pub(crate) use refusals::JobAdmissionError;
pub(crate) use tickets::TicketError;

use crate::context::Context;
use crate::cordon::Service;
use crate::node_info::NodeInfo;
use crate::peer_message::PeerMessage;
use crate::standing::Standing;
use orbweave_model::isolation::Isolation;
use orbweave_model::{Hash, Labels, NodeId, Resources, Selector, Wall, WorkloadName};
use orbweave_state::membership::MemberState;
use orbweave_trust::{Authority, RollbackGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for which a job's data is retained after the job's deadline or completion.
pub(crate) const JOB_RETENTION: Duration = Duration::from_secs(24 * 3_600);

/// A read-only view of the node's other subsystems, as needed by jobs.
pub(crate) struct JobsView<'a> {
    pub authority: &'a Authority,
    pub isolation: &'a Isolation,
    pub rollback_guard: &'a RollbackGuard,
    /// This node's own labels.
    pub labels: &'a Labels,
    pub is_leaving: bool,
    pub is_on_scheduled_links: bool,
    /// When this node learned that it had lost its database: the time at which a peer reported an incarnation
    /// that is missing from the database.
    pub database_loss_detected_at: Option<Wall>,
    /// All nodes in this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    /// The gateways of this zone, leader first.
    pub gateways: &'a [NodeId],
    pub is_gateway: bool,
    pub mesh_queries: &'a dyn MeshQueries,
}

impl JobsView<'_> {
    /// Checks whether a job's namespace may have another job beside the `unfinished` ones of all namespaces.
    pub fn check_job_quota<'n>(
        &self,
        name: &WorkloadName,
        unfinished: impl Iterator<Item = &'n WorkloadName>,
    ) -> Result<(), JobAdmissionError> {
        let namespace = self.isolation.namespaces.owner(name.as_str());
        let Some(jobs_max) = self.mesh_queries.jobs_max(namespace) else { return Ok(()) };
        let count =
            unfinished.filter(|other| self.isolation.namespaces.owner(other.as_str()) == namespace).count();
        match (count as u64) < jobs_max {
            true => Ok(()),
            false => Err(JobAdmissionError::Quota { namespace: namespace.to_owned(), jobs_max }),
        }
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        matches!(self.mesh_queries.member_state(node), MemberState::Alive | MemberState::Suspect)
    }

    /// Sends a message to the linked ground nodes of this zone, and to this node.
    pub fn announce(&self, ctx: &mut Context, message: &PeerMessage) {
        for (node, _) in self.nodes.iter().filter(|(_, info)| !info.is_scheduled()) {
            if *node == ctx.me || self.mesh_queries.is_linked(*node) {
                ctx.send(*node, message.clone());
            }
        }
    }
}

/// Queries about the mesh that are computed on demand, because they are rarely needed.
pub(crate) trait MeshQueries {
    fn member_state(&self, node: NodeId) -> MemberState;
    fn is_linked(&self, node: NodeId) -> bool;
    /// Returns the health of a node on scheduled links, or `None` for any other node.
    fn scheduled_node_health(&self, node: NodeId) -> Option<Standing>;
    /// Returns a namespace's quota on unfinished jobs.
    fn jobs_max(&self, namespace: &str) -> Option<u64>;
    /// Returns whether a node is open, cordoned or drained.
    fn cordon_state(&self, node: NodeId) -> Service;
    /// Returns the free resources that a node reported, if the report is recent.
    fn reported_free_capacity(&self, node: NodeId) -> Option<Resources>;
    /// Returns this node's free resources, given the amount that jobs use.
    fn local_free_capacity(&self, jobs: &Resources) -> Resources;
    /// Returns the outputs of batches that this node ran, and whose receipts are not yet recorded, and those of
    /// spare copies of jobs.
    fn local_output_hashes(&self) -> BTreeSet<Hash>;
    /// Returns a node's display name.
    fn display_name(&self, node: NodeId) -> String;
    /// Returns whether a node is in another zone.
    fn is_in_other_zone(&self, node: NodeId) -> bool;
    /// Returns whether another zone has capacity for a task with these requirements.
    fn has_remote_capacity(&self, requires: &Selector, need: &Resources) -> bool;
    /// Returns the connected gateways of the other zones that have capacity for a task with these
    /// requirements.
    fn remote_gateways_with_capacity(&self, requires: &Selector, need: &Resources) -> Vec<NodeId>;
}
