//! Restores, at startup, the persisted state that is not stored as records: jobs, slot stores, messages and
//! shared stores.

use crate::entry::Entry;
use crate::job::assignment::OnboardEntry;
use crate::node::Node;
use crate::protocol::progress::NodeEntry;
use orbweave_model::{limit, wire};

impl Node {
    /// Decodes the entries read from disk and passes each to its subsystem.
    pub(crate) fn restore_entries(&mut self, entries: &mut dyn Iterator<Item = Vec<u8>>) {
        let (what, bytes_max) = ("an entry", 2 * limit::LETTER_BYTES_MAX);
        let (mut jobs, mut messages, mut own) = (Vec::new(), Vec::new(), Vec::new());
        for bytes in entries {
            let Ok(entry) = wire::decode_open(what, &bytes, bytes_max) else {
                if let Ok(entry) = wire::decode_open::<OnboardEntry>(what, &bytes, bytes_max) {
                    self.with_relay(|relay, ctx, view| relay.restore(ctx, view, entry));
                }
                own.extend(wire::decode_open::<NodeEntry>(what, &bytes, bytes_max));
                continue;
            };
            match entry {
                Entry::Job(kept) => jobs.push(kept),
                Entry::Vault(entry) => self.leases.restore_replica(entry),
                Entry::Message(entry) => messages.push(entry),
                Entry::Store(entry) => self.registers.restore(entry),
            }
        }
        self.with_jobs(|part, ctx, view| part.restore(ctx, view, jobs));
        self.messages.restore(&mut self.ctx, messages);
        self.restore_node_entries(&own);
    }
}
