//! Puts decisions about scaling into effect, and computes their limit.

use super::Catalogue;
use super::quotas::EXTRA_REPLICAS_ORDER;
use super::view::CatalogueView;
use crate::claim_fields::ScalingDecision;
use crate::context::Context;
use orbweave_model::WorkloadName;
use orbweave_scheduler::quota::{self, Bounded};

/// The number of replicas that this zone may add to a workload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ExtraReplicaLimit {
    pub replicas: u32,
    /// The resource whose quota sets the limit. With `None`, the manifest does.
    pub short_of: Option<Bounded>,
}

impl Catalogue {
    /// Returns the newest decision in the claims on a workload.
    pub fn scaling_decision(&self, name: &WorkloadName) -> Option<ScalingDecision> {
        self.claim_fields.get(name)?.values().filter_map(|fields| fields.scaling).max()
    }

    pub fn workloads_with_extra_replicas(&self) -> impl Iterator<Item = &WorkloadName> {
        let has_extra =
            |name: &&WorkloadName| self.desired_workloads.get(*name).is_some_and(|of| of.extra_replicas > 0);
        self.claim_fields.keys().filter(has_extra)
    }

    pub fn apply_scaling_decision(
        &mut self,
        ctx: &mut Context,
        view: &CatalogueView<'_>,
        name: &WorkloadName,
    ) {
        let decided = self.scaling_decision(name).map_or(0, |decision| decision.extra_replicas);
        let Some(desired) = self.desired_workloads.get_mut(name).filter(|of| of.extra_replicas != decided)
        else {
            return;
        };
        desired.extra_replicas = decided;
        let namespace = desired.spec.namespace();
        self.update_quota_coverage_if_limited(ctx, view, &namespace);
        self.changes.workloads_to_evaluate.insert(name.clone());
    }

    /// `remote` returns the number of replicas that other zones have added to a workload.
    pub fn extra_replica_limit(
        &self,
        name: &WorkloadName,
        remote: impl Fn(&WorkloadName) -> u32,
    ) -> ExtraReplicaLimit {
        let Some(desired) = self.desired_workloads.get(name) else { return ExtraReplicaLimit::default() };
        let (namespace, taken) = (desired.spec.namespace(), remote(name));
        let specified = ExtraReplicaLimit {
            replicas: desired.extra_replicas_max().saturating_sub(taken),
            short_of: None,
        };
        let Some(bounds) = self.quota_limits_of(&namespace) else { return specified };
        let mut own = desired.quota_demand(name, taken);
        own.steps.push((EXTRA_REPLICAS_ORDER + 1, desired.spec.replicas + desired.extra_replicas_max()));
        let others = self
            .desired_workloads
            .iter()
            .filter(|(other, of)| *other != name && of.spec.namespace() == namespace);
        let others = others.map(|(other, of)| {
            let mut demand = of.quota_demand(other, remote(other));
            if of.is_on_each_node() {
                // Such a workload requests all that is left, but uses only what its holders claim.
                let claims = self.claims.get(other).into_iter().flatten();
                demand.steps = vec![(0, claims.fold(0, |sum, (_, claim)| claim.len().saturating_add(sum)))];
            }
            demand
        });
        let demands: Vec<_> = [own].into_iter().chain(others).collect();
        let covered = quota::cover(&bounds, &demands).first().copied().unwrap_or_default();
        let replicas = covered.replicas.saturating_sub(desired.spec.replicas).saturating_sub(taken);
        if replicas < specified.replicas {
            ExtraReplicaLimit { replicas, short_of: covered.short_of }
        } else {
            specified
        }
    }
}
