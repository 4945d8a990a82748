//! Clients of stored data on every host, in runs with a `[data]` table. They record what was acknowledged,
//! outside the nodes.
//!
//! Most keys and objects are written once, so that no later write hides their loss. A few objects are
//! overwritten and deleted all the time, as the keys of [`stores`](crate::cluster::stores) are.

mod bytes;
mod upload;

use super::Cluster;
use super::event::{Answer, DataStep, HostEvent};
use crate::history::{self, Call, Op};
use crate::schedule::DataPlan;
use orbweave_core::Input;
use orbweave_core::durability::StoreError;
use orbweave_core::io::CommandId;
use orbweave_core::object::{self, ObjectChange, ObjectEntry};
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::{Mono, UploadId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use upload::Upload;

pub(crate) const STORE: &str = "default";
pub(crate) const CONTAINER: &str = "files";
/// Checker name under which the clients report violations.
const CHECKER_NAME: &str = "data";
/// The timeout of an operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of objects that are reused at a time. Each is replaced by a new one after `CALLS_MAX` calls.
const REUSED_OBJECTS: u64 = 2;
const CALLS_MAX: usize = 200;
/// Maximum number of write-once objects per workload. A sweep reads all of them in one operation.
const OBJECTS_MAX: usize = 300;
/// Maximum number of items per read in the final audit.
const AUDIT_BATCH: usize = 200;
/// Delay by which a frozen host's steps are postponed.
const FROZEN_POLL: Duration = Duration::from_millis(200);

/// A key or an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// A key that is written once. Its value is its name.
    Key(u64),
    /// An object that is written once, by the upload with this number.
    Object(u64),
    /// An object that is overwritten and deleted.
    Reused(u64),
}

impl Item {
    pub fn name(self) -> String {
        match self {
            Self::Key(n) => format!("once-{n}"),
            Self::Object(n) => format!("object-{n}"),
            Self::Reused(n) => format!("reused-{n}"),
        }
    }

    /// Returns the name of the item's key-value store, or of its container's index.
    pub fn store(self) -> String {
        if matches!(self, Self::Key(_)) { STORE.to_owned() } else { object::index_of(CONTAINER) }
    }
}

fn upload_id(number: u64) -> UploadId {
    UploadId(u128::from(number).to_be_bytes())
}

fn upload_number(id: UploadId) -> u64 {
    u128::from_be_bytes(id.0) as u64
}

/// The clients' record of the data written to one workload's stores.
#[derive(Debug, Default)]
pub(crate) struct WrittenData {
    /// Acknowledged write-once items, each with the number of the newest voter set on its writer at that
    /// time.
    pub acknowledged: BTreeMap<Item, u64>,
    /// The uploads that the audit found in reused objects.
    pub last_uploads: BTreeMap<Item, u64>,
    /// The calls on each reused object.
    calls: BTreeMap<Item, Vec<Call>>,
    /// Number of write-once objects started, whether acknowledged or not.
    object_count: usize,
    /// Items that the audit has not read yet.
    unread: BTreeSet<Item>,
}

/// The clients of all hosts.
#[derive(Debug)]
pub(crate) struct DataClients {
    pub plan: DataPlan,
    pub stores: BTreeMap<WorkloadName, WrittenData>,
    pub exclusive: BTreeSet<WorkloadName>,
    /// Counters for the report.
    pub counts: BTreeMap<&'static str, u64>,
    pending_operations: BTreeMap<u64, (WorkloadName, PendingOperation)>,
    /// Uploads in progress, by number.
    uploads: BTreeMap<u64, Upload>,
    /// The object of every upload, and whether the upload was acknowledged.
    objects: BTreeMap<u64, (Item, bool)>,
    /// The time of each host's next container repair.
    next_repair: BTreeMap<(usize, WorkloadName), Mono>,
    /// Whether the fault phase has ended. Clients then stop writing and read all data back.
    is_auditing: bool,
}

/// An operation that is waiting for its response.
#[derive(Debug)]
enum PendingOperation {
    Write {
        item: Item,
        since: Mono,
    },
    /// A read of several items, with the call index for each reused object.
    Read {
        items: Vec<(Item, Option<usize>)>,
        is_audit: bool,
    },
    Delete {
        item: Item,
        call: usize,
    },
    Begin(u64),
    Finish(u64),
    Sweep {
        items: Vec<Item>,
        uploads: Vec<u64>,
    },
}

impl DataClients {
    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// Stops the writes, and starts reading everything back.
    pub fn begin_audit(&mut self) {
        self.is_auditing = true;
        for written in self.stores.values_mut() {
            written.unread = written.acknowledged.keys().chain(written.calls.keys()).copied().collect();
        }
    }

