//! Namespace quotas: limits on the total resources of a namespace's workloads, and the replicas that fit
//! within them.
//!
//! A quota limits requested replicas, not running ones. It is evaluated from the specifications alone, which
//! every node has, so nodes with the same view agree without counting usage. Requests are covered first come,
//! first served. When a workload scales up, only the additional replicas count as a new request, so it
//! neither displaces other workloads nor is displaced by them.
//!
//! ```
//! use orbweave_model::Resources;
//! use orbweave_scheduler::quota::{Bounds, Demand, cover};
//!
//! let each = Resources { instances: 1, ..Resources::default() };
//! let bounds = Bounds { instances: Some(4), ..Bounds::default() };
//! let older = Demand { name: "a", each, steps: vec![(10, 2), (30, 5)] };
//! let newer = Demand { name: "b", each, steps: vec![(20, 1)] };
//! let covered: Vec<u32> = cover(&bounds, &[older, newer]).iter().map(|c| c.replicas).collect();
//! assert_eq!(covered, [3, 1]);
//! ```

use minicbor::{Decode, Encode};
use orbweave_model::Resources;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Limits on the total resources of all replicas in a namespace. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct Bounds {
    /// CPU limit, in thousandths of a core.
    #[n(0)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    /// Memory limit, in bytes.
    #[n(1)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Maximum number of replicas.
    #[n(2)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<u64>,
    /// Accelerator limit, in thousandths of an accelerator.
    #[n(3)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accelerator_milli: Option<u64>,
}

/// Limits on a namespace's data and jobs. `None` means unlimited. The keys follow those of a quota record.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
#[serde(rename_all = "camelCase")]
pub struct DataBounds {
    /// Maximum sum of the sizes of the stores and containers that the mesh keeps, in bytes.
    #[n(2)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_bytes: Option<u64>,
    /// Maximum size of the published messages that wait on one node, in bytes.
    #[n(3)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_bytes: Option<u64>,
    /// Maximum number of unfinished jobs that one node coordinates.
    #[n(4)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<u64>,
}

/// A resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bounded {
    /// CPU time.
    Cpu,
    /// Memory.
    Memory,
    /// Replicas.
    Instances,
    /// Accelerators.
    Accelerator,
}

/// The resources that a workload requests.
#[derive(Debug, Clone)]
pub struct Demand<'a> {
    /// The workload's name, used to break ties.
    pub name: &'a str,
    /// The resources that one replica needs.
    pub each: Resources,
    /// The scale-up history in chronological order: pairs of a timestamp (in any unit) and the total number
    /// of replicas requested since then.
    pub steps: Vec<(u64, u32)>,
}

/// The number of a workload's replicas that fit within the namespace's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Covered {
    /// Number of replicas that fit within the quota, starting from the first slot.
    pub replicas: u32,
    /// The resource whose quota ran out, if some replicas do not fit.
    pub short_of: Option<Bounded>,
}

