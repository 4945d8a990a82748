//! Per-peer membership state.

use orbweave_model::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of reports of each kind (unresponsive, and down) that are stored about one peer.
const REPORTS_PER_PEER_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerStatus {
    /// Known from a record or an announcement, but not yet seen in this generation.
    NotYetSeen,
    Alive,
    Down,
    Left,
}

/// A probe round: one probe of a peer, and its retries.
#[derive(Debug, Clone)]
pub(super) struct ProbeRound {
    /// Nonce of the first probe. Each retry increments it.
    pub first_nonce: u32,
    /// Send time of each probe.
    pub sent_at: Vec<Mono>,
    pub deadline: Mono,
}

impl ProbeRound {
    /// Returns when the probe with this nonce was sent, and whether it was the latest one.
    pub(super) fn find_probe(&self, nonce: u32) -> Option<(Mono, bool)> {
        let index = usize::try_from(nonce.wrapping_sub(self.first_nonce)).ok()?;
        Some((*self.sent_at.get(index)?, index + 1 == self.sent_at.len()))
    }
}

/// The members that sent a report about a peer, each with the time of its latest report. Empty for most
/// peers.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::box_collection,
    reason = "an empty map is three times as large as a box, and each peer has two"
)]
pub(super) struct PeerReports(Option<Box<BTreeMap<NodeId, Mono>>>);

impl PeerReports {
    pub(super) fn record_report(&mut self, from: NodeId, now: Mono) {
        let reports = self.0.get_or_insert_default();
        if reports.len() >= REPORTS_PER_PEER_MAX
            && !reports.contains_key(&from)
            && let Some(oldest) = reports.iter().min_by_key(|(_, at)| **at).map(|(node, _)| *node)
        {
            reports.remove(&oldest);
        }
        reports.insert(from, now);
    }

    pub(super) fn has_recent_from(&self, from: NodeId, now: Mono, window: Duration) -> bool {
        self.0.as_ref().and_then(|reports| reports.get(&from)).is_some_and(|at| now.since(*at) <= window)
    }

    pub(super) fn recent_senders(&self, now: Mono, window: Duration) -> impl Iterator<Item = NodeId> {
        let reports = self.0.iter().flat_map(|reports| reports.iter());
        reports.filter(move |(_, at)| now.since(**at) <= window).map(|(node, _)| *node)
    }

    pub(super) fn retain_only_from(&mut self, sender: NodeId) {
        if let Some(reports) = &mut self.0 {
            reports.retain(|from, _| *from == sender);
        }
    }

    pub(super) fn withdraw_report(&mut self, from: NodeId) {
        if let Some(reports) = &mut self.0 {
            reports.remove(&from);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn clear(&mut self) {
        self.0 = None;
    }
}

#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub status: PeerStatus,
    /// The generation in which the peer was seen or is expected.
    pub generation: u64,
    /// The highest generation in the peer's signed record.
    pub highest_signed_generation: u64,
    /// Whether to keep sending announcements until the peer becomes a member.
    pub needs_announcements: bool,
    pub announce_backoff: Duration,
    pub is_watched: bool,
    pub last_seen: Option<Mono>,
    pub rtt: Option<Duration>,
    pub next_probe_at: Option<Mono>,
    /// The probe round in progress. It is boxed to save memory, like the other fields that are empty for most
    /// peers.
    pub probe_round: Option<Box<ProbeRound>>,
    /// When the peer first failed to respond to a whole probe round.
    pub unresponsive_since: Option<Mono>,
    /// Whether `Event::Suspect` has been emitted for the peer.
    pub is_suspect_event_emitted: bool,
    /// The SWIM incarnation number at which SWIM suspects the peer, or `None` if SWIM does not suspect it.
    pub suspected_incarnation: Option<u16>,
    pub unresponsive_reports: PeerReports,
    /// Members that report the peer as down.
    pub down_reports: PeerReports,
    pub down_since: Option<Mono>,
    pub down_notice_sent_at: Option<Mono>,
    /// The last time that this node moved to a new generation because this peer reported it as down.
    pub last_refuted_down_report_at: Option<Mono>,
    pub load_report: Option<Box<(Vec<u8>, Mono)>>,
    /// Version and send time of the last load report sent to the peer.
    pub last_sent_load_report: Option<Box<(u64, Mono)>>,
    pub timer_due_at: Option<Mono>,
}

impl Peer {
    pub(super) fn new_not_yet_seen(generation: u64, backoff: Duration) -> Self {
        Self {
            status: PeerStatus::NotYetSeen,
            generation,
            highest_signed_generation: generation,
            needs_announcements: false,
            announce_backoff: backoff,
            is_watched: false,
            last_seen: None,
            rtt: None,
            next_probe_at: None,
            probe_round: None,
            unresponsive_since: None,
            is_suspect_event_emitted: false,
            suspected_incarnation: None,
            unresponsive_reports: PeerReports::default(),
            down_reports: PeerReports::default(),
            down_since: None,
            down_notice_sent_at: None,
            last_refuted_down_report_at: None,
            load_report: None,
            last_sent_load_report: None,
            timer_due_at: None,
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.status == PeerStatus::Alive
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.unresponsive_since.is_some() || self.suspected_incarnation.is_some()
    }

    /// Clears the peer's probe round, all suspicion of it, and all reports about it. Called once the peer is
    /// known to be alive or gone.
    pub(super) fn clear_suspicion(&mut self) {
        self.probe_round = None;
        self.unresponsive_since = None;
        self.is_suspect_event_emitted = false;
        self.suspected_incarnation = None;
        self.unresponsive_reports.clear();
        self.down_reports.clear();
    }

    /// Returns when the peer's next probe or probe timeout is due.
    pub(super) fn next_probe_timer_at(&self) -> Option<Mono> {
        match &self.probe_round {
            Some(round) => Some(round.deadline),
            None => self.next_probe_at,
        }
    }
}
