//! Checks the writes of exclusive work. Each instance repeatedly increments a counter. No value may be
//! returned twice, or be lower than one acknowledged before the increment was requested. This detects writes
//! that take effect after their holder has lost its slot.

use super::Cluster;
use super::event::HostEvent;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_model::{InstanceId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval at which each instance of exclusive work increments its counter.
const INCREMENT_INTERVAL: Duration = Duration::from_millis(400);
/// Number of outstanding increments (ten seconds' worth) above which an instance is considered unable to
/// reach its data.
const PENDING_INCREMENTS_MAX: usize = 25;
/// Store key of the counter that instances of exclusive work increment.
const COUNTER_KEY: &str = "count";
/// Checker name under which invalid counter values are reported.
const CHECKER_NAME: &str = "effects";

type WorkloadSlot = (WorkloadName, u32);

/// The state of the test counters that simulated exclusive workloads increment: pending requests,
/// acknowledged values and errors.
#[derive(Debug, Default)]
pub(crate) struct ExclusiveWorkCounters {
    /// Outstanding counter increments, by command id. Each entry holds the requesting host and instance, the
    /// slot, and the slot's highest acknowledged value at the time of the request.
    pending_increments: BTreeMap<u64, ((usize, InstanceId), WorkloadSlot, u64)>,
    highest_value_by_slot: BTreeMap<WorkloadSlot, u64>,
    acknowledged_values: BTreeSet<(WorkloadSlot, u64)>,
    /// Number of increments that returned an error.
    error_count: u64,
    /// The error of each instance whose last increment failed, by host and instance.
    last_errors: BTreeMap<(usize, InstanceId), String>,
}

impl ExclusiveWorkCounters {
    /// Returns the sum of the counters of a workload's slots.
    pub fn counter_total(&self, workload: &str) -> u64 {
        self.highest_value_by_slot
            .iter()
            .filter(|((name, _), _)| name.as_str() == workload)
            .map(|(_, n)| *n)
            .sum()
    }
}

impl Cluster {
    /// Returns the total of an exclusive workload's test counters. Each slot contributes its highest
    /// acknowledged counter value.
    pub fn counted(&self, workload: &str) -> u64 {
        self.exclusive_work_counters.counter_total(workload)
    }

    /// Returns the number of counter increments by simulated exclusive work that failed or had an
    /// indeterminate outcome.
    pub fn refused_counts(&self) -> u64 {
        self.exclusive_work_counters.error_count
    }

    /// Checks that every running instance of exclusive work can reach its data.
    pub(crate) fn check_exclusive_data_reachable(&self) -> Result<(), String> {
        for (i, host) in self.up() {
            for (id, instance) in &host.instances {
                // After a restart, other work may have the id of an instance that failed.
                let why = self.exclusive_work_counters.last_errors.get(&(i, *id));
                let why = why.filter(|_| instance.exclusive).map(String::as_str);
                let waits = |(host, requester): (usize, InstanceId)| (host, requester) == (i, *id);
                let waiting = || {
                    self.exclusive_work_counters
                        .pending_increments
                        .values()
                        .filter(|request| waits(request.0))
                        .count()
                };
                let is_silent = instance.exclusive && waiting() > PENDING_INCREMENTS_MAX;
                if let Some(why) = why.or(is_silent.then_some("the instance's requests get no response")) {
                    let (name, slot) = (&instance.workload, instance.slot);
                    return Err(format!("{name}/{slot} on {} cannot reach its data: {why}", host.name));
                }
            }
        }
        Ok(())
    }

    /// Increments an instance's counter and schedules the next increment, if the instance still exists.
    pub(crate) fn increment_counter(&mut self, i: usize, instance: InstanceId) {
        let Some(running) = self.hosts[i].instances.get(&instance) else { return };
        let slot = (running.workload.clone(), running.slot);
        self.last_command_id += 1;
        let highest = self.exclusive_work_counters.highest_value_by_slot.get(&slot).copied().unwrap_or(0);
        self.exclusive_work_counters
            .pending_increments
            .insert(self.last_command_id, ((i, instance), slot.clone(), highest));
        let id = CommandId(self.last_command_id);
        let operation = Operation::Add(COUNTER_KEY.to_owned(), 1);
        self.send_input(i, Input::SlotStore { id, workload: slot.0, slot: slot.1, operation });
        self.schedule_host_event(i, INCREMENT_INTERVAL, HostEvent::IncrementCounter(instance));
    }

    pub(crate) fn on_slot_store_response(
        &mut self,
        i: usize,
        id: CommandId,
        result: Result<Outcome, String>,
    ) {
        let Some(((_, instance), slot, floor)) =
            self.exclusive_work_counters.pending_increments.remove(&id.0)
        else {
            return;
        };
        let number = match result {
            Ok(Outcome::Number(number)) => number,
            Ok(_) => return,
            Err(why) => {
                self.exclusive_work_counters.error_count += 1;
                self.exclusive_work_counters.last_errors.insert((i, instance), why);
                return;
            }
        };
        self.exclusive_work_counters.last_errors.remove(&(i, instance));
        let is_new = self.exclusive_work_counters.acknowledged_values.insert((slot.clone(), number));
        let highest = self.exclusive_work_counters.highest_value_by_slot.entry(slot.clone()).or_insert(0);
        *highest = number.max(*highest);
        if !is_new || number <= floor {
            let (name, slot) = slot;
            self.report_violation(
                Some(i),
                CHECKER_NAME,
                format!(
                    "the counter of {name}/{slot} returned {number}, a duplicate or stale value, after \
                     {floor} was acknowledged"
                ),
            );
        }
    }
}