/// Returns how many replicas of each workload fit within the quota `bounds`, in the order of `demands`. The
/// scale-up steps of all workloads are granted in order of time, then of workload name. Runs in time linear
/// in the number of steps, apart from sorting them.
pub fn cover(bounds: &Bounds, demands: &[Demand<'_>]) -> Vec<Covered> {
    let mut steps: Vec<(u64, &str, usize, u32)> = demands
        .iter()
        .enumerate()
        .flat_map(|(i, demand)| demand.steps.iter().map(move |(since, upto)| (*since, demand.name, i, *upto)))
        .collect();
    steps.sort_unstable();
    let mut covered = vec![Covered::default(); demands.len()];
    let mut remaining = *bounds;
    for (_, _, i, upto) in steps {
        let requested = upto.saturating_sub(covered[i].replicas);
        let (fits, scarce) = remaining.replica_capacity(&demands[i].each);
        let granted = fits.min(requested);
        remaining = remaining.minus_replicas(&demands[i].each, granted);
        covered[i].replicas += granted;
        if granted < requested {
            covered[i].short_of = scarce;
        }
    }
    covered
}

impl Bounds {
    /// Returns, for each resource, its limit and the amount that one replica needs.
    fn limits_and_replica_needs(&self, per_replica: &Resources) -> [(Bounded, Option<u64>, u64); 4] {
        [
            (Bounded::Cpu, self.cpu_milli, u64::from(per_replica.cpu_milli)),
            (Bounded::Memory, self.memory_bytes, per_replica.memory_bytes),
            (Bounded::Instances, self.instances, u64::from(per_replica.instances)),
            (Bounded::Accelerator, self.accelerator_milli, u64::from(per_replica.accelerator_milli)),
        ]
    }

    /// Returns how many replicas fit within the quota, and the resource that limits this number.
    fn replica_capacity(&self, per_replica: &Resources) -> (u32, Option<Bounded>) {
        let counts = self
            .limits_and_replica_needs(per_replica)
            .into_iter()
            .filter(|(.., per_replica)| *per_replica > 0);
        let counts =
            counts.filter_map(|(resource, limit, per_replica)| Some((limit? / per_replica, resource)));
        let least = counts.min_by_key(|(count, _)| *count);
        let count = least.map_or(u64::MAX, |(count, _)| count);
        (u32::try_from(count).unwrap_or(u32::MAX), least.map(|(_, resource)| resource))
    }

    /// Returns the limits that remain after subtracting `count` replicas.
    fn minus_replicas(&self, per_replica: &Resources, count: u32) -> Self {
        let [cpu, memory, instances, accelerator] =
            self.limits_and_replica_needs(per_replica).map(|(_, limit, per_replica)| {
                limit.map(|limit| limit.saturating_sub(per_replica.saturating_mul(u64::from(count))))
            });
        Self { cpu_milli: cpu, memory_bytes: memory, instances, accelerator_milli: accelerator }
    }
}

impl fmt::Display for Bounded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Bounded::Cpu => "cpu",
            Bounded::Memory => "memory",
            Bounded::Instances => "replicas",
            Bounded::Accelerator => "accelerators",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn demand(name: &str, cpu_milli: u32, steps: Vec<(u64, u32)>) -> Demand<'_> {
        let per_replica = Resources { cpu_milli, instances: 1, ..Resources::default() };
        Demand { name, each: per_replica, steps }
    }

    #[test]
    fn exhausted_resource_is_reported() {
        let bounds = Bounds { cpu_milli: Some(250), instances: Some(9), ..Bounds::default() };
        let covered = cover(&bounds, &[demand("a", 100, vec![(0, 3)]), demand("b", 10, vec![(1, 5)])]);
        assert_eq!(covered[0], Covered { replicas: 2, short_of: Some(Bounded::Cpu) });
        assert_eq!(covered[1], Covered { replicas: 5, short_of: None });
        let free = cover(&Bounds::default(), &[demand("a", 100, vec![(0, 3)])]);
        assert_eq!(free[0], Covered { replicas: 3, short_of: None });
    }

    fn demands() -> impl Strategy<Value = Vec<(u32, Vec<(u64, u32)>)>> {
        let steps = prop::collection::btree_map(0u64..50, 1u32..6, 1..4).prop_map(|steps| {
            let mut upto = 0;
            let grown = steps.into_iter().map(|(since, more)| {
                upto += more;
                (since, upto)
            });
            grown.collect()
        });
        prop::collection::vec((1u32..200, steps), 1..5)
    }

    proptest! {
        /// The limit holds, and a later demand never displaces an earlier one.
        #[test]
        fn a_later_demand_never_reduces_an_earlier_allocation(all in demands(), cpu in 0u64..3_000, more in 1u32..5) {
            let bounds = Bounds { cpu_milli: Some(cpu), ..Bounds::default() };
            let names: Vec<String> = (0..all.len()).map(|i| format!("w{i}")).collect();
            let of = |all: &[(u32, Vec<(u64, u32)>)]| -> Vec<Covered> {
                let demands: Vec<_> = names.iter().zip(all).map(|(n, (c, s))| demand(n, *c, s.clone())).collect();
                cover(&bounds, &demands)
            };
            let before = of(&all);
            let sum: u64 = before.iter().zip(&all).map(|(c, (cpu, _))| u64::from(c.replicas) * u64::from(*cpu)).sum();
            prop_assert!(sum <= cpu);
            for (covered, (_, steps)) in before.iter().zip(&all) {
                let wanted = steps.last().map_or(0, |(_, upto)| *upto);
                prop_assert!(covered.replicas <= wanted);
                prop_assert_eq!(covered.short_of.is_some(), covered.replicas < wanted);
            }
            let mut grown = all.clone();
            let last = grown[0].1.last().map_or(0, |(_, upto)| *upto);
            grown[0].1.push((100, last + more));
            for (i, (after, before)) in of(&grown).iter().zip(&before).enumerate() {
                let kept = (i == 0 && after.replicas >= before.replicas) || after == before;
                prop_assert!(kept, "{i}");
            }
        }
    }
}
