//! Simulated clients of shared stores. Each instance repeatedly reads and writes the same few keys, and the
//! history of operations is recorded outside the nodes.

use super::Cluster;
use super::event::HostEvent;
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

/// Range of the interval between an instance's operations.
const OPERATION_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(1_500));
/// Timeout of one operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of keys in use at a time. A key is replaced by a new one after `CALLS_MAX` calls.
const ACTIVE_KEYS: u64 = 3;
const CALLS_MAX: usize = 400;
/// Maximum number of concurrent operations on one key. More would give the linearizability check too many
/// orders to try.
const CONCURRENT_OPERATIONS_MAX: usize = 6;
/// Name of the shared store.
const STORE: &str = "default";

/// A pending call: the calling host and instance, the key, and the call's index in the key's history.
type PendingCall = ((usize, InstanceId), (WorkloadName, u64), usize);

/// The history of all operations on shared stores.
#[derive(Debug, Default)]
pub(crate) struct SharedStores {
    calls: BTreeMap<(WorkloadName, u64), Vec<Call>>,
    pending: BTreeMap<u64, PendingCall>,
    /// Last observed value of each key.
    last_values: BTreeMap<(WorkloadName, u64), Option<u64>>,
    /// Instances whose last operation failed, with the error.
    last_errors: BTreeMap<(usize, InstanceId), StoreError>,
    completed: u64,
}

impl SharedStores {
    /// Checks that the history of each key is linearizable.
    pub fn check(&self) -> Result<(), String> {
        let check_key = |((workload, key), calls): (&(WorkloadName, u64), &Vec<Call>)| {
            check(calls).map_err(|why| format!("key {key} of {workload} is not linearizable: {why}"))
        };
        self.calls.iter().try_for_each(check_key)
    }
}

fn parse_number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

impl Cluster {
    /// Returns the number of operations on shared stores that completed successfully.
    pub fn answered_operations(&self) -> u64 {
        self.stores.completed
    }

    /// Returns whether a workload uses a `mesh` store, according to host `i`.
    pub(crate) fn shares_a_store(&self, i: usize, workload: &WorkloadName) -> bool {
        let uses = self.hosts[i].up().and_then(|node| node.uses_of(workload));
        uses.is_some_and(|uses| uses.stores.values().any(StoreUse::is_of_mesh))
    }

    /// Checks that every running replica can reach its store, provided that a quorum of the store's voters is
    /// active.
    pub(crate) fn check_stores_reachable(&self) -> Result<(), String> {
        for (i, host) in self.up() {
            let running = host.instances.iter().filter(|(_, instance)| instance.running);
            for (id, Instance { workload, slot, .. }) in running {
                if let Some(why) = self.stores.last_errors.get(&(i, *id))
                    && self.has_quorum(workload, i)
                {
                    return Err(format!("{workload}/{slot} on {} cannot reach its store: {why}", host.name));
                }
            }
        }
        Ok(())
    }

    /// Returns whether a majority of a workload's store voters, as known to `host`, is up and voting.
    fn has_quorum(&self, workload: &WorkloadName, host: usize) -> bool {
        let Some(voters) = self.hosts[host].up().and_then(|node| node.store_voters(workload)) else {
            return false;
        };
        let votes = |voter: &&NodeId| {
            let voter = self.resolve_peer(host, voter).map(|voter| &self.hosts[voter]);
            voter.and_then(|voter| voter.up()).is_some_and(|node| node.votes_on_stores(workload))
        };
        voters.lenders().iter().filter(votes).count() > voters.lenders().len() / 2
    }

    /// Starts a random store operation for an instance and schedules the next, as long as the instance
    /// exists.
    pub(crate) fn use_store(&mut self, i: usize, instance: InstanceId) {
        let Some(running) = self.hosts[i].instances.get(&instance) else { return };
        let workload = running.workload.clone();
        let (interval, key) = {
            let dice = &mut self.hosts[i].dice;
            (dice.duration(OPERATION_INTERVAL), dice.below(ACTIVE_KEYS))
        };
        self.schedule_after(i, interval, HostEvent::UseStore(instance));
        let mut name = (workload.clone(), key);
        while self.stores.calls.get(&name).is_some_and(|calls| calls.len() >= CALLS_MAX) {
            name.1 += ACTIVE_KEYS;
        }
        // Calls of stopped instances never complete, so they are not counted.
        let is_alive =
            |(host, caller): &(usize, InstanceId)| self.hosts[*host].instances.contains_key(caller);
        let waiting =
            self.stores.pending.values().filter(|(caller, key, _)| *key == name && is_alive(caller));
        if waiting.count() >= CONCURRENT_OPERATIONS_MAX {
            return;
        }
        self.last_command_id += 1;
        let (fresh, last) = (self.last_command_id, self.stores.last_values.get(&name).copied().flatten());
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
        calls.push(Call { start: self.time.0, end: None, op });
        self.stores.pending.insert(fresh, ((i, instance), name, calls.len() - 1));
        let request =
            StoreRequest { workload, store: STORE.to_owned(), operation, within: OPERATION_TIMEOUT };
        self.feed(i, Input::Store { id: CommandId(fresh), request: Box::new(request) });
    }

    pub(crate) fn on_store_response(
        &mut self,
        i: usize,
        id: CommandId,
        result: Result<StoreOutcome, StoreError>,
    ) {
        let Some((instance, key, index)) = self.stores.pending.remove(&id.0) else {
            return self.on_data_response(i, id, result);
        };
        let Some(call) = self.stores.calls.get_mut(&key).and_then(|calls| calls.get_mut(index)) else {
            return;
        };
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(why) => {
                if !matches!(why, StoreError::Indeterminate(_)) {
                    // The operation had no effect, so record it as an unfinished read.
                    call.op = Op::Read(None);
                }
                self.stores.last_errors.insert(instance, why);
                return;
            }
        };
        self.stores.last_errors.remove(&instance);
        self.stores.completed += 1;
        call.end = Some(self.time.0);
        let (op, seen) = match (call.op, outcome) {
            (Op::Read(_), StoreOutcome::Values(values)) => {
                let value = parse_number(values.first().and_then(Option::as_ref));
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
            self.stores.last_values.insert(key, value);
        }
    }
}
