//! What this node's disk gave back beside records.

use crate::entry::Entry;
use crate::node::Node;
use orbweave_model::{limit, wire};

impl Node {
    /// What this node's disk gave back.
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
