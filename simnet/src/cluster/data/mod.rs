//! Clients of stored data on every host, in runs with a `[data]` table. They record what was acknowledged,
//! outside the nodes.
//!
//! Most keys and objects are written once, so that no later write hides their loss. A few objects are
//! overwritten and deleted all the time, as the keys of [`stores`](crate::cluster::stores) are.

mod bytes;
mod upload;

use super::Cluster;
use super::event::{Answer, Job, Step};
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
/// The checker under which clients report.
const NAME: &str = "data";
/// The timeout of an operation.
const WITHIN: Duration = Duration::from_secs(5);
/// Objects that are overwritten at a time, and the calls after which others take their place.
const REUSED_OBJECTS: u64 = 2;
const CALLS_MAX: usize = 200;
/// Objects of one workload that are written once. A sweep reads all of them in one operation.
const OBJECTS_MAX: usize = 300;
/// Items of one read in the final audit.
const AUDIT_BATCH: usize = 200;
/// How often a frozen host's steps are postponed.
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

    /// Its key-value store, or the index of its container.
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

/// What the clients know about one workload's stores.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// Acknowledged items that are written once, each with the number of the newest voter set that its writer
    /// knew then.
    pub acknowledged: BTreeMap<Item, u64>,
    /// The uploads that the audit found in reused objects.
    pub last_uploads: BTreeMap<Item, u64>,
    /// The calls on each reused object.
    calls: BTreeMap<Item, Vec<Call>>,
    /// Objects that are written once, acknowledged or not.
    objects: usize,
    /// Items that the audit has not read yet.
    unread: BTreeSet<Item>,
}

/// The clients of all hosts.
#[derive(Debug)]
pub(crate) struct Data {
    pub plan: DataPlan,
    pub stores: BTreeMap<WorkloadName, Written>,
    pub exclusive: BTreeSet<WorkloadName>,
    /// Figures for the report.
    pub counts: BTreeMap<&'static str, u64>,
    waiting: BTreeMap<u64, (WorkloadName, Waiting)>,
    /// Uploads in progress, by number.
    uploads: BTreeMap<u64, Upload>,
    /// The object of every upload, and whether the upload was acknowledged.
    objects: BTreeMap<u64, (Item, bool)>,
    /// When each host repairs a container next.
    next_repair: BTreeMap<(usize, WorkloadName), Mono>,
    /// The faults are over: clients stop writing, and read everything back.
    is_auditing: bool,
}

/// An operation that waits for its response.
#[derive(Debug)]
enum Waiting {
    Write {
        item: Item,
        since: Mono,
    },
    /// With the number of the call on each reused object.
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

impl Data {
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

    /// Whether every acknowledged item has been read back.
    pub fn is_audited(&self) -> Result<(), String> {
        let unread =
            self.stores.iter().find_map(|(workload, written)| Some((workload, written.unread.first()?)));
        unread
            .map_or(Ok(()), |(workload, item)| Err(format!("no host can read {} of {workload}", item.name())))
    }

    /// Whether the calls on each reused object are linearizable.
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

    fn written(&mut self, workload: &WorkloadName) -> &mut Written {
        self.stores.entry(workload.clone()).or_default()
    }

    /// Records the start of a call, if the item is a reused object.
    fn begin_call(&mut self, workload: &WorkloadName, item: Item, now: Mono, op: Op) -> Option<usize> {
        let Item::Reused(_) = item else { return None };
        let calls = self.written(workload).calls.entry(item).or_default();
        calls.push(Call { begin: now.0, end: None, op });
        Some(calls.len() - 1)
    }

    fn call(&mut self, workload: &WorkloadName, item: Item, call: Option<usize>) -> Option<&mut Call> {
        self.written(workload).calls.get_mut(&item)?.get_mut(call?)
    }

