//! Repairs registers whose copies differ, by a Paxos round that writes the current contents to all voters again.
//! That is safe whichever copy is the right one, so a single other voter suffices to repair a missed write.
//!
//! Copies that differ under the same ballot are *disputed*: one of them is damaged. The round then needs two voters
//! that agree.

use super::view::RegistersView;
use super::{RegisterId, Registers};
use crate::context::Context;
use crate::copying::RepairQueue;
use crate::durability::ValueDamageReport;
use orbweave_model::{Mono, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CONCURRENT_REPAIRS_MAX: usize = 32;
/// Delay before repairs start again, once each of them has failed.
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of registers that wait for a repair. A later comparison of the copies finds the others again.
const PENDING_REPAIRS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct Repairs {
    waiting: BTreeSet<RegisterId>,
    running: BTreeSet<RegisterId>,
    failed: BTreeSet<RegisterId>,
    retry_at: Mono,
    disputed: BTreeSet<RegisterId>,
    /// For each workload, the number of disputed registers that were repaired, and the time of the last repair.
    repaired_by_workload: BTreeMap<WorkloadName, (u64, Wall)>,
}

impl RepairQueue for Repairs {
    fn request(&mut self, register: RegisterId) {
        if self.waiting.len() + self.failed.len() < PENDING_REPAIRS_MAX {
            self.waiting.insert(register);
        }
    }

    fn on_disputed(&mut self, register: RegisterId) {
        if self.disputed.len() < PENDING_REPAIRS_MAX && self.disputed.insert(register.clone()) {
            self.waiting.insert(register);
        }
    }
}

impl Repairs {
    /// Records that a quorum has accepted new contents for a register, which makes a repair unnecessary.
    pub fn on_written(&mut self, register: &RegisterId, now: Wall) {
        self.running.remove(register);
        if self.disputed.remove(register) {
            self.waiting.remove(register);
            let repaired = self.repaired_by_workload.entry(register.0.clone()).or_default();
            *repaired = (repaired.0 + 1, now);
        }
    }

    pub fn can_start(&self) -> bool {
        !self.waiting.is_empty() && self.running.len() < CONCURRENT_REPAIRS_MAX
    }

    pub fn next_due(&self) -> Option<Mono> {
        (!self.failed.is_empty()).then_some(self.retry_at)
    }
}

impl Registers {
    /// Makes the voters agree on a register that a write has left half done.
    pub fn request_repair(&mut self, register: RegisterId) {
        self.repairs.request(register);
    }

    pub(super) fn start_repairs(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        let repairs = &mut self.repairs;
        let ended =
            repairs.running.extract_if(.., |register| !self.proposer_state.has_round_in_progress(register));
        for register in ended {
            if repairs.failed.is_empty() {
                repairs.retry_at = ctx.now.mono + REPAIR_RETRY_DELAY;
            }
            repairs.failed.insert(register);
        }
        if ctx.now.mono >= repairs.retry_at {
            repairs.waiting.append(&mut repairs.failed);
        }
        while self.repairs.running.len() < CONCURRENT_REPAIRS_MAX
            && let Some(register) = self.repairs.waiting.pop_first()
        {
            let is_current =
                super::is_current_store(&register.1.0, view.store_lookup.store_creation_time(&register.0));
            let Some(voters) = view.store_lookup.voters(&register.0).filter(|_| is_current) else {
                self.repairs.disputed.remove(&register);
                continue;
            };
            self.repairs.running.insert(register.clone());
            if !self.proposer_state.has_round_in_progress(&register) {
                self.start_repair_round(ctx, &register, voters);
            }
        }
    }

    pub fn value_damage(&self) -> Vec<ValueDamageReport> {
        let Repairs { disputed, repaired_by_workload: repaired, .. } = &self.repairs;
        let workloads: BTreeSet<&WorkloadName> =
            disputed.iter().map(|(name, _)| name).chain(repaired.keys()).collect();
        let report = |workload: &WorkloadName| ValueDamageReport {
            workload: workload.clone(),
            disputed_keys: disputed
                .iter()
                .filter(|(name, _)| name == workload)
                .map(|(_, (_, key))| key.clone())
                .collect(),
            repaired: repaired.get(workload).copied(),
        };
        workloads.into_iter().map(report).collect()
    }
}
