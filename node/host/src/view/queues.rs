//! Admin API views of messaging: topics and message queues.

use orbweave_api::explanation::NodeRef;
use orbweave_api::message::{QueueView, TopicsView, WayView};
use orbweave_core::Node;
use orbweave_core::messages::{Queue, TopicFilter, Way};
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::WorkloadName;

/// Returns the topics that a workload declares, or `None` if it declares none.
pub fn topics_view(node: &Node, workload: &WorkloadName) -> Option<TopicsView> {
    let topics = WorkloadOptions::decode(&node.spec_of(workload)?).ok()?.topics?;
    let texts = |filters: &[TopicFilter]| filters.iter().map(ToString::to_string).collect();
    Some(TopicsView { publish: texts(&topics.publishes), subscribe: texts(&topics.subscribes) })
}

/// Returns the message queues on this node.
pub fn queue_views(node: &Node) -> Vec<QueueView> {
    node.message_queues().into_iter().map(|queue| queue_view(node, queue)).collect()
}

fn queue_view(node: &Node, queue: Queue) -> QueueView {
    let (way, next, contact) = match queue.way {
        Way::Here => (WayView::Here, None, None),
        Way::To(next) => (WayView::Node, Some(next), None),
        Way::Contact(next, starts_at) => (WayView::Contact, Some(next), Some(starts_at)),
        // The ground station determines the subscribers.
        _ if queue.workload.is_none() && node.is_scheduled(node.id()) => (WayView::Contact, None, None),
        _ => (WayView::Nowhere, None, None),
    };
    QueueView {
        workload: queue.workload,
        messages: queue.messages as u64,
        bytes: queue.bytes,
        oldest_ms: u64::try_from(queue.oldest.as_millis()).unwrap_or(u64::MAX),
        topics: queue.topics.into_iter().collect(),
        way,
        next: next.map(|id| NodeRef { id, name: node.name(id) }),
        contact_ms: contact.map(|starts_at| starts_at.0),
    }
}
