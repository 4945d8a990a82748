//! The node's recent events.

use super::history::History;
use crate::clock::wall_now;
use crate::view::duration_to_millis;
use orbweave_api::event::{Event, EventKind};
use orbweave_api::finding::Finding;
use orbweave_core::event;
use orbweave_ingress::TrafficEvent;
use orbweave_model::NodeId;
use std::sync::Arc;
use tokio::sync::broadcast;

/// Maximum number of recent events that a node retains.
const RETAINED_EVENTS_MAX: usize = 4_096;

/// The log of a node's recent events, which also passes new events to subscribers. Clones share the log.
#[derive(Clone)]
pub struct EventLog {
    node_id: NodeId,
    events: Arc<History<Event>>,
}

impl EventLog {
    /// Creates an empty event log for node `id`.
    pub fn new(id: NodeId) -> Self {
        Self { node_id: id, events: Arc::new(History::new(RETAINED_EVENTS_MAX)) }
    }

    /// Returns the retained events, and a receiver for all later events.
    pub fn subscribe(&self) -> (Vec<Event>, broadcast::Receiver<Event>) {
        self.events.subscribe(|_| true)
    }

    /// Records an event from the node's core, and sends it to subscribers.
    pub fn record_core_event(&self, event: event::Event) {
        self.push_event(convert_core_event(wall_now().0, self.node_id, event));
    }

    pub fn push_event(&self, event: Event) {
        match &event.cause {
            Some(cause) => tracing::info!(kind = %event.kind, %cause, "{}", event.text),
            None => tracing::info!(kind = %event.kind, "{}", event.text),
        }
        self.events.push(event);
    }

    /// Records that this node refused a peer, or that a peer refused this node.
    pub fn record_peer_refused(&self, peer: Option<NodeId>, reason: String) {
        let mut event = Event::new(wall_now().0, self.node_id, EventKind::PeerRefused, "a peer was refused");
        (event.about, event.cause) = (peer, Some(reason));
        self.push_event(event);
    }

    /// Returns the retained events that match `predicate`, oldest first.
    pub fn matching_events(&self, predicate: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.events.subscribe(predicate).0
    }

    /// Records a `trouble` event for a newly detected problem with this node.
    pub fn record_finding(&self, finding: &Finding) {
        let mut event = Event::new(wall_now().0, self.node_id, EventKind::Trouble, finding.what.clone());
        event.cause = finding.fix.as_ref().map(|fix| format!("to fix it: {fix}"));
        self.push_event(event);
    }

    /// Records an event of the ingress.
    pub fn record_traffic_event(&self, event: TrafficEvent) {
        let event = match event {
            TrafficEvent::Retried { workload, from, to, why } => Event {
                workload: Some(workload),
                about: Some(from),
                cause: Some(why),
                ..Event::new(
                    wall_now().0,
                    self.node_id,
                    EventKind::RequestRetried,
                    format!("a request to {} was retried on {}", from.short(), to.short()),
                )
            },
            TrafficEvent::FirstAnswer { workload } => Event {
                workload: Some(workload.clone()),
                ..Event::new(
                    wall_now().0,
                    self.node_id,
                    EventKind::AnsweredFirstRequest,
                    format!("{workload} sent its first response on this node"),
                )
            },
        };
        self.push_event(event);
    }
}

/// Converts a core event into an API event with a timestamp and a node ID.
fn convert_core_event(at_ms: u64, node: NodeId, event: event::Event) -> Event {
    use event::EventKind as K;
    let kind = match event.kind {
        K::LinkUp => EventKind::LinkUp,
        K::LinkDown => EventKind::LinkDown,
        K::MemberUp => EventKind::MemberUp,
        K::MemberSuspect => EventKind::MemberSuspect,
        K::MemberDown => EventKind::MemberDown,
        K::WorkloadAccepted => EventKind::WorkloadAccepted,
        K::WorkloadDeleted => EventKind::WorkloadDeleted,
        K::OfferSent => EventKind::OfferSent,
        K::OfferAccepted => EventKind::OfferAccepted,
        K::OfferRefused => EventKind::OfferRefused,
        K::Claim => EventKind::Claim,
        K::ClaimReleased => EventKind::ClaimReleased,
        K::FetchStarted => EventKind::FetchStarted,
        K::FetchDone => EventKind::FetchDone,
        K::FetchFailed => EventKind::FetchFailed,
        K::Compiled => EventKind::Compiled,
        K::Started => EventKind::Started,
        K::Failed => EventKind::Failed,
        K::Drained => EventKind::Drained,
        K::Stopped => EventKind::Stopped,
        K::ReleaseRefused => EventKind::ReleaseRefused,
        K::RecordRefused => EventKind::RecordRefused,
        K::SelfDoubt => EventKind::SelfDoubt,
        K::SelfDoubtOver => EventKind::SelfDoubtOver,
        K::Cordon => EventKind::Cordon,
        K::Quota => EventKind::Quota,
        K::RolledBack => EventKind::RolledBack,
        K::ZoneUp => EventKind::ZoneUp,
        K::ZoneLost => EventKind::ZoneLost,
        K::ZoneSplit => EventKind::ZoneSplit,
        K::Allotted => EventKind::Allotted,
        K::HandedOver => EventKind::HandedOver,
        K::JobRefused => EventKind::JobRefused,
        K::JobOver => EventKind::JobOver,
        K::Clock => EventKind::Clock,
        K::Twin => EventKind::Twin,
        K::DiskFailed => EventKind::DiskFailed,
        K::DiskBack => EventKind::DiskBack,
        K::MessagesWait => EventKind::MessagesWait,
        K::MessageExpired => EventKind::MessageExpired,
        K::MessageDropped => EventKind::MessageDropped,
    };
    Event {
        workload: event.workload,
        slot: event.slot,
        epoch: event.epoch,
        instance: event.instance,
        about: event.about,
        took_ms: event.took.map(duration_to_millis),
        cause: event.cause,
        ..Event::new(at_ms, node, kind, event.text)
    }
}
