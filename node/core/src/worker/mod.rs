//! The job worker: runs batches up to this node's capacity, and signs a receipt for each.
//!
//! A receipt stays in memory until a job coordinator has recorded it. A repeated request for a finished batch
//! returns the same receipt.

mod forwarded;

use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::io::{LotInput, LotOutput, RunLot};
use crate::job::message::{JobMessage, Ran};
use crate::job::outcome::Receipt;
use crate::job::source::exceeds_input_limit;
use crate::job::ticket::{JobOptions, JobSpec, LOTS_MAX, Pack};
use crate::job_view::JobsView;
use forwarded::ForwardedBatch;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, PublicKey, Resources, WorkloadName};
use orbweave_scheduler::zones::room;
use orbweave_state::record::RecordKind;
use orbweave_trust::{Release, Roles};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of job batches that wait on a worker for free capacity. The queue lets the next batch start
/// as soon as a running batch ends.
const QUEUED_BATCHES_MAX: usize = 2;
/// Time after which a gateway forwards a batch that is still queued.
const BATCH_FORWARD_DELAY: Duration = Duration::from_secs(1);
/// Time after which a batch that is still queued is returned to the requester.
const BATCH_QUEUE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which an unacknowledged receipt is resent.
const RECEIPT_RESEND_DELAY: Duration = Duration::from_secs(5);
/// Maximum time for which an unacknowledged receipt is kept, from the start of its batch.
const RECEIPT_TTL: Duration = Duration::from_secs(3_600);
/// Size limit of a worker's job cache. When it is reached, jobs that have no batches on this worker are
/// evicted.
const CACHED_JOBS_MAX: usize = 1_024;

/// This node's state as a job worker.
#[derive(Debug, Default)]
pub(crate) struct Worker {
    known_jobs: BTreeMap<WorkloadName, KnownJob>,
    batches: BTreeMap<(WorkloadName, u32), Batch>,
    busy_until_by_node: forwarded::BusyNodes,
}

/// A job whose ticket this worker has verified.
#[derive(Debug)]
pub(crate) struct KnownJob {
    pub identity_hash: Hash,
    pub author: PublicKey,
    pub spec: Arc<JobSpec>,
    options: JobOptions,
    /// The job's signed ticket (its specification), which is sent along when a batch is forwarded.
    pub ticket: ByteVec,
}

/// A batch that was dispatched to this node.
#[derive(Debug)]
pub(crate) struct Batch {
    pub requester: NodeId,
    /// Number of the batch's tasks that run concurrently; 0 while it is queued.
    concurrent_task_count: u32,
    /// The time at which the batch started, or was queued if it has not started.
    started_at: Mono,
    receipt: Option<ByteVec>,
    receipt_last_sent_at: Mono,
    /// Outputs of another job's tasks that are the input of this batch.
    pub upstream_outputs: Vec<Pack>,
    /// The forwarding state, while the batch is forwarded to another node.
    pub forwarding_state: Option<ForwardedBatch>,
}

impl Batch {
    /// Returns whether the batch is waiting to start.
    fn is_queued(&self) -> bool {
        self.concurrent_task_count == 0 && self.receipt.is_none() && self.forwarding_state.is_none()
    }
}

impl Worker {
    pub fn job_ticket(&self, job: &WorkloadName) -> Option<&[u8]> {
        self.known_jobs.get(job).map(|known| known.ticket.as_slice())
    }

    pub fn input_folder(&self, job: &WorkloadName) -> Option<String> {
        self.known_jobs.get(job)?.options.input_folder.clone()
    }

    /// Handles a job coordinator's request to run a batch on this node.
    pub fn on_run_request(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        key: (WorkloadName, u32),
        ticket: Option<ByteVec>,
        upstream_outputs: Option<Vec<Pack>>,
    ) {
        let response =
            match self.accept_batch(ctx, view, from, &key, ticket, upstream_outputs.unwrap_or_default()) {
                Ok(()) => {
                    self.start_batches(ctx, view);
                    Ran::Working
                }
                Err(response) => response,
            };
        ctx.send(from, JobMessage::Ran(key.0, key.1, response));
    }

