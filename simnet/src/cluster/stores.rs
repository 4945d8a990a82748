//! What instances do with the stores that they share: each reads and writes the same few keys, again and
//! again. What they were told is written down here, outside the nodes.

use super::Cluster;
use super::event::Job;
use crate::history::{Call, Op, check};
use crate::host::Instance;
use orbweave_core::Input;
use orbweave_core::durability::StoreError;
use orbweave_core::io::CommandId;
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::uses::StoreUse;
use orbweave_model::{InstanceId, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Between two operations of an instance.
const EVERY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(1_500));
/// The time that an operation has.
const WITHIN: Duration = Duration::from_secs(5);
/// Keys that are used at a time, and after how many calls others take their place.
const KEYS: u64 = 3;
const CALLS_MAX: usize = 400;
/// An operation on one key of so many that wait is one too many: there would be too many ways to try.
const AT_ONCE_MAX: usize = 6;
/// The store that they share.
const STORE: &str = "default";

/// Who asked what: the instance, its host, the key, and the number of the call.
type Asked = ((usize, InstanceId), (WorkloadName, u64), usize);

/// All that was asked of shared stores.
#[derive(Debug, Default)]
pub(crate) struct SharedStores {
    calls: BTreeMap<(WorkloadName, u64), Vec<Call>>,
    open: BTreeMap<u64, Asked>,
    /// The last value that anybody saw of each key.
    seen: BTreeMap<(WorkloadName, u64), Option<u64>>,
    /// Instances whose last operation failed, and why.
    refused: BTreeMap<(usize, InstanceId), StoreError>,
    answered: u64,
}

impl SharedStores {
    /// Whether each key was one register to all who used it.
    pub fn check(&self) -> Result<(), String> {
        let wrong = |((workload, key), calls): (&(WorkloadName, u64), &Vec<Call>)| {
            check(calls).map_err(|why| format!("key {key} of {workload} is not linearizable: {why}"))
        };
        self.calls.iter().try_for_each(wrong)
    }
}

fn number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

impl Cluster {
    /// How many operations on shared stores had an answer.
    pub fn answered_operations(&self) -> u64 {
        self.stores.answered
    }

    /// Whether a workload's replicas share a store, as a host knows it.
    pub(crate) fn shares_a_store(&self, i: usize, workload: &WorkloadName) -> bool {
        let uses = self.hosts[i].up().and_then(|node| node.uses_of(workload));
        uses.is_some_and(|uses| uses.stores.values().any(StoreUse::is_of_mesh))
    }

    /// Whether every running replica reaches its store, if a majority of the store's voters vote.
    pub(crate) fn reaches_stores(&self) -> Result<(), String> {
        for (i, host) in self.up() {
            let running = host.instances.iter().filter(|(_, instance)| instance.running);
            for (id, Instance { workload, slot, .. }) in running {
                if let Some(why) = self.stores.refused.get(&(i, *id))
                    && self.has_quorum(workload, i)
                {
                    return Err(format!("{workload}/{slot} on {} cannot reach its store: {why}", host.name));
                }
            }
        }
        Ok(())
    }

    /// Whether a majority of the voters that a host knows for a workload's stores vote.
    fn has_quorum(&self, workload: &WorkloadName, host: usize) -> bool {
        let Some(voters) = self.hosts[host].up().and_then(|node| node.store_voters(workload)) else {
            return false;
        };
        let votes = |voter: &&NodeId| {
            let voter = self.peer_of(host, voter).map(|voter| &self.hosts[voter]);
            voter.and_then(|voter| voter.up()).is_some_and(|node| node.votes_on_stores(workload))
        };
        voters.lenders().iter().filter(votes).count() > voters.lenders().len() / 2
    }

    /// An instance uses its store, and will again, as long as it is there.
    pub(crate) fn use_store(&mut self, i: usize, instance: InstanceId) {
        let Some(running) = self.hosts[i].instances.get(&instance) else { return };
        let workload = running.workload.clone();
        let (every, key) = {
            let dice = &mut self.hosts[i].dice;
            (dice.duration(EVERY), dice.below(KEYS))
        };
        self.later(i, every, Job::UsesStore(instance));
        let mut name = (workload.clone(), key);
        while self.stores.calls.get(&name).is_some_and(|calls| calls.len() >= CALLS_MAX) {
            name.1 += KEYS;
        }
        // What ended gets no answer any more.
        let is_there = |(host, of): &(usize, InstanceId)| self.hosts[*host].instances.contains_key(of);
        let waiting = self.stores.open.values().filter(|(of, key, _)| *key == name && is_there(of));
        if waiting.count() >= AT_ONCE_MAX {
            return;
        }
        self.commands += 1;
        let (fresh, last) = (self.commands, self.stores.seen.get(&name).copied().flatten());
        let op = match (key, self.hosts[i].dice.below(10)) {
            (_, 0..4) => Op::Read(None),
            (0, _) => Op::Add(1, 0),
            (_, 4..6) => Op::Swap(last, fresh, false),
            (_, 6) => Op::Write(None),
            _ => Op::Write(Some(fresh)),
        };
        let (text, digits) = (format!("key-{}", name.1), |value: u64| value.to_string().into_bytes());
        let operation = match op {
            Op::Read(_) => StoreOperation::Get(vec![text]),
            Op::Write(value) => StoreOperation::Set(vec![(text, value.map(digits))]),
            Op::Swap(was, new, _) => StoreOperation::Swap(text, was.map(digits), digits(new)),
            Op::Add(delta, _) => StoreOperation::Add(text, delta as i64),
        };
        let calls = self.stores.calls.entry(name.clone()).or_default();
        calls.push(Call { begin: self.time.0, end: None, op });
        self.stores.open.insert(fresh, ((i, instance), name, calls.len() - 1));
        let request = StoreRequest { workload, store: STORE.to_owned(), operation, within: WITHIN };
        self.feed(i, Input::Store { id: CommandId(fresh), request: Box::new(request) });
    }

    pub(crate) fn on_store_answer(
        &mut self,
        i: usize,
        id: CommandId,
        result: Result<StoreOutcome, StoreError>,
    ) {
        let Some((instance, key, index)) = self.stores.open.remove(&id.0) else {
            return self.on_data_answer(i, id, result);
        };
        let Some(call) = self.stores.calls.get_mut(&key).and_then(|calls| calls.get_mut(index)) else {
            return;
        };
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(why) => {
                if !matches!(why, StoreError::Indeterminate(_)) {
                    // It had no effect: as if nobody had asked.
                    call.op = Op::Read(None);
                }
                self.stores.refused.insert(instance, why);
                return;
            }
        };
        self.stores.refused.remove(&instance);
        self.stores.answered += 1;
        call.end = Some(self.time.0);
        let (op, seen) = match (call.op, outcome) {
            (Op::Read(_), StoreOutcome::Values(values)) => {
                let value = number(values.first().and_then(Option::as_ref));
                (Op::Read(value), Some(value))
            }
            (Op::Write(value), StoreOutcome::Done) => (Op::Write(value), Some(value)),
            (Op::Swap(was, new, _), StoreOutcome::Swapped(done)) => {
                (Op::Swap(was, new, done), done.then_some(Some(new)))
            }
            (Op::Add(delta, _), StoreOutcome::Number(sum)) => (Op::Add(delta, sum as u64), None),
            (op, _) => (op, None),
        };
        call.op = op;
        if let Some(value) = seen {
            self.stores.seen.insert(key, value);
        }
    }
}
