//! Admits new exclusive work only if most nodes of the mesh respond. Otherwise, nodes out of reach could admit
//! work of the same name, with other voters, and it would run twice.
//!
//! Membership takes seconds to notice a partition, so linked nodes are probed before the work is accepted. The
//! gateways of the zone relay the probe to other zones, and those of a leaf ask its hub to relay it further. A
//! partition may also have split another zone, so its gateways [probe it](zone_probes).

mod zone_probes;

use self::zone_probes::ZoneProbes;
use super::Node;
use super::submissions::SubmitError;
use crate::context::AfterCommitAction;
use crate::io::CommandId;
use crate::node_info::NodeInfo;
use crate::peer_message::PeerMessage;
use crate::protocol::body::{NodeRecordBody, WorkloadRecordBody};
use crate::summary::Office;
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_state::membership::MemberState;
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const PENDING_SUBMISSIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct ExclusiveAdmission {
    pending_submissions: Vec<PendingSubmission>,
    /// The nodes that were probed for these submissions. They must respond even if their links have closed since.
    probed_nodes: BTreeSet<NodeId>,
    /// The nodes for which this one probes other zones, each with the time until which it forwards the responses.
    relayed_for: BTreeMap<NodeId, Mono>,
    /// The nodes that were probed for them since the last tick, and have not responded yet.
    awaited_for_others: BTreeSet<NodeId>,
    zone_probes: ZoneProbes,
}

#[derive(Debug)]
struct PendingSubmission {
    command: CommandId,
    record: Record,
    responses: Responses,
    deadline: Mono,
}

/// The responses to the probes for one submission.
#[derive(Debug, Default)]
struct Responses {
    responders: BTreeSet<NodeId>,
    /// The responders of earlier releases, which do not pass the probe on.
    not_relaying: BTreeSet<NodeId>,
    /// The most nodes of its own zone that each responder has reported. Earlier releases report none.
    counts_by_responder: BTreeMap<NodeId, u32>,
}

impl Responses {
    /// Returns the most nodes that any of a zone's gateways has reported, or `None` if one responded without a count.
    /// The others may then be former gateways, which count only themselves.
    fn highest_count(&self, gateways: &[NodeId]) -> Option<u32> {
        let mut responders = gateways.iter().filter(|node| self.responders.contains(node));
        responders.try_fold(None, |most, node| Some(most.max(Some(*self.counts_by_responder.get(node)?))))?
    }
}

/// The size of the mesh, without satellites and without nodes that were stopped or revoked.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NodeCount {
    pub reachable: u32,
    pub known: u32,
}

fn is_counted(info: &NodeInfo) -> bool {
    !info.is_scheduled() && info.left != Some(true)
}

impl Node {
    /// Returns whether a node that membership considers alive has also responded, if it could be probed. Here and
    /// below, `responses` is `None` if nodes are counted without probes.
    fn is_confirmed(&self, node: NodeId, responses: Option<&Responses>) -> bool {
        !self.can_probe(node)
            || self.nodes_without_roster_support.contains(&node)
            || responses.is_none_or(|of| of.responders.contains(&node))
    }

    fn can_probe(&self, node: NodeId) -> bool {
        self.links.is_linked(node) || self.exclusive_admission.probed_nodes.contains(&node)
    }

    /// Returns whether the summaries of other zones must serve as evidence for gateways that were not probed.
    fn relies_on_summaries(&self, responses: Option<&Responses>) -> bool {
        let Some(Responses { not_relaying, .. }) = responses else {
            let local = self.links.linked_local_peers().filter(|_| !self.zones.is_gateway());
            return local.chain(self.links.linked_remote_peers()).next().is_some();
        };
        let cannot_relay = |node: &NodeId| {
            not_relaying.contains(node)
                || (self.links.is_linked(*node) && self.nodes_without_roster_support.contains(node))
                || self.membership.is_seen_indirectly(*node)
        };
        !self.zones.is_gateway() && self.zones.ranked_gateways().iter().any(cannot_relay)
    }