    fn accept_batch(
        &mut self,
        ctx: &Context,
        view: &JobsView<'_>,
        from: NodeId,
        key: &(WorkloadName, u32),
        ticket: Option<ByteVec>,
        upstream_outputs: Vec<Pack>,
    ) -> Result<(), Ran> {
        if let Some(ticket) = ticket {
            self.verify_and_cache_job_ticket(ctx, view, &key.0, &ticket).map_err(Ran::Unable)?;
        }
        if upstream_outputs.len() > LOTS_MAX as usize || exceeds_input_limit(&upstream_outputs) {
            return Err(Ran::Unable(
                "the batch's input exceeds the limit on its size or number of parts".to_owned(),
            ));
        }
        let known = self.known_jobs.get(&key.0).ok_or(Ran::Unknown)?;
        if !(from == ctx.me || view.may_dispatch(from, &known.spec)) || key.1 >= known.spec.lots() {
            return Err(Ran::Unable("the sender is not allowed to dispatch this batch".to_owned()));
        }
        let (now, stewards) = (ctx.now.mono, &known.spec.stewards);
        if let Some(batch) = self.batches.get_mut(key) {
            // Once a coordinator has requested the batch, results go only to coordinators.
            if stewards.contains(&from) || !stewards.contains(&batch.requester) {
                batch.requester = from;
            }
            return match batch.receipt.clone() {
                Some(receipt) => {
                    batch.receipt_last_sent_at = now;
                    Err(Ran::Receipt(receipt))
                }
                None => Ok(()),
            };
        }
        if known.spec.cancelled || known.spec.deadline <= ctx.wall_time() {
            return Err(Ran::Unable("the job was cancelled or its deadline has passed".to_owned()));
        }
        let waiting = self.batches.values().filter(|batch| batch.is_queued()).count();
        if view.is_leaving || waiting >= QUEUED_BATCHES_MAX {
            return Err(Ran::Busy);
        }
        let batch = Batch {
            requester: from,
            concurrent_task_count: 0,
            started_at: now,
            receipt: None,
            receipt_last_sent_at: now,
            upstream_outputs,
            forwarding_state: None,
        };
        self.batches.insert(key.clone(), batch);
        Ok(())
    }

    fn verify_and_cache_job_ticket(
        &mut self,
        ctx: &Context,
        view: &JobsView<'_>,
        name: &WorkloadName,
        bytes: &[u8],
    ) -> Result<(), String> {
        let (signed_name, ticket, spec) = view.verify_ticket(ctx, bytes).map_err(|e| e.to_string())?;
        if signed_name != *name {
            return Err(
                "the signed job specification that this node received belongs to another job".to_owned()
            );
        }
        if self.known_jobs.len() >= CACHED_JOBS_MAX {
            let batches = &self.batches;
            self.known_jobs.retain(|name, _| batches.keys().any(|(job, _)| job == name));
        }
        let author = ticket.id().author;
        let identity = spec.identity(&author);
        let other = self.known_jobs.get(name).filter(|known| known.identity_hash != identity);
        if other.is_some() && self.batches.keys().any(|(job, _)| job == name) {
            return Err("another job with this name is running on this node".to_owned());
        }
        let options = JobOptions::of(&ticket).map_err(|e| e.to_string())?;
        let ticket = bytes.to_vec().into();
        self.known_jobs
            .insert(name.clone(), KnownJob { identity_hash: identity, author, spec, options, ticket });
        Ok(())
    }