    /// Checks that every acknowledged item has been read back.
    pub fn check_audit_complete(&self) -> Result<(), String> {
        let unread =
            self.stores.iter().find_map(|(workload, written)| Some((workload, written.unread.first()?)));
        unread
            .map_or(Ok(()), |(workload, item)| Err(format!("no host can read {} of {workload}", item.name())))
    }

    /// Checks that the calls on each reused object are linearizable.
    pub fn check_histories(&self) -> Result<(), String> {
        for (workload, written) in &self.stores {
            for (item, calls) in &written.calls {
                let name = item.name();
                history::check(calls)
                    .map_err(|why| format!("{name} of {workload} is not linearizable: {why}"))?;
            }
        }
        Ok(())
    }

    fn written_mut(&mut self, workload: &WorkloadName) -> &mut WrittenData {
        self.stores.entry(workload.clone()).or_default()
    }

    /// Records the start of a call, if the item is a reused object.
    fn begin_call(&mut self, workload: &WorkloadName, item: Item, now: Mono, op: Op) -> Option<usize> {
        let Item::Reused(_) = item else { return None };
        let calls = self.written_mut(workload).calls.entry(item).or_default();
        calls.push(Call { start: now.0, end: None, op });
        Some(calls.len() - 1)
    }

    fn call_mut(&mut self, workload: &WorkloadName, item: Item, call: Option<usize>) -> Option<&mut Call> {
        self.written_mut(workload).calls.get_mut(&item)?.get_mut(call?)
    }

    /// Records the end of a write or a deletion.
    fn end_call(
        &mut self,
        (workload, item, call): (&WorkloadName, Item, Option<usize>),
        now: Mono,
        response: &Answer,
    ) {
        let is_auditing = self.is_auditing;
        if let Some(call) = self.call_mut(workload, item, call) {
            match response {
                Ok(_) => call.end = Some(now.0),
                Err(StoreError::Indeterminate(_)) => {}
                Err(StoreError::NotApplied(_) | StoreError::Refused(_)) => call.op = Op::Read(None),
            }
        }
        if is_auditing && (response.is_ok() || call.is_some()) {
            self.written_mut(workload).unread.insert(item);
        }
    }
}

impl Cluster {
    /// Runs clients on every host that starts from now on.
    pub(crate) fn use_data(&mut self, plan: &DataPlan) {
        self.data = Some(Box::new(DataClients {
            plan: plan.clone(),
            stores: BTreeMap::new(),
            exclusive: BTreeSet::new(),
            counts: BTreeMap::new(),
            pending_operations: BTreeMap::new(),
            uploads: BTreeMap::new(),
            objects: BTreeMap::new(),
            next_repair: BTreeMap::new(),
            is_auditing: false,
        }));
    }

    /// Configures a node that has just started, and starts its client.
    pub(crate) fn start_data_client(&mut self, i: usize) {
        let Some((data, node)) = self.data.as_mut().zip(self.hosts[i].node.as_mut()) else { return };
        node.set_replace_after(Duration::from_millis(data.plan.replace_after_ms));
        data.next_repair.retain(|(host, _), _| *host != i);
        self.step_later(i, Duration::ZERO, DataStep::Operate);
        self.step_later(i, bytes::SWEEP_INTERVAL, DataStep::Sweep);
    }

    fn step_later(&mut self, i: usize, after: Duration, step: DataStep) {
        self.schedule_after(i, after, HostEvent::Data(Box::new(step)));
    }

    pub(crate) fn take_data_step(&mut self, i: usize, step: DataStep) {
        if self.hosts[i].frozen {
            return self.step_later(i, FROZEN_POLL, step);
        }
        match step {
            DataStep::Operate => self.run_client_operations(i),
            DataStep::Sweep => self.sweep(i),
            DataStep::Responded(id, response) => self.on_client_response(i, id, response),
            DataStep::Sent { upload, to, incarnation } => self.on_sent(i, upload, to, incarnation),
            DataStep::Commit(upload) => self.commit(i, upload),
            DataStep::Downloaded { workload, upload, from, fetch } => {
                self.on_downloaded(i, (workload, upload), from, fetch)
            }
            DataStep::Fetched(id, outcome) => self.report_fetch(i, id, outcome),
            DataStep::Discard(workload, upload) => {
                self.hosts[i].disk.objects.remove(&(workload, upload));
            }
        }
    }

    /// Queues a node's response, which the client handles in a separate step.
    pub(crate) fn on_data_response(&mut self, i: usize, id: CommandId, response: Answer) {
        if self.data.as_ref().is_some_and(|data| data.pending_operations.contains_key(&id.0)) {
            self.step_later(i, Duration::ZERO, DataStep::Responded(id.0, response));
        }
    }

