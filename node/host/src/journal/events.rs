//! The node's recent events.

use super::history::History;
use crate::clock::wall_now;
use crate::view::duration_to_millis;
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::finding::Finding;
use orbweave_core::interface;
use orbweave_ingress::TrafficEvent;
use orbweave_model::NodeId;
use std::sync::{Arc, OnceLock};
use tokio::sync::broadcast;

/// Maximum number of recent events that a node retains.
const RETAINED_EVENTS_MAX: usize = 4_096;

/// The log of a node's recent events, which also passes new events to subscribers. Clones share the log.
#[derive(Clone)]
pub struct EventLog {
    node_id: NodeId,
    events: Arc<History<NodeEvent>>,
    /// The events of earlier processes. Health checks and exports ignore them.
    restored: Arc<OnceLock<Vec<NodeEvent>>>,
}

impl EventLog {
    /// Creates an empty event log for node `id`.
    pub fn new(id: NodeId) -> Self {
        Self { node_id: id, events: Arc::new(History::new(RETAINED_EVENTS_MAX)), restored: Arc::default() }
    }

    /// Sets the events of earlier processes, and returns the next sequence number.
    pub(super) fn restore(&self, mut events: Vec<NodeEvent>) -> u64 {
        events.drain(..events.len().saturating_sub(RETAINED_EVENTS_MAX));
        self.restored.get_or_init(|| events).len() as u64
    }

    fn restored(&self) -> &[NodeEvent] {
        self.restored.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the restored and the retained events from a sequence number on, and the next number.
    pub(super) fn entries_from(&self, first: u64) -> (Vec<NodeEvent>, u64) {
        let offset = self.restored().len() as u64;
        let (own, next) = self.events.items_from(first.saturating_sub(offset));
        (self.after_restored(first.min(offset) as usize, own), offset + next)
    }

    /// Puts restored events, from the index `first` on, before `own`, as far as the limit allows.
    fn after_restored(&self, first: usize, own: Vec<NodeEvent>) -> Vec<NodeEvent> {
        let excess = (self.restored().len() + own.len()).saturating_sub(RETAINED_EVENTS_MAX);
        self.restored().iter().skip(first.max(excess)).cloned().chain(own).collect()
    }

    /// Like [`Self::subscribe`], and includes the events of earlier processes.
    pub fn subscribe_with_restored(&self) -> (Vec<NodeEvent>, broadcast::Receiver<NodeEvent>) {
        let (own, later) = self.subscribe();
        (self.after_restored(0, own), later)
    }

    /// Returns the retained events of this process, and a receiver for all later events.
    pub fn subscribe(&self) -> (Vec<NodeEvent>, broadcast::Receiver<NodeEvent>) {
        self.events.subscribe(|_| true)
    }

    /// Records an event from the node's core, and sends it to subscribers.
    pub fn record_core_event(&self, event: interface::Event) {
        self.push_event(convert_core_event(wall_now().0, self.node_id, event));
    }

    pub fn push_event(&self, event: NodeEvent) {
        match &event.cause {
            Some(cause) => tracing::info!(kind = %event.kind, %cause, "{}", event.text),
            None => tracing::info!(kind = %event.kind, "{}", event.text),
        }
        self.events.push(event);
    }

    /// Records that this node refused a peer, or that a peer refused this node.
    pub fn record_peer_refused(&self, peer: Option<NodeId>, reason: String) {
        let mut event =
            NodeEvent::new(wall_now().0, self.node_id, NodeEventKind::PeerRefused, "a peer was refused");
        (event.about, event.cause) = (peer, Some(reason));
        self.push_event(event);
    }

    /// Returns the retained events that match `predicate`, oldest first.
    pub fn matching_events(&self, predicate: impl Fn(&NodeEvent) -> bool) -> Vec<NodeEvent> {
        self.events.subscribe(predicate).0
    }

    /// Records a `trouble` event for a newly detected problem with this node.
    pub fn record_finding(&self, finding: &Finding) {
        let mut event =
            NodeEvent::new(wall_now().0, self.node_id, NodeEventKind::Trouble, finding.what.clone());
        event.cause = finding.fix.as_ref().map(|fix| format!("to fix it: {fix}"));
        self.push_event(event);
    }

    /// Records an event of the ingress.
    pub fn record_traffic_event(&self, event: TrafficEvent) {
        let new = |kind, workload, text: String| {
            let mut event = NodeEvent::new(wall_now().0, self.node_id, kind, text);
            event.workload = Some(workload);
            event
        };
        let event = match event {
            TrafficEvent::Retried { workload, from, to, why } => {
                let text = format!("a request to {} was retried on {}", from.short(), to.short());
                let mut event = new(NodeEventKind::RequestRetried, workload, text);
                (event.about, event.cause) = (Some(from), Some(why));
                event
            }
            TrafficEvent::FirstAnswer { workload } => {
                let text = format!("{workload} sent its first response on this node");
                new(NodeEventKind::AnsweredFirstRequest, workload, text)
            }
        };
        self.push_event(event);
    }
}

/// Converts a core event into an API event with a timestamp and a node ID.
fn convert_core_event(at_ms: u64, node: NodeId, event: interface::Event) -> NodeEvent {
    let mut converted = NodeEvent::new(at_ms, node, event.kind, event.text);
    (converted.workload, converted.slot, converted.epoch) = (event.workload, event.slot, event.epoch);
    (converted.instance, converted.about, converted.cause) = (event.instance, event.about, event.cause);
    converted.took_ms = event.took.map(duration_to_millis);
    converted
}
