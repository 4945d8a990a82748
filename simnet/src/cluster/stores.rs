//! Simulated clients of shared stores. Each instance repeatedly reads and writes the same few keys, and the
//! history of operations is recorded outside the nodes.

use super::Cluster;
use super::event::HostEvent;
use crate::history::{Call, RegisterOperation, check};
use crate::host::Instance;
use orbweave_core::durability::StoreError;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::uses::StoreUse;
use orbweave_model::{InstanceId, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum and maximum interval between two store operations by an instance.
const OPERATION_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(1_500));
/// Timeout of one operation on a shared store.
const STORE_OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of store keys in use at a time. A key is replaced by a new one after `CALLS_PER_KEY_MAX` calls.
const ACTIVE_KEY_COUNT: u64 = 3;
const CALLS_PER_KEY_MAX: usize = 400;
/// Maximum number of concurrent operations on one key. With more, the linearizability check would have too
/// many orderings to try.
const CONCURRENT_OPERATIONS_MAX: usize = 6;
/// Name of the shared store.
const STORE_NAME: &str = "default";

/// A pending call: the calling host and instance, the key, and the call's index in the key's history.
type PendingCall = ((usize, InstanceId), (WorkloadName, u64), usize);

/// The history of all operations on shared stores.
#[derive(Debug, Default)]
pub(crate) struct SharedStoreHistory {
    calls_by_key: BTreeMap<(WorkloadName, u64), Vec<Call>>,
    pending_calls_by_command: BTreeMap<u64, PendingCall>,
    /// Last observed value of each key.
    last_value_by_key: BTreeMap<(WorkloadName, u64), Option<u64>>,
    /// Instances whose last operation failed, with the error.
    last_errors: BTreeMap<(usize, InstanceId), StoreError>,
    completed_operation_count: u64,
}

impl SharedStoreHistory {
    /// Checks that the history of each key is linearizable.
    pub fn check_linearizable(&self) -> Result<(), String> {
        let check_key = |((workload, key), calls): (&(WorkloadName, u64), &Vec<Call>)| {
            check(calls).map_err(|why| format!("key {key} of {workload} is not linearizable: {why}"))
        };
        self.calls_by_key.iter().try_for_each(check_key)
    }
}

fn parse_number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

impl Cluster {
    /// Returns the number of operations on shared stores that completed successfully.
    pub fn answered_operations(&self) -> u64 {
        self.store_history.completed_operation_count
    }

    /// Returns whether a workload uses a `mesh` store, according to host `i`.
    pub(crate) fn uses_shared_store(&self, i: usize, workload: &WorkloadName) -> bool {
        let uses = self.hosts[i].up().and_then(|node| node.uses_of(workload));
        // A workload that is deployed concurrently has no single history.
        let is_contested =
            self.storage_clients.as_ref().is_some_and(|data| data.contested_workloads.contains_key(workload));
        !is_contested
            && self.store_responses.is_none()
            && uses.is_some_and(|uses| uses.stores.values().any(StoreUse::is_of_mesh))
    }

