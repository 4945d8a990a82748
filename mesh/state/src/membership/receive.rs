//! Handling of incoming membership datagrams.

use super::identity::{MemberUpdate, SwimIdentity, decode_datagram};
use super::peer::{Peer, PeerStatus};
use super::wire::{Frame, UnresponsiveReport};
use super::{DatagramError, Event, Membership};
use foca::{Message, State};
use orbweave_model::wire::WireError;
use orbweave_model::{Mono, NodeId};
use std::time::Duration;

/// Maximum increase of this node's generation in response to a single report that it is down. Generations
/// normally increase by one per start. The limit keeps a malicious member from exhausting the generation
/// counter.
const GENERATION_JUMP_MAX: u64 = 1_024;
/// Grace period after a node leaves. Datagrams that arrive from it during this period are assumed to have
/// been sent before it left.
const LEAVE_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The status of a datagram's sender, based on its generation.
#[derive(PartialEq, Eq)]
enum SenderStatus {
    /// A live member.
    Live,
    /// The sender's generation is down, has left or was superseded. The sender is notified, and its datagram
    /// is ignored.
    Stale,
}

impl Membership {
    /// Handles a datagram that the link authenticated as coming from `from`.
    pub fn handle_datagram(&mut self, now: Mono, from: NodeId, bytes: &[u8]) -> Result<(), DatagramError> {
        if self.has_left {
            return Ok(());
        }
        self.advance_time(now);
        if from == self.local_id {
            return Err(DatagramError::Forged { from });
        }
        if self.removed_nodes.contains(&from) {
            return Err(DatagramError::Forgotten { from });
        }
        let result = Frame::decode(bytes).and_then(|frame| self.handle_frame(from, frame));
        self.process_pending_actions_and_timers();
        result
    }

    fn handle_frame(&mut self, from: NodeId, frame: Frame<'_>) -> Result<(), DatagramError> {
        match frame {
            Frame::Swim(body) => self.handle_swim_datagram(from, body)?,
            Frame::Probe(probe) => {
                if self.update_sender_membership(from, probe.sender_generation)? == SenderStatus::Live {
                    self.mark_seen(from, false);
                    self.store_load_report(from, probe.load_report);
                    let response = self.build_probe(from, probe.nonce);
                    self.send(from, Frame::Ack(response).encode());
                }
            }
            Frame::Ack(response) => {
                if self.update_sender_membership(from, response.sender_generation)? == SenderStatus::Live {
                    let measured = self.record_rtt_sample(from, response.nonce);
                    self.mark_seen(from, measured);
                    self.store_load_report(from, response.load_report);
                }
            }
            Frame::UnresponsiveReport(UnresponsiveReport {
                sender_generation: generation,
                unresponsive_node: subject,
            }) => {
                if self.update_sender_membership(from, generation)? == SenderStatus::Live {
                    self.mark_seen(from, false);
                    self.handle_unresponsive_report(from, subject);
                }
            }
            Frame::ReportRetraction(UnresponsiveReport {
                sender_generation: generation,
                unresponsive_node: subject,
            }) => {
                if self.update_sender_membership(from, generation)? == SenderStatus::Live {
                    self.mark_seen(from, false);
                    if let Some(peer) = self.peers.get_mut(&subject.node) {
                        peer.unresponsive_reports.withdraw_report(from);
                        peer.down_reports.withdraw_report(from);
                    }
                }
            }
            Frame::DownNotice(notice) => {
                // Accept the notice even from a peer that is down: after a partition, each side considers the
                // other down.
                let sender_status = self.update_sender_membership(from, notice.sender_generation)?;
                if sender_status == SenderStatus::Live {
                    self.mark_seen(from, false);
                }
                self.handle_down_notice(
                    from,
                    notice.recipient_down_generation,
                    notice.recipient_highest_generation,
                );
            }
            Frame::Leave(notice) => {
                if self.update_sender_membership(from, notice.sender_generation)? == SenderStatus::Live {
                    self.handle_leave(from);
                }
            }
        }
        Ok(())
    }

    fn handle_swim_datagram(&mut self, from: NodeId, body: &[u8]) -> Result<(), DatagramError> {
        let (header, updates) = decode_datagram(body)
            .map_err(|e| WireError::Malformed { what: "a SWIM datagram", why: e.to_string() })?;
        if header.src.node != from || header.dst.node != self.local_id {
            return Err(DatagramError::Forged { from });
        }
        let sender_status = self.update_sender_membership(from, header.src.generation)?;
        if header.message == Message::TurnUndead {
            self.handle_down_notice(from, header.dst.generation, None);
            return Ok(());
        }
        if sender_status == SenderStatus::Stale {
            return Ok(());
        }
        self.mark_seen(from, false);
        // Do not let a peer use this node to send to a non-member.
        let third_party = match &header.message {
            Message::PingReq { target, .. } | Message::IndirectAck { target, .. } => Some(*target),
            Message::IndirectPing { origin, .. } | Message::ForwardedAck { origin, .. } => Some(*origin),
            _ => None,
        };
        if third_party.is_none_or(|id| self.peers.get(&id.node).is_some_and(Peer::is_alive)) {
            self.swim
                .handle_message(&header)
                .map_err(|e| DatagramError::Swim { from, why: e.to_string() })?;
        }
        for update in updates {
            self.handle_member_update(from, &update);
        }
        Ok(())
    }

