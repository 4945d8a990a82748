//! Admits new exclusive work only if most nodes of the mesh respond. Otherwise, nodes out of reach could admit
//! work of the same name, with other voters, and it would run twice.
//!
//! Membership takes seconds to notice a partition, so linked nodes are probed before the work is accepted.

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
    /// Those among them that have no link to another zone, according to their last response.
    nodes_without_remote_link: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct PendingSubmission {
    command: CommandId,
    record: Record,
    responders: BTreeSet<NodeId>,
    deadline: Mono,
}

/// The size of the mesh, without satellites and without nodes that were stopped or revoked.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NodeCount {
    pub reachable: u32,
    pub known: u32,
}

impl Node {
    /// Returns whether a node that membership considers alive has also responded, if it could be probed.
    fn is_confirmed(&self, node: NodeId, has_responded: &impl Fn(NodeId) -> bool) -> bool {
        !self.can_probe(node) || self.nodes_without_roster_support.contains(&node) || has_responded(node)
    }

    fn can_probe(&self, node: NodeId) -> bool {
        self.links.is_linked(node) || self.exclusive_admission.probed_nodes.contains(&node)
    }

    /// Returns whether a node has responded through which this one hears of zones that it has no link to.
    fn hears_of_other_zones(&self, has_responded: &impl Fn(NodeId) -> bool) -> bool {
        let unlinked = &self.exclusive_admission.nodes_without_remote_link;
        let local = self
            .links
            .linked_local_peers()
            .filter(|node| !self.zones.is_gateway() && !unlinked.contains(node));
        local.chain(self.links.linked_remote_peers()).any(|node| self.is_confirmed(node, has_responded))
    }

    fn is_member_reachable(&self, node: NodeId, has_responded: &impl Fn(NodeId) -> bool) -> bool {
        // A node that is cut off suspects the others long before it declares them down.
        let is_alive =
            self.membership.state(node) == MemberState::Alive || self.membership.is_seen_indirectly(node);
        node == self.ctx.me || (is_alive && self.is_confirmed(node, has_responded))
    }

    /// Returns whether this node reaches most of the nodes that it knows. If not, it may itself be cut off. Retired
    /// nodes other than `subject` are left out.
    pub(super) fn reaches_most_nodes(&self, subject: NodeId) -> bool {
        let NodeCount { reachable, known } =
            self.count_nodes_among(|node| node == subject || !self.is_retiring(node), |_| true);
        2 * reachable > known && self.has_caught_up()
    }

    pub(super) fn count_nodes(&self, has_responded: impl Fn(NodeId) -> bool) -> NodeCount {
        self.count_nodes_among(|_| true, has_responded)
    }

    fn count_nodes_among(
        &self,
        is_included: impl Fn(NodeId) -> bool,
        has_responded: impl Fn(NodeId) -> bool,
    ) -> NodeCount {
        let counts = |info: &NodeInfo| !info.is_scheduled() && info.left != Some(true);
        let remote = self.count_nodes_of_other_zones(&has_responded);
        // Hubs do not count the nodes of leaves, so a leaf must not count its own.
        if self.zones.is_own_zone_leaf() && remote.known > 0 {
            return remote;
        }
        let mut count = NodeCount { reachable: remote.reachable + 1, known: remote.known + 1 };
        for (node, _) in self
            .nodes
            .iter()
            .filter(|(node, info)| **node != self.ctx.me && counts(info) && is_included(**node))
        {
            count.known += 1;
            count.reachable += u32::from(self.is_member_reachable(*node, &has_responded));
        }
        let expired = self
            .records
            .retained_expired()
            .filter(|record| is_included(record.id().author.into()))
            .filter_map(|record| NodeRecordBody::from_record(record).ok());
        count.known += expired.filter(|body| counts(&body.info)).count() as u32;
        count
    }

