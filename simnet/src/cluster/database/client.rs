//! One host's driver of the protocol's machine. It does the work of `node/sqlite/src/driver.rs` in virtual time.

use super::calls::Call;
use super::history::{Checked, breach, missing_blob};
use super::{Context, DatabaseStep};
use crate::cluster::event::StoreResult;
use orbweave_core::durability::StoreError as NodeError;
use orbweave_core::register::{StoreOperation, StoreOutcome};
use orbweave_pages::{
    BlobId, CHUNK_BYTES, Checkpoint, Failure, HEAD_KEY, Lane, Machine, Output, Request, Response, Step,
    StoreError, Sweep, Ticket,
};
use std::collections::BTreeMap;
use std::time::Duration;

const STORE_TIMEOUT: Duration = Duration::from_secs(3);
const CACHED_CHUNKS_MAX: usize = 24;

pub(super) struct Client {
    pub machine: Machine,
    pub calls: BTreeMap<Ticket, Call>,
    /// The number of commits that started after the faults.
    pub late_commit_count: u32,
    /// When the client last read the whole database, after those commits.
    pub audited_at: Option<Duration>,
    pub last_failure: Option<Failure>,
    jobs: BTreeMap<u64, Job>,
    chunks: BTreeMap<BlobId, Vec<u8>>,
    timer: Option<Duration>,
    /// The head that the machine read last, and a blob of it that the store lacked.
    last_head: (Option<Vec<u8>>, Option<String>),
}

/// The purpose of a request to the store.
pub(super) enum Job {
    /// A request of the machine, with the keys that it reads.
    Lane(Lane, Vec<String>),
    FetchForCall(Ticket, Vec<BlobId>),
    FetchForStep(Step, Vec<BlobId>),
    StoreStep(Checkpoint),
    StoreImport(Ticket, Checkpoint),
    List(Sweep),
    DeleteStrays,
}

impl Client {
    pub fn new(context: &mut Context) -> Self {
        Self {
            machine: Machine::new(context.limits, context.rng.roll()),
            calls: BTreeMap::new(),
            late_commit_count: 0,
            audited_at: None,
            last_failure: None,
            jobs: BTreeMap::new(),
            chunks: BTreeMap::new(),
            timer: None,
            last_head: (None, None),
        }
    }

    /// Forgets everything while the node keeps running, so the requests in flight still take effect.
    pub fn reopen(&mut self, context: &mut Context) {
        *self = Self {
            late_commit_count: self.late_commit_count,
            audited_at: self.audited_at,
            ..Self::new(context)
        };
        context.counted.push("sql-reopened");
    }

    pub fn handle_timer(&mut self, context: &mut Context) -> Checked {
        if self.timer.take_if(|due| *due <= context.now).is_some() { self.drain(context) } else { Ok(()) }
    }

    pub fn handle_response(&mut self, context: &mut Context, job: u64, result: StoreResult) -> Checked {
        let Some(job) = self.jobs.remove(&job) else { return Ok(()) };
        if context.is_faulty() && context.rng.chance(100_000) {
            self.reopen(context);
            return Ok(());
        }
        let result = result.map_err(convert_error);
        match job {
            Job::Lane(lane, keys) => {
                let response = result.map(convert_outcome);
                if let (Lane::Head, Ok(Response::Values(values))) = (lane, &response) {
                    self.check_load(&keys, values)?;
                }
                self.machine.handle_response(context.now, lane, response);
            }
            Job::FetchForCall(ticket, ids) => match self.cache(context, &ids, result) {
                Ok(()) => self.read_pages(context, ticket)?,
                Err(failure) => self.handle_reply(context, ticket, Err(failure))?,
            },
            Job::FetchForStep(step, ids) => match self.cache(context, &ids, result) {
                Ok(()) => self.compact(context, step),
                Err(failure) => self.end_step(context, Err(failure)),
            },
            Job::StoreStep(checkpoint) => {
                self.end_step(context, result.map(|_| checkpoint).map_err(Failure::before_commit));
            }
            Job::StoreImport(ticket, checkpoint) => {
                self.commit_import(
                    context,
                    ticket,
                    result.map(|_| checkpoint).map_err(Failure::before_commit),
                )?;
            }
            Job::List(sweep) => self.delete_strays(context, sweep, result),
            Job::DeleteStrays if result.is_err() => self.machine.request_sweep(),
            Job::DeleteStrays => {}
        }
        self.drain(context)
    }

    /// Starts all work that the machine requests.
    pub fn drain(&mut self, context: &mut Context) -> Checked {
        while let Some(output) = self.machine.poll(context.now) {
            match output {
                Output::Store(lane, request) => {
                    let (keys, operation) = match request {
                        Request::Get(keys) => (keys.clone(), StoreOperation::Get(keys)),
                        Request::Set(changes) => (Vec::new(), StoreOperation::Set(changes)),
                        Request::Swap(key, old, new) => (Vec::new(), StoreOperation::Swap(key, old, new)),
                    };
                    self.send(context, Job::Lane(lane, keys), operation);
                }
                Output::Reply(ticket, result) => self.handle_reply(context, ticket, result)?,
                Output::Compact(step) => self.compact(context, step),
                Output::Sweep(sweep) => self.send(context, Job::List(sweep), StoreOperation::Keys(None)),
            }
        }
        if let Some(due) = self.machine.next_due().filter(|due| self.timer.is_none_or(|set| *due < set)) {
            self.timer = Some(due);
            context.steps.push((due - context.now, DatabaseStep::Timer));
        }
        Ok(())
    }

