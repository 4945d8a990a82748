//! Restores, at startup, the persisted state that is not stored as records: jobs, slot stores, messages and
//! shared stores.

use crate::entry::Entry;
use crate::node::Node;
use orbweave_model::{limit, wire};

impl Node {
    /// Decodes the entries read from disk and passes each to its subsystem.
    pub(crate) fn restore_entries(&mut self, entries: &mut dyn Iterator<Item = Vec<u8>>) {
        let read = |bytes: Vec<u8>| wire::decode_open("an entry", &bytes, 2 * limit::LETTER_BYTES_MAX).ok();
        let (mut jobs, mut messages) = (Vec::new(), Vec::new());
        for entry in entries.filter_map(read) {
            match entry {
                Entry::Job(kept) => jobs.push(kept),
                Entry::Vault(entry) => self.leases.restore_replica(entry),
                Entry::Message(entry) => messages.push(entry),
                Entry::Store(entry) => self.registers.restore(entry),
            }
        }
        self.with_jobs(|part, ctx, view| part.restore(ctx, view, jobs));
        self.messages.restore(&mut self.ctx, messages);
    }
}