    /// Starts as many queued batches as there is capacity for.
    fn start_batches(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let waiting = self.batches.iter().filter(|(_, batch)| batch.is_queued());
        for key in waiting.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some(known) = self.known_jobs.get(&key.0) else { continue };
            let (spec, options, identity) =
                (Arc::clone(&known.spec), known.options.clone(), known.identity_hash);
            let release = match view.verify_job_release(ctx, &key.0, known) {
                Ok(release) => release,
                Err(why) => {
                    self.record_batch_outcome(ctx, key.0, key.1, Err(why));
                    continue;
                }
            };
            let tasks = spec.tasks_of(key.1);
            // A gateway also receives batches that only other nodes can run.
            let is_fit = spec.requires.matches(view.labels);
            let width = room(&view.mesh_queries.local_free_capacity(&self.resources_in_use()), &spec.need)
                .min(if is_fit { tasks.len() as u32 } else { 0 });
            let Some(batch) = self.batches.get_mut(&key).filter(|_| width > 0) else { continue };
            (batch.concurrent_task_count, batch.started_at) = (width, ctx.now.mono);
            let mut providers = vec![batch.requester];
            providers.extend(&spec.stewards);
            providers.extend(spec.source.iter().flat_map(|source| &source.stewards));
            let input = match spec.inputs.get(key.1 as usize) {
                Some(pack) => LotInput::Given(*pack),
                None if spec.source.is_some() => LotInput::Written(batch.upstream_outputs.clone()),
                None => LotInput::None,
            };
            let (output_bytes_max, outputs_bytes_max) = options.output_bounds(tasks.len() as u64);
            ctx.emit(Output::RunBatch(Box::new(RunLot {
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

    /// Returns the output hashes of finished batches whose receipts have not been recorded yet.
    pub fn output_hashes(&self) -> impl Iterator<Item = Hash> {
        let receipts = self.batches.values().filter_map(|batch| batch.receipt.as_ref());
        receipts.filter_map(|receipt| Some(Receipt::decode_unverified(receipt)?.output.hash))
    }

    /// Returns the hashes of the components, inputs and outputs of the batches that this node runs or
    /// forwards.
    pub fn blob_hashes_in_use(&self, ctx: &Context) -> BTreeSet<Hash> {
        let mut blobs: BTreeSet<Hash> = self.output_hashes().collect();
        let mut jobs = BTreeSet::new();
        for ((name, number), batch) in &self.batches {
            let Some(known) = self.known_jobs.get(name) else { continue };
            let inputs = known.spec.inputs.get(*number as usize).into_iter().chain(&batch.upstream_outputs);
            blobs.extend(inputs.map(|pack| pack.hash));
            if jobs.insert(name) {
                blobs.extend(
                    Release::read(&known.spec.release, &*ctx.signature_verifier)
                        .map(|release| release.blake3),
                );
            }
        }
        blobs
    }

    /// Returns the resources used by running batches. They do not count towards any quota.
    pub fn resources_in_use(&self) -> Resources {
        let running = self
            .batches
            .iter()
            .filter(|(_, batch)| batch.receipt.is_none() && batch.concurrent_task_count > 0);
        let usage = running.filter_map(|((job, _), batch)| {
            Some(self.known_jobs.get(job)?.spec.need.times(batch.concurrent_task_count))
        });
        usage.fold(Resources::default(), |sum, usage| sum.plus(&usage))
    }

    /// Handles the executor's result for a batch, and starts queued batches with the freed capacity.
    pub fn on_batch_execution_finished(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        name: WorkloadName,
        batch: u32,
        outcome: Result<LotOutput, String>,
    ) {
        self.record_batch_outcome(ctx, name, batch, outcome);
        self.start_batches(ctx, view);
    }

    pub fn record_batch_outcome(
        &mut self,
        ctx: &mut Context,
        name: WorkloadName,
        batch: u32,
        outcome: Result<LotOutput, String>,
    ) {
        let key = (name, batch);
        let (Some(running), Some(known)) = (self.batches.get(&key), self.known_jobs.get(&key.0)) else {
            return;
        };
        let (asked_by, now) = (running.requester, ctx.now.mono);
        let ran = match outcome {
            Ok(LotOutput { output, failed }) => {
                let took_ms = now.since(running.started_at).as_millis() as u64;
                let receipt = Receipt { job: known.identity_hash, lot: batch, output, failed, took_ms };
                let bytes = ctx.sign_record(RecordKind::RECEIPT, key.0.as_str(), receipt.encode());
                let bytes = ByteVec::from(bytes);
                ctx.set_blob_shared(output.hash, true);
                if let Some(running) = self.batches.get_mut(&key) {
                    (running.receipt, running.receipt_last_sent_at) = (Some(bytes.clone()), now);
                }
                Ran::Receipt(bytes)
            }
            Err(why) => {
                self.batches.remove(&key);
                let event =
                    Event::new(EventKind::Failed, format!("batch {batch} of job {} did not run", key.0));
                ctx.emit_event(event.because(why.clone()));
                Ran::Unable(why)
            }
        };
        ctx.send(asked_by, JobMessage::Ran(key.0, batch, ran));
    }

    /// Handles a notification that a batch needs no further work: stops the batch if it is running, and drops
    /// its receipt.
    pub fn on_batch_no_longer_needed(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: WorkloadName,
        batch: u32,
    ) {
        let key = (name, batch);
        let is_coordinator =
            self.known_jobs.get(&key.0).is_some_and(|known| known.spec.stewards.contains(&from));
        if !is_coordinator && self.batches.get(&key).is_none_or(|batch| batch.requester != from) {
            return;
        }
        let Some(ended) = self.batches.remove(&key) else { return };
        if let Some(forwarded) = &ended.forwarding_state {
            ctx.send(forwarded.worker, JobMessage::Over(key.0.clone(), batch));
        }
        if ended.receipt.is_none() && ended.concurrent_task_count > 0 {
            ctx.emit(Output::StopBatch { job: key.0, lot: batch });
        }
        self.start_batches(ctx, view);
    }

    /// Runs the worker's periodic tasks:
    ///
    /// - Resends unacknowledged receipts, to each job coordinator in turn.
    /// - Forwards or returns batches that have been queued too long.
    /// - Stops batches whose component or author was revoked.
    pub fn tick(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let now = ctx.now.mono;
        let mut outgoing = Vec::new();
        self.start_batches(ctx, view);
        self.tick_forwarded_batches(ctx, view);
        let stuck = self
            .batches
            .iter()
            .filter(|(_, batch)| batch.is_queued() && now >= batch.started_at + BATCH_FORWARD_DELAY);
        for key in stuck.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if self.batches.get(&key).is_some_and(|batch| now < batch.started_at + BATCH_QUEUE_TIMEOUT) {
                self.forward_batch(ctx, view, &key);
                continue;
            }
            if let Some(batch) = self.batches.remove(&key) {
                outgoing.push((batch.requester, JobMessage::Ran(key.0, key.1, Ran::Busy)));
            }
        }
        let is_running = |batch: &Batch| batch.concurrent_task_count > 0 && batch.receipt.is_none();
        let is_trusted = |job: &WorkloadName| {
            self.known_jobs.get(job).is_some_and(|known| view.verify_job_release(ctx, job, known).is_ok())
        };
        let jobs: BTreeSet<&WorkloadName> =
            self.batches.iter().filter(|(_, batch)| is_running(batch)).map(|((job, _), _)| job).collect();
        let revoked: BTreeSet<WorkloadName> =
            jobs.into_iter().filter(|job| !is_trusted(job)).cloned().collect();
        let ended =
            self.batches.iter().filter(|((job, _), batch)| is_running(batch) && revoked.contains(job));
        for (job, batch) in ended.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            ctx.emit(Output::StopBatch { job: job.clone(), lot: batch });
            self.record_batch_outcome(
                ctx,
                job,
                batch,
                Err("the job was stopped, because its component or the key that signed the job was revoked"
                    .to_owned()),
            );
        }
        for ((name, number), batch) in &mut self.batches {
            let Some(receipt) =
                batch.receipt.as_ref().filter(|_| now >= batch.receipt_last_sent_at + RECEIPT_RESEND_DELAY)
            else {
                continue;
            };
            let Some(known) = self.known_jobs.get(name) else { continue };
            let stewards = &known.spec.stewards;
            if let Some(at) = stewards.iter().position(|coordinator| *coordinator == batch.requester) {
                batch.requester = stewards[(at + 1) % stewards.len()];
            }
            batch.receipt_last_sent_at = now;
            outgoing.push((
                batch.requester,
                JobMessage::Ran(name.clone(), *number, Ran::Receipt(receipt.clone())),
            ));
        }
        for (coordinator, message) in outgoing {
            ctx.send(coordinator, message);
        }
        let is_kept = |batch: &Batch| batch.receipt.is_none() || now < batch.started_at + RECEIPT_TTL;
        self.batches.retain(|_, batch| is_kept(batch));
    }
}

impl JobsView<'_> {
    /// Verifies a job's release against the current trust state, so that a revoked component stops running.
    fn verify_job_release(
        &self,
        ctx: &Context,
        name: &WorkloadName,
        known: &KnownJob,
    ) -> Result<Release, String> {
        if !self.authority.was_entrusted_with(&known.author, Roles::OPERATE, name.as_str()) {
            return Err("the key of the job's author was revoked".to_owned());
        }
        self.check_resources(name, &known.options).map_err(|e| e.to_string())?;
        let (spec, guard) = (&known.spec, self.rollback_guard);
        Release::verify_for_resume(
            &spec.release,
            self.authority,
            guard,
            ctx.wall_time(),
            &*ctx.signature_verifier,
        )
        .map_err(|e| e.to_string())
    }
}