    /// Handles gossip about a member. The report is not trusted alone, but triggers a probe.
    fn handle_member_update(&mut self, from: NodeId, update: &MemberUpdate) {
        let SwimIdentity { node, generation } = update.member;
        if node == self.local_id {
            if update.state == State::Down {
                self.handle_down_notice(from, generation, None);
            }
            return;
        }
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        match (peer.status, update.state) {
            (PeerStatus::NotYetSeen, State::Alive | State::Suspect) => {
                // The node is known from its record, so probe it now unless it was just probed.
                let last = peer.probe_round.as_ref().and_then(|round| round.sent_at.last());
                if last.is_none_or(|at| now.since(*at) >= self.timing.announce_min) {
                    (peer.probe_round, peer.next_probe_at) = (None, Some(now));
                    self.peers_needing_timer_update.push(node);
                }
            }
            (PeerStatus::Alive, State::Suspect | State::Down)
                if generation == peer.generation && from != node =>
            {
                let recent = self.timing.silence_before_unresponsive_report(peer.rtt);
                if peer.last_seen.is_some_and(|at| now.since(at) < recent) {
                    return;
                }
                if update.state == State::Down {
                    peer.down_reports.record_report(from, now);
                    self.must_reevaluate_suspected_peers = true;
                }
                self.start_probe_round(node);
            }
            _ => {}
        }
    }

    /// Updates the sender's membership from the generation that it reports, which the link authenticates.
    fn update_sender_membership(
        &mut self,
        from: NodeId,
        generation: u64,
    ) -> Result<SenderStatus, DatagramError> {
        if !self.make_room_in_peer_table(from) {
            return Err(DatagramError::Full { from });
        }
        let (backoff, now) = (self.timing.announce_min, self.now);
        let peer = self.peers.entry(from).or_insert_with(|| Peer::new_not_yet_seen(generation, backoff));
        if generation < peer.generation.max(peer.highest_signed_generation) {
            self.send_down_notice(from, generation);
            return Ok(SenderStatus::Stale);
        }
        if generation == peer.generation {
            match peer.status {
                PeerStatus::Alive => return Ok(SenderStatus::Live),
                PeerStatus::Down => {
                    self.send_down_notice(from, generation);
                    return Ok(SenderStatus::Stale);
                }
                // Datagrams sent before the peer left may still arrive. Later ones come from a restarted
                // process that reused the generation because it could not be persisted.
                PeerStatus::Left => {
                    if peer.down_since.is_some_and(|at| now.since(at) > LEAVE_GRACE_PERIOD) {
                        self.send_down_notice(from, generation);
                    }
                    return Ok(SenderStatus::Stale);
                }
                PeerStatus::NotYetSeen => {}
            }
        }
        let old = std::mem::replace(&mut peer.generation, generation);
        let came = !peer.is_alive();
        let is_restart = !came && old != generation;
        // Keep the round, so that a response to its probe still yields a round-trip sample.
        let mut round = peer.probe_round.take();
        if let Some(round) = &mut round {
            round.deadline = round.deadline.min(self.now + self.timing.timeout_unmeasured);
        }
        peer.clear_suspicion();
        peer.probe_round = round;
        (peer.status, peer.down_since, peer.needs_announcements) = (PeerStatus::Alive, None, false);
        (peer.next_probe_at, peer.load_report, peer.last_sent_load_report) = (None, None, None);
        if peer.is_watched || is_restart {
            peer.next_probe_at = Some(self.now);
        }
        self.liveness_proof_expiries.remove(&from);
        self.watcher_ring.insert(from);
        self.swim.set_member_state(SwimIdentity { node: from, generation }, 0, State::Alive);
        self.emit_event(Event::Up { node: from, generation, came });
        self.peers_needing_timer_update.push(from);
        self.update_watchers_and_watched_peers();
        Ok(SenderStatus::Live)
    }

