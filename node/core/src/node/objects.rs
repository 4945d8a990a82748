//! Containers of objects in the mesh, as their bytes are kept: who does, and for how long.

use crate::catalogue::Desired;
use crate::node::Node;
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::time::Duration;

/// What a reader has beyond the time of its call: it may have asked for the object at its very end.
const READ_MARGIN: Duration = Duration::from_secs(5);

/// A container of objects that nodes of the mesh keep, as this one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerReport {
    /// When the stores of its workload came to be. None where they were deleted for good; one that is made anew
    /// afterwards is another container.
    pub since: Option<Wall>,
    /// The nodes that keep it: more than half must have an object.
    pub voters: Vec<NodeId>,
    /// Whether this node is one of them now. One that lost its memory is not before it has copied the index.
    pub is_kept_here: bool,
    /// What it may hold; none where the manifest does not name it any more.
    pub bytes_max: Option<u64>,
    /// How long somebody may still read an object that was replaced or deleted.
    pub read_time: Duration,
}

impl Node {
    /// The containers that this node is to keep.
    pub fn kept_containers(&self) -> Vec<(WorkloadName, String)> {
        let workloads = self.catalogue.workloads().iter();
        let named = workloads.flat_map(|(name, desired)| {
            let containers = desired.uses.containers.iter().filter(|(_, container)| container.mesh.is_some());
            containers.map(move |(container, _)| (name.clone(), container.clone()))
        });
        named.filter(|(name, _)| self.votes_on_stores(name)).collect()
    }

    /// What this node knows of a container; none if it knows nothing of its workload yet.
    pub fn container(&self, workload: &WorkloadName, container: &str) -> Option<ContainerReport> {
        let desired = self.catalogue.workloads().get(workload)?;
        let since = if desired.drops_stores { None } else { Some(desired.stores.as_ref()?.since) };
        let voters = self.store_voters(workload).map(|voters| voters.lenders().to_vec());
        Some(ContainerReport {
            since,
            voters: voters.unwrap_or_default(),
            is_kept_here: self.votes_on_stores(workload),
            bytes_max: desired.uses.mesh_container_bytes(container),
            read_time: call_time(desired) + READ_MARGIN,
        })
    }
}

/// The longest call of any instance that may still run.
fn call_time(desired: &Desired) -> Duration {
    let previous = desired.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
    let previous_ms = previous.map_or(0, |previous| previous.call_time_ms);
    Duration::from_millis(desired.spec.call_time_ms.max(previous_ms))
}