    /// Records the end of a write or a deletion.
    fn end_call(
        &mut self,
        (workload, item, call): (&WorkloadName, Item, Option<usize>),
        now: Mono,
        answer: &Answer,
    ) {
        let is_auditing = self.is_auditing;
        if let Some(call) = self.call(workload, item, call) {
            match answer {
                Ok(_) => call.end = Some(now.0),
                Err(StoreError::Indeterminate(_)) => {}
                Err(StoreError::NotApplied(_) | StoreError::Refused(_)) => call.op = Op::Read(None),
            }
        }
        if is_auditing && (answer.is_ok() || call.is_some()) {
            self.written(workload).unread.insert(item);
        }
    }
}

impl Cluster {
    /// Runs clients on every host that starts from now on.
    pub(crate) fn use_data(&mut self, plan: &DataPlan) {
        self.data = Some(Box::new(Data {
            plan: plan.clone(),
            stores: BTreeMap::new(),
            exclusive: BTreeSet::new(),
            counts: BTreeMap::new(),
            waiting: BTreeMap::new(),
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
        self.step_later(i, Duration::ZERO, Step::Operate);
        self.step_later(i, bytes::SWEEP_EVERY, Step::Sweep);
    }

    fn step_later(&mut self, i: usize, after: Duration, step: Step) {
        self.later(i, after, Job::Data(Box::new(step)));
    }

    pub(crate) fn take_data_step(&mut self, i: usize, step: Step) {
        if self.hosts[i].frozen {
            return self.step_later(i, FROZEN_POLL, step);
        }
        match step {
            Step::Operate => self.operate(i),
            Step::Sweep => self.sweep(i),
            Step::Answered(id, answer) => self.on_answer(i, id, answer),
            Step::Sent { upload, to, life } => self.on_sent(i, upload, to, life),
            Step::Commit(upload) => self.commit(i, upload),
            Step::Downloaded { workload, upload, from, fetch } => {
                self.on_downloaded(i, (workload, upload), from, fetch)
            }
            Step::Fetched(id, outcome) => self.report_fetch(i, id, outcome),
            Step::Discard(workload, upload) => drop(self.hosts[i].disk.objects.remove(&(workload, upload))),
        }
    }

    /// A response from a node. The client handles it in a step of its own.
    pub(crate) fn on_data_answer(&mut self, i: usize, id: CommandId, answer: Answer) {
        if self.data.as_ref().is_some_and(|data| data.waiting.contains_key(&id.0)) {
            self.step_later(i, Duration::ZERO, Step::Answered(id.0, answer));
        }
    }

    /// Registers an operation, and returns its id and its request.
    fn prepare_request(
        &mut self,
        (workload, store): (&WorkloadName, String),
        operation: StoreOperation,
        waiting: Option<Waiting>,
    ) -> (CommandId, StoreRequest) {
        self.commands += 1;
        if let Some((data, waiting)) = self.data.as_mut().zip(waiting) {
            data.waiting.insert(self.commands, (workload.clone(), waiting));
        }
        (
            CommandId(self.commands),
            StoreRequest { workload: workload.clone(), store, operation, within: WITHIN },
        )
    }

    fn request(
        &mut self,
        i: usize,
        store: (&WorkloadName, String),
        operation: StoreOperation,
        waiting: Option<Waiting>,
    ) {
        let (id, request) = self.prepare_request(store, operation, waiting);
        self.feed(i, Input::Store { id, request: Box::new(request) });
    }

    /// One operation on each workload that the host knows.
    fn operate(&mut self, i: usize) {
        let Some((data, node)) = self.data.as_ref().zip(self.hosts[i].up()) else { return };
        let (mean, is_auditing) = (Duration::from_millis(data.plan.operation_every_ms), data.is_auditing);
        let is_deployed =
            |name: &&WorkloadName| node.uses_of(name).is_some_and(|uses| !uses.stores.is_empty());
        let workloads: Vec<WorkloadName> = data.stores.keys().filter(is_deployed).cloned().collect();
        let pause = self.hosts[i].dice.duration((mean / 2, mean * 3 / 2));
        self.step_later(i, pause, Step::Operate);
        for workload in &workloads {
            if is_auditing { self.audit(i, workload) } else { self.draw_operation(i, workload) }
        }
    }

    fn draw_operation(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.data.as_mut() else { return };
        self.commands += 1;
        let (dice, number, now) = (&mut self.hosts[i].dice, self.commands, self.time);
        let written = data.written(workload);
        let mut reused = dice.below(REUSED_OBJECTS);
        while written.calls.get(&Item::Reused(reused)).is_some_and(|calls| calls.len() >= CALLS_MAX) {
            reused += REUSED_OBJECTS;
        }
        let reused = Item::Reused(reused);
        match dice.below(40) {
            0..2 if written.objects < OBJECTS_MAX => {
                written.objects += 1;
                self.begin_upload(i, workload, Item::Object(number), number);
            }
            0..6 => self.begin_upload(i, workload, reused, number),
            6 => {
                let Some(call) = data.begin_call(workload, reused, now, Op::Write(None)) else { return };
                let delete = StoreOperation::Change(vec![(reused.name(), ObjectChange::Delete)]);
                self.request(
                    i,
                    (workload, reused.store()),
                    delete,
                    Some(Waiting::Delete { item: reused, call }),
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
                self.request(i, (workload, item.store()), set, Some(Waiting::Write { item, since: now }));
            }
        }
    }

    fn audit(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.data.as_mut() else { return };
        let unread = &data.written(workload).unread;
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
        self.request(i, (workload, store), get, Some(Waiting::Read { items, is_audit }));
    }

    fn on_answer(&mut self, i: usize, id: u64, answer: Answer) {
        let Some(data) = self.data.as_mut() else { return };
        let Some((workload, waiting)) = data.waiting.remove(&id) else { return };
        match (waiting, answer) {
            (Waiting::Write { item, since }, answer) => self.on_written(i, (&workload, item), since, &answer),
            (Waiting::Delete { item, call }, answer) => {
                data.end_call((&workload, item, Some(call)), self.time, &answer)
            }
            (Waiting::Begin(upload), answer) => self.on_begun(i, upload, answer),
            (Waiting::Finish(upload), answer) => self.on_committed(i, upload, answer),
            (Waiting::Read { items, is_audit }, Ok(StoreOutcome::Values(values))) => {
                for (read, value) in items.into_iter().zip(values) {
                    if let Err(why) = self.on_read(i, &workload, (read, is_audit), value) {
                        self.broken(Some(i), NAME, format!("{} of {workload} {why}", read.0.name()));
                    }
                }
            }
            (Waiting::Sweep { items, uploads }, Ok(StoreOutcome::Values(values))) => {
                self.on_swept(i, &workload, items.into_iter().zip(values).collect(), &uploads);
            }
            (Waiting::Read { .. } | Waiting::Sweep { .. }, _) => {}
        }
    }

    fn on_written(
        &mut self,
        i: usize,
        (workload, item): (&WorkloadName, Item),
        since: Mono,
        answer: &Answer,
    ) {
        let Some(data) = self.data.as_mut() else { return };
        let took_ms = self.time.since(since).as_millis() as u64;
        data.end_call((workload, item, None), self.time, answer);
        let limit = data.plan.writes_within_ms;
        if answer.is_ok() {
            let longest = data.counts.entry("longest-write-ms").or_default();
            *longest = took_ms.max(*longest);
            self.acknowledge(i, workload, item);
        }
        if limit.is_some_and(|limit| took_ms > limit || answer.is_err()) {
            self.broken(Some(i), NAME, format!("a write to {workload} took {took_ms} ms: {answer:?}"));
        }
    }

    fn acknowledge(&mut self, i: usize, workload: &WorkloadName, item: Item) {
        let voters = self.hosts[i].up().and_then(|node| node.current_voters(workload));
        let set = voters.map_or(u64::MAX, |voters| voters.change().number());
        let Some(data) = self.data.as_mut() else { return };
        data.count(if matches!(item, Item::Key(_)) { "keys-written" } else { "objects-written" });
        if !matches!(item, Item::Reused(_)) {
            data.written(workload).acknowledged.insert(item, set);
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
        let has_bytes = upload.is_none_or(|upload| self.source_of(i, workload, upload).is_ok());
        let is_stored = |upload: &u64| self.hosts.iter().any(|host| host.disk.has_object(workload, *upload));
        let is_lost = upload.is_some_and(|upload| !is_stored(&upload));
        let Some(data) = self.data.as_mut() else { return Ok(()) };
        if let Some(call) = data.call(workload, item, call) {
            (call.end, call.op) = (Some(self.time.0), Op::Read(upload));
        }
        let written = data.written(workload);
        if is_audit && (has_bytes || is_lost) && written.unread.remove(&item) && call.is_some() {
            written.last_uploads.remove(&item);
            written.last_uploads.extend(upload.map(|upload| (item, upload)));
        }
        match item {
            Item::Key(_) if value.as_deref() != Some(item.name().as_bytes()) => {
                Err(format!("was acknowledged, and a read returns {value:?}"))
            }
            Item::Object(number) if upload != Some(number) => {
                Err(format!("was acknowledged, and the index names upload {upload:?}"))
            }
            // A reused object may have been replaced since the read took effect.
            Item::Object(_) | Item::Reused(_) if is_lost && (is_audit || call.is_none()) => {
                Err("is in the index, and its bytes are on no disk".into())
            }
            _ => Ok(()),
        }
    }
}

/// The upload that a value of an index names as the object.
fn current_upload(value: Option<&[u8]>) -> Option<u64> {
    Some(upload_number(ObjectEntry::decode(value).ok()?.current?.upload))
}
