//! Forwarding of job batches by a gateway that lacks the capacity to run them.
//!
//! A batch from the gateway's own zone goes to another zone if no local node has capacity. A batch from
//! another zone goes to a local node.
//!
//! The gateway appears to the requester as the batch's worker. It fetches the batch's inputs so that the
//! actual worker can fetch them from the gateway, later fetches the output, and signs its own receipt. Job
//! coordinators therefore never deal with nodes in other zones.

use crate::context::Context;
use crate::interface::Output;
use crate::io::LotOutput;
use crate::job::message::{JobMessage, Ran};
use crate::job::outcome::Receipt;
use crate::job::ticket::Pack;
use crate::job_view::JobsView;
use crate::worker::Worker;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of batches that one node forwards concurrently.
const FORWARDED_BATCHES_MAX: usize = 256;
/// Interval at which the run request for a forwarded batch is repeated, to poll the worker for its status.
const WORKER_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a response after which a worker is considered lost.
const WORKER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long no batches are forwarded to a node after it rejected a batch.
const BUSY_NODE_COOLDOWN: Duration = Duration::from_secs(2);

type BatchKey = (WorkloadName, u32);

/// The state of a job batch that this node has forwarded to another node.
#[derive(Debug)]
pub(crate) struct ForwardedBatch {
    pub worker: NodeId,
    /// Blobs that must be fetched before the batch is forwarded or its result is returned.
    missing_blobs: BTreeSet<Hash>,
    /// The output that the worker reported.
    output: Option<LotOutput>,
    last_request_sent_at: Mono,
    worker_last_seen_at: Mono,
}

/// Nodes that rejected a batch, each with the time until which it is skipped.
pub(crate) type BusyNodes = BTreeMap<NodeId, Mono>;

impl Worker {
    /// Forwards a batch that cannot run locally to a node that may have capacity.
    pub fn forward_batch(&mut self, ctx: &mut Context, view: &JobsView<'_>, key: &BatchKey) {
        let now = ctx.now.mono;
        let (Some(batch), Some(known)) = (self.batches.get(key), self.known_jobs.get(&key.0)) else {
            return;
        };
        let forwarded = self.batches.values().filter(|batch| batch.forwarding_state.is_some()).count();
        if !view.is_gateway || forwarded >= FORWARDED_BATCHES_MAX {
            return;
        }
        let (asked_by, spec) = (batch.requester, known.spec.clone());
        let is_from_own_zone = asked_by == ctx.me || view.nodes.contains_key(&asked_by);
        let candidates = if !is_from_own_zone {
            view.local_nodes_with_capacity(ctx, &spec, false)
        } else if spec.stewards.contains(&asked_by)
            && view.local_nodes_with_capacity(ctx, &spec, true).is_empty()
        {
            view.mesh_queries.remote_gateways_with_capacity(&spec.requires, &spec.need)
        } else {
            // A forwarded batch is not forwarded again, and the coordinator itself dispatches to local nodes
            // that have capacity.
            return;
        };
        let is_busy = |node: &NodeId| self.busy_until_by_node.get(node).is_some_and(|until| *until > now);
        let candidates: Vec<NodeId> = candidates.into_iter().filter(|node| !is_busy(node)).collect();
        if candidates.is_empty() {
            return;
        }
        let to = candidates[ctx.rng.random_range(0..candidates.len())];
        let Some(needs) = self.required_blobs(ctx, view, key) else { return };
        let Some(batch) = self.batches.get_mut(key) else { return };
        let missing = needs.iter().map(|pack| pack.hash).collect();
        batch.forwarding_state = Some(ForwardedBatch {
            worker: to,
            missing_blobs: missing,
            output: None,
            last_request_sent_at: now,
            worker_last_seen_at: now,
        });
        let mut providers = vec![asked_by];
        providers.extend(spec.stewards.iter().chain(spec.source.iter().flat_map(|source| &source.stewards)));
        for Pack { hash, size } in needs {
            ctx.emit(Output::Fetch { hash, size, providers: providers.clone() });
        }
    }

    /// Returns the blobs that a batch needs in order to run.
    fn required_blobs(
        &self,
        ctx: &Context,
        view: &JobsView<'_>,
        (name, number): &BatchKey,
    ) -> Option<Vec<Pack>> {
        let (batch, known) = (self.batches.get(&(name.clone(), *number))?, self.known_jobs.get(name)?);
        let release = view.verify_job_release(ctx, name, known).ok()?;
        let component = Pack { hash: release.statement().blake3, size: release.statement().size };
        let input = known.spec.inputs.get(*number as usize).copied();
        Some(input.into_iter().chain(batch.upstream_outputs.iter().copied()).chain([component]).collect())
    }

