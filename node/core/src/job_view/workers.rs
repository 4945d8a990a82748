//! Determines which nodes may run a job's batches, and which may dispatch them.

use crate::context::Context;
use crate::cordon::Service;
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use crate::node_info::NodeInfo;
use orbweave_model::NodeId;
use orbweave_scheduler::candidate::{Candidate, Choice, Need};
use orbweave_scheduler::policy::Policy;
use orbweave_scheduler::verdict::Verdict;
use orbweave_scheduler::zones::room;
use orbweave_state::membership::MemberState;
use orbweave_trust::Release;
use std::sync::Arc;

impl JobsView<'_> {
    /// Returns those of `nodes` that meet a job's requirements for workers.
    pub fn filter_eligible_workers(
        &self,
        spec: &JobSpec,
        release: &Release,
        nodes: Vec<(NodeId, &NodeInfo)>,
    ) -> Vec<NodeId> {
        let candidate =
            |(node, info): &(NodeId, &'_ NodeInfo)| (*node, info.denies.clone().unwrap_or_default());
        let denied: Vec<(NodeId, Vec<String>)> = nodes.iter().map(candidate).collect();
        let candidates: Vec<Candidate> = nodes
            .iter()
            .zip(&denied)
            .map(|((node, info), (_, denies))| Candidate {
                denies,
                ..Candidate::new(*node, &info.labels, info.capacity)
            })
            .collect();
        let policy = Policy::default();
        let need = Need {
            workload: "",
            slot: 0,
            requires: &spec.requires,
            resources: spec.need,
            policy: &policy,
            imports: &release.statement().imports,
        };
        let choice = Choice::new(need, &candidates);
        let eligible = candidates.iter().filter(|candidate| choice.judge(candidate) == Verdict::Fits);
        eligible.map(|candidate| candidate.node).collect()
    }

    /// Returns whether `worker` is a node to which the job's batches could have been dispatched.
    pub fn is_possible_worker(&self, spec: &JobSpec, worker: NodeId) -> bool {
        let matches = |info: &Arc<NodeInfo>| spec.requires.matches(&info.labels);
        // Gateways also sign receipts for batches that ran in other zones.
        self.nodes.get(&worker).is_some_and(matches) || self.gateways.contains(&worker)
    }

    /// Returns whether `from` may dispatch a job's batches to this node. The job's coordinators may, and so
    /// may gateways, which forward batches.
    pub fn may_dispatch(&self, from: NodeId, spec: &JobSpec) -> bool {
        spec.stewards.contains(&from)
            || self.gateways.contains(&from)
            || self.mesh_queries.is_in_other_zone(from)
    }

    /// Returns the other nodes in this zone that may have capacity for a task. This node receives capacity
    /// reports from only some nodes; if `require_report` is set, nodes without a report are excluded.
    pub fn local_nodes_with_capacity(
        &self,
        ctx: &Context,
        spec: &JobSpec,
        require_report: bool,
    ) -> Vec<NodeId> {
        let fits = |(node, info): &(&NodeId, &Arc<NodeInfo>)| {
            let has_capacity = || {
                self.mesh_queries
                    .reported_free_capacity(**node)
                    .map_or(!require_report, |free| room(&free, &spec.need) > 0)
            };
            **node != ctx.me
                && self.is_alive(**node)
                && spec.requires.matches(&info.labels)
                && self.mesh_queries.cordon_state(**node) == Service::Open
                && has_capacity()
        };
        self.nodes.iter().filter(fits).map(|(node, _)| *node).collect()
    }

    /// Returns this zone's live gateways if another zone has capacity for the job. Used when no local node
    /// can run it.
    pub fn gateways_for_forwarding(&self, spec: &JobSpec) -> Vec<NodeId> {
        if !self.mesh_queries.has_remote_capacity(&spec.requires, &spec.need) {
            return Vec::new();
        }
        let is_alive = |node: &NodeId| self.mesh_queries.member_state(*node) == MemberState::Alive;
        self.gateways.iter().copied().filter(is_alive).collect()
    }
}
