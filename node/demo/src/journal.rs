//! The events of all nodes, as they arrive over each node's own admin API.

use super::show::Show;
use orbweave_api::client::{Client, Item};
use orbweave_api::event::{Event, EventKind};
use orbweave_model::NodeId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Events that are kept; the demo makes some thousands.
const EVENTS_MAX: usize = 200_000;
/// A rest before a stream that broke is opened again: a frozen node's does not break,
/// and a killed node's stays broken.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// All events so far.
#[derive(Default)]
pub struct Journal {
    events: Mutex<Vec<Event>>,
}

impl Journal {
    /// Takes in what a node tells, from its first event on, until the handle is dropped.
    /// Where `show` is given it tells of them.
    pub fn follow(self: &Arc<Self>, client: Client, show: Option<Arc<Show>>) -> AbortOnDropHandle<()> {
        let journal = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                if let Ok(mut lines) = client.lines("/v1/events?follow=true").await {
                    while let Ok(Some(item)) = lines.next::<Event>().await {
                        match item {
                            Item::Value(event) => journal.add(event, show.as_deref()),
                            // Only other nodes can be missing, and none is asked.
                            Item::Missing(_) => {}
                            Item::Skipped(n) => {
                                if let Some(show) = &show {
                                    show.line(&format!("{n} events came too fast and are missing"));
                                }
                            }
                        }
                    }
                }
                sleep(REOPEN_PAUSE).await;
            }
        }))
    }

    fn add(&self, event: Event, show: Option<&Show>) {
        let mut events = self.events();
        // A stream that was opened again repeats its last events.
        if events.len() < EVENTS_MAX && !events.contains(&event) {
            if let Some(show) = show {
                show.event(&event);
            }
            events.push(event);
        }
    }

    /// The first event, by the clock, for which this holds.
    pub fn first(&self, holds: impl Fn(&Event) -> bool) -> Option<Event> {
        self.events().iter().filter(|e| holds(e)).min_by_key(|e| e.at_ms).cloned()
    }

    /// Instances that nodes outside `faulted` started anew, without having given the slot to another node before.
    pub fn restarts(&self, workload: &str, faulted: &BTreeSet<NodeId>) -> u64 {
        restarts(&self.events(), workload, faulted)
    }

    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn restarts(events: &[Event], workload: &str, faulted: &BTreeSet<NodeId>) -> u64 {
    let mut running: BTreeSet<(NodeId, u32)> = BTreeSet::new();
    let mut restarts = 0;
    let is_asked = |e: &&Event| {
        e.workload.as_ref().is_some_and(|w| w.as_str() == workload) && !faulted.contains(&e.node)
    };
    for event in events.iter().filter(is_asked) {
        let place = (event.node, event.slot.unwrap_or_default());
        match event.kind {
            EventKind::Started => restarts += u64::from(!running.insert(place)),
            // Another node has the slot: this one may get it back later.
            EventKind::Drained => drop(running.remove(&place)),
            _ => {}
        }
    }
    restarts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(node: u8, slot: u32, at_ms: u64) -> Event {
        event(EventKind::Started, node, slot, at_ms)
    }

    fn event(kind: EventKind, node: u8, slot: u32, at_ms: u64) -> Event {
        let mut event = Event::new(at_ms, NodeId([node; 32]), kind, "");
        event.workload = Some("w".parse().unwrap());
        event.slot = Some(slot);
        event
    }

    #[test]
    fn a_second_start_in_one_slot_of_a_healthy_node_is_a_restart() {
        let events =
            [started(1, 0, 1), started(2, 1, 2), started(1, 2, 3), started(3, 0, 4), started(3, 0, 5)];
        assert_eq!(restarts(&events, "w", &BTreeSet::new()), 1);
        assert_eq!(restarts(&events, "w", &BTreeSet::from([NodeId([3; 32])])), 0);
        assert_eq!(restarts(&events, "other", &BTreeSet::new()), 0);
    }
    #[test]
    fn a_slot_that_went_to_another_node_and_came_back_was_not_restarted() {
        let drained = event(EventKind::Drained, 1, 0, 2);
        assert_eq!(restarts(&[started(1, 0, 1), drained, started(1, 0, 3)], "w", &BTreeSet::new()), 0);
    }
}
