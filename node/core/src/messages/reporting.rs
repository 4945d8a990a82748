//! Reports on queued messages.

use super::{LossCounts, Messages};
use crate::context::Context;
use crate::messaging::queue::{Stage, TOPIC_SAMPLE_MAX, Target};
use crate::queues::Source;
use orbweave_model::{NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A summary of the messages queued on this node for one workload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The receiving workload, or `None` if this node knows of no subscriber.
    pub workload: Option<WorkloadName>,
    /// Number of queued messages.
    pub messages: usize,
    /// Total size of the queued messages, in bytes.
    pub bytes: u64,
    /// Age of the oldest queued message.
    pub oldest: Duration,
    /// A sample of the messages' topics.
    pub topics: BTreeSet<String>,
    /// The next hop of the messages.
    pub way: Way,
    /// The zone or the slot that the messages are for, if the workload receives each in several places.
    #[doc(hidden)]
    pub zone: Option<String>,
    #[doc(hidden)]
    pub slot: Option<u32>,
    /// Whether the messages wait for an operator.
    #[doc(hidden)]
    pub is_set_aside: bool,
    /// Whether all of them wait until earlier ones of their publisher have arrived.
    #[doc(hidden)]
    pub awaits_earlier: bool,
    /// The number of messages without a second copy, although the zone has another node.
    #[doc(hidden)]
    pub uncopied: u64,
    /// The use of the fullest limit that applies to the messages, and whether the oldest then make room.
    #[doc(hidden)]
    pub used_percent: u32,
    #[doc(hidden)]
    pub drops_oldest: bool,
    /// The time until one of those limits is reached, if the backlog grows.
    #[doc(hidden)]
    pub full_in: Option<Duration>,
}

/// A node's storage for messages.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MessageStorage {
    pub bytes_max: u64,
    pub bytes: u64,
    /// The part of `bytes` that is copies for other nodes.
    pub copy_bytes: u64,
    pub losses: LossCounts,
}

/// The next hop of the messages in a [`Queue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Way {
    /// The messages are delivered to local instances.
    Here,
    /// The messages are forwarded to the given node.
    To(NodeId),
    /// The messages wait for the given node's next contact, which starts at the given time.
    Contact(NodeId, Wall),
    /// No reachable node can accept the messages.
    Nowhere,
}

impl Messages {
    pub fn storage(&self) -> MessageStorage {
        let bytes = |only_copies: bool| {
            let accounts = self
                .queues
                .accounts()
                .filter(|(account, _)| !only_copies || account.source == Source::Copies);
            accounts.map(|(_, bytes)| bytes).sum()
        };
        let (bytes_max, losses) = (self.options.waiting_bytes_max, self.losses.counts);
        MessageStorage { bytes_max, bytes: bytes(false), copy_bytes: bytes(true), losses }
    }

    /// Returns a summary of the messages that this node is responsible for, grouped by target and by policy.
    pub fn queue_summaries(&self, ctx: &Context) -> Vec<Queue> {
        let mut summaries = BTreeMap::<(Target, bool, bool), Queue>::new();
        for queue in self.queues.iter().filter(|queue| !queue.is_copy() && !queue.is_empty()) {
            let (key, outgoing) = (queue.key(), self.outgoing.get(&queue.id()));
            let (target, zone, slot) = match &key.target {
                Target::Telemetry(_) => continue,
                Target::Unresolved(_) => (Target::Unresolved(Vec::new()), None, None),
                Target::Site(_, zone) => (key.target.clone(), Some(zone.clone()), None),
                Target::Replica(_, slot) => (key.target.clone(), None, Some(*slot)),
                target => (target.clone(), None, None),
            };
            let is_set_aside = key.stage == Stage::SetAside;
            let summary = summaries
                .entry((target, is_set_aside, self.queues.drops_oldest(key)))
                .or_insert_with(|| Queue {
                    workload: key.target.workload().cloned(),
                    messages: 0,
                    bytes: 0,
                    oldest: Duration::ZERO,
                    topics: BTreeSet::new(),
                    way: Way::Nowhere,
                    zone,
                    slot,
                    is_set_aside,
                    awaits_earlier: true,
                    uncopied: 0,
                    used_percent: 0,
                    drops_oldest: self.queues.drops_oldest(key),
                    full_in: None,
                });
            summary.messages =
                summary.messages.saturating_add(usize::try_from(queue.message_count()).unwrap_or(usize::MAX));
            summary.bytes = summary.bytes.saturating_add(queue.size_bytes());
            let age_ms =
                queue.oldest().map_or(0, |(published, _)| ctx.wall_time().0.saturating_sub(published.0));
            summary.oldest = summary.oldest.max(Duration::from_millis(age_ms));
            let room = TOPIC_SAMPLE_MAX.saturating_sub(summary.topics.len());
            summary.topics.extend(queue.topics().iter().take(room).cloned());
            if summary.way == Way::Nowhere {
                summary.way = outgoing.and_then(|outgoing| outgoing.way).unwrap_or(Way::Nowhere);
            }
            summary.awaits_earlier &= outgoing.is_some_and(|outgoing| outgoing.awaits_earlier);
            if self.queues.could_copy() && queue.is_owner() {
                summary.uncopied = summary.uncopied.saturating_add(queue.uncopied_count());
            }
            let (bytes, room) = self.queues.bytes_and_room(queue);
            let used_percent =
                (bytes.saturating_mul(100) / bytes.saturating_add_signed(room.max(0)).max(1)) as u32;
            summary.used_percent = summary.used_percent.max(used_percent);
            summary.full_in = summary.full_in.into_iter().chain(self.queues.time_until_full(queue)).min();
        }
        summaries.into_values().collect()
    }
}
