//! Admin API views of messaging: topics and message queues.

use orbweave_api::explanation::NodeRef;
use orbweave_api::message::{LostMessages, MessageStorageView, QueueDetails, QueueView, TopicsView, WayView};
use orbweave_core::Node;
use orbweave_core::messages::{LossCounts, Queue, TopicFilter, Way};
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

/// Returns the message queues on this node, with the state of their storage.
pub(crate) fn queue_details(node: &Node) -> Vec<QueueDetails> {
    let details = |queue: Queue| QueueDetails {
        zone: queue.zone.clone(),
        slot: queue.slot,
        set_aside: queue.is_set_aside,
        awaits_earlier: queue.awaits_earlier,
        uncopied: queue.uncopied,
        used_percent: queue.used_percent,
        drops_oldest: queue.drops_oldest,
        full_in_ms: queue.full_in.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        queue: queue_view(node, queue),
    };
    node.message_queues().into_iter().map(details).collect()
}

pub(crate) fn storage_view(node: &Node) -> MessageStorageView {
    let storage = node.message_storage();
    let LossCounts { expired, displaced, unwanted, damaged } = storage.losses;
    MessageStorageView {
        bytes: storage.bytes,
        limit_bytes: storage.bytes_max,
        copy_bytes: storage.copy_bytes,
        lost: LostMessages { expired, displaced, unwanted, damaged },
    }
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
