//! Reports on queued messages.

use super::routing::Route;
use super::{DeliveryTarget, Messages};
use crate::messaging::MessageAddress;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of topics listed in the summary of one workload's queued messages.
const REPORTED_TOPICS_MAX: usize = 8;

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
    /// Returns a summary of all queued messages, grouped by target.
    pub fn queue_summaries(&self, now: Mono) -> Vec<Queue> {
        let mut queues: Vec<(DeliveryTarget, Queue)> = Vec::new();
        for (_, queued) in self.queue.iter() {
            for target in queued.targets.keys() {
                let at = queues.binary_search_by(|(known, _)| known.cmp(target));
                let at = at.unwrap_or_else(|at| {
                    let (workload, way) = (target.workload().cloned(), self.next_hop(target));
                    let (oldest, topics) = (Duration::ZERO, BTreeSet::new());
                    let queue = Queue { workload, messages: 0, bytes: 0, oldest, topics, way };
                    queues.insert(at, (target.clone(), queue));
                    at
                });
                let queue = &mut queues[at].1;
                queue.messages += 1;
                queue.bytes += queued.message.len();
                // Derive the age from the remaining lifetime, which is robust against clock skew and
                // restarts.
                let age = queued.message.lifetime.saturating_sub(queued.remaining_ttl(now));
                queue.oldest = queue.oldest.max(age);
                if let MessageAddress::Topic(topic) = queued.message.destination()
                    && queue.topics.len() < REPORTED_TOPICS_MAX
                {
                    queue.topics.insert(topic.to_string());
                }
            }
        }
        queues.into_iter().map(|(_, queue)| queue).collect()
    }

    fn next_hop(&self, target: &DeliveryTarget) -> Way {
        match self.routing_table.route(target) {
            Some(Route::DeliverLocally(_)) => Way::Here,
            Some(Route::Forward(nodes)) => nodes.first().map_or(Way::Nowhere, |node| Way::To(*node)),
            Some(Route::Wait(Some((node, begins)))) => Way::Contact(*node, *begins),
            Some(Route::Wait(None) | Route::Discard) | None => Way::Nowhere,
        }
    }
}
