//! Restores messages from disk, and expires messages.

use super::waiting::{DeliveryStage, MessageSource, QueuedMessage};
use super::{DeliveryTarget, Messages};
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::messaging::custody::{Custody, CustodyEntry};
use crate::messaging::{LIFETIME_MAX, Message, MessageId};
use orbweave_model::WorkloadName;
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before a possibly expired message is rechecked while the wall clock is not trusted.
const UNTRUSTED_CLOCK_EXPIRY_RECHECK_DELAY: Duration = Duration::from_secs(10);

impl Messages {
    /// Queues writes for all entries that [`Messages::restore`] reads.
    pub fn rewrite(&mut self, ctx: &mut Context) {
        self.queue.persist_all(ctx);
    }

    /// Restores the messages that an earlier incarnation persisted. Incomplete or corrupt entries are
    /// skipped.
    pub fn restore(&mut self, ctx: &mut Context, entries: Vec<CustodyEntry>) {
        let (mut bundles, mut custodies) = (BTreeMap::<MessageId, Message>::new(), Vec::new());
        for entry in entries {
            match entry {
                CustodyEntry::Bundle(bytes) => {
                    bundles.extend(Message::read(&bytes).ok().map(|message| (message.id, message)));
                }
                CustodyEntry::Custody(custody) => custodies.push(custody),
            }
        }
        // Restore in order of publication.
        custodies.sort_by_key(|custody| bundles.get(&custody.message).map(|message| message.published));
        for Custody { message, share, expires, left_ms, hops, from } in custodies {
            let Some(message) = bundles.remove(&message) else { continue };
            let ttl = Duration::from_millis(expires.0.saturating_sub(ctx.wall_time().0).min(left_ms))
                .min(LIFETIME_MAX);
            let source =
                from.map_or_else(|| MessageSource::Workload(message.workload.clone()), MessageSource::Peer);
            let targets = DeliveryTarget::from_wire_subscribers(&message, &share);
            let mut queued = QueuedMessage::new(ctx.now.mono, message, source, ttl);
            (queued.excluded_workloads, queued.wall_clock_expiry) =
                (share.all_but.unwrap_or_default(), Some(expires));
            let number = self.queue.insert(queued);
            for target in targets {
                self.queue.add_target(number, &target, hops);
                self.queue.set_stage(number, &target, DeliveryStage::ReadyToSend);
            }
        }
    }

    /// Removes expired messages.
    pub(super) fn remove_expired_messages(&mut self, ctx: &mut Context) {
        let mut expired = Vec::new();
        while let Some((_, number)) = self.queue.next_expiry().filter(|(at, _)| *at <= ctx.now.mono) {
            match self.recheck_expiry(ctx, number) {
                Some(ttl) => self.queue.set_expiry(number, ctx.now.mono + ttl),
                None => expired.extend(self.queue.remove(ctx, number)),
            }
        }
        self.dropped_message_count += expired.len() as u64;
        Self::report_expired_messages(ctx, &expired);
    }

    /// Checks again whether a message that appears to have expired really has. Returns its remaining
    /// lifetime, or `None` if it has expired. A message restored from disk expires by the wall clock, and
    /// only once that clock is trusted.
    fn recheck_expiry(&mut self, ctx: &Context, number: u64) -> Option<Duration> {
        let queued = self.queue.get_mut(number)?;
        let expires = queued.wall_clock_expiry?;
        if !ctx.may_expire_records() {
            return Some(UNTRUSTED_CLOCK_EXPIRY_RECHECK_DELAY);
        }
        queued.wall_clock_expiry = None;
        let ttl =
            Duration::from_millis(expires.0.saturating_sub(ctx.wall_time().0)).min(queued.message.lifetime);
        Some(ttl).filter(|ttl| !ttl.is_zero())
    }

    /// Emits an event for messages that expired undelivered, one per publishing workload.
    fn report_expired_messages(ctx: &mut Context, expired: &[QueuedMessage]) {
        let mut by_workload: BTreeMap<&WorkloadName, Vec<&QueuedMessage>> = BTreeMap::new();
        for queued in expired {
            by_workload.entry(&queued.message.workload).or_default().push(queued);
        }
        for (workload, all) in by_workload {
            let missing =
                all.iter().flat_map(|queued| queued.targets.keys()).find_map(DeliveryTarget::workload);
            let text = format!("{} messages published by {workload} expired", all.len());
            let event = Event::new(EventKind::MessageExpired, text).of(workload);
            ctx.emit_event(event.because(match missing {
                Some(missing) => {
                    format!("no replica of {missing} was reachable, or none accepted the messages")
                }
                None => "there were no subscribers".to_owned(),
            }));
        }
    }
}
