//! Forwards workers' reports to job coordinators, and downloads the outputs of finished batches.

use super::transfers::Transfers;
use super::{RelayView, Wakeup};
use crate::contacts::{Assignment, BatchRef, Transfer, TransferOutcome};
use crate::context::Context;
use crate::job::assignment::{BatchReport, BatchState};
use crate::job::outcome::{Receipt, truncate_reason};
use crate::job::ticket::{OUTPUTS_BYTES_MAX, Pack, STEWARDS_MAX};
use crate::peer_message::PeerMessage;
use orbweave_model::{Hash, Mono, NodeId, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of outputs that one node downloads or holds for coordinators.
const DOWNLOADS_MAX: usize = 2_048;
/// Size up to which every station in contact downloads an output, whether or not that was planned.
const SMALL_OUTPUT_BYTES_MAX: u64 = 16 * 1024;
/// Delay before a failed transfer is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of consecutive failures after which a worker is assumed to be out of contact until it reports again.
const FAILURES_MAX: u32 = 3;
/// Interval at which a complete download is reported until a coordinator ends the batch.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a download is kept after the last news about it.
const DOWNLOAD_TTL: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
struct Download {
    worker: NodeId,
    output: Pack,
    /// The worker's report, which contains the receipt. `None` while only another station has met the worker.
    report: Option<BatchReport>,
    /// The missing bytes of the output, or `None` before the first transfer.
    missing_bytes: Option<u64>,
    /// The size of the part at another station when this node last tried to copy it.
    copied_up_to: u64,
    failures: u32,
    retry_at: Mono,
    report_at: Option<Mono>,
    expires_at: Mono,
}

impl Download {
    fn stored_bytes(&self) -> u64 {
        self.output.size.saturating_sub(self.missing_bytes.unwrap_or(u64::MAX))
    }

    /// Returns whether this node should download the output, given the batch's assignment.
    fn is_wanted_here(&self, ctx: &Context, view: &RelayView<'_>, assignment: Option<&Assignment>) -> bool {
        let is_free = |assignment: &Assignment| {
            let legs = assignment.itinerary.iter().flat_map(|itinerary| &itinerary.downloads);
            let mut open = legs.filter(|leg| leg.is_open(ctx.wall_time()));
            let planned =
                open.find(|leg| !view.contacts.is_pass_failing(self.worker, leg.station, leg.begins));
            // An unplanned download could use a second budget in a pass that several stations share.
            let has_budget = view.contacts.capacity_between(ctx.me, self.worker).pass_bytes_max.is_some();
            planned.map_or(!has_budget || assignment.itinerary.is_none(), |leg| leg.station == ctx.me)
        };
        self.output.size <= SMALL_OUTPUT_BYTES_MAX || assignment.is_some_and(is_free)
    }
}

#[derive(Debug, Default)]
pub(super) struct Downloads(BTreeMap<BatchRef, Download>);

fn forward(ctx: &mut Context, report: &BatchReport) {
    for coordinator in report.coordinators.iter().take(STEWARDS_MAX) {
        ctx.send(*coordinator, PeerMessage::BatchReports(vec![report.clone()]));
    }
}

impl Downloads {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        self.0.values().map(|download| download.output.hash)
    }

    pub fn remove(&mut self, batch: &BatchRef, worker: NodeId) {
        if self.0.get(batch).is_some_and(|download| download.worker == worker) {
            self.0.remove(batch);
        }
    }

    /// Returns the download of an output, which replaces that of another output of the same batch.
    fn get_or_insert(
        &mut self,
        ctx: &mut Context,
        batch: &BatchRef,
        worker: NodeId,
        output: Pack,
    ) -> Option<&mut Download> {
        let now = ctx.now.mono;
        if self.0.get(batch).is_none_or(|known| (known.worker, known.output) != (worker, output)) {
            if self.0.len() >= DOWNLOADS_MAX || output.size > OUTPUTS_BYTES_MAX {
                return None;
            }
            let download = Download {
                worker,
                output,
                report: None,
                missing_bytes: None,
                copied_up_to: 0,
                failures: 0,
                retry_at: now,
                report_at: None,
                expires_at: now,
            };
            self.0.insert(batch.clone(), download);
        }
        let download = self.0.get_mut(batch)?;
        download.expires_at = now + DOWNLOAD_TTL;
        Some(download)
    }

    /// Prepares to continue a download that another station has begun.
    pub fn expect(&mut self, ctx: &mut Context, assignment: &Assignment) {
        if let Some(partial) = assignment.partial_output {
            self.get_or_insert(ctx, &assignment.batch, assignment.worker, partial.output);
        }
    }

    /// Forwards a worker's report. If the batch has finished, starts to download its output.
    pub fn on_report(&mut self, ctx: &mut Context, transfers: &Transfers, mut report: BatchReport) {
        report.downloaded_bytes = None;
        let BatchState::Finished(receipt) = &report.state else { return forward(ctx, &report) };
        let Ok((signer, receipt)) =
            Receipt::open(receipt, ctx.mesh, &report.batch.job, &*ctx.signature_verifier)
        else {
            return;
        };
        if (signer, receipt.job, receipt.lot) != (report.worker, report.batch.identity, report.batch.index) {
            return;
        }
        report.pass_bytes_used = transfers.bytes_used(ctx.wall_time(), report.worker);
        report.coordinators.truncate(STEWARDS_MAX);
        report.transfer_error = None;
        match self.get_or_insert(ctx, &report.batch, report.worker, receipt.output) {
            Some(download) => {
                (download.report, download.failures, download.report_at) =
                    (Some(report), 0, Some(ctx.now.mono))
            }
            None => forward(ctx, &report),
        }
    }

    pub fn on_link_changed(&mut self, worker: NodeId) {
        self.0
            .values_mut()
            .filter(|download| download.worker == worker)
            .for_each(|download| download.failures = 0);
    }

    pub fn on_transfer_ended(&mut self, ctx: &mut Context, transfer: Transfer, outcome: &TransferOutcome) {
        let now = ctx.now.mono;
        for download in self.0.values_mut().filter(|download| download.output.hash == transfer.hash) {
            download.missing_bytes = Some(outcome.missing_bytes);
            if transfer.from == download.worker {
                let has_failed = outcome.missing_bytes > 0 && outcome.received_bytes == 0;
                download.failures = if has_failed { download.failures + 1 } else { 0 };
                download.retry_at = if has_failed { now + RETRY_DELAY } else { now };
            }
            if let Some(report) = &mut download.report {
                report.transfer_error = outcome.error.as_deref().map(truncate_reason);
                download.report_at = Some(now);
            }
            // The coordinators and the next station fetch from this node.
            ctx.set_blob_shared(transfer.hash, true);
        }
    }

    pub fn advance(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        transfers: &mut Transfers,
        wakeup: &mut Wakeup,
    ) {
        let now = ctx.now.mono;
        self.0.retain(|_, download| !wakeup.is_due(download.expires_at));
        let assignment_of = |batch: &BatchRef, download: &Download| {
            view.contacts.assignment(batch).filter(|assignment| assignment.worker == download.worker)
        };
        let mut by_urgency: Vec<(&BatchRef, &mut Download)> = self.0.iter_mut().collect();
        by_urgency.sort_by_key(|(batch, download)| {
            assignment_of(batch, download).map_or(Wall(0), Assignment::queue_key)
        });
        for (batch, download) in by_urgency {
            let (assignment, is_complete) =
                (assignment_of(batch, download), download.missing_bytes == Some(0));
            if download.report_at.take_if(|at| wakeup.is_due(*at)).is_some()
                && let Some(report) = download.report.clone()
            {
                let stored = Some(download.stored_bytes()).filter(|bytes| is_complete || *bytes > 0);
                let pass_bytes_used = transfers.bytes_used(ctx.wall_time(), download.worker);
                forward(ctx, &BatchReport { downloaded_bytes: stored, pass_bytes_used, ..report });
                download.report_at =
                    is_complete.then(|| now + REPORT_INTERVAL).filter(|at| !wakeup.is_due(*at));
            }
            if is_complete || transfers.is_in_flight(download.output.hash) {
                continue;
            }
            let elsewhere = assignment.and_then(|assignment| assignment.partial_output).filter(|partial| {
                partial.output == download.output
                    && partial.holder != ctx.me
                    && partial.bytes > download.stored_bytes().max(download.copied_up_to)
            });
            if let Some(partial) = elsewhere {
                download.copied_up_to = partial.bytes;
                transfers.start(
                    ctx,
                    download.output,
                    partial.holder,
                    partial.bytes - download.stored_bytes(),
                );
            } else if download.report.is_some()
                && download.failures < FAILURES_MAX
                && view.jobs.mesh_queries.is_linked(download.worker)
                && !transfers.radio_peers().any(|peer| peer == download.worker)
                && download.is_wanted_here(ctx, view, assignment)
                && wakeup.is_due(download.retry_at)
            {
                let missing = download.missing_bytes.unwrap_or(download.output.size);
                transfers.start_slice(ctx, view, download.worker, download.output, missing);
            }
        }
    }
}
