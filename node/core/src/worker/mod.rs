//! This node as a worker: it runs batches of jobs, as far as it has room, and signs a receipt for
//! each. It keeps receipts in mind until they are recorded; whoever asks for a batch again gets
//! the receipt again.

mod forwarded;

use crate::context::Context;
use crate::event::{Event, EventKind};
use crate::io::{LotInput, LotOutput, Output, RunLot};
use crate::job::message::{JobMessage, Ran};
use crate::job::outcome::Receipt;
use crate::job::source::is_too_much;
use crate::job::ticket::{JobOptions, JobSpec, LOTS_MAX, Pack};
use crate::jobs::view::View;
use forwarded::Forwarded;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, PublicKey, Resources, WorkloadName};
use orbweave_scheduler::zones::room;
use orbweave_state::record::RecordKind;
use orbweave_trust::{Release, Roles};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Batches that wait for room here: the next one is there when one ends.
const WAITING_MAX: usize = 2;
/// A gateway hands a batch on that found no room by then.
const FORWARD_AFTER: Duration = Duration::from_secs(1);
/// A batch that found no room by then is given back.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);
/// A receipt that nobody took is said again after this.
const RECEIPT_RETRY_AFTER: Duration = Duration::from_secs(5);
/// A receipt that nobody takes is kept for so long.
const RECEIPT_KEPT_FOR: Duration = Duration::from_secs(3_600);
/// Jobs that a worker knows at once.
const KNOWN_MAX: usize = 1_024;

/// This node as a worker.
#[derive(Debug, Default)]
pub(crate) struct Worker {
    known: BTreeMap<WorkloadName, Known>,
    batches: BTreeMap<(WorkloadName, u32), Batch>,
    resting: forwarded::Resting,
}

/// A job as its workers know it.
#[derive(Debug)]
pub(crate) struct Known {
    pub identity: Hash,
    pub author: PublicKey,
    pub spec: Arc<JobSpec>,
    options: JobOptions,
    /// The signed ticket, to be forwarded with a batch.
    pub ticket: ByteVec,
}

/// A batch that this node was asked to run.
#[derive(Debug)]
pub(crate) struct Batch {
    pub asked_by: NodeId,
    /// How many of its tasks run at once; 0 while it waits.
    width: u32,
    /// Since when it waits, or runs.
    began: Mono,
    receipt: Option<ByteVec>,
    said: Mono,
    /// What tasks of another job wrote for it.
    pub written: Vec<Pack>,
    /// Set while another node runs it for this one.
    pub forwarded: Option<Forwarded>,
}

impl Batch {
    /// Whether it has not begun.
    fn waits(&self) -> bool {
        self.width == 0 && self.receipt.is_none() && self.forwarded.is_none()
    }
}

impl Worker {
    pub fn ticket(&self, job: &WorkloadName) -> Option<&[u8]> {
        self.known.get(job).map(|known| known.ticket.as_slice())
    }

    /// A steward wants a batch run here.
    pub fn on_run(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        key: (WorkloadName, u32),
        ticket: Option<ByteVec>,
        written: Option<Vec<Pack>>,
    ) {
        let answer = match self.accept_batch(ctx, view, from, &key, ticket, written.unwrap_or_default()) {
            Ok(()) => {
                self.start_batches(ctx, view);
                Ran::Working
            }
            Err(answer) => answer,
        };
        ctx.send(from, JobMessage::Ran(key.0, key.1, answer));
    }

