//! Decides which queues of one publishing replica must wait for each other.
//!
//! A queue's *place* is its position plus the offset of its head. A queue waits for those with an earlier place, on
//! this node or another one of the zone. A *side queue* has the messages of one failing topic, and holds up only that.

use super::Queues;
use super::log::{Queue, Role};
use super::usage::QUEUES_MAX;
use crate::messaging::queue::{Mark, Position, QueueId, QueueKey};
use orbweave_model::Mono;
use orbweave_model::plant::DataDefect;
use std::collections::BTreeSet;
use std::time::Duration;

/// A node repeats its survey within this time while one of its queues waits.
const AWAITED_TIME: Duration = Duration::from_secs(5);

/// Returns the place of a queue's first message among those of its group.
pub(super) fn place_of_head(position: Position, head: Mark) -> Position {
    (position.0, position.1.saturating_add(head.message))
}

fn place(queue: &Queue) -> (Position, QueueId) {
    (place_of_head(queue.position(), queue.head), queue.id())
}

/// Returns whether a queue waits as a whole for an earlier one. Each argument is the topic of a side queue.
pub(super) fn waits_for(own: Option<u64>, earlier: Option<u64>) -> bool {
    earlier.is_none() || earlier == own
}

impl Queues {
    /// Returns the queues on this node that are ordered relative to this one.
    pub fn in_group_of(&self, queue: &Queue) -> impl Iterator<Item = &Queue> {
        self.in_group(queue.group).filter(|other| !other.is_empty() && other.role != Role::Discarded)
    }

    fn earlier_than(&self, queue: &Queue) -> impl Iterator<Item = &Queue> {
        let own = place(queue);
        self.in_group_of(queue).filter(move |other| place(other) < own)
    }

    /// Returns whether no earlier queue of the same group holds this one up, on this node or another one of the zone.
    /// Starts a survey if that is not known. A queue that `hands_over` its messages does not wait for those that it
    /// has passed to another node.
    pub fn is_first_in_group(&mut self, id: QueueId, hands_over: bool) -> bool {
        let Some(queue) = self.by_id.get(&id) else { return false };
        let earlier = self.earlier_than(queue).find(|other| waits_for(queue.key().topic, other.key().topic));
        if let Some(earlier) = earlier {
            // The owner of a copy learns from surveys that its queue is awaited. Their results are outdated by the end.
            if matches!(earlier.role, Role::Standby(..)) {
                self.request_survey(id);
                self.forget_survey(id);
            }
            return false;
        }
        let is_first = queue.is_first_in_zone && (hands_over || queue.has_first_message);
        let is_first = is_first || queue.is_local() || DataDefect::OrderEndsAtFailover.is_on();
        if !is_first {
            self.request_survey(id);
        }
        is_first
    }

    /// Makes later queues survey the zone again, because the other node may have moved messages to new queues.
    pub(super) fn on_head_moved_elsewhere(&mut self, id: QueueId) {
        let Some(moved) = self.get(id).filter(|queue| queue.key().topic.is_none()) else { return };
        let is_later = |queue: &&Queue| queue.is_first_in_zone && queue.position() > moved.position();
        for id in self.in_group(moved.group).filter(is_later).map(Queue::id).collect::<Vec<_>>() {
            self.forget_survey(id);
        }
    }

    /// Makes the group's queues survey the zone again. Their earlier surveys left out the queues that this node owned.
    pub(super) fn on_discarded(&mut self, id: QueueId) {
        let Some(group) = self.get(id).map(|queue| queue.group) else { return };
        for id in self.in_group(group).map(Queue::id).collect::<Vec<_>>() {
            self.forget_survey(id);
        }
    }

    fn forget_survey(&mut self, id: QueueId) {
        if let Some(queue) = self.by_id.get_mut(&id) {
            (queue.is_first_in_zone, queue.has_first_message) = (false, false);
        }
    }

    fn request_survey(&mut self, id: QueueId) {
        self.by_id.get_mut(&id).into_iter().for_each(|queue| queue.wants_survey = true);
        self.dirty.insert(id);
    }

    /// Returns the topics whose messages must not leave this queue, because earlier ones are in side queues.
    pub fn held_topics(&mut self, id: QueueId) -> BTreeSet<u64> {
        let Some(queue) = self.get(id).filter(|queue| queue.key().topic.is_none()) else {
            return BTreeSet::new();
        };
        let local = self.earlier_than(queue).filter_map(|other| other.key().topic);
        let held = local.chain(queue.topics_held_elsewhere.iter().copied()).collect();
        if !queue.topics_held_elsewhere.is_empty() {
            self.request_survey(id);
        }
        held
    }

    /// Returns whether a later queue may be waiting for this one, on this node or on one that surveys the zone.
    pub fn is_awaited(&self, now: Mono, queue: &Queue) -> bool {
        queue.surveyed_at.is_some_and(|at| at + AWAITED_TIME > now)
            || self.in_group_of(queue).any(|other| place(other) > place(queue))
    }

    /// Returns whether this node has so few queues that it can afford side queues.
    pub fn allows_side_queues(&self) -> bool {
        self.by_id.len() < QUEUES_MAX / 2
    }

    /// Returns whether this node has messages with a key like this one, in a queue that began earlier.
    pub fn has_earlier(&self, key: &QueueKey, began: u64) -> bool {
        self.in_group(key.group())
            .any(|queue| queue.position().0 < began && !queue.is_empty() && !queue.is_copy())
    }

    /// Returns whether further messages of this queue could join one of its side queues, instead of needing new ones.
    pub fn feeds_side_queue(&self, queue: &Queue) -> bool {
        self.in_group_of(queue).any(|side| side.key().topic.is_some() && side.key().run == queue.id().0)
            && !self.has_open_successor(queue)
    }

    pub fn has_open_successor(&self, queue: &Queue) -> bool {
        self.in_group(queue.group).any(|other| other.is_open && other.position().0 > queue.position().0)
    }
}