    /// Registers an operation, and returns its id and its request.
    fn prepare_request(
        &mut self,
        (workload, store): (&WorkloadName, String),
        operation: StoreOperation,
        pending: Option<PendingOperation>,
    ) -> (CommandId, StoreRequest) {
        self.last_command_id += 1;
        if let Some((data, pending)) = self.data.as_mut().zip(pending) {
            data.pending_operations.insert(self.last_command_id, (workload.clone(), pending));
        }
        (
            CommandId(self.last_command_id),
            StoreRequest { workload: workload.clone(), store, operation, within: OPERATION_TIMEOUT },
        )
    }

    fn send_store_request(
        &mut self,
        i: usize,
        store: (&WorkloadName, String),
        operation: StoreOperation,
        pending: Option<PendingOperation>,
    ) {
        let (id, request) = self.prepare_request(store, operation, pending);
        self.feed(i, Input::Store { id, request: Box::new(request) });
    }

    /// Performs one operation on each workload that is deployed on the host, and schedules the next round.
    fn run_client_operations(&mut self, i: usize) {
        let Some((data, node)) = self.data.as_ref().zip(self.hosts[i].up()) else { return };
        let (mean, is_auditing) = (Duration::from_millis(data.plan.operation_every_ms), data.is_auditing);
        let is_deployed =
            |name: &&WorkloadName| node.uses_of(name).is_some_and(|uses| !uses.stores.is_empty());
        let workloads: Vec<WorkloadName> = data.stores.keys().filter(is_deployed).cloned().collect();
        let pause = self.hosts[i].dice.duration((mean / 2, mean * 3 / 2));
        self.step_later(i, pause, DataStep::Operate);
        for workload in &workloads {
            if is_auditing { self.audit(i, workload) } else { self.run_random_operation(i, workload) }
        }
    }

    fn run_random_operation(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.data.as_mut() else { return };
        self.last_command_id += 1;
        let (dice, number, now) = (&mut self.hosts[i].dice, self.last_command_id, self.time);
        let written = data.written_mut(workload);
        let mut reused = dice.below(REUSED_OBJECTS);
        while written.calls.get(&Item::Reused(reused)).is_some_and(|calls| calls.len() >= CALLS_MAX) {
            reused += REUSED_OBJECTS;
        }
        let reused = Item::Reused(reused);
        match dice.below(40) {
            0..2 if written.object_count < OBJECTS_MAX => {
                written.object_count += 1;
                self.begin_upload(i, workload, Item::Object(number), number);
            }
            0..6 => self.begin_upload(i, workload, reused, number),
            6 => {
                let Some(call) = data.begin_call(workload, reused, now, Op::Write(None)) else { return };
                let delete = StoreOperation::Change(vec![(reused.name(), ObjectChange::Delete)]);
                self.send_store_request(
                    i,
                    (workload, reused.store()),
                    delete,
                    Some(PendingOperation::Delete { item: reused, call }),
                );
            }
            7..12 => self.read_items(i, workload, vec![reused], false),
            kind @ 12..24 => {
                // The item at or before a random number, or the newest one.
                let before = if dice.chance(500_000) { number } else { dice.below(number) };
                let range = if kind < 16 {
                    Item::Object(0)..=Item::Object(before)
                } else {
                    Item::Key(0)..=Item::Key(before)
                };
                let items = written.acknowledged.range(range).next_back().map(|(item, _)| *item);
                self.read_items(i, workload, items.into_iter().collect(), false);
            }
            _ => {
                let item = Item::Key(number);
                let set = StoreOperation::Set(vec![(item.name(), Some(item.name().into_bytes()))]);
                self.send_store_request(
                    i,
                    (workload, item.store()),
                    set,
                    Some(PendingOperation::Write { item, since: now }),
                );
            }
        }
    }

    fn audit(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.data.as_mut() else { return };
        let unread = &data.written_mut(workload).unread;
        let store = unread.first().map(|item| item.store());
        let items =
            unread.iter().take(AUDIT_BATCH).filter(|item| Some(item.store()) == store).copied().collect();
        self.read_items(i, workload, items, true);
    }

    /// Reads items of one store.
    fn read_items(&mut self, i: usize, workload: &WorkloadName, items: Vec<Item>, is_audit: bool) {
        let Some((data, store)) = self.data.as_mut().zip(items.first().map(|item| item.store())) else {
            return;
        };
        let get = StoreOperation::Get(items.iter().map(|item| item.name()).collect());
        let call = |item| (item, data.begin_call(workload, item, self.time, Op::Read(None)));
        let items = items.into_iter().map(call).collect();
        self.send_store_request(i, (workload, store), get, Some(PendingOperation::Read { items, is_audit }));
    }

