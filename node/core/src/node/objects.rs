//! Reports which nodes store the objects of a `mesh` container, and how long the objects must be retained.

use crate::catalogue::DesiredWorkload;
use crate::node::Node;
use crate::node::voters::{WorkloadVoterView, sources};
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::time::Duration;

/// Extra time for which a replaced or deleted object stays readable, in addition to the workload's call
/// timeout. A guest may request an object at the very end of a call.
const OLD_OBJECT_READ_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// This node's view of an object container stored on the mesh's nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerReport {
    /// The ID of the workload's stores, or `None` if they were permanently deleted. A
    /// container with the same name but another ID is a different container.
    pub since: Option<Wall>,
    /// The nodes that store the container. A majority of them must have each object.
    pub voters: Vec<NodeId>,
    /// Whether this node currently stores the container as a voter. After this node loses state, this is
    /// false until it has copied the container's index again.
    pub is_kept_here: bool,
    /// The container's size limit in bytes, or `None` if the manifest no longer names the container.
    pub bytes_max: Option<u64>,
    /// How long an object may still be read after it was replaced or deleted.
    pub read_time: Duration,
}

impl Node {
    /// Returns the containers that this node must store.
    pub fn kept_containers(&self) -> Vec<(WorkloadName, String)> {
        let workloads = self.catalogue.workloads().iter();
        let named = workloads.flat_map(|(name, desired)| {
            let containers = desired.uses.containers.iter().filter(|(_, container)| container.mesh.is_some());
            containers.map(move |(container, _)| (name.clone(), container.clone()))
        });
        named.filter(|(name, _)| self.votes_on_stores(name)).collect()
    }

    /// Returns the name, creation time and reachable holders of a container that was set aside, given its ID.
    #[doc(hidden)]
    pub fn set_aside_container(
        &self,
        workload: &WorkloadName,
        id: &str,
    ) -> Option<(String, Wall, Vec<NodeId>)> {
        let (name, created_at) = crate::registers::split_store_id(id)?;
        let holders =
            WorkloadVoterView::new(sources!(self), workload).reachable_set_aside_holders(created_at);
        Some((name.to_owned(), created_at, holders.unwrap_or_default()))
    }

    /// Returns this node's view of a container, or `None` if its workload is not known yet.
    pub fn container(&self, workload: &WorkloadName, container: &str) -> Option<ContainerReport> {
        let desired = self.catalogue.workloads().get(workload)?;
        let since = if desired.deletes_stores_with_workload {
            None
        } else {
            Some(desired.store_voters.as_ref()?.since)
        };
        let voters = self.store_voters(workload).map(|voters| voters.lenders().to_vec());
        Some(ContainerReport {
            since,
            voters: voters.unwrap_or_default(),
            is_kept_here: self.votes_on_stores(workload),
            bytes_max: desired.uses.mesh_container_bytes(container),
            read_time: longest_call_timeout(desired) + OLD_OBJECT_READ_GRACE_PERIOD,
        })
    }
}

/// Returns the longest call timeout of any revision that may still be running.
fn longest_call_timeout(desired: &DesiredWorkload) -> Duration {
    let previous = desired.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
    let previous_ms = previous.map_or(0, |previous| previous.call_time_ms);
    Duration::from_millis(desired.spec.call_time_ms.max(previous_ms))
}
