//! Restores queues from the disk, and moves the messages of releases up to 0.3.0 into queues.

use super::{Messages, bundles};
use crate::context::Context;
use crate::io::Write;
use crate::messaging::custody::{Custody, CustodyEntry};
use crate::messaging::envelope::Envelope;
use crate::messaging::queue::{QueueEntry, QueueKey};
use crate::messaging::{Message, MessageId};
use std::collections::{BTreeMap, BTreeSet};

impl Messages {
    /// Queues writes for all entries that are in memory.
    pub fn rewrite(&mut self, ctx: &mut Context) {
        self.queues.rewrite(ctx);
        self.tick_now(ctx);
    }

    pub fn restore_queue_entry(&mut self, ctx: &Context, entry: QueueEntry) {
        self.queues.restore(ctx.now.mono, entry);
    }

    /// Ends restoring. The entries of the earlier format are replaced in one batch of writes; incomplete or corrupt
    /// ones are skipped.
    pub fn finish_restoring(&mut self, ctx: &mut Context, entries: Vec<CustodyEntry>) {
        self.queues.finish_restoring(ctx, !entries.is_empty());
        let (mut messages, mut custodies) = (BTreeMap::<MessageId, Message>::new(), Vec::new());
        for entry in entries {
            match entry {
                CustodyEntry::Bundle(bytes) => {
                    messages.extend(Message::read(&bytes).ok().map(|message| (message.id, message)))
                }
                CustodyEntry::Custody(custody) => custodies.push(custody),
            }
        }
        let ids: BTreeSet<MessageId> =
            messages.keys().copied().chain(custodies.iter().map(|custody| custody.message)).collect();
        for key in ids.iter().flat_map(|id| [format!("message/{id}"), format!("message/{id}/custody")]) {
            ctx.queue_write(Write::DropEntry { key: key.into_bytes() });
        }
        custodies.sort_by_key(|custody| messages.get(&custody.message).map(|message| message.published));
        for Custody { message, share, expires, left_ms, hops, from } in custodies {
            let Some(message) = messages.remove(&message) else { continue };
            let left_ms = (expires.0 as i64).saturating_sub(ctx.wall_time().0 as i64).min(left_ms as i64);
            let expires_ms = self.queues.now_ms(ctx.now.mono).saturating_add(left_ms);
            let envelope = Envelope { hops, expires_ms, ..Envelope::from_bundle(ctx.mesh, &message) };
            for target in bundles::targets_of(&share, Some(&envelope.to)) {
                let key = QueueKey::unordered(message.workload.clone(), message.urgency, target, from);
                self.queues.append(ctx, (&key, None), envelope.clone(), None);
            }
        }
        self.queues.write_tails(ctx);
        self.tick_at = self.queues.iter().next().map(|_| ctx.now.mono);
    }
}