    fn accept_batch(
        &mut self,
        ctx: &Context,
        view: &View<'_>,
        from: NodeId,
        key: &(WorkloadName, u32),
        ticket: Option<ByteVec>,
        written: Vec<Pack>,
    ) -> Result<(), Ran> {
        if let Some(ticket) = ticket {
            self.learn_ticket(ctx, view, &key.0, &ticket).map_err(Ran::Unable)?;
        }
        if written.len() > LOTS_MAX as usize || is_too_much(&written) {
            return Err(Ran::Unable("what it should read is out of bounds".to_owned()));
        }
        let known = self.known.get(&key.0).ok_or(Ran::Unknown)?;
        if !view.may_hand_out(from, &known.spec) || key.1 >= known.spec.lots() {
            return Err(Ran::Unable("it is not for its sender to hand out".to_owned()));
        }
        let (now, stewards) = (ctx.now.mono, &known.spec.stewards);
        if let Some(batch) = self.batches.get_mut(key) {
            // Once a steward asked, only stewards are answered.
            if stewards.contains(&from) || !stewards.contains(&batch.asked_by) {
                batch.asked_by = from;
            }
            return match batch.receipt.clone() {
                Some(receipt) => {
                    batch.said = now;
                    Err(Ran::Receipt(receipt))
                }
                None => Ok(()),
            };
        }
        if known.spec.cancelled || known.spec.deadline <= ctx.wall() {
            return Err(Ran::Unable("its time is over".to_owned()));
        }
        let waiting = self.batches.values().filter(|batch| batch.waits()).count();
        if view.is_leaving || waiting >= WAITING_MAX {
            return Err(Ran::Busy);
        }
        let batch = Batch {
            asked_by: from,
            width: 0,
            began: now,
            receipt: None,
            said: now,
            written,
            forwarded: None,
        };
        self.batches.insert(key.clone(), batch);
        Ok(())
    }

    fn learn_ticket(
        &mut self,
        ctx: &Context,
        view: &View<'_>,
        name: &WorkloadName,
        bytes: &[u8],
    ) -> Result<(), String> {
        let (signed, ticket, spec) = view.examine_ticket(ctx, bytes).map_err(|e| e.to_string())?;
        if signed != *name {
            return Err("the ticket of another job".to_owned());
        }
        if self.known.len() >= KNOWN_MAX {
            let batches = &self.batches;
            self.known.retain(|name, _| batches.keys().any(|(job, _)| job == name));
        }
        let author = ticket.id().author;
        let identity = spec.identity(&author);
        let other = self.known.get(name).filter(|known| known.identity != identity);
        if other.is_some() && self.batches.keys().any(|(job, _)| job == name) {
            return Err("another job of this name runs here".to_owned());
        }
        let options = JobOptions::of(&ticket).map_err(|e| e.to_string())?;
        let ticket = bytes.to_vec().into();
        self.known.insert(name.clone(), Known { identity, author, spec, options, ticket });
        Ok(())
    }