    fn count_nodes_of_other_zones(&self, has_responded: &impl Fn(NodeId) -> bool) -> NodeCount {
        let mut count = NodeCount::default();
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
            let is_silent = |node: NodeId| !alive.contains(&node) || !self.is_confirmed(node, has_responded);
            let silent = self
                .zones
                .summaries()
                .filter(|(node, of)| of.zone == zone && of.office != Office::None && is_silent(*node));
            let reachable =
                known.reachable_count.min(known.node_count.saturating_sub(silent.count() as u32).max(1));
            if alive.iter().any(|node| self.can_probe(*node)) || !self.hears_of_other_zones(has_responded) {
                alive.retain(|node| self.can_probe(*node));
            }
            count.known += known.node_count;
            count.reachable +=
                reachable * u32::from(alive.iter().any(|node| self.is_confirmed(*node, has_responded)));
        }
        count
    }

    /// Checks that enough nodes have responded, if `record` creates exclusive work or reuses the name of such work.
    fn check_exclusive_quorum(
        &self,
        record: &Record,
        has_responded: impl Fn(NodeId) -> bool,
    ) -> Result<(), SubmitError> {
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
        let remote = self.count_nodes_of_other_zones(&has_responded);
        let may_grant = |voter: &&NodeId| match self.nodes.contains_key(voter) {
            _ if self.authority.is_revoked(&(**voter).into()) => false,
            true => !self.is_member_reachable(**voter, &has_responded),
            false => remote.reachable < remote.known && !has_responded(**voter),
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
        match self.count_nodes(has_responded) {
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
            responders: BTreeSet::new(),
            deadline: self.ctx.now.mono + PROBE_TIMEOUT,
        };
        match self.check_exclusive_quorum(&pending.record, |_| false) {
            Ok(()) => self.stage_record(pending.record, vec![AfterCommitAction::ReplyToCommand(command)]),
            Err(why) if self.exclusive_admission.pending_submissions.len() >= PENDING_SUBMISSIONS_MAX => {
                self.ctx.reply(command, Err(why.to_string()));
            }
            Err(_) => {
                self.exclusive_admission.pending_submissions.push(pending);
                self.tick_exclusive_admission();
            }
        }
    }

    pub(super) fn tick_exclusive_admission(&mut self) {
        self.decide_pending_submissions();
        let pending = &self.exclusive_admission.pending_submissions;
        if !pending.is_empty() {
            let linked = self.links.linked_local_peers().chain(self.links.linked_remote_peers());
            for peer in
                linked.filter(|peer| pending.iter().any(|submission| !submission.responders.contains(peer)))
            {
                self.exclusive_admission.probed_nodes.insert(peer);
                self.ctx.send_unreliably(peer, PeerMessage::Ping);
            }
        }
    }

    pub(super) fn respond_to_probe(&mut self, from: NodeId) {
        let has_no_remote_link = self.links.linked_remote_peers().next().is_none();
        self.ctx.send_unreliably(from, PeerMessage::Pong(has_no_remote_link.then_some(true)));
    }

    /// Handles the response to a probe. Returns whether a submission was waiting for it.
    pub(super) fn on_probe_response(&mut self, from: NodeId, has_no_remote_link: bool) -> bool {
        let ExclusiveAdmission { pending_submissions: pending, nodes_without_remote_link, .. } =
            &mut self.exclusive_admission;
        match has_no_remote_link {
            true => nodes_without_remote_link.insert(from),
            false => nodes_without_remote_link.remove(&from),
        };
        pending.iter_mut().for_each(|submission| submission.responders.extend([from]));
        let was_awaited = !pending.is_empty();
        self.decide_pending_submissions();
        was_awaited
    }

    fn decide_pending_submissions(&mut self) {
        for pending in std::mem::take(&mut self.exclusive_admission.pending_submissions) {
            let quorum =
                self.check_exclusive_quorum(&pending.record, |node| pending.responders.contains(&node));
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
            self.exclusive_admission = ExclusiveAdmission::default();
        }
    }
}
