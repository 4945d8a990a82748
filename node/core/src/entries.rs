//! Restores, at startup, the persisted state that is not stored as records: jobs, slot stores, messages and
//! shared stores.

use crate::entry::DatabaseEntry;
use crate::node::Node;
use orbweave_model::{limit, wire};

impl Node {
    /// Decodes the entries read from disk and passes each to its subsystem.
    pub(crate) fn restore_entries(&mut self, entries: &mut dyn Iterator<Item = Vec<u8>>) {
        let (what, bytes_max) = ("an entry", 2 * limit::LETTER_BYTES_MAX);
        let (mut jobs, mut messages, mut own) = (Vec::new(), Vec::new(), Vec::new());
        for bytes in entries {
            self.ctx.value_reads.bytes_since_trim += bytes.len() as u64;
            self.trim_value_cache_if_due();
            let Ok(entry) = wire::decode_open(what, &bytes, bytes_max) else { continue };
            match entry {
                DatabaseEntry::Job(kept) => jobs.push(kept),
                DatabaseEntry::SlotStore(entry) => self.leases.restore_replica(entry),
                DatabaseEntry::Message(entry) => messages.push(entry),
                DatabaseEntry::Queue(entry) => self.messages.restore_queue_entry(&self.ctx, entry),
                DatabaseEntry::Store(entry) => self.registers.restore(entry),
                DatabaseEntry::OnboardBatch(order, receipt) => {
                    self.with_relay(|relay, ctx, view| relay.restore(ctx, view, order, receipt));
                }
                DatabaseEntry::FinishedJob(job) => self.spares.restore_job(&mut self.ctx, *job),
                DatabaseEntry::MirrorValue(value) => self.mirrors.restore_value(value),
                DatabaseEntry::Mirror(..)
                | DatabaseEntry::Progress(..)
                | DatabaseEntry::EarlierRuns(..)
                | DatabaseEntry::PeerProgress(..)
                | DatabaseEntry::Damaged
                | DatabaseEntry::LastComponent(..)
                | DatabaseEntry::KeptRevision(..)
                | DatabaseEntry::BeforeDeviation(..)
                | DatabaseEntry::Zone(..) => own.push(entry),
            }
        }
        self.with_jobs(|part, ctx, view| part.restore(ctx, view, jobs));
        self.messages.finish_restoring(&mut self.ctx, messages);
        self.restore_node_entries(&own);
    }
}