    fn is_member_reachable(&self, node: NodeId, responses: Option<&Responses>) -> bool {
        // A node that is cut off suspects the others long before it declares them down.
        let is_alive =
            self.membership.state(node) == MemberState::Alive || self.membership.is_seen_indirectly(node);
        node == self.ctx.me || (is_alive && self.is_confirmed(node, responses))
    }

    /// Returns whether this node reaches most of the nodes that it knows. If not, it may itself be cut off. Retired
    /// nodes other than `subject` are left out.
    pub(super) fn reaches_most_nodes(&self, subject: NodeId) -> bool {
        let NodeCount { reachable, known } =
            self.count_nodes_among(|node| node == subject || !self.is_retiring(node), None);
        2 * reachable > known && self.has_caught_up()
    }

    pub(super) fn count_nodes(&self) -> NodeCount {
        self.count_nodes_among(|_| true, None)
    }

    fn count_nodes_among(
        &self,
        is_included: impl Fn(NodeId) -> bool,
        responses: Option<&Responses>,
    ) -> NodeCount {
        let remote = self.count_nodes_of_other_zones(responses);
        // Hubs do not count the nodes of leaves, so a leaf must not count its own.
        if self.zones.is_own_zone_leaf() && remote.known > 0 {
            return remote;
        }
        let mut count = NodeCount { reachable: remote.reachable + 1, known: remote.known + 1 };
        for (node, _) in self
            .nodes
            .iter()
            .filter(|(node, info)| **node != self.ctx.me && is_counted(info) && is_included(**node))
        {
            count.known += 1;
            count.reachable += u32::from(self.is_member_reachable(*node, responses));
        }
        let expired = self
            .records
            .retained_expired()
            .filter(|record| is_included(record.id().author.into()))
            .filter_map(|record| NodeRecordBody::from_record(record).ok());
        count.known += expired.filter(|body| is_counted(&body.info)).count() as u32;
        count
    }

    fn count_nodes_of_other_zones(&self, responses: Option<&Responses>) -> NodeCount {
        let mut count = NodeCount::default();
        let relies_on_summaries = self.relies_on_summaries(responses);
        let has_responded = |node: NodeId| {
            responses
                .is_some_and(|of| of.responders.contains(&node) || self.zones.is_peer_seen_indirectly(node))
        };
        let is_confirmed = |node: NodeId| match self.can_probe(node) {
            _ if has_responded(node) => true,
            true => self.is_confirmed(node, responses),
            false => responses.is_none() || relies_on_summaries,
        };
        let mut gateways = BTreeMap::<&str, Vec<NodeId>>::new();
        for (gateway, summary) in
            self.zones.summaries().filter(|(node, of)| self.zones.may_be_alive(&of.zone, *node))
        {
            gateways.entry(&summary.zone).or_default().push(gateway);
        }
        for (zone, known) in self.known_zones.iter() {
            let mut alive = gateways.remove(zone).unwrap_or_default();
            if zone == self.own_node_info.zone
                || self.fleet.is_leaf(zone)
                || (alive.is_empty() && self.has_left_zone(known.leader, zone))
            {
                continue;
            }
            // The leader's count may be from before a partition that has split its zone.
            let is_silent = |node: NodeId| !alive.contains(&node) || !is_confirmed(node);
            let silent = self
                .zones
                .summaries()
                .filter(|(node, of)| of.zone == zone && of.office != Office::None && is_silent(*node));
            let reported = responses.and_then(|of| of.highest_count(&alive));
            let reachable_max =
                reported.unwrap_or_else(|| known.node_count.saturating_sub(silent.count() as u32));
            let reachable = known.reachable_count.min(reachable_max.max(1));
            if alive.iter().any(|node| self.can_probe(*node)) || !relies_on_summaries {
                alive.retain(|node| self.can_probe(*node) || has_responded(*node));
            }
            count.known += known.node_count;
            count.reachable += reachable * u32::from(alive.into_iter().any(is_confirmed));
        }
        count
    }

