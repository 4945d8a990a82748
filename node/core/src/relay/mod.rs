//! Carries job batches across contacts. A [station](station) stages and offers batches, and
//! [downloads](downloads) their outputs. A node on scheduled links keeps its batches [on board](onboard).
//! See [`crate::job::assignment`] for the protocol.

mod downloads;
mod onboard;
mod station;
mod transfers;

use crate::contacts::{Assignment, Contacts, TransferOutcome};
use crate::context::Context;
use crate::job::assignment::BatchOrder;
use crate::job::message::Ran;
use crate::job_view::JobsView;
use crate::peer_message::PeerMessage;
use downloads::Downloads;
use minicbor::bytes::ByteVec;
use onboard::Onboard;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use station::Station;
use transfers::Transfers;

/// The rest of the node, as needed by the relay.
pub(crate) struct RelayView<'a> {
    pub jobs: &'a JobsView<'a>,
    pub contacts: &'a Contacts,
}

/// This node's part in carrying job batches across contacts.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    station: Station,
    downloads: Downloads,
    onboard: Onboard,
    transfers: Transfers,
    /// When [`Relay::advance`] must next run, if there is any work.
    due_at: Option<Mono>,
}

/// Collects the earliest time at which the relay has more to do.
#[derive(Debug)]
struct Wakeup {
    now: Mono,
    earliest: Option<Mono>,
}

impl Wakeup {
    /// Returns whether `at` has come. If not, the relay runs again then.
    fn is_due(&mut self, at: Mono) -> bool {
        if at > self.now {
            self.earliest = Some(self.earliest.map_or(at, |earliest| earliest.min(at)));
        }
        at <= self.now
    }
}

impl Relay {
    pub fn next_due(&self) -> Option<Mono> {
        self.due_at
    }

    /// Makes [`Relay::advance`] run at the next opportunity, if the relay holds any batch.
    pub fn wake(&mut self, ctx: &Context) {
        if !(self.station.is_empty() && self.downloads.is_empty() && self.onboard.is_empty()) {
            self.due_at = Some(ctx.now.mono);
        }
    }

    /// Returns the blobs of the batches that this node stages, downloads or has on board.
    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        self.station.blob_hashes().chain(self.downloads.blob_hashes()).chain(self.onboard.blob_hashes())
    }

    pub fn restore(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        order: BatchOrder,
        receipt: Option<ByteVec>,
    ) {
        self.onboard.restore(ctx, view, order, receipt);
        self.wake(ctx);
    }

    /// Queues writes for all entries that [`Relay::restore`] reads.
    pub fn rewrite(&self, ctx: &mut Context) {
        self.onboard.rewrite(ctx);
    }

    /// Handles a message on a node on scheduled links.
    pub fn on_message_from_ground(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        from: NodeId,
        message: PeerMessage,
    ) {
        match message {
            PeerMessage::OfferBatch(offer) => self.onboard.on_offer(ctx, view, from, offer),
            PeerMessage::BatchEnded(batch, worker, _) if worker == ctx.me => {
                self.onboard.on_ended(ctx, &batch)
            }
            _ => {}
        }
        self.wake(ctx);
    }

    /// Handles a message on a ground node, after the schedule was updated from it.
    pub fn on_ground_message(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        from: NodeId,
        message: PeerMessage,
    ) {
        match message {
            PeerMessage::StageBatch(assignment, order) => {
                self.station.stage(ctx, view, from, &assignment, order)
            }
            PeerMessage::BatchReports(reports) => {
                for report in reports.into_iter().filter(|report| report.worker == from) {
                    self.station.on_report(ctx, view, &report);
                    self.downloads.on_report(ctx, &self.transfers, report);
                }
            }
            PeerMessage::BatchEnded(batch, worker, _) => {
                self.downloads.remove(&batch, worker);
                if view.jobs.mesh_queries.is_linked(worker) {
                    ctx.send(worker, PeerMessage::BatchEnded(batch, worker, None));
                }
            }
            _ => {}
        }
        self.wake(ctx);
    }

    /// Copies the part of an output that a station has downloaded so far. A job's coordinators do this, so that
    /// little remains to be fetched when the download ends.
    pub fn prefetch_output(&mut self, ctx: &mut Context, assignment: &Assignment) {
        self.downloads.expect(ctx, assignment);
    }

    /// Handles a new or lost link between a node on scheduled links and a ground node.
    pub fn on_radio_link_changed(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        peer: NodeId,
        is_up: bool,
    ) {
        if view.jobs.is_on_scheduled_links {
            self.onboard.on_link_changed(peer, is_up);
        } else {
            self.station.on_link_changed(ctx, view, peer, is_up);
            self.downloads.on_link_changed(peer);
        }
        self.wake(ctx);
    }

    pub fn on_blob_fetched(&mut self, ctx: &Context, hash: Hash, is_fetched: bool) {
        if self.station.on_blob_fetched(ctx, hash, is_fetched) {
            self.wake(ctx);
        }
    }

    pub fn on_transfer_ended(&mut self, ctx: &mut Context, hash: Hash, outcome: &TransferOutcome) {
        if let Some(transfer) = self.transfers.finish(hash, outcome) {
            self.onboard.on_transfer_ended(ctx, transfer, outcome);
            self.downloads.on_transfer_ended(ctx, transfer, outcome);
            self.wake(ctx);
        }
    }

    /// Handles the local worker's response for a batch. Returns `false` if the batch is not on board.
    pub fn on_worker_response(
        &mut self,
        ctx: &mut Context,
        key: &(WorkloadName, u32),
        response: &Ran,
    ) -> bool {
        let is_on_board = self.onboard.on_worker_response(ctx, key, response);
        self.wake(ctx);
        is_on_board
    }

    /// Does the work that is due.
    pub fn advance(&mut self, ctx: &mut Context, view: &RelayView<'_>) {
        let mut wakeup = Wakeup { now: ctx.now.mono, earliest: None };
        if view.jobs.is_on_scheduled_links {
            self.onboard.advance(ctx, view, &mut self.transfers, &mut wakeup);
        } else {
            self.station.advance(ctx, view, &mut wakeup);
            for assignment in self.station.assignments(view.contacts) {
                self.downloads.expect(ctx, assignment);
            }
            self.downloads.advance(ctx, view, &mut self.transfers, &mut wakeup);
        }
        self.due_at = wakeup.earliest;
    }
}
