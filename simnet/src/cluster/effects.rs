//! What instances of exclusive work do to their data: each counts, again and again, and no
//! number may come twice, nor one that is lower than what was acknowledged before it was asked
//! for. So it shows whether an effect of a holder counts that lost its slot.

use super::Cluster;
use super::event::Job;
use orbweave_core::Input;
use orbweave_core::io::CommandId;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_model::{InstanceId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Between two counts of an instance.
const EVERY: Duration = Duration::from_millis(400);
/// An instance that waits for the answers to so many counts, ten seconds, cannot reach its data.
const UNANSWERED_MAX: usize = 25;
/// What is counted.
const KEY: &str = "count";
/// The name under which a number is reported that should not be.
const NAME: &str = "effects";

type Slot = (WorkloadName, u32);

/// The numbers that were acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// What was asked for: by which instance of which host, and the highest number of that slot at
    /// that time.
    asked: BTreeMap<u64, ((usize, InstanceId), Slot, u64)>,
    highest: BTreeMap<Slot, u64>,
    numbers: BTreeSet<(Slot, u64)>,
    /// How often an instance was told no.
    refusals: u64,
    /// Instances that were told no last, by host, and why.
    refused: BTreeMap<(usize, InstanceId), String>,
}

impl Effects {
    /// How often a slot counted.
    pub fn counted(&self, workload: &str) -> u64 {
        self.highest.iter().filter(|((name, _), _)| name.as_str() == workload).map(|(_, n)| *n).sum()
    }
}

impl Cluster {
    /// How often the instances of exclusive work have counted, as far as they were told.
    pub fn counted(&self, workload: &str) -> u64 {
        self.effects.counted(workload)
    }

    /// How often an instance of exclusive work was told that it did not count, or may have.
    pub fn refused_counts(&self) -> u64 {
        self.effects.refusals
    }

    /// What of all that runs cannot reach its data.
    pub(crate) fn reaches_data(&self) -> Result<(), String> {
        for (i, host) in self.up() {
            for (id, instance) in &host.instances {
                let why = self.effects.refused.get(&(i, *id)).map(String::as_str);
                let waits = |(host, of): (usize, InstanceId)| (host, of) == (i, *id);
                let waiting = || self.effects.asked.values().filter(|asked| waits(asked.0)).count();
                let is_silent = instance.exclusive && waiting() > UNANSWERED_MAX;
                if let Some(why) = why.or(is_silent.then_some("nobody answers")) {
                    let (name, slot) = (&instance.workload, instance.slot);
                    return Err(format!("{name}/{slot} on {} cannot reach its data: {why}", host.name));
                }
            }
        }
        Ok(())
    }

    /// An instance counts, and will again, as long as it is there.
    pub(crate) fn count(&mut self, i: usize, instance: InstanceId) {
        let Some(running) = self.hosts[i].instances.get(&instance) else { return };
        let slot = (running.workload.clone(), running.slot);
        self.commands += 1;
        let highest = self.effects.highest.get(&slot).copied().unwrap_or(0);
        self.effects.asked.insert(self.commands, ((i, instance), slot.clone(), highest));
        let id = CommandId(self.commands);
        let operation = Operation::Add(KEY.to_owned(), 1);
        self.feed(i, Input::Vault { id, workload: slot.0, slot: slot.1, operation });
        self.later(i, EVERY, Job::Counts(instance));
    }

    pub(crate) fn vault_answered(&mut self, i: usize, id: CommandId, result: Result<Outcome, String>) {
        let Some(((_, instance), slot, floor)) = self.effects.asked.remove(&id.0) else { return };
        let number = match result {
            Ok(Outcome::Number(number)) => number,
            Ok(_) => return,
            Err(why) => {
                self.effects.refusals += 1;
                self.effects.refused.insert((i, instance), why);
                return;
            }
        };
        self.effects.refused.remove(&(i, instance));
        let is_new = self.effects.numbers.insert((slot.clone(), number));
        let highest = self.effects.highest.entry(slot.clone()).or_insert(0);
        *highest = number.max(*highest);
        if !is_new || number <= floor {
            let (name, slot) = slot;
            self.broken(
                Some(i),
                NAME,
                format!("{name}/{slot} counted {number}, after {floor} was acknowledged"),
            );
        }
    }
}
