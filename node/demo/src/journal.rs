//! Collects the events of all nodes from their admin APIs.

use super::timeline::Timeline;
use crate::fleet::NodeProcess;
use orbweave_api::client::Item;
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_model::NodeId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of events that the journal stores. The demo produces a few thousand.
const EVENTS_MAX: usize = 200_000;
/// Delay before reopening a node's event stream after it has broken. A frozen node's stream does not break,
/// and a killed node's stream stays broken.
const EVENT_STREAM_RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The events received from all nodes so far.
#[derive(Default)]
pub struct EventJournal {
    events: Mutex<Vec<NodeEvent>>,
}

impl EventJournal {
    /// Collects a node's events since its current process started, until the returned handle is dropped. Also
    /// prints the events to `timeline`, if given.
    pub fn follow_node_events(
        self: &Arc<Self>,
        node: &NodeProcess,
        timeline: Option<Arc<Timeline>>,
    ) -> AbortOnDropHandle<()> {
        let (journal, client, since_ms) = (self.clone(), node.client.clone(), node.started_at_ms);
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                if let Ok(mut lines) = client.lines("/v1/events?follow=true").await {
                    while let Ok(Some(item)) = lines.next::<NodeEvent>().await {
                        match item {
                            Item::Value(event) if event.at_ms < since_ms => {}
                            Item::Value(event) => journal.add_event(event, timeline.as_deref()),
                            // `Missing` lists other nodes that did not respond, but this request queries no
                            // other node.
                            Item::Missing(_) => {}
                            Item::Skipped(n) => {
                                if let Some(timeline) = &timeline {
                                    timeline.print_line(&format!(
                                        "{n} events were dropped because they arrived too fast"
                                    ));
                                }
                            }
                        }
                    }
                }
                sleep(EVENT_STREAM_RECONNECT_DELAY).await;
            }
        }))
    }

    fn add_event(&self, event: NodeEvent, timeline: Option<&Timeline>) {
        let mut events = self.lock_events();
        // A reopened stream repeats recent events.
        if events.len() < EVENTS_MAX && !events.contains(&event) {
            if let Some(timeline) = timeline {
                timeline.print_event(&event);
            }
            events.push(event);
        }
    }

    /// Returns the earliest event, by timestamp, that matches `predicate`.
    pub fn find_earliest(&self, predicate: impl Fn(&NodeEvent) -> bool) -> Option<NodeEvent> {
        self.lock_events().iter().filter(|e| predicate(e)).min_by_key(|e| e.at_ms).cloned()
    }

    /// Counts the restarts of a workload's replicas on nodes that are not in `faulted`. A replica that starts
    /// again after its slot had moved to another node does not count as a restart.
    pub fn count_restarts(&self, workload: &str, faulted: &BTreeSet<NodeId>) -> u64 {
        count_restarts(&self.lock_events(), workload, faulted)
    }

    fn lock_events(&self) -> MutexGuard<'_, Vec<NodeEvent>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn count_restarts(events: &[NodeEvent], workload: &str, faulted: &BTreeSet<NodeId>) -> u64 {
    let mut running: BTreeSet<(NodeId, u32)> = BTreeSet::new();
    let mut restarts = 0;
    let is_relevant = |e: &&NodeEvent| {
        e.workload.as_ref().is_some_and(|w| w.as_str() == workload) && !faulted.contains(&e.node)
    };
    for event in events.iter().filter(is_relevant) {
        let key = (event.node, event.slot.unwrap_or_default());
        match event.kind {
            NodeEventKind::Started => restarts += u64::from(!running.insert(key)),
            // The slot moved to another node, and may return to this one later.
            NodeEventKind::Drained => drop(running.remove(&key)),
            _ => {}
        }
    }
    restarts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(node: u8, slot: u32, at_ms: u64) -> NodeEvent {
        event(NodeEventKind::Started, node, slot, at_ms)
    }

    fn event(kind: NodeEventKind, node: u8, slot: u32, at_ms: u64) -> NodeEvent {
        let mut event = NodeEvent::new(at_ms, NodeId([node; 32]), kind, "");
        event.workload = Some("w".parse().unwrap());
        event.slot = Some(slot);
        event
    }

    #[test]
    fn a_second_start_in_one_slot_of_a_healthy_node_is_a_restart() {
        let events =
            [started(1, 0, 1), started(2, 1, 2), started(1, 2, 3), started(3, 0, 4), started(3, 0, 5)];
        assert_eq!(count_restarts(&events, "w", &BTreeSet::new()), 1);
        assert_eq!(count_restarts(&events, "w", &BTreeSet::from([NodeId([3; 32])])), 0);
        assert_eq!(count_restarts(&events, "other", &BTreeSet::new()), 0);
    }
    #[test]
    fn a_slot_that_went_to_another_node_and_came_back_was_not_restarted() {
        let drained = event(NodeEventKind::Drained, 1, 0, 2);
        assert_eq!(count_restarts(&[started(1, 0, 1), drained, started(1, 0, 3)], "w", &BTreeSet::new()), 0);
    }
}
