//! Handles a disk that is damaged, full, or has gone back in time.

use super::Node;
use crate::durability::ValueDamageReport;
use crate::entry::DatabaseEntry;
use crate::interface::Output;
use crate::io::Write;
use crate::peer_message::PeerMessage;
use crate::progress::MARKS_PER_PEER_MAX;
use crate::protocol::progress::ProgressMark;
use orbweave_model::plant::DataDefect;
use orbweave_model::{NodeId, wire};

pub(super) const DAMAGE_MARKER_KEY: &[u8] = b"damaged";

impl Node {
    /// Restores the entries about this node and its peers, after all others.
    pub(crate) fn restore_node_entries(&mut self, entries: &[DatabaseEntry]) {
        self.progress.restore(&mut self.ctx, entries);
        self.known_zones.restore(entries);
        self.mirrors.restore_states(entries);
        self.replica_agent.restore_last_components(entries);
        self.deviation_fallbacks.restore(entries);
        self.restore_kept_revisions(entries);
        if entries.contains(&DatabaseEntry::Damaged) {
            self.on_state_lost();
            self.await_forgotten_peers();
            self.ctx.queue_write(Write::DropEntry { key: DAMAGE_MARKER_KEY.to_vec() });
        }
        for name in self.catalogue.workloads().keys().cloned().collect::<Vec<_>>() {
            self.align_data_with_spec(&name);
        }
        self.publish_draft_records();
    }

    /// Handles the marks of this node that a peer has seen. Returns whether they reveal a loss.
    pub(super) fn on_own_progress_marks(&mut self, marks: &[ProgressMark]) -> bool {
        let is_lost = !DataDefect::RollbackUndetected.is_on()
            && marks.iter().take(MARKS_PER_PEER_MAX).any(|mark| self.progress.is_beyond_disk(*mark));
        if is_lost {
            self.on_state_lost();
        }
        is_lost
    }

    pub(super) fn remind_peer_of_progress(&mut self, peer: NodeId) {
        if let Some(marks) = self.progress.on_link_up(peer).filter(|_| self.supports_rosters()) {
            self.ctx.send_unreliably(peer, PeerMessage::SeenProgress(marks));
        }
    }

    pub(super) fn tick_integrity(&mut self) {
        if !self.supports_rosters() {
            return;
        }
        for (peer, marks) in self.progress.take_reminders() {
            self.ctx.send_unreliably(peer, PeerMessage::SeenProgress(marks));
        }
        if self.ctx.disk.is_writable() {
            self.progress.save_peer_marks(&mut self.ctx, self.is_leaving);
        } else if self.remote_voters.is_disk_status_due(self.ctx.now.mono) {
            self.announce_disk_status();
        }
    }

    /// Tells the linked nodes whether this node can write. A record could not, because it must be written first.
    pub(crate) fn announce_disk_status(&mut self) {
        let message = PeerMessage::DiskStatus(self.ctx.disk.is_writable());
        let linked = self.links.linked_local_peers().chain(self.links.linked_remote_peers());
        let supports_rosters = self.supports_rosters();
        for peer in linked.filter(|peer| supports_rosters && !self.links.is_on_scheduled_links(*peer)) {
            self.ctx.send_unreliably(peer, message.clone());
        }
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the write that the driver adds to a database from which it has dropped damaged parts. A node that
    /// starts with it distrusts its copies until it has restored them from other nodes.
    pub fn damage_marker() -> Write {
        Write::PutEntry { key: DAMAGE_MARKER_KEY.to_vec(), value: wire::encode(&DatabaseEntry::Damaged) }
    }

    /// Emits the node's whole persistent state from memory, as one batch, and lists the values that are not there.
    pub(super) fn rewrite_persisted_state(&mut self) {
        let (kept_values, kept_revisions) = (self.values_only_on_disk(), self.kept_revision_writes());
        let ctx = &mut self.ctx;
        let batch = ctx.next_batch_id();
        ctx.disk.start_rebuild(batch);
        ctx.emit(Output::FullState { batch, kept_values });
        self.records.rewrite(ctx, self.catalogue.records_of_revoked_authors());
        self.catalogue.rewrite_displaced_records(ctx);
        self.catalogue.rollback_guard().entries().for_each(|entry| ctx.queue_write(entry.into()));
        self.known_zones.writes().chain(kept_revisions).for_each(|write| ctx.queue_write(write));
        self.deviation_fallbacks.writes().for_each(|write| ctx.queue_write(write));
        self.progress.rewrite(ctx);
        self.registers.rewrite(ctx);
        self.mirrors.rewrite(ctx);
        self.leases.rewrite_slot_data(ctx);
        self.jobs.rewrite(ctx);
        self.spares.rewrite(ctx);
        self.relay.rewrite(ctx);
        self.messages.rewrite(ctx);
        ctx.is_node_state_entry_dirty = true;
        self.flush_writes();
    }

    /// Returns the values of stores whose copies this node found to differ under the same version.
    pub fn value_damage(&self) -> Vec<ValueDamageReport> {
        self.registers.value_damage()
    }
}