    /// Handles a completed or failed blob fetch, and resumes the batches that were waiting for it.
    pub fn on_blob_fetch_finished(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        hash: Hash,
        is_fetched: bool,
    ) {
        let now = ctx.now.mono;
        let waits = |batch: &&super::Batch| {
            batch.forwarding_state.as_ref().is_some_and(|e| e.missing_blobs.contains(&hash))
        };
        let waiting = self.batches.iter().filter(|(_, batch)| waits(batch));
        for key in waiting.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some(batch) = self.batches.get_mut(&key) else { continue };
            let Some(forwarded) = &mut batch.forwarding_state else { continue };
            if !is_fetched {
                batch.forwarding_state = None;
                continue;
            }
            forwarded.missing_blobs.remove(&hash);
            if !forwarded.missing_blobs.is_empty() {
                continue;
            }
            forwarded.worker_last_seen_at = now;
            match forwarded.output {
                Some(output) => self.complete_forwarded_batch(ctx, &key, output),
                None => self.send_forwarded_run_request(ctx, view, &key),
            }
        }
    }

    /// Sends the run request for a forwarded batch to its worker. Repeating the request polls the batch's
    /// status.
    fn send_forwarded_run_request(&mut self, ctx: &mut Context, view: &JobsView<'_>, key: &BatchKey) {
        let now = ctx.now.mono;
        let Some(needs) = self.required_blobs(ctx, view, key) else { return };
        // The worker fetches these blobs from this node.
        needs.iter().for_each(|pack| ctx.set_blob_shared(pack.hash, true));
        let Some(known) = self.known_jobs.get(&key.0) else { return };
        let ticket = Some(known.ticket.clone());
        let Some(batch) = self.batches.get_mut(key) else { return };
        let written = (!batch.upstream_outputs.is_empty()).then(|| batch.upstream_outputs.clone());
        let Some(forwarded) = &mut batch.forwarding_state else { return };
        forwarded.last_request_sent_at = now;
        let to = forwarded.worker;
        ctx.send(to, JobMessage::Run(key.0.clone(), key.1, ticket, written));
    }

    /// Handles another node's response about a batch. Returns `true` if this node had forwarded the batch, in
    /// which case the caller must not also process the response as a job coordinator.
    pub fn on_batch_response(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        key: &BatchKey,
        ran: &Ran,
        is_coordinator: bool,
    ) -> bool {
        if self.on_forwarded_batch_response(ctx, view, from, key, ran).is_some() {
            return true;
        }
        let known = self.known_jobs.get(&key.0);
        let is_concluded = matches!(ran, Ran::Receipt(_))
            && !is_coordinator
            && known.is_some_and(|known| !known.spec.stewards.contains(&ctx.me));
        if is_concluded {
            ctx.send(from, JobMessage::Over(key.0.clone(), key.1));
        }
        is_concluded
    }

    /// Handles a worker's response about a forwarded batch. Returns `None` if this node did not forward the
    /// batch to `from`.
    pub fn on_forwarded_batch_response(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        key: &BatchKey,
        ran: &Ran,
    ) -> Option<()> {
        let now = ctx.now.mono;
        let forwarded = self
            .batches
            .get_mut(key)?
            .forwarding_state
            .as_mut()
            .filter(|forwarded| forwarded.worker == from)?;
        forwarded.worker_last_seen_at = now;
        match ran {
            Ran::Working => {}
            Ran::Unknown => self.send_forwarded_run_request(ctx, view, key),
            Ran::Busy | Ran::Unable(_) => {
                self.busy_until_by_node.retain(|_, until| *until > now);
                self.busy_until_by_node.insert(from, now + BUSY_NODE_COOLDOWN);
                self.batches.get_mut(key)?.forwarding_state = None;
            }
            Ran::Receipt(bytes) => self.on_forwarded_batch_receipt(ctx, from, key, bytes)?,
        }
        Some(())
    }

    fn on_forwarded_batch_receipt(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        key: &BatchKey,
        bytes: &ByteVec,
    ) -> Option<()> {
        let known = self.known_jobs.get(&key.0)?;
        let (worker, receipt) = Receipt::open(bytes, ctx.mesh, &key.0, &*ctx.signature_verifier).ok()?;
        let is_for = known.spec.is_valid_receipt(&receipt, known.identity_hash, key.1);
        let forwarded = self.batches.get_mut(key)?.forwarding_state.as_mut()?;
        if worker == from && is_for && forwarded.output.is_none() {
            forwarded.output = Some(LotOutput { output: receipt.output, failed: receipt.failed });
            forwarded.missing_blobs.insert(receipt.output.hash);
            let Pack { hash, size } = receipt.output;
            ctx.emit(Output::Fetch { hash, size, providers: vec![from] });
        }
        Some(())
    }

    /// Completes a forwarded batch whose output has been fetched, as if this node had run it.
    fn complete_forwarded_batch(&mut self, ctx: &mut Context, key: &BatchKey, output: LotOutput) {
        let forwarded = self.batches.get_mut(key).and_then(|batch| batch.forwarding_state.take());
        if let Some(forwarded) = forwarded {
            ctx.send(forwarded.worker, JobMessage::Over(key.0.clone(), key.1));
        }
        self.record_batch_outcome(ctx, key.0.clone(), key.1, Ok(output));
    }

    /// Polls the workers of forwarded batches, and requeues the batches whose worker has timed out.
    pub fn tick_forwarded_batches(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let now = ctx.now.mono;
        let (mut retries, mut lost) = (Vec::new(), Vec::new());
        for (key, batch) in &mut self.batches {
            // Skip batches that are waiting for blobs: `on_blob_fetch_finished` handles the result of each
            // fetch.
            let Some(forwarded) =
                batch.forwarding_state.as_ref().filter(|forwarded| forwarded.missing_blobs.is_empty())
            else {
                continue;
            };
            if now >= forwarded.worker_last_seen_at + WORKER_TIMEOUT {
                lost.push((forwarded.worker, JobMessage::Over(key.0.clone(), key.1)));
                batch.forwarding_state = None;
            } else if now >= forwarded.last_request_sent_at + WORKER_POLL_INTERVAL {
                retries.push(key.clone());
            }
        }
        retries.iter().for_each(|key| self.send_forwarded_run_request(ctx, view, key));
        for (worker, message) in lost {
            ctx.send(worker, message);
        }
    }
}
