//! Simulated storage clients, which run on every host in scenarios with a `[data]` table. They record
//! acknowledged writes independently of the nodes.
//!
//! Most keys and objects are written once, so that no later write hides their loss. A few objects are
//! overwritten and deleted all the time, as the keys of [`written_by_workload`](crate::cluster::written_by_workload) are.

mod bytes;
mod contested;
mod upload;

use super::Cluster;
use super::event::{HostEvent, StorageClientStep, StoreResult};
use crate::history::{self, Call, RegisterOperation};
use crate::schedule::StorageTestPlan;
use orbweave_core::durability::StoreError;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::object::{self, ObjectChange, ObjectEntry};
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::{Mono, UploadId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use upload::Upload;

pub(crate) const STORE_NAME: &str = "default";
pub(crate) const CONTAINER_NAME: &str = "files";
/// Checker name under which the clients report violations.
pub(crate) const CHECKER_NAME: &str = "data";
/// Timeout of one storage operation by a simulated client.
const STORAGE_OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of objects that the simulated clients repeatedly overwrite and delete at any one time. Each object
/// is replaced by a new one after `CALLS_PER_OBJECT_MAX` calls.
const OVERWRITTEN_OBJECT_COUNT: u64 = 2;
const CALLS_PER_OBJECT_MAX: usize = 200;
/// Maximum number of write-once objects per workload. It is limited because a repair sweep reads all their
/// index entries in one operation.
const WRITE_ONCE_OBJECTS_MAX: usize = 300;
/// Maximum number of items per read in the audit, which reads all data back at the end of a run.
const AUDIT_BATCH_ITEMS_MAX: usize = 200;
/// Delay by which each step of a storage client is postponed while its host is frozen.
const FROZEN_HOST_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A key or an object that the simulated storage clients write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoredItem {
    /// A key that is written once. Its value is its name.
    WriteOnceKey(u64),
    /// An object that is written once, by the upload with this number.
    WriteOnceObject(u64),
    /// An object that is overwritten and deleted.
    OverwrittenObject(u64),
}

impl StoredItem {
    pub fn name(self) -> String {
        match self {
            Self::WriteOnceKey(n) => format!("once-{n}"),
            Self::WriteOnceObject(n) => format!("object-{n}"),
            Self::OverwrittenObject(n) => format!("reused-{n}"),
        }
    }

    /// Returns the name of the item's key-value store, or of its container's index.
    pub fn store_name(self) -> String {
        if matches!(self, Self::WriteOnceKey(_)) {
            STORE_NAME.to_owned()
        } else {
            object::index_of(CONTAINER_NAME)
        }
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
    /// The write-once items whose write was acknowledged. Each maps to the sequence number of the newest
    /// voter set known to the writing node at that time.
    pub acknowledged_items: BTreeMap<StoredItem, u64>,
    /// The upload number that the final audit read from each repeatedly overwritten object.
    pub uploads_read_in_audit: BTreeMap<StoredItem, u64>,
    /// The history of calls on each repeatedly overwritten object.
    calls_by_object: BTreeMap<StoredItem, Vec<Call>>,
    /// Number of write-once objects started, whether acknowledged or not.
    write_once_object_count: usize,
    /// Items that the final audit has not read back yet.
    unaudited_items: BTreeSet<StoredItem>,
}

/// The state of the simulated storage clients on all hosts.
#[derive(Debug)]
pub(crate) struct StorageClients {
    pub plan: StorageTestPlan,
    pub written_by_workload: BTreeMap<WorkloadName, WrittenData>,
    pub exclusive_workloads: BTreeSet<WorkloadName>,
    pub contested_workloads: BTreeMap<WorkloadName, contested::ContestedData>,
    /// Counters of storage operations and operator actions, by their name in the run's report.
    pub report_counters: BTreeMap<&'static str, u64>,
    pending_operations_by_command: BTreeMap<u64, (WorkloadName, PendingOperation)>,
    /// Uploads in progress, by number.
    uploads_by_number: BTreeMap<u64, Upload>,
    /// The target object of every upload, and whether the upload was acknowledged, by upload number.
    object_by_upload: BTreeMap<u64, (StoredItem, bool)>,
    /// The time at which each host next compares a workload's objects on its disk with the container's index.
    next_repair_at: BTreeMap<(usize, WorkloadName), Mono>,
    /// Whether the fault phase has ended. Clients then stop writing and read all data back.
    is_auditing: bool,
}

/// An operation that is waiting for its response.
#[derive(Debug)]
enum PendingOperation {
    Write {
        item: StoredItem,
        started_at: Mono,
    },
    /// A read of several items. For a repeatedly overwritten object, the second tuple element is the index of
    /// this read in the object's call history.
    Read {
        items_with_call_index: Vec<(StoredItem, Option<usize>)>,
        is_audit: bool,
    },
    Delete {
        item: StoredItem,
        history_index: usize,
    },
    Contested(Vec<contested::ContestedKey>),
    BeginUpload(u64),
    FinishUpload(u64),
    ReadIndexForRepair {
        items: Vec<StoredItem>,
        upload_numbers: Vec<u64>,
    },
}

impl StorageClients {
    pub fn increment_counter(&mut self, name: &'static str) {
        *self.report_counters.entry(name).or_default() += 1;
    }

    /// Starts the final audit: the clients stop writing and read all data back.
    pub fn begin_audit(&mut self) {
        self.is_auditing = true;
        for written in self.written_by_workload.values_mut() {
            written.unaudited_items =
                written.acknowledged_items.keys().chain(written.calls_by_object.keys()).copied().collect();
        }
    }

    /// Checks that every acknowledged item has been read back.
    pub fn check_audit_complete(&self) -> Result<(), String> {
        let unread = self
            .written_by_workload
            .iter()
            .find_map(|(workload, written)| Some((workload, written.unaudited_items.first()?)));
        unread
            .map_or(Ok(()), |(workload, item)| Err(format!("no host can read {} of {workload}", item.name())))
    }

    /// Checks that the calls on each repeatedly overwritten object are linearizable.
    pub fn check_objects_linearizable(&self) -> Result<(), String> {
        for (workload, written) in &self.written_by_workload {
            for (item, calls) in &written.calls_by_object {
                let name = item.name();
                history::check(calls)
                    .map_err(|why| format!("{name} of {workload} is not linearizable: {why}"))?;
            }
        }
        Ok(())
    }

    fn written_data_mut(&mut self, workload: &WorkloadName) -> &mut WrittenData {
        self.written_by_workload.entry(workload.clone()).or_default()
    }

    /// Records the start of a call and returns its index in the item's history. Returns `None` unless the
    /// item is a repeatedly overwritten object.
    fn record_call_start(
        &mut self,
        workload: &WorkloadName,
        item: StoredItem,
        now: Mono,
        op: RegisterOperation,
    ) -> Option<usize> {
        let StoredItem::OverwrittenObject(_) = item else { return None };
        let calls = self.written_data_mut(workload).calls_by_object.entry(item).or_default();
        calls.push(Call { begin: now.0, end: None, op });
        Some(calls.len() - 1)
    }

    fn recorded_call_mut(
        &mut self,
        workload: &WorkloadName,
        item: StoredItem,
        call: Option<usize>,
    ) -> Option<&mut Call> {
        self.written_data_mut(workload).calls_by_object.get_mut(&item)?.get_mut(call?)
    }

    /// Records the end of a write or a deletion.
    fn record_call_end(
        &mut self,
        (workload, item, call): (&WorkloadName, StoredItem, Option<usize>),
        now: Mono,
        response: &StoreResult,
    ) {
        let is_auditing = self.is_auditing;
        if let Some(call) = self.recorded_call_mut(workload, item, call) {
            match response {
                Ok(_) => call.end = Some(now.0),
                Err(StoreError::Indeterminate(_)) => {}
                Err(StoreError::NotApplied(_) | StoreError::Refused(_)) => {
                    call.op = RegisterOperation::Read(None)
                }
            }
        }
        if is_auditing && (response.is_ok() || call.is_some()) {
            self.written_data_mut(workload).unaudited_items.insert(item);
        }
    }
}

impl Cluster {
    /// Enables the simulated storage clients on every host that starts after this call.
    pub(crate) fn enable_storage_clients(&mut self, plan: &StorageTestPlan) {
        self.storage_clients = Some(Box::new(StorageClients {
            plan: plan.clone(),
            written_by_workload: BTreeMap::new(),
            exclusive_workloads: BTreeSet::new(),
            contested_workloads: BTreeMap::new(),
            report_counters: BTreeMap::new(),
            pending_operations_by_command: BTreeMap::new(),
            uploads_by_number: BTreeMap::new(),
            object_by_upload: BTreeMap::new(),
            next_repair_at: BTreeMap::new(),
            is_auditing: false,
        }));
    }

    /// Configures a node that has just started, and starts the host's storage client.
    pub(crate) fn start_storage_client(&mut self, i: usize) {
        let Some((data, node)) = self.storage_clients.as_mut().zip(self.hosts[i].node.as_mut()) else {
            return;
        };
        node.set_voter_replacement_delay(Duration::from_millis(data.plan.replace_after_ms));
        data.next_repair_at.retain(|(host, _), _| *host != i);
        self.schedule_storage_client_step(i, Duration::ZERO, StorageClientStep::RunOperations);
        self.schedule_storage_client_step(i, bytes::OBJECT_SWEEP_INTERVAL, StorageClientStep::SweepObjects);
    }

    fn schedule_storage_client_step(&mut self, i: usize, after: Duration, step: StorageClientStep) {
        self.schedule_host_event(i, after, HostEvent::DataClientStep(Box::new(step)));
    }

    pub(crate) fn run_storage_client_step(&mut self, i: usize, step: StorageClientStep) {
        if self.hosts[i].frozen {
            return self.schedule_storage_client_step(i, FROZEN_HOST_RETRY_DELAY, step);
        }
        match step {
            StorageClientStep::RunOperations => self.run_client_operations(i),
            StorageClientStep::SweepObjects => self.repair_or_discard_objects(i),
            StorageClientStep::HandleResponse(id, response) => self.handle_storage_response(i, id, response),
            StorageClientStep::UploadTransferFinished {
                upload_number: upload,
                target_host: to,
                target_incarnation: incarnation,
            } => self.on_upload_transfer_finished(i, upload, to, incarnation),
            StorageClientStep::CommitUpload(upload) => self.commit_upload(i, upload),
            StorageClientStep::DownloadFinished {
                workload,
                upload_number: upload,
                source_host_and_incarnation: from,
                fetch_id: fetch,
            } => self.on_download_finished(i, (workload, upload), from, fetch),
            StorageClientStep::ReportFetchOutcome(id, outcome) => self.report_object_fetch(i, id, outcome),
            StorageClientStep::DiscardUpload(workload, upload) => {
                self.hosts[i].disk.stored_uploads.remove(&(workload, upload));
            }
        }
    }

    /// Queues a node's response to a storage operation. The storage client handles the response in a separate
    /// step.
    pub(crate) fn queue_storage_response(&mut self, i: usize, id: CommandId, response: StoreResult) {
        if self
            .storage_clients
            .as_ref()
            .is_some_and(|data| data.pending_operations_by_command.contains_key(&id.0))
        {
            self.schedule_storage_client_step(
                i,
                Duration::ZERO,
                StorageClientStep::HandleResponse(id.0, response),
            );
        }
    }

    /// Registers a storage operation as pending, and returns its command id and the request for the node.
    fn prepare_store_request(
        &mut self,
        (workload, store): (&WorkloadName, String),
        operation: StoreOperation,
        pending: Option<PendingOperation>,
    ) -> (CommandId, StoreRequest) {
        self.last_command_id += 1;
        if let Some((data, pending)) = self.storage_clients.as_mut().zip(pending) {
            data.pending_operations_by_command.insert(self.last_command_id, (workload.clone(), pending));
        }
        (
            CommandId(self.last_command_id),
            StoreRequest { workload: workload.clone(), store, operation, within: STORAGE_OPERATION_TIMEOUT },
        )
    }

    fn send_store_request(
        &mut self,
        i: usize,
        store: (&WorkloadName, String),
        operation: StoreOperation,
        pending: Option<PendingOperation>,
    ) {
        let (id, request) = self.prepare_store_request(store, operation, pending);
        self.send_input(i, Input::Store { id, request: Box::new(request) });
    }

    /// Performs one operation on each workload that is deployed on the host, and schedules the next round.
    fn run_client_operations(&mut self, i: usize) {
        let Some((data, node)) = self.storage_clients.as_ref().zip(self.hosts[i].up()) else { return };
        let (mean, is_auditing) = (Duration::from_millis(data.plan.operation_every_ms), data.is_auditing);
        let is_deployed =
            |name: &&WorkloadName| node.uses_of(name).is_some_and(|uses| !uses.stores.is_empty());
        let workloads: Vec<WorkloadName> =
            data.written_by_workload.keys().filter(is_deployed).cloned().collect();
        let contested: Vec<WorkloadName> = data.contested_workloads.keys().cloned().collect();
        let pause = self.hosts[i].rng.duration((mean / 2, mean * 3 / 2));
        self.schedule_storage_client_step(i, pause, StorageClientStep::RunOperations);
        for workload in &contested {
            self.run_contested_operation(i, workload);
        }
        for workload in &workloads {
            if is_auditing {
                self.read_audit_batch(i, workload)
            } else {
                self.run_random_operation(i, workload)
            }
        }
    }

    fn run_random_operation(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.storage_clients.as_mut() else { return };
        self.last_command_id += 1;
        let (dice, number, now) = (&mut self.hosts[i].rng, self.last_command_id, self.time);
        let written = data.written_data_mut(workload);
        let mut reused = dice.below(OVERWRITTEN_OBJECT_COUNT);
        while written
            .calls_by_object
            .get(&StoredItem::OverwrittenObject(reused))
            .is_some_and(|calls| calls.len() >= CALLS_PER_OBJECT_MAX)
        {
            reused += OVERWRITTEN_OBJECT_COUNT;
        }
        let reused = StoredItem::OverwrittenObject(reused);
        match dice.below(40) {
            0..2 if written.write_once_object_count < WRITE_ONCE_OBJECTS_MAX => {
                written.write_once_object_count += 1;
                self.begin_upload(i, workload, StoredItem::WriteOnceObject(number), number);
            }
            0..6 => self.begin_upload(i, workload, reused, number),
            6 => {
                let Some(call) =
                    data.record_call_start(workload, reused, now, RegisterOperation::Write(None))
                else {
                    return;
                };
                let delete = StoreOperation::Change(vec![(reused.name(), ObjectChange::Delete)]);
                self.send_store_request(
                    i,
                    (workload, reused.store_name()),
                    delete,
                    Some(PendingOperation::Delete { item: reused, history_index: call }),
                );
            }
            7..12 => self.read_items(i, workload, vec![reused], false),
            kind @ 12..24 => {
                // The item at or before a random number, or the newest one.
                let before = if dice.chance(500_000) { number } else { dice.below(number) };
                let range = if kind < 16 {
                    StoredItem::WriteOnceObject(0)..=StoredItem::WriteOnceObject(before)
                } else {
                    StoredItem::WriteOnceKey(0)..=StoredItem::WriteOnceKey(before)
                };
                let items = written.acknowledged_items.range(range).next_back().map(|(item, _)| *item);
                self.read_items(i, workload, items.into_iter().collect(), false);
            }
            _ => {
                let item = StoredItem::WriteOnceKey(number);
                let set = StoreOperation::Set(vec![(item.name(), Some(item.name().into_bytes()))]);
                self.send_store_request(
                    i,
                    (workload, item.store_name()),
                    set,
                    Some(PendingOperation::Write { item, started_at: now }),
                );
            }
        }
    }

    /// Makes the client on host `i` read the keys that were acknowledged last.
    pub(crate) fn read_recent_keys(&mut self, i: usize) {
        let recent = |(name, written): (&WorkloadName, &WrittenData)| {
            let keys = written.acknowledged_items.range(..=StoredItem::WriteOnceKey(u64::MAX)).rev();
            (name.clone(), keys.take(AUDIT_BATCH_ITEMS_MAX).map(|(item, _)| *item).collect())
        };
        let all = self.storage_clients.iter().flat_map(|data| &data.written_by_workload).map(recent);
        for (workload, items) in all.collect::<Vec<_>>() {
            self.read_items(i, &workload, items, false);
        }
    }

    fn read_audit_batch(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.storage_clients.as_mut() else { return };
        let unread = &data.written_data_mut(workload).unaudited_items;
        let store = unread.first().map(|item| item.store_name());
        let items = unread
            .iter()
            .take(AUDIT_BATCH_ITEMS_MAX)
            .filter(|item| Some(item.store_name()) == store)
            .copied()
            .collect();
        self.read_items(i, workload, items, true);
    }

    /// Sends one read request for `items`, which must all belong to the same store.
    fn read_items(&mut self, i: usize, workload: &WorkloadName, items: Vec<StoredItem>, is_audit: bool) {
        let Some((data, store)) =
            self.storage_clients.as_mut().zip(items.first().map(|item| item.store_name()))
        else {
            return;
        };
        let get = StoreOperation::Get(items.iter().map(|item| item.name()).collect());
        let call =
            |item| (item, data.record_call_start(workload, item, self.time, RegisterOperation::Read(None)));
        let items = items.into_iter().map(call).collect();
        self.send_store_request(
            i,
            (workload, store),
            get,
            Some(PendingOperation::Read { items_with_call_index: items, is_audit }),
        );
    }

    fn handle_storage_response(&mut self, i: usize, id: u64, response: StoreResult) {
        let Some(data) = self.storage_clients.as_mut() else { return };
        let Some((workload, pending)) = data.pending_operations_by_command.remove(&id) else { return };
        match (pending, response) {
            (PendingOperation::Write { item, started_at: since }, response) => {
                self.on_write_response(i, (&workload, item), since, &response)
            }
            (PendingOperation::Delete { item, history_index: call }, response) => {
                data.record_call_end((&workload, item, Some(call)), self.time, &response)
            }
            (PendingOperation::Contested(keys), response) => {
                self.on_contested_response(i, &workload, keys, response)
            }
            (PendingOperation::BeginUpload(upload), response) => {
                self.on_upload_registered(i, upload, response)
            }
            (PendingOperation::FinishUpload(upload), response) => {
                self.on_commit_response(i, upload, response)
            }
            (
                PendingOperation::Read { items_with_call_index: items, is_audit },
                Ok(StoreOutcome::Values(values)),
            ) => {
                for (read, value) in items.into_iter().zip(values) {
                    if let Err(why) = self.check_read_value(i, &workload, (read, is_audit), value) {
                        self.report_violation(
                            Some(i),
                            CHECKER_NAME,
                            format!("{} of {workload} {why}", read.0.name()),
                        );
                    }
                }
            }
            (
                PendingOperation::ReadIndexForRepair { items, upload_numbers: uploads },
                Ok(StoreOutcome::Values(values)),
            ) => {
                self.repair_objects_from_index(
                    i,
                    &workload,
                    items.into_iter().zip(values).collect(),
                    &uploads,
                );
            }
            (PendingOperation::Read { .. } | PendingOperation::ReadIndexForRepair { .. }, _) => {}
        }
    }

    fn on_write_response(
        &mut self,
        i: usize,
        (workload, item): (&WorkloadName, StoredItem),
        since: Mono,
        response: &StoreResult,
    ) {
        let Some(data) = self.storage_clients.as_mut() else { return };
        let took_ms = self.time.since(since).as_millis() as u64;
        data.record_call_end((workload, item, None), self.time, response);
        let limit = data.plan.writes_within_ms;
        if response.is_ok() {
            let longest = data.report_counters.entry("longest-write-ms").or_default();
            *longest = took_ms.max(*longest);
            self.record_acknowledged_write(i, workload, item);
        }
        if limit.is_some_and(|limit| took_ms > limit || response.is_err()) {
            self.report_violation(
                Some(i),
                CHECKER_NAME,
                format!(
                    "a write to {workload} failed or exceeded writes-within-ms after {took_ms} ms: \
                     {response:?}"
                ),
            );
        }
    }

    fn record_acknowledged_write(&mut self, i: usize, workload: &WorkloadName, item: StoredItem) {
        let voters = self.hosts[i].up().and_then(|node| node.current_voters(workload));
        let set = voters.map_or(u64::MAX, |voters| self.latest_serving_set(workload, voters));
        let Some(data) = self.storage_clients.as_mut() else { return };
        data.increment_counter(if matches!(item, StoredItem::WriteOnceKey(_)) {
            "keys-written"
        } else {
            "objects-written"
        });
        if !matches!(item, StoredItem::OverwrittenObject(_)) {
            data.written_data_mut(workload).acknowledged_items.insert(item, set);
        }
    }

    /// Checks the value that a read returned.
    fn check_read_value(
        &mut self,
        i: usize,
        workload: &WorkloadName,
        ((item, call), is_audit): ((StoredItem, Option<usize>), bool),
        value: Option<Vec<u8>>,
    ) -> Result<(), String> {
        let upload = current_upload_number(value.as_deref());
        let has_bytes = upload.is_none_or(|upload| self.find_upload_source(i, workload, upload).is_ok());
        let is_stored = |upload: &u64| self.hosts.iter().any(|host| host.disk.has_object(workload, *upload));
        let is_lost = upload.is_some_and(|upload| !is_stored(&upload));
        let Some(data) = self.storage_clients.as_mut() else { return Ok(()) };
        if let Some(call) = data.recorded_call_mut(workload, item, call) {
            (call.end, call.op) = (Some(self.time.0), RegisterOperation::Read(upload));
        }
        let written = data.written_data_mut(workload);
        if is_audit && (has_bytes || is_lost) && written.unaudited_items.remove(&item) && call.is_some() {
            written.uploads_read_in_audit.remove(&item);
            written.uploads_read_in_audit.extend(upload.map(|upload| (item, upload)));
        }
        match item {
            StoredItem::WriteOnceKey(_) if value.as_deref() != Some(item.name().as_bytes()) => {
                Err(format!("was acknowledged, but a read returned {value:?}"))
            }
            StoredItem::WriteOnceObject(number) if upload != Some(number) => {
                Err(format!("was acknowledged, but the index references upload {upload:?}"))
            }
            // A reused object may have been replaced since the read took effect.
            StoredItem::WriteOnceObject(_) | StoredItem::OverwrittenObject(_)
                if is_lost && (is_audit || call.is_none()) =>
            {
                Err("is in the index, but no disk has its contents".into())
            }
            _ => Ok(()),
        }
    }
}

/// Returns the number of the upload to which a container index entry currently points.
fn current_upload_number(value: Option<&[u8]>) -> Option<u64> {
    Some(upload_number(ObjectEntry::decode(value).ok()?.current?.upload))
}
