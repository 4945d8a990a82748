//! Admits new exclusive work only if most nodes of the mesh respond. Otherwise, nodes out of reach could admit
//! work of the same name, with other voters, and it would run twice.
//!
//! Membership takes seconds to notice a partition, so linked nodes are probed before the work is accepted.

use super::Node;
use super::submissions::SubmitError;
use super::voters::send_durability_message;
use crate::context::AfterCommitAction;
use crate::durability::extension::DurabilityMessage;
use crate::io::{CommandId, Write};
use crate::node_info::NodeInfo;
use crate::protocol::body::{NodeRecordBody, WorkloadRecordBody};
use crate::protocol::progress::NodeEntry;
use crate::summary::{Office, Summary};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId, WorkloadName, limit, wire};
use orbweave_state::membership::MemberState;
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const PENDING_SUBMISSIONS_MAX: usize = 64;
const KNOWN_ZONES_MAX: usize = 4 * limit::MEMBERS_MAX;

#[derive(Debug, Default)]
pub(super) struct ExclusiveAdmission {
    pending_submissions: Vec<PendingSubmission>,
    /// Unlike summaries, these do not expire.
    known_zones: BTreeMap<String, KnownZone>,
}

/// The size of another zone, according to its last leader.
#[derive(Debug, Clone, Copy)]
struct KnownZone {
    leader: NodeId,
    nodes: NodeCount,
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

fn zone_write(zone: &str, KnownZone { leader, nodes }: KnownZone) -> Write {
    let value = wire::encode(&NodeEntry::Zone(zone.to_owned(), leader, nodes.known));
    Write::PutEntry { key: format!("zone {zone}").into_bytes(), value }
}

impl ExclusiveAdmission {
    pub fn restore(&mut self, entries: &[NodeEntry]) {
        for entry in entries {
            if let NodeEntry::Zone(zone, leader, known) = entry {
                let nodes = NodeCount { reachable: 1, known: *known };
                self.known_zones.entry(zone.clone()).or_insert(KnownZone { leader: *leader, nodes });
            }
        }
    }

    pub fn writes(&self) -> impl Iterator<Item = Write> {
        self.known_zones.iter().map(|(zone, known)| zone_write(zone, *known))
    }
}

impl Node {
    pub(super) fn remember_zone(&mut self, leader: NodeId, summary: &Summary, silent_nodes: u32) {
        let zones = &mut self.exclusive_admission.known_zones;
        let has_room = zones.len() < KNOWN_ZONES_MAX || zones.contains_key(&summary.zone);
        if summary.office != Office::Leader || summary.zone == self.own_node_info.zone || !has_room {
            return;
        }
        let [reachable, silent] = [summary.members, silent_nodes].map(|n| n.min(limit::MEMBERS_MAX as u32));
        let known = KnownZone { leader, nodes: NodeCount { reachable, known: reachable + silent } };
        let before = zones.insert(summary.zone.clone(), known);
        if before.is_none_or(|before| (before.leader, before.nodes.known) != (leader, known.nodes.known)) {
            self.ctx.queue_uncounted_write(zone_write(&summary.zone, known));
        }
    }

    /// Returns whether a node that membership considers alive has also responded, if it could be probed.
    fn is_confirmed(&self, node: NodeId, has_responded: &impl Fn(NodeId) -> bool) -> bool {
        !self.links.is_linked(node)
            || self.nodes_without_roster_support.contains(&node)
            || has_responded(node)
    }

    fn is_member_reachable(&self, node: NodeId, has_responded: &impl Fn(NodeId) -> bool) -> bool {
        // A node that is cut off suspects the others long before it declares them down.
        let is_alive =
            self.membership.state(node) == MemberState::Alive || self.membership.is_seen_indirectly(node);
        node == self.ctx.me || (is_alive && self.is_confirmed(node, has_responded))
    }

    pub(super) fn count_nodes(&self, has_responded: impl Fn(NodeId) -> bool) -> NodeCount {
        let counts = |info: &NodeInfo| !info.is_scheduled() && info.left != Some(true);
        let remote = self.count_nodes_of_other_zones(&has_responded);
        let mut count = NodeCount { reachable: remote.reachable + 1, known: remote.known + 1 };
        for (node, _) in self.nodes.iter().filter(|(node, info)| **node != self.ctx.me && counts(info)) {
            count.known += 1;
            count.reachable += u32::from(self.is_member_reachable(*node, &has_responded));
        }
        let expired =
            self.records.retained_expired().filter_map(|record| NodeRecordBody::from_record(record).ok());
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
        for (zone, KnownZone { leader, nodes }) in &self.exclusive_admission.known_zones {
            let mut alive = gateways.remove(zone.as_str()).unwrap_or_default();
            let is_retired = self.authority.is_revoked(&(*leader).into()) || self.nodes.contains_key(leader);
            if *zone == self.own_node_info.zone || (alive.is_empty() && is_retired) {
                continue;
            }
            if alive.iter().any(|node| self.links.is_linked(*node)) {
                alive.retain(|node| self.links.is_linked(*node));
            }
            count.known += nodes.known;
            count.reachable +=
                nodes.reachable * u32::from(alive.iter().any(|node| self.is_confirmed(*node, has_responded)));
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
                send_durability_message(&mut self.ctx, peer, &DurabilityMessage::Ping);
            }
        }
    }

    /// Handles the response to a probe. Returns whether a submission was waiting for it.
    pub(super) fn on_probe_response(&mut self, from: NodeId) -> bool {
        let pending = &mut self.exclusive_admission.pending_submissions;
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
    }
}