    fn on_client_response(&mut self, i: usize, id: u64, response: Answer) {
        let Some(data) = self.data.as_mut() else { return };
        let Some((workload, pending)) = data.pending_operations.remove(&id) else { return };
        match (pending, response) {
            (PendingOperation::Write { item, since }, response) => {
                self.on_written(i, (&workload, item), since, &response)
            }
            (PendingOperation::Delete { item, call }, response) => {
                data.end_call((&workload, item, Some(call)), self.time, &response)
            }
            (PendingOperation::Begin(upload), response) => self.on_upload_registered(i, upload, response),
            (PendingOperation::Finish(upload), response) => self.on_committed(i, upload, response),
            (PendingOperation::Read { items, is_audit }, Ok(StoreOutcome::Values(values))) => {
                for (read, value) in items.into_iter().zip(values) {
                    if let Err(why) = self.on_read(i, &workload, (read, is_audit), value) {
                        self.report_violation(
                            Some(i),
                            CHECKER_NAME,
                            format!("{} of {workload} {why}", read.0.name()),
                        );
                    }
                }
            }
            (PendingOperation::Sweep { items, uploads }, Ok(StoreOutcome::Values(values))) => {
                self.on_swept(i, &workload, items.into_iter().zip(values).collect(), &uploads);
            }
            (PendingOperation::Read { .. } | PendingOperation::Sweep { .. }, _) => {}
        }
    }

    fn on_written(
        &mut self,
        i: usize,
        (workload, item): (&WorkloadName, Item),
        since: Mono,
        response: &Answer,
    ) {
        let Some(data) = self.data.as_mut() else { return };
        let took_ms = self.time.since(since).as_millis() as u64;
        data.end_call((workload, item, None), self.time, response);
        let limit = data.plan.writes_within_ms;
        if response.is_ok() {
            let longest = data.counts.entry("longest-write-ms").or_default();
            *longest = took_ms.max(*longest);
            self.acknowledge(i, workload, item);
        }
        if limit.is_some_and(|limit| took_ms > limit || response.is_err()) {
            self.report_violation(
                Some(i),
                CHECKER_NAME,
                format!("a write to {workload} took {took_ms} ms: {response:?}"),
            );
        }
    }

    fn acknowledge(&mut self, i: usize, workload: &WorkloadName, item: Item) {
        let voters = self.hosts[i].up().and_then(|node| node.current_voters(workload));
        let set = voters.map_or(u64::MAX, |voters| voters.change().number());
        let Some(data) = self.data.as_mut() else { return };
        data.count(if matches!(item, Item::Key(_)) { "keys-written" } else { "objects-written" });
        if !matches!(item, Item::Reused(_)) {
            data.written_mut(workload).acknowledged.insert(item, set);
        }
    }

    /// Checks the value that a read returned.
    fn on_read(
        &mut self,
        i: usize,
        workload: &WorkloadName,
        ((item, call), is_audit): ((Item, Option<usize>), bool),
        value: Option<Vec<u8>>,
    ) -> Result<(), String> {
        let upload = current_upload(value.as_deref());
        let has_bytes = upload.is_none_or(|upload| self.find_upload_source(i, workload, upload).is_ok());
        let is_stored = |upload: &u64| self.hosts.iter().any(|host| host.disk.has_object(workload, *upload));
        let is_lost = upload.is_some_and(|upload| !is_stored(&upload));
        let Some(data) = self.data.as_mut() else { return Ok(()) };
        if let Some(call) = data.call_mut(workload, item, call) {
            (call.end, call.op) = (Some(self.time.0), Op::Read(upload));
        }
        let written = data.written_mut(workload);
        if is_audit && (has_bytes || is_lost) && written.unread.remove(&item) && call.is_some() {
            written.last_uploads.remove(&item);
            written.last_uploads.extend(upload.map(|upload| (item, upload)));
        }
        match item {
            Item::Key(_) if value.as_deref() != Some(item.name().as_bytes()) => {
                Err(format!("was acknowledged, but a read returned {value:?}"))
            }
            Item::Object(number) if upload != Some(number) => {
                Err(format!("was acknowledged, but the index references upload {upload:?}"))
            }
            // A reused object may have been replaced since the read took effect.
            Item::Object(_) | Item::Reused(_) if is_lost && (is_audit || call.is_none()) => {
                Err("is in the index, but no disk has its contents".into())
            }
            _ => Ok(()),
        }
    }
}

/// Returns the number of the current upload in an index entry.
fn current_upload(value: Option<&[u8]>) -> Option<u64> {
    Some(upload_number(ObjectEntry::decode(value).ok()?.current?.upload))
}
