//! The order in which queues get a shared resource: the most urgent first, and those of equal urgency in turn.

use crate::messaging::queue::QueueId;
use std::collections::{BTreeSet, VecDeque};

#[derive(Debug, Default)]
pub(crate) struct Turns {
    by_urgency: [VecDeque<QueueId>; 3],
    members: BTreeSet<QueueId>,
}

impl Turns {
    /// Adds a queue behind the others. A queue that is waiting already keeps its place.
    pub fn push(&mut self, id: QueueId, urgency: u8) {
        if self.members.insert(id) {
            self.by_urgency[usize::from(urgency.min(2))].push_back(id);
        }
    }

    pub fn peek(&self) -> Option<QueueId> {
        self.by_urgency.iter().rev().find_map(VecDeque::front).copied()
    }

    pub fn pop(&mut self) -> Option<QueueId> {
        self.by_urgency
            .iter_mut()
            .rev()
            .find_map(VecDeque::pop_front)
            .inspect(|id| _ = self.members.remove(id))
    }
}