    /// Checks that enough nodes have responded, if `record` creates exclusive work or reuses the name of such work.
    fn check_exclusive_quorum(&self, record: &Record, responses: &Responses) -> Result<(), SubmitError> {
        if record.id().kind != RecordKind::WORKLOAD || !self.supports_lineage() {
            return Ok(());
        }
        let (name, body) =
            (record.id().key.parse::<WorkloadName>()?, WorkloadRecordBody::from_record(record)?);
        let known = self.catalogue.workloads().get(&name);
        let is_waived = body.lineage.as_ref().is_some_and(|lineage| lineage.skips_quorum_check);
        if is_waived || body.spec.deleted || known.is_some_and(|known| !known.is_exclusive_name_free()) {
            return Ok(());
        }
        // Voters that have not seen the deletion still grant leases.
        let previous = self.leases.exclusive_voters(&name).map_or(&[][..], |voters| voters.lenders());
        let remote = self.count_nodes_of_other_zones(Some(responses));
        let may_grant = |voter: &&NodeId| match self.nodes.contains_key(voter) {
            _ if self.authority.is_revoked(&(**voter).into()) => false,
            true => !self.is_member_reachable(**voter, Some(responses)),
            false => remote.reachable < remote.known && !responses.responders.contains(voter),
        };
        if 2 * previous.iter().filter(may_grant).count() > previous.len() {
            return Err(SubmitError::PreviousVotersUnreachable { name });
        }
        if body.spec.exclusive.is_none() || DataDefect::ExclusiveWorkNeedsNoQuorum.is_on() {
            return Ok(());
        }
        if !self.has_caught_up() {
            return Err(SubmitError::NotCaughtUp { name });
        }
        match self.count_nodes_among(|_| true, Some(responses)) {
            NodeCount { reachable, known } if 2 * reachable > known => Ok(()),
            NodeCount { reachable, known } => {
                Err(SubmitError::MostNodesUnreachable { name, reachable, known })
            }
        }
    }

    /// Stages a valid submission, after probing the linked nodes if it needs a quorum of them.
    pub(super) fn stage_submission(&mut self, command: CommandId, record: Record) {
        let pending = PendingSubmission {
            command,
            record,
            responses: Responses::default(),
            deadline: self.ctx.now.mono + PROBE_TIMEOUT,
        };
        match self.check_exclusive_quorum(&pending.record, &pending.responses) {
            Ok(()) => self.stage_record(pending.record, vec![AfterCommitAction::ReplyToCommand(command)]),
            Err(why) if self.exclusive_admission.pending_submissions.len() >= PENDING_SUBMISSIONS_MAX => {
                self.ctx.reply(command, Err(why.to_string()));
            }
            Err(_) => {
                self.exclusive_admission.pending_submissions.push(pending);
                self.probe_for_pending_submissions();
            }
        }
    }

    pub(super) fn tick_exclusive_admission(&mut self) {
        self.exclusive_admission.relayed_for.retain(|_, until| self.ctx.now.mono < *until);
        self.exclusive_admission.awaited_for_others.clear();
        self.tick_zone_probes();
        self.probe_for_pending_submissions();
    }

    fn probe_for_pending_submissions(&mut self) {
        self.decide_pending_submissions();
        let pending = &self.exclusive_admission.pending_submissions;
        if pending.is_empty() {
            return;
        }
        for peer in self.links.linked_local_peers().chain(self.links.linked_remote_peers()) {
            let asks_to_relay = self.asks_to_relay(peer);
            // A relayed probe or its response may have been lost, although the peer itself has responded.
            if asks_to_relay || pending.iter().any(|of| !of.responses.responders.contains(&peer)) {
                self.exclusive_admission.probed_nodes.insert(peer);
                self.ctx.send_unreliably(peer, PeerMessage::Ping(asks_to_relay.then_some(true)));
            }
        }
    }

    /// Returns whether a peer may be on the way to other nodes that are counted.
    fn asks_to_relay(&self, peer: NodeId) -> bool {
        self.zones.is_own_zone_leaf() || !self.links.is_leaf(peer)
    }

    /// Returns whether a peer is in another zone whose nodes are counted.
    fn is_in_other_hub(&self, peer: NodeId) -> bool {
        self.links.is_in_other_zone(peer) && !self.links.is_leaf(peer)
    }

