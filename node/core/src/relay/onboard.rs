//! The batches of a node on scheduled links. The node persists each batch, fetches its blobs during contacts,
//! runs it on the local worker, and keeps its receipt until the job's coordinators have it.

use super::transfers::Transfers;
use super::{RelayView, Wakeup};
use crate::contacts::{BatchRef, Transfer, TransferOutcome};
use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::io::Write;
use crate::job::assignment::{BatchOffer, BatchOrder, BatchReport, BatchState, ITEMS_PER_MESSAGE_MAX};
use crate::job::message::{JobMessage, Ran};
use crate::job::outcome::{Receipt, truncate_reason};
use crate::job::ticket::{JobSpec, Pack};
use crate::job_view::JOB_RETENTION;
use crate::peer_message::PeerMessage;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, Resources, Wall, WorkloadName, wire};
use orbweave_scheduler::zones::room;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of batches on board.
const BATCHES_MAX: usize = 256;
/// Maximum number of blobs whose local state is inspected at a time.
const INSPECTIONS_MAX: usize = 16;
/// Delay before a failed transfer, or a batch that found no free capacity, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of consecutive failures after which a station is not used until it offers a batch again.
const FAILURES_MAX: u32 = 3;
/// Time for which offers of an ended batch are ignored. Another station may not know of the end yet.
const ENDED_BATCH_MEMORY: Duration = Duration::from_secs(5);
/// Interval at which deadlines and free capacity are checked.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug)]
enum State {
    Waiting,
    /// The worker has had the batch since the given time, with the given number of concurrent tasks.
    Running(Mono, u32),
    /// The receipt, and the output that it names.
    Finished(ByteVec, Pack),
    /// The batch cannot run. It is dropped once that is reported.
    Refused(String),
}

#[derive(Debug)]
struct Batch {
    order: BatchOrder,
    spec: Arc<JobSpec>,
    /// The component, followed by the input.
    blobs: Vec<Pack>,
    state: State,
    /// The linked stations that have the blobs, most recent offer last.
    sources: Vec<NodeId>,
    /// The stations that need a report.
    report_to: BTreeSet<NodeId>,
}