    /// Checks that every running replica can reach its store, provided that a quorum of the store's voters is
    /// active.
    pub(crate) fn check_stores_reachable(&self) -> Result<(), String> {
        for (i, host) in self.up() {
            let running = host.instances.iter().filter(|(_, instance)| instance.running);
            for (id, Instance { workload, slot, .. }) in running {
                if let Some(why) = self.store_history.last_errors.get(&(i, *id))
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

    /// Starts a random store operation for an instance and schedules the next operation. Does nothing if the
    /// instance has stopped.
    pub(crate) fn run_store_operation(&mut self, i: usize, instance: InstanceId) {
        let Some(running) = self.hosts[i].instances.get(&instance) else { return };
        let workload = running.workload.clone();
        let (interval, key) = {
            let dice = &mut self.hosts[i].rng;
            (dice.duration(OPERATION_INTERVAL_RANGE), dice.below(ACTIVE_KEY_COUNT))
        };
        self.schedule_host_event(i, interval, HostEvent::StoreOperationDue(instance));
        let mut name = (workload.clone(), key);
        while self.store_history.calls_by_key.get(&name).is_some_and(|calls| calls.len() >= CALLS_PER_KEY_MAX)
        {
            name.1 += ACTIVE_KEY_COUNT;
        }
        // Calls of stopped instances never complete, so they are not counted.
        let is_alive =
            |(host, caller): &(usize, InstanceId)| self.hosts[*host].instances.contains_key(caller);
        let waiting = self
            .store_history
            .pending_calls_by_command
            .values()
            .filter(|(caller, key, _)| *key == name && is_alive(caller));
        if waiting.count() >= CONCURRENT_OPERATIONS_MAX {
            return;
        }
        self.last_command_id += 1;
        let (fresh, last) =
            (self.last_command_id, self.store_history.last_value_by_key.get(&name).copied().flatten());
        let op = match (key, self.hosts[i].rng.below(10)) {
            (_, 0..4) => RegisterOperation::Read(None),
            (0, _) => RegisterOperation::Add(1, 0),
            (_, 4..6) => RegisterOperation::CompareAndSwap(last, fresh, false),
            (_, 6) => RegisterOperation::Write(None),
            _ => RegisterOperation::Write(Some(fresh)),
        };
        let (text, digits) = (format!("key-{}", name.1), |value: u64| value.to_string().into_bytes());
        let operation = match op {
            RegisterOperation::Read(_) => StoreOperation::Get(vec![text]),
            RegisterOperation::Write(value) => StoreOperation::Set(vec![(text, value.map(digits))]),
            RegisterOperation::CompareAndSwap(was, new, _) => {
                StoreOperation::Swap(text, was.map(digits), digits(new))
            }
            RegisterOperation::Add(delta, _) => StoreOperation::Add(text, delta as i64),
        };
        let calls = self.store_history.calls_by_key.entry(name.clone()).or_default();
        calls.push(Call { begin: self.time.0, end: None, op });
        self.store_history.pending_calls_by_command.insert(fresh, ((i, instance), name, calls.len() - 1));
        let request = StoreRequest {
            workload,
            store: STORE_NAME.to_owned(),
            operation,
            within: STORE_OPERATION_TIMEOUT,
        };
        self.send_input(i, Input::Store { id: CommandId(fresh), request: Box::new(request) });
    }

    pub(crate) fn on_store_response(
        &mut self,
        i: usize,
        id: CommandId,
        result: Result<StoreOutcome, StoreError>,
    ) {
        if let Some(responses) = &mut self.store_responses {
            return drop(responses.insert(id.0, result));
        }
        if let Some(job) = self.take_database_job(id) {
            return self.queue_database_response(i, job, result);
        }
        let Some((instance, key, index)) = self.store_history.pending_calls_by_command.remove(&id.0) else {
            return self.queue_storage_response(i, id, result);
        };
        let Some(call) = self.store_history.calls_by_key.get_mut(&key).and_then(|calls| calls.get_mut(index))
        else {
            return;
        };
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(why) => {
                if !matches!(why, StoreError::Indeterminate(_)) {
                    // The operation had no effect, so record it as an unfinished read.
                    call.op = RegisterOperation::Read(None);
                }
                self.store_history.last_errors.insert(instance, why);
                return;
            }
        };
        self.store_history.last_errors.remove(&instance);
        self.store_history.completed_operation_count += 1;
        call.end = Some(self.time.0);
        let (op, seen) = match (call.op, outcome) {
            (RegisterOperation::Read(_), StoreOutcome::Values(values)) => {
                let value = parse_number(values.first().and_then(Option::as_ref));
                (RegisterOperation::Read(value), Some(value))
            }
            (RegisterOperation::Write(value), StoreOutcome::Done) => {
                (RegisterOperation::Write(value), Some(value))
            }
            (RegisterOperation::CompareAndSwap(was, new, _), StoreOutcome::Swapped(done)) => {
                (RegisterOperation::CompareAndSwap(was, new, done), done.then_some(Some(new)))
            }
            (RegisterOperation::Add(delta, _), StoreOutcome::Number(sum)) => {
                (RegisterOperation::Add(delta, sum as u64), None)
            }
            (op, _) => (op, None),
        };
        call.op = op;
        if let Some(value) = seen {
            self.store_history.last_value_by_key.insert(key, value);
        }
    }
}