    /// Sends a request. It may be late, or time out so early that its outcome is unknown.
    pub fn send(&mut self, context: &mut Context, job: Job, operation: StoreOperation) {
        let delay = if context.is_faulty() { context.random_delay() } else { Duration::ZERO };
        let timeout = if context.is_faulty() { context.random_delay() / 64 } else { STORE_TIMEOUT };
        let id = context.next_id();
        self.jobs.insert(id, job);
        context.steps.push((delay, DatabaseStep::Send(id, operation, timeout)));
    }

    /// Returns the contents of chunks, or the names of those that must be fetched first.
    pub fn cached(&self, ids: &[Option<BlobId>]) -> Result<Vec<&[u8]>, Vec<BlobId>> {
        static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
        let mut lacking: Vec<BlobId> = ids.iter().flatten().copied().collect();
        lacking.retain(|id| !self.chunks.contains_key(id));
        lacking.dedup();
        if !lacking.is_empty() {
            return Err(lacking);
        }
        Ok(ids.iter().map(|id| id.map_or(&ZEROS[..], |id| &self.chunks[&id])).collect())
    }

    fn cache(
        &mut self,
        context: &mut Context,
        ids: &[BlobId],
        result: Result<StoreOutcome, StoreError>,
    ) -> Result<(), Failure> {
        let StoreOutcome::Values(values) = result.map_err(Failure::before_commit)? else {
            unreachable!("a read returns values")
        };
        if self.chunks.len() > CACHED_CHUNKS_MAX {
            self.chunks.clear();
        }
        for (id, value) in ids.iter().zip(values) {
            if value.is_none() {
                context.history.record_missing(*id);
            }
            self.chunks.insert(*id, id.chunk(value.as_deref())?);
        }
        Ok(())
    }

    /// A load may miss a blob only because the head has changed meanwhile.
    fn check_load(&mut self, keys: &[String], values: &[Option<Vec<u8>>]) -> Checked {
        let (head, lacking) = &mut self.last_head;
        if keys != [HEAD_KEY] {
            *lacking = keys.iter().zip(values).find(|(_, value)| value.is_none()).map(|(key, _)| key.clone());
        } else if let Some(key) = lacking.take().filter(|_| *head == values[0]) {
            return missing_blob(&key);
        } else {
            head.clone_from(&values[0]);
        }
        Ok(())
    }

    fn compact(&mut self, context: &mut Context, step: Step) {
        let sources: Vec<_> = step.sources().into_iter().map(|(_, id)| id).collect();
        match self.cached(&sources) {
            Ok(contents) => {
                let (writes, checkpoint) =
                    step.build(&mut contents.into_iter().map(Vec::from).collect::<Vec<_>>());
                context.counted.push("sql-compaction-steps");
                self.send(context, Job::StoreStep(checkpoint), StoreOperation::Set(writes));
            }
            Err(ids) => self.send(context, Job::FetchForStep(step, ids.clone()), get(&ids)),
        }
    }

    fn end_step(&mut self, context: &mut Context, result: Result<Checkpoint, Failure>) {
        self.machine.handle_step(context.now, Ticket(context.next_id()), result);
    }

    fn delete_strays(
        &mut self,
        context: &mut Context,
        sweep: Sweep,
        listed: Result<StoreOutcome, StoreError>,
    ) {
        let Ok(StoreOutcome::Keys(keys, next)) = listed else { return self.machine.request_sweep() };
        let strays: Vec<_> =
            keys.into_iter().filter(|key| sweep.is_garbage(key)).map(|key| (key, None)).collect();
        if !strays.is_empty() {
            self.send(context, Job::DeleteStrays, StoreOperation::Set(strays));
        }
        if next.is_some() {
            self.send(context, Job::List(sweep), StoreOperation::Keys(next));
        }
    }

    /// Records a failure. No fault of the simulator may damage a value that the store returns.
    pub fn note_failure(&mut self, failure: Failure) -> Checked {
        if let Failure::Unreadable(key) = &failure {
            return breach("missing-blob", format!("the key {key} is unreadable"));
        }
        self.last_failure = Some(failure);
        Ok(())
    }
}

pub(super) fn get(ids: &[BlobId]) -> StoreOperation {
    StoreOperation::Get(ids.iter().map(|id| id.key()).collect())
}

fn convert_outcome(outcome: StoreOutcome) -> Response {
    match outcome {
        StoreOutcome::Values(values) => Response::Values(values),
        StoreOutcome::Swapped(is_swapped) => Response::Swapped(is_swapped),
        StoreOutcome::Done => Response::Done,
        other => unreachable!("the machine made no request that returns {other:?}"),
    }
}

fn convert_error(error: NodeError) -> StoreError {
    match error {
        NodeError::Indeterminate(reason) => StoreError::Indeterminate(reason),
        NodeError::Refused(reason) if reason.starts_with("the store is full") => StoreError::Full(reason),
        NodeError::NotApplied(reason) | NodeError::Refused(reason) => StoreError::NotApplied(reason),
    }
}
