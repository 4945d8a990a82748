//! Computes how many replicas of a workload fit within its namespace's quota. This reimplements the nodes'
//! calculation from a host's records alone, one replica at a time.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use orbweave_core::WorkloadSpec;
use orbweave_core::quota::Quota;
use orbweave_model::{Namespace, Resources, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Authority, Roles};
use std::collections::BTreeSet;

/// One requested replica: the time of the request, the workload, the slot and the resources it needs.
type RequestedReplica = (Wall, String, u32, Resources);

impl Cluster {
    /// Returns a namespace's quota according to the records of host `i`. Among the quota records signed by
    /// admission keys, the highest generation wins, then the highest HLC timestamp, then the highest author
    /// key.
    fn quota_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        namespace: &Namespace,
        authority: &Authority,
    ) -> Option<Quota> {
        let records =
            self.records_on_host(i, record_set, RecordKind::QUOTA, Some(namespace.as_str())).into_iter();
        let quotas = records
            .filter_map(|bytes| self.read(bytes))
            .filter(|record| authority.was_entrusted(&record.id().author, Roles::ADMIT))
            .filter_map(|r| Some((Quota::decode(r.body()).ok()?, r.hlc(), r.id().author)));
        quotas.max_by_key(|(quota, hlc, author)| (quota.generation, *hlc, *author)).map(|(quota, ..)| quota)
    }

    /// Returns the number of a workload's replicas that fit within its namespace's quota, according to the
    /// records of host `i`.
    pub(super) fn replicas_within_quota(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
        spec: &WorkloadSpec,
        authority: &Authority,
    ) -> u32 {
        let namespace = spec.namespace();
        let Some(quota) = self.quota_on_host(i, record_set, &namespace, authority) else {
            return spec.replicas;
        };
        let names: BTreeSet<String> = self
            .records_on_host(i, record_set, RecordKind::WORKLOAD, None)
            .into_iter()
            .filter_map(|bytes| Some(self.read(bytes)?.id().key.clone()))
            .collect();
        let mut requested: Vec<RequestedReplica> = Vec::new();
        for other in names {
            let Some((spec, submitted_at)) = self.requested_spec_on_host(i, record_set, &other, authority)
            else {
                continue;
            };
            if spec.deleted || spec.namespace() != namespace {
                continue;
            }
            let need = Resources { instances: spec.need.instances.max(1), ..spec.need };
            for slot in 0..spec.replicas {
                let steps = spec.growth.iter().flatten();
                let step = steps.into_iter().find(|step| slot < step.replicas);
                let since = step.map_or(submitted_at, |step| step.since.min(submitted_at));
                // A workload that runs on every node gets the quota that remains after all others.
                let since = if spec.is_on_each_node() { Wall(u64::MAX) } else { since };
                requested.push((since, other.clone(), slot, need));
            }
        }
        requested.sort_by(|a, b| (a.0, &a.1, a.2).cmp(&(b.0, &b.1, b.2)));
        let mut used = [0u64; 4];
        let limits = [
            quota.bounds.cpu_milli,
            quota.bounds.memory_bytes,
            quota.bounds.instances,
            quota.bounds.accelerator_milli,
        ];
        let mut covered = 0;
        for (_, workload, _, need) in requested {
            let need = [
                u64::from(need.cpu_milli),
                need.memory_bytes,
                u64::from(need.instances),
                u64::from(need.accelerator_milli),
            ];
            let with = |k: usize| used[k].saturating_add(need[k]);
            if (0..4).all(|k| need[k] == 0 || limits[k].is_none_or(|limit| with(k) <= limit)) {
                used = [0, 1, 2, 3].map(with);
                covered += u32::from(workload == name);
            }
        }
        covered
    }
}