    pub(super) fn respond_to_probe(&mut self, from: NodeId, should_relay: bool) {
        // Without a count, the requester would rely on the one in this zone's summary.
        self.ctx.send_unreliably(from, PeerMessage::Pong(should_relay.then_some(self.ctx.me), Some(1)));
        if !should_relay || !self.zones.is_gateway() {
            return;
        }
        // A node that has moved to another zone stays in `nodes` until its record expires.
        let is_local = self.nodes.contains_key(&from) && !self.links.is_in_other_zone(from);
        if is_local || self.links.is_leaf(from) {
            self.relay_probe(from);
        }
        if !is_local && !self.zones.is_own_zone_leaf() {
            self.request_zone_probe(from);
        }
    }

    /// Probes the gateways that `requester` may have no link to. A leaf has none to this zone's other gateways.
    fn relay_probe(&mut self, requester: NodeId) {
        self.exclusive_admission.relayed_for.insert(requester, self.ctx.now.mono + PROBE_TIMEOUT);
        let is_for_leaf = self.links.is_leaf(requester);
        let gateways = self
            .zones
            .summaries()
            .map(|(node, _)| node)
            .filter(|node| self.is_in_other_hub(*node) || (is_for_leaf && self.nodes.contains_key(node)));
        for gateway in gateways.collect::<Vec<_>>() {
            let is_linked = self.links.is_linked(gateway);
            if self.zones.is_peer_seen_indirectly(gateway)
                || (is_linked && self.nodes_without_roster_support.contains(&gateway))
            {
                self.ctx.send_unreliably(requester, PeerMessage::Pong(Some(gateway), None));
            } else if is_linked && self.exclusive_admission.awaited_for_others.insert(gateway) {
                let asks_to_relay = self.is_in_other_hub(gateway);
                self.ctx.send_unreliably(gateway, PeerMessage::Ping(asks_to_relay.then_some(true)));
            }
        }
    }

    /// Handles the response to a probe. Returns whether a submission was waiting for it.
    pub(super) fn on_probe_response(
        &mut self,
        from: NodeId,
        relayed_responder: Option<NodeId>,
        count: Option<u32>,
    ) -> bool {
        self.on_zone_probe_response(from);
        let responder = relayed_responder.unwrap_or(from);
        if responder != from && self.zones.zone_of(responder).is_none_or(|of| of == self.own_node_info.zone) {
            return false;
        }
        // A gateway first responds for itself alone, and later with the count of its zone.
        let is_zone_count = count.is_some_and(|count| count > 1) && self.is_in_other_hub(from);
        let is_forwarded = match responder == from {
            true => self.exclusive_admission.awaited_for_others.remove(&from) || is_zone_count,
            false => self.zones.is_own_zone_leaf() && self.is_in_other_hub(from),
        };
        if is_forwarded {
            for requester in self.exclusive_admission.relayed_for.keys() {
                self.ctx.send_unreliably(*requester, PeerMessage::Pong(Some(responder), count));
            }
        }
        let pending = &mut self.exclusive_admission.pending_submissions;
        for PendingSubmission { responses, .. } in pending.iter_mut() {
            responses.responders.insert(responder);
            responses.not_relaying.extend((relayed_responder.is_none() && count.is_none()).then_some(from));
            if let Some(count) = count {
                let most = responses.counts_by_responder.entry(responder).or_default();
                *most = count.max(*most);
            }
        }
        let was_awaited = !pending.is_empty();
        self.decide_pending_submissions();
        was_awaited
    }

    fn decide_pending_submissions(&mut self) {
        for pending in std::mem::take(&mut self.exclusive_admission.pending_submissions) {
            let quorum = self.check_exclusive_quorum(&pending.record, &pending.responses);
            if quorum.is_err() && self.ctx.now.mono < pending.deadline {
                self.exclusive_admission.pending_submissions.push(pending);
                continue;
            }
            // The workload may have arrived from a peer in the meantime.
            match quorum.and_then(|()| self.validate_submission(pending.record.bytes())) {
                Ok(record) => {
                    self.stage_record(record, vec![AfterCommitAction::ReplyToCommand(pending.command)])
                }
                Err(why) => self.ctx.reply(pending.command, Err(why.to_string())),
            }
        }
        if self.exclusive_admission.pending_submissions.is_empty() {
            self.exclusive_admission.probed_nodes.clear();
        }
    }
}
