//! Detects state loss and duplicate identities. Peers send a node the records of its other incarnations, and
//! the node raises its generation above them. See [`crate::identity`].

use crate::identity::OtherIncarnationStatus;
use crate::interface::{Event, EventKind, Output};
use crate::node::Node;
use crate::node::records::encode_datagram;
use crate::protocol::body::NodeRecordBody;
use orbweave_model::Wall;
use orbweave_state::record::Record;
use std::time::Duration;

/// Delay before a node replaces a later version of its own record. It limits the rate if two processes do so.
const OUTDATED_RECORD_REFRESH_DELAY: Duration = Duration::from_secs(5);

impl Node {
    /// Notifies the author of the node record `received` that it has lost state or shares its key with
    /// another process, by sending it the stored node record. Does so only if the stored record is from a
    /// different incarnation and has an equal or higher generation.
    pub(crate) fn notify_author_of_conflicting_incarnation(&mut self, received: &Record) {
        let Some(known) = self.records.store().get(received.id()) else { return };
        let (Ok(known_body), Ok(received_body)) =
            (NodeRecordBody::from_record(known), NodeRecordBody::from_record(received))
        else {
            return;
        };
        let (before, now) = (&known_body.info, &received_body.info);
        if known_body.incarnation != received_body.incarnation && before.generation >= now.generation {
            let to = received.id().author.into();
            if let Some(bytes) = encode_datagram(known) {
                self.ctx.emit(Output::Datagram { to, bytes });
            }
        }
    }

    /// Handles a node record signed with this node's key, which may come from another incarnation.
    pub(crate) fn on_own_node_record(&mut self, record: &Record) {
        let Ok(body) = NodeRecordBody::from_record(record) else { return };
        let (other, incarnation) = (&body.info, body.incarnation);
        if record.hlc().wall <= self.ctx.latest_plausible_timestamp() {
            self.ctx.hlc.observe(record.hlc());
            // Peers hold back a record that a fast clock has dated, and at its date it replaces later ones.
            if self.records.own_node_record(self.ctx.me).is_some_and(|own| record.supersedes(own)) {
                let due = self.ctx.now.mono + OUTDATED_RECORD_REFRESH_DELAY;
                self.next_record_refresh_at = self.next_record_refresh_at.min(due);
            }
        }
        if incarnation == self.identity_tracker.own_incarnation {
            return;
        }
        if self.identity_tracker.record_incarnation(incarnation, other.generation) {
            self.on_state_lost();
        }
        if other.generation < self.own_node_info.generation {
            return;
        }
        match self.identity_tracker.classify_conflicting_incarnation(incarnation, record.hlc()) {
            OtherIncarnationStatus::PresumedStopped => {}
            OtherIncarnationStatus::RunningAndStartedLater => {
                let text = "another process is running with this node's key; it started later and will exit by \
                     itself";
                self.ctx.emit_event(Event::new(EventKind::Twin, text));
            }
            OtherIncarnationStatus::RunningAndStartedEarlier => {
                let text = "another process is running with this node's key; it started earlier, so this process \
                     exits";
                return self.ctx.emit_event(Event::new(EventKind::Twin, text));
            }
        }
        self.membership.outgrow(self.ctx.now.mono, other.generation);
        // Membership emits an event for the new generation, which causes it to be published.
        self.process_membership_outputs();
        self.identity_tracker.mark_other_incarnation_superseded(self.ctx.hlc.last());
    }

    /// Returns the start time of an older process that runs with this node's key, if there is one. This
    /// process must then exit.
    pub fn twin(&self) -> Option<Wall> {
        self.identity_tracker.duplicate_process_started_at()
    }
}
