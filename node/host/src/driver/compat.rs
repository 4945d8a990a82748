//! The released methods of [`NodeHandle`] that use deprecated types.

#![allow(deprecated)]

use super::handle::NodeHandle;
use orbweave_api::event::Event;

impl NodeHandle {
    /// Records an event of the node and notifies subscribers.
    #[deprecated(note = "the node records its own events")]
    pub fn record(&self, event: orbweave_core::Event) {
        self.0.events.record_core_event(event.into());
    }

    /// Returns the retained events that match the predicate, oldest first.
    #[deprecated(note = "read `/v1/events` as `NodeEvent`")]
    pub fn events_that(&self, predicate: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.0.events.matching_events(|_| true).into_iter().map(Event::from).filter(predicate).collect()
    }
}