impl Batch {
    fn referenced_blobs(&self) -> &[Pack] {
        match &self.state {
            State::Finished(_, output) => std::slice::from_ref(output),
            _ => &self.blobs,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Onboard {
    batches: BTreeMap<BatchRef, Batch>,
    /// The missing bytes of each inspected blob.
    missing_bytes: BTreeMap<Hash, u64>,
    /// The linked stations, each with its number of consecutive failed transfers.
    stations: BTreeMap<NodeId, u32>,
    transfer_retry_at: Mono,
    last_transfer_error: Option<String>,
    start_retry_at: Mono,
    /// The start of the last pass in the node's table in which all batches were reported.
    reported_pass: Wall,
    ended_batches: BTreeMap<BatchRef, Mono>,
}

fn entry_key(batch: &BatchRef) -> Vec<u8> {
    format!("onboard/{}/{}", batch.identity, batch.index).into_bytes()
}

fn persist(ctx: &mut Context, batch: &BatchRef, order: &BatchOrder, receipt: Option<ByteVec>) {
    let value = wire::encode(&DatabaseEntry::OnboardBatch(order.clone(), receipt));
    ctx.queue_write(Write::PutEntry { key: entry_key(batch), value });
}

impl Onboard {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        self.batches.values().flat_map(Batch::referenced_blobs).map(|blob| blob.hash)
    }

    pub fn rewrite(&self, ctx: &mut Context) {
        for (key, batch) in &self.batches {
            let receipt =
                if let State::Finished(receipt, _) = &batch.state { Some(receipt.clone()) } else { None };
            persist(ctx, key, &batch.order, receipt);
        }
    }

    pub fn restore(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        order: BatchOrder,
        receipt: Option<ByteVec>,
    ) {
        // The worker checks the signers before it runs the batch.
        let Ok(parsed) = view.jobs.parse_order(ctx, &order) else { return };
        if !view.jobs.is_on_scheduled_links {
            // The job's leader treats the batch as lost.
            return ctx.queue_write(Write::DropEntry { key: entry_key(&parsed.batch) });
        }
        let output =
            receipt.as_ref().and_then(|receipt| Receipt::decode_unverified(receipt)).map(|r| r.output);
        output.iter().for_each(|output| ctx.set_blob_shared(output.hash, true));
        let state =
            receipt.zip(output).map_or(State::Waiting, |(receipt, output)| State::Finished(receipt, output));
        let (sources, report_to) = Default::default();
        self.batches.insert(
            parsed.batch,
            Batch { order, spec: parsed.spec, blobs: parsed.blobs, state, sources, report_to },
        );
    }

    pub fn on_link_changed(&mut self, station: NodeId, is_up: bool) {
        for batch in self.batches.values_mut() {
            batch.sources.retain(|source| *source != station);
            if is_up {
                batch.report_to.insert(station);
            } else {
                batch.report_to.remove(&station);
            }
        }
        if is_up {
            self.stations.insert(station, 0);
        } else {
            self.stations.remove(&station);
        }
    }

    pub fn on_offer(&mut self, ctx: &mut Context, view: &RelayView<'_>, from: NodeId, offer: BatchOffer) {
        let BatchOffer { batch: key, order, has_blobs } = offer;
        self.ended_batches.retain(|_, at| ctx.now.mono < *at + ENDED_BATCH_MEMORY);
        if self.ended_batches.contains_key(&key) || !self.stations.contains_key(&from) {
            return;
        }
        if !self.batches.contains_key(&key)
            && let Err(why) = self.accept(ctx, view, &key, order.clone())
        {
            let coordinators = view.jobs.parse_order(ctx, &order).map(|parsed| parsed.spec.stewards.clone());
            let report = self.report(
                ctx,
                key,
                coordinators.unwrap_or_default(),
                BatchState::Refused(truncate_reason(&why)),
                0,
            );
            return ctx.send(from, PeerMessage::BatchReports(vec![report]));
        }
        let Some(batch) = self.batches.get_mut(&key) else { return };
        batch.report_to.insert(from);
        if has_blobs && !batch.sources.contains(&from) {
            batch.sources.push(from);
        }
        self.stations.insert(from, 0);
    }

    fn accept(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        key: &BatchRef,
        order: BatchOrder,
    ) -> Result<(), String> {
        let verified = view.jobs.verify_order(ctx, &order).map_err(|error| error.to_string())?;
        if verified.batch != *key || !verified.spec.requires.matches(view.jobs.labels) {
            return Err("the node does not meet the job's requirements".to_owned());
        }
        if self.batches.len() >= BATCHES_MAX {
            return Err(format!("the node already has {BATCHES_MAX} batches"));
        }
        // The worker tells batches apart by the job's name.
        if self.batches.keys().any(|other| other.job == key.job && other.identity != key.identity) {
            return Err("the node has another job with this name".to_owned());
        }
        ctx.disk.check_writable()?;
        persist(ctx, key, &order, None);
        let (sources, report_to) = Default::default();
        let batch = Batch {
            order,
            spec: verified.spec,
            blobs: verified.blobs,
            state: State::Waiting,
            sources,
            report_to,
        };
        self.batches.insert(key.clone(), batch);
        Ok(())
    }

    pub fn on_ended(&mut self, ctx: &mut Context, key: &BatchRef) {
        if self.remove(ctx, key) && self.ended_batches.len() < BATCHES_MAX {
            self.ended_batches.insert(key.clone(), ctx.now.mono);
        }
    }

    /// Drops a batch, and stops it if it is running. Returns whether it was on board.
    fn remove(&mut self, ctx: &mut Context, key: &BatchRef) -> bool {
        let Some(batch) = self.batches.remove(key) else { return false };
        if matches!(batch.state, State::Running(..)) {
            ctx.send(ctx.me, JobMessage::Over(key.job.clone(), key.index));
        }
        ctx.queue_write(Write::DropEntry { key: entry_key(key) });
        let referenced: BTreeSet<Hash> = self.blob_hashes().collect();
        self.missing_bytes.retain(|hash, _| referenced.contains(hash));
        true
    }

    pub fn on_worker_response(
        &mut self,
        ctx: &mut Context,
        (job, index): &(WorkloadName, u32),
        response: &Ran,
    ) -> bool {
        let is_running = |(key, batch): &(&BatchRef, &mut Batch)| {
            (&key.job, key.index) == (job, *index) && matches!(batch.state, State::Running(..))
        };
        let Some((key, batch)) = self.batches.iter_mut().find(is_running) else { return false };
        batch.state = match response {
            Ran::Working => return true,
            Ran::Busy | Ran::Unknown => {
                self.start_retry_at = ctx.now.mono + RETRY_DELAY;
                State::Waiting
            }
            Ran::Unable(why) => State::Refused(truncate_reason(why)),
            Ran::Receipt(receipt) => {
                let Some(Receipt { output, .. }) = Receipt::decode_unverified(receipt) else { return true };
                persist(ctx, key, &batch.order, Some(receipt.clone()));
                ctx.send(ctx.me, JobMessage::Over(job.clone(), *index));
                self.missing_bytes.insert(output.hash, 0);
                State::Finished(receipt.clone(), output)
            }
        };
        batch.report_to.extend(self.stations.keys());
        // Blobs that no batch refers to may be deleted.
        let referenced: BTreeSet<Hash> = self.blob_hashes().collect();
        self.missing_bytes.retain(|hash, _| referenced.contains(hash));
        true
    }

    pub fn on_transfer_ended(&mut self, ctx: &Context, transfer: Transfer, outcome: &TransferOutcome) {
        for batch in self
            .batches
            .values_mut()
            .filter(|batch| batch.referenced_blobs().iter().any(|blob| blob.hash == transfer.hash))
        {
            self.missing_bytes.insert(transfer.hash, outcome.missing_bytes);
            if transfer.bytes_max > 0 && self.stations.contains_key(&transfer.from) {
                batch.report_to.insert(transfer.from);
            }
        }
        if transfer.bytes_max == 0 {
            return;
        }
        let has_failed = outcome.missing_bytes > 0 && outcome.received_bytes == 0;
        self.last_transfer_error = outcome.error.as_deref().filter(|_| has_failed).map(truncate_reason);
        if let Some(failures) = self.stations.get_mut(&transfer.from) {
            *failures = if has_failed { *failures + 1 } else { 0 };
            self.transfer_retry_at = ctx.now.mono + if has_failed { RETRY_DELAY } else { Duration::ZERO };
        }
    }

    pub fn advance(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        transfers: &mut Transfers,
        wakeup: &mut Wakeup,
    ) {
        self.expire(ctx);
        self.report_in_each_pass(ctx, view);
        let uninspected = self.batches.values().flat_map(Batch::referenced_blobs);
        for blob in
            uninspected.filter(|blob| !self.missing_bytes.contains_key(&blob.hash)).take(INSPECTIONS_MAX)
        {
            transfers.start(ctx, *blob, ctx.me, 0);
        }
        let mut by_urgency: Vec<(&BatchRef, &Batch)> = self.batches.iter().collect();
        by_urgency.sort_by_key(|(_, batch)| batch.order.priority.unwrap_or(batch.spec.deadline));
        let by_urgency: Vec<BatchRef> = by_urgency.into_iter().map(|(key, _)| key.clone()).collect();
        if wakeup.is_due(self.start_retry_at) {
            self.start_batches(ctx, view, &by_urgency);
        }
        if transfers.radio_peers().next().is_none() && wakeup.is_due(self.transfer_retry_at) {
            self.start_upload(ctx, view, transfers, &by_urgency);
        }
        self.send_reports(ctx, transfers, &by_urgency);
        if !self.batches.is_empty() {
            wakeup.is_due(ctx.now.mono + IDLE_INTERVAL);
        }
    }

    /// Reports all batches once in each pass of the node's table. A link may outlast a short gap between two
    /// passes, so there may be no new link to report on.
    fn report_in_each_pass(&mut self, ctx: &Context, view: &RelayView<'_>) {
        let (now, table) =
            (ctx.wall_time(), view.contacts.profile(ctx.me).and_then(|own| own.plan.passes.as_ref()));
        let current =
            table.into_iter().flatten().find(|pass| pass.begins + RETRY_DELAY <= now && now < pass.ends);
        if current.is_some_and(|pass| std::mem::replace(&mut self.reported_pass, pass.begins) != pass.begins)
        {
            self.batches.values_mut().for_each(|batch| batch.report_to.extend(self.stations.keys()));
        }
    }

    fn expire(&mut self, ctx: &mut Context) {
        let (wall, mut expired) = (ctx.wall_time(), Vec::new());
        for (key, batch) in &mut self.batches {
            match &batch.state {
                _ if batch.spec.deadline + JOB_RETENTION <= wall => expired.push(key.clone()),
                State::Waiting if batch.spec.deadline <= wall => {
                    batch.state = State::Refused("the job's deadline has passed".to_owned());
                    batch.report_to.extend(self.stations.keys());
                }
                // The output was damaged on disk, so the batch must run again.
                State::Finished(_, output)
                    if self.missing_bytes.get(&output.hash).is_some_and(|bytes| *bytes > 0) =>
                {
                    batch.state = State::Waiting;
                }
                _ => {}
            }
        }
        for key in expired {
            self.remove(ctx, &key);
        }
    }

    /// Returns the missing bytes of a batch's component and input, or `None` if they are not known yet.
    fn missing_bytes_of(&self, batch: &Batch) -> Option<(u64, u64)> {
        let mut missing = batch.blobs.iter().map(|blob| self.missing_bytes.get(&blob.hash).copied());
        Some((missing.next()??, missing.try_fold(0_u64, |sum, bytes| Some(sum.saturating_add(bytes?)))?))
    }

    /// Passes complete batches to the worker while it has capacity.
    fn start_batches(&mut self, ctx: &mut Context, view: &RelayView<'_>, by_urgency: &[BatchRef]) {
        let usage = |batch: &Batch| match batch.state {
            State::Running(_, width) => batch.spec.need.times(width),
            _ => Resources::default(),
        };
        let mut in_use =
            self.batches.values().fold(Resources::default(), |sum, batch| sum.plus(&usage(batch)));
        for key in by_urgency {
            let is_ready = |batch: &Batch| {
                matches!(batch.state, State::Waiting) && self.missing_bytes_of(batch) == Some((0, 0))
            };
            let is_ready = self.batches.get(key).is_some_and(is_ready);
            let Some(batch) = self.batches.get_mut(key).filter(|_| is_ready) else { continue };
            let free = view.jobs.mesh_queries.local_free_capacity(&in_use);
            let width = room(&free, &batch.spec.need).min(batch.spec.tasks_of(key.index).len() as u32);
            if width == 0 {
                continue;
            }
            batch.state = State::Running(ctx.now.mono, width);
            batch.report_to.extend(self.stations.keys());
            in_use = in_use.plus(&usage(batch));
            let BatchOrder { ticket, index, upstream_outputs, .. } = batch.order.clone();
            ctx.send(ctx.me, JobMessage::Run(key.job.clone(), index, Some(ticket), Some(upstream_outputs)));
        }
    }

    /// Fetches the next slice for the most urgent batch whose blobs a station can send.
    fn start_upload(
        &self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        transfers: &mut Transfers,
        by_urgency: &[BatchRef],
    ) {
        let waiting = by_urgency.iter().filter_map(|key| self.batches.get(key));
        for batch in
            waiting.filter(|batch| matches!(batch.state, State::Waiting) && !batch.sources.is_empty())
        {
            let mut blobs = batch.blobs.iter().map(|blob| (blob, self.missing_bytes.get(&blob.hash)));
            let Some((blob, missing)) = blobs.find(|(_, missing)| *missing != Some(&0)) else { continue };
            // Wait for the inspection, so that a less urgent batch does not take the radio.
            let Some(missing) = missing else { return };
            let failures = |source: &NodeId| self.stations.get(source).copied().unwrap_or(FAILURES_MAX);
            let mut sources: Vec<NodeId> = batch
                .sources
                .iter()
                .rev()
                .copied()
                .filter(|source| failures(source) < FAILURES_MAX)
                .collect();
            sources.sort_by_key(failures);
            if sources.into_iter().any(|source| transfers.start_slice(ctx, view, source, *blob, *missing)) {
                return;
            }
        }
    }

    fn report(
        &self,
        ctx: &Context,
        batch: BatchRef,
        coordinators: Vec<NodeId>,
        state: BatchState,
        pass_bytes_used: u64,
    ) -> BatchReport {
        let transfer_error =
            self.last_transfer_error.clone().filter(|_| matches!(state, BatchState::Waiting(..)));
        let (worker, at) = (ctx.me, ctx.wall_time());
        BatchReport {
            batch,
            worker,
            coordinators,
            at,
            state,
            pass_bytes_used,
            downloaded_bytes: None,
            transfer_error,
        }
    }

    fn send_reports(&mut self, ctx: &mut Context, transfers: &Transfers, by_urgency: &[BatchRef]) {
        let mut reports: BTreeMap<NodeId, Vec<BatchReport>> = BTreeMap::new();
        for key in by_urgency {
            let Some(batch) = self.batches.get(key).filter(|batch| !batch.report_to.is_empty()) else {
                continue;
            };
            let state = match (&batch.state, self.missing_bytes_of(batch)) {
                (State::Waiting, None) => continue,
                (State::Waiting, Some((component, input))) => BatchState::Waiting(component, input),
                (State::Running(since, _), _) => {
                    BatchState::Running(ctx.now.mono.since(*since).as_millis() as u64)
                }
                (State::Finished(receipt, _), _) => BatchState::Finished(receipt.clone()),
                (State::Refused(why), _) => BatchState::Refused(why.clone()),
            };
            for station in &batch.report_to {
                let used = transfers.bytes_used(ctx.wall_time(), *station);
                let report = self.report(ctx, key.clone(), batch.spec.stewards.clone(), state.clone(), used);
                reports.entry(*station).or_default().push(report);
            }
            if matches!(state, BatchState::Refused(_)) {
                self.on_ended(ctx, key);
            } else if let Some(batch) = self.batches.get_mut(key) {
                batch.report_to.clear();
            }
        }
        for (station, reports) in reports {
            for chunk in reports.chunks(ITEMS_PER_MESSAGE_MAX) {
                ctx.send(station, PeerMessage::BatchReports(chunk.to_vec()));
            }
        }
    }
}