    /// Records contact with a live member, and clears all local suspicion of it.
    fn mark_seen(&mut self, node: NodeId, is_probe_response: bool) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let (was_suspect, suspected, generation) =
            (peer.is_suspect_event_emitted, peer.suspected_incarnation, peer.generation);
        let had_sent_verdict =
            peer.unresponsive_reports.has_recent_from(self.local_id, now, self.timing.verdict_window);
        // Only a response to a probe shows that the link works in both directions.
        let was_indirect = is_probe_response && self.liveness_proof_expiries.remove(&node).is_some();
        let is_indirect = self.liveness_proof_expiries.contains_key(&node);
        // Until the round-trip time is known, only a response ends the round, because timeouts depend on that
        // sample.
        if is_probe_response || (peer.rtt.is_some() && !is_indirect) {
            peer.next_probe_at =
                peer.is_watched.then_some(now + self.timing.watch_timing_for_rtt(peer.rtt).patience);
            peer.clear_suspicion();
        } else {
            let round = peer.probe_round.take();
            peer.clear_suspicion();
            peer.probe_round = round;
        }
        peer.last_seen = Some(now);
        self.peers_needing_timer_update.push(node);
        if let Some(incarnation) = suspected {
            self.refute_suspicion(SwimIdentity { node, generation }, incarnation);
        }
        if is_indirect {
            self.start_probe_round(node);
        } else if was_suspect || was_indirect {
            self.emit_event(Event::Up { node, generation, came: false });
        }
        if had_sent_verdict {
            self.retract_unresponsive_report(SwimIdentity { node, generation });
        }
        self.update_isolation_on_peer_seen(node);
    }

    fn store_load_report(&mut self, from: NodeId, load: Option<Vec<u8>>) {
        if let Some(load) = load
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.load_report = Some(Box::new((load, self.now)));
        }
    }

    /// Handles a watcher's report that `subject` is unresponsive. Such reports come directly from the watcher
    /// and are never relayed.
    fn handle_unresponsive_report(&mut self, from: NodeId, subject: SwimIdentity) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&subject.node) else { return };
        if !peer.is_alive() || peer.generation != subject.generation || from == subject.node {
            return;
        }
        let veto = self.timing.silence_before_unresponsive_report(peer.rtt);
        if peer.last_seen.is_some_and(|at| now.since(at) < veto) {
            // This node saw the peer while the watcher did not. Record the report and probe the peer.
            peer.down_reports.record_report(from, now);
            self.start_probe_round(subject.node);
        } else {
            peer.unresponsive_reports.record_report(from, now);
            self.must_reevaluate_suspected_peers = true;
        }
    }

    fn handle_leave(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.clear_suspicion();
        (peer.status, peer.next_probe_at, peer.down_since) = (PeerStatus::Left, None, Some(self.now));
        let generation = peer.generation;
        self.isolation.remove_peer(node);
        self.liveness_proof_expiries.remove(&node);
        self.watcher_ring.remove(node);
        self.swim.set_member_state(SwimIdentity { node, generation }, 0, State::Down);
        self.peers_needing_timer_update.push(node);
        self.emit_event(Event::Left { node });
        self.update_watchers_and_watched_peers();
    }

    /// Handles a report that a generation of this node is down. The report cannot be refuted, so the node
    /// moves to a new generation. Renewals are rate-limited, because a malicious member can trigger them.
    ///
    /// The sender may also report a higher generation, `known`, from before this node's disk was lost.
    fn handle_down_notice(&mut self, from: NodeId, generation: u64, known: Option<u64>) {
        if generation != self.generation() {
            return;
        }
        let (now, timing) = (self.now, &self.timing);
        let Some(peer) = self.peers.get_mut(&from) else { return };
        self.peers_reporting_this_node_down.insert(from);
        let may_renew =
            self.generation_incremented_at.is_none_or(|at| now.since(at) >= timing.renewal_spacing);
        let cooldown_elapsed =
            peer.last_refuted_down_report_at.is_none_or(|at| now.since(at) >= timing.accuser_cooldown);
        if !may_renew || !(cooldown_elapsed || self.peers_reporting_this_node_down.len() > 1) {
            return;
        }
        peer.last_refuted_down_report_at = Some(now);
        self.advance_generation_past(
            known.unwrap_or(generation).clamp(generation, generation.saturating_add(GENERATION_JUMP_MAX)),
        );
    }

    /// Raises this node's generation above `generation`, a value found in a record signed by another run of
    /// this node. Does nothing if the current generation is already higher.
    pub fn outgrow(&mut self, now: Mono, generation: u64) {
        self.set_now(now);
        if !self.has_left && generation >= self.generation() {
            self.advance_generation_past(generation);
            self.process_pending_actions_and_timers();
        }
    }

    /// Moves this node to generation `generation + 1`, and notifies all peers.
    fn advance_generation_past(&mut self, generation: u64) {
        // The generation counter is exhausted.
        let Some(next) = generation.checked_add(1) else { return };
        self.swim.set_generation(next);
        self.peers_reporting_this_node_down.clear();
        self.generation_incremented_at = Some(self.now);
        self.emit_event(Event::Renewed { generation: self.generation() });
        let others: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.status != PeerStatus::Left)
            .map(|(node, _)| *node)
            .collect();
        for node in others {
            self.send_probe(node);
        }
    }
}
