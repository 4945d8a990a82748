//! Restarts programs that run as services.
//!
//! A program's exit is not a failure of its node, so the slot stays here. The backoff also grows across runs
//! that lasted long enough to count as started.

use super::{Agent, SlotKey};
use crate::common::Backoff;
use orbweave_model::{Mono, WorkloadName};
use std::time::Duration;

/// Backoff between the runs of a program.
const PROGRAM_RESTART_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Time after which a run counts as stable, which resets the backoff.
const STABLE_RUN_DURATION: Duration = Duration::from_secs(60);

/// The exits of a slot's program since its last stable run.
#[derive(Debug)]
pub(super) struct ProgramExits {
    count: u32,
    last_reason: String,
}

impl Agent {
    /// Schedules the next run of a program that ended after `run_time`.
    pub(super) fn schedule_program_restart(
        &mut self,
        now: Mono,
        key: &SlotKey,
        run_time: Duration,
        reason: &str,
    ) {
        let Some(slot) = self.slots.get_mut(key) else { return };
        let earlier = slot.program_exits.take().filter(|_| run_time < STABLE_RUN_DURATION);
        let earlier_count = earlier.map_or(0, |exits| exits.count);
        let exits = ProgramExits { count: earlier_count.saturating_add(1), last_reason: reason.to_owned() };
        let retry_at = now + PROGRAM_RESTART_BACKOFF.delay_after_failures(earlier_count);
        (slot.next_instance, slot.retry_at) = (None, Some(retry_at));
        slot.consecutive_failures = exits.count;
        slot.program_exits = Some(Box::new(exits));
    }

    /// Returns the workload, number of exits and last exit reason of each slot whose program keeps exiting.
    pub fn exiting_programs(&self, now: Mono) -> Vec<(WorkloadName, u32, String)> {
        let exiting = self.slots.iter().filter_map(|((name, _), slot)| {
            let running = slot.current_instance.as_ref();
            let is_stable = running.is_some_and(|run| now.since(run.started_at) >= STABLE_RUN_DURATION);
            let exits = slot.program_exits.as_ref().filter(|exits| exits.count > 1 && !is_stable)?;
            Some((name.clone(), exits.count, exits.last_reason.clone()))
        });
        exiting.collect()
    }
}
