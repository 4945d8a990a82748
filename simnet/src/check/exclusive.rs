//! Checks that no slot of exclusive work runs on two hosts at the same time.
//!
//! The check uses the instances that executors actually run, not the nodes' own state. It runs whenever an
//! instance starts and whenever a frozen host resumes. A frozen host runs nothing; on resuming, it must first
//! stop any slot that another host started in the meantime.
//!
//! Voters grant leases to a key, so two processes with one key both run its slots until the newer one exits
//! (see [`Twins`](super::Twins)). Their writes are checked like all others.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::interface::Output;
use orbweave_model::WorkloadName;
use orbweave_state::record::RecordKind;
use std::collections::BTreeSet;

/// Checks that no slot of exclusive work runs on two hosts at the same time. See the [module](self).
#[derive(Debug, Default)]
pub struct OneAtATime {
    /// Workloads that were submitted as exclusive.
    exclusive_workloads: BTreeSet<String>,
    /// Slots of exclusive work that a node started while handling the current input. They are checked once
    /// the node has emitted all its outputs.
    starting_slots: Vec<(WorkloadName, u32)>,
    /// Hosts that were resumed and have not yet finished handling an input.
    resumed_hosts: BTreeSet<usize>,
}

impl Checker for OneAtATime {
    fn name(&self) -> &'static str {
        "one-at-a-time"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Submitted { record, .. } => {
                if let Some(record) = cluster.read(record)
                    && record.id().kind == RecordKind::WORKLOAD
                    && WorkloadSpec::decode(record.body()).is_ok_and(|spec| spec.exclusive.is_some())
                {
                    self.exclusive_workloads.insert(record.id().key.clone());
                }
            }
            Observed::Output(Output::Start(start))
                if self.exclusive_workloads.contains(start.workload.as_str()) =>
            {
                self.starting_slots.push((start.workload.clone(), start.slot));
            }
            Observed::Thawed => drop(self.resumed_hosts.insert(host)),
            Observed::Killed => drop(self.resumed_hosts.remove(&host)),
            Observed::Settled => {
                let mut to_check = std::mem::take(&mut self.starting_slots);
                if self.resumed_hosts.remove(&host) {
                    let all = cluster.hosts[host].instances.values();
                    let all = all.filter(|x| self.exclusive_workloads.contains(x.workload.as_str()));
                    to_check.extend(all.map(|x| (x.workload.clone(), x.slot)));
                }
                for (name, slot) in to_check {
                    let runs = |(i, other): &(usize, &crate::host::Host)| {
                        *i != host
                            && cluster.other_host_with_same_key(host) != Some(*i)
                            && !other.frozen
                            && other.instances.values().any(|x| x.workload == name && x.slot == slot)
                    };
                    if let Some((_, other)) = cluster.up().find(runs) {
                        return Err(format!(
                            "the node runs exclusive slot {name}/{slot}, and so does {}",
                            other.name
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