    /// Starts waiting batches, as far as there is room.
    fn start_batches(&mut self, ctx: &mut Context, view: &View<'_>) {
        let waiting = self.batches.iter().filter(|(_, batch)| batch.waits());
        for key in waiting.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some(known) = self.known.get(&key.0) else { continue };
            let (spec, options, identity) = (Arc::clone(&known.spec), known.options.clone(), known.identity);
            let release = match view.release_for(ctx, known) {
                Ok(release) => release,
                Err(why) => {
                    self.end_batch(ctx, key.0, key.1, Err(why));
                    continue;
                }
            };
            let tasks = spec.tasks_of(key.1);
            // A gateway is given what only others can run.
            let is_fit = spec.requires.matches(view.labels);
            let width = room(&view.others.free_here(&self.in_use()), &spec.need).min(if is_fit {
                tasks.len() as u32
            } else {
                0
            });
            let Some(batch) = self.batches.get_mut(&key).filter(|_| width > 0) else { continue };
            (batch.width, batch.began) = (width, ctx.now.mono);
            let mut providers = vec![batch.asked_by];
            providers.extend(&spec.stewards);
            providers.extend(spec.source.iter().flat_map(|source| &source.stewards));
            let input = match spec.inputs.get(key.1 as usize) {
                Some(pack) => LotInput::Given(*pack),
                None if spec.source.is_some() => LotInput::Written(batch.written.clone()),
                None => LotInput::None,
            };
            let (output_bytes_max, outputs_bytes_max) = options.output_bounds(tasks.len() as u64);
            ctx.emit(Output::RunLot(Box::new(RunLot {
                job: key.0,
                identity,
                lot: key.1,
                tasks,
                release,
                input,
                providers,
                args: spec.args.clone(),
                env: spec.env.clone(),
                memory_bytes: spec.need.memory_bytes,
                task_time: Duration::from_millis(spec.task_ms),
                retries: spec.retries,
                width,
                output_bytes_max,
                outputs_bytes_max,
                uses: options.uses.unwrap_or_default(),
            })));
        }
    }

    /// Outputs of batches that this node ran, until their receipts are recorded.
    pub fn outputs(&self) -> impl Iterator<Item = Hash> {
        let receipts = self.batches.values().filter_map(|batch| batch.receipt.as_ref());
        receipts.filter_map(|receipt| Some(Receipt::peek(receipt)?.output.hash))
    }

    /// The components, inputs and outputs of the batches that this node runs or forwards.
    pub fn blobs(&self, ctx: &Context) -> BTreeSet<Hash> {
        let mut blobs: BTreeSet<Hash> = self.outputs().collect();
        let mut jobs = BTreeSet::new();
        for ((name, number), batch) in &self.batches {
            let Some(known) = self.known.get(name) else { continue };
            let inputs = known.spec.inputs.get(*number as usize).into_iter().chain(&batch.written);
            blobs.extend(inputs.map(|pack| pack.hash));
            if jobs.insert(name) {
                blobs.extend(Release::read(&known.spec.release, &*ctx.check).map(|release| release.blake3));
            }
        }
        blobs
    }

    /// Resources of running batches. No quota counts them.
    pub fn in_use(&self) -> Resources {
        let running = self.batches.iter().filter(|(_, batch)| batch.receipt.is_none() && batch.width > 0);
        let takes =
            running.filter_map(|((job, _), batch)| Some(self.known.get(job)?.spec.need.times(batch.width)));
        takes.fold(Resources::default(), |sum, takes| sum.plus(&takes))
    }

    /// The executor is done with a batch: another one may have its place.
    pub fn on_batch_ended(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        name: WorkloadName,
        batch: u32,
        outcome: Result<LotOutput, String>,
    ) {
        self.end_batch(ctx, name, batch, outcome);
        self.start_batches(ctx, view);
    }

    pub fn end_batch(
        &mut self,
        ctx: &mut Context,
        name: WorkloadName,
        batch: u32,
        outcome: Result<LotOutput, String>,
    ) {
        let key = (name, batch);
        let (Some(running), Some(known)) = (self.batches.get(&key), self.known.get(&key.0)) else {
            return;
        };
        let (asked_by, now) = (running.asked_by, ctx.now.mono);
        let ran = match outcome {
            Ok(LotOutput { output, failed }) => {
                let took_ms = now.since(running.began).as_millis() as u64;
                let receipt = Receipt { job: known.identity, lot: batch, output, failed, took_ms };
                let bytes = ctx.sign(RecordKind::RECEIPT, key.0.as_str(), receipt.encode());
                let bytes = ByteVec::from(bytes);
                ctx.share(output.hash, true);
                if let Some(running) = self.batches.get_mut(&key) {
                    (running.receipt, running.said) = (Some(bytes.clone()), now);
                }
                Ran::Receipt(bytes)
            }
            Err(why) => {
                self.batches.remove(&key);
                let event =
                    Event::new(EventKind::Failed, format!("lot {batch} of job {} did not run", key.0));
                ctx.notify(event.because(why.clone()));
                Ran::Unable(why)
            }
        };
        ctx.send(asked_by, JobMessage::Ran(key.0, batch, ran));
    }

    /// A batch is concluded: it need not run any more, nor its receipt be kept.
    pub fn on_batch_over(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        name: WorkloadName,
        batch: u32,
    ) {
        let key = (name, batch);
        let is_steward = self.known.get(&key.0).is_some_and(|known| known.spec.stewards.contains(&from));
        if !is_steward && self.batches.get(&key).is_none_or(|batch| batch.asked_by != from) {
            return;
        }
        let Some(ended) = self.batches.remove(&key) else { return };
        if let Some(forwarded) = &ended.forwarded {
            ctx.send(forwarded.to, JobMessage::Over(key.0.clone(), batch));
        }
        if ended.receipt.is_none() && ended.width > 0 {
            ctx.emit(Output::StopLot { job: key.0, lot: batch });
        }
        self.start_batches(ctx, view);
    }

    /// Says receipts again that nobody took, to the stewards in turn; gives back what waits for
    /// room in vain, and ends what was revoked.
    pub fn tick(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        let mut again = Vec::new();
        self.start_batches(ctx, view);
        self.tick_forwarded(ctx, view);
        let stuck =
            self.batches.iter().filter(|(_, batch)| batch.waits() && now >= batch.began + FORWARD_AFTER);
        for key in stuck.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if self.batches.get(&key).is_some_and(|batch| now < batch.began + QUEUE_TIMEOUT) {
                self.forward(ctx, view, &key);
                continue;
            }
            if let Some(batch) = self.batches.remove(&key) {
                again.push((batch.asked_by, JobMessage::Ran(key.0, key.1, Ran::Busy)));
            }
        }
        let runs = |batch: &Batch| batch.width > 0 && batch.receipt.is_none();
        let is_good = |job: &WorkloadName| {
            self.known.get(job).is_some_and(|known| view.release_for(ctx, known).is_ok())
        };
        let jobs: BTreeSet<&WorkloadName> =
            self.batches.iter().filter(|(_, batch)| runs(batch)).map(|((job, _), _)| job).collect();
        let revoked: BTreeSet<WorkloadName> = jobs.into_iter().filter(|job| !is_good(job)).cloned().collect();
        let ended = self.batches.iter().filter(|((job, _), batch)| runs(batch) && revoked.contains(job));
        for (job, batch) in ended.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            ctx.emit(Output::StopLot { job: job.clone(), lot: batch });
            self.end_batch(ctx, job, batch, Err("its component or its author was revoked".to_owned()));
        }
        for ((name, number), batch) in &mut self.batches {
            let Some(receipt) = batch.receipt.as_ref().filter(|_| now >= batch.said + RECEIPT_RETRY_AFTER)
            else {
                continue;
            };
            let Some(known) = self.known.get(name) else { continue };
            let stewards = &known.spec.stewards;
            if let Some(at) = stewards.iter().position(|steward| *steward == batch.asked_by) {
                batch.asked_by = stewards[(at + 1) % stewards.len()];
            }
            batch.said = now;
            again.push((
                batch.asked_by,
                JobMessage::Ran(name.clone(), *number, Ran::Receipt(receipt.clone())),
            ));
        }
        for (steward, message) in again {
            ctx.send(steward, message);
        }
        let is_kept = |batch: &Batch| batch.receipt.is_none() || now < batch.began + RECEIPT_KEPT_FOR;
        self.batches.retain(|_, batch| is_kept(batch));
    }
}

impl View<'_> {
    /// The component of a job, verified as of now: what was revoked since runs no more.
    fn release_for(&self, ctx: &Context, known: &Known) -> Result<Release, String> {
        if !self.authority.was_entrusted(&known.author, Roles::OPERATE) {
            return Err("its author's key was revoked".to_owned());
        }
        let (spec, guard) = (&known.spec, self.guard);
        Release::verify_for_resume(&spec.release, self.authority, guard, ctx.wall(), &*ctx.check)
            .map_err(|e| e.to_string())
    }
}
