//! Gathers the facts about a drain from this node's state and from the reports of other nodes.

use super::Node;
use super::mirrors::MirrorReport;
use crate::copies::drain::{
    DrainFacts, DrainReport, Inquiry, KnownNode, PendingCopy, Presence, QueriedNode, REPORTED_NAMES_MAX,
    Reply, SecretAtRisk, Step,
};
use crate::copies::{CopyReport, DataKind};
use crate::cordon::Service;
use crate::durability::{NodeStopRiskKind, VoterGroupReport, VoterReport, VoterState};
use crate::exclusive::Exclusive;
use crate::messages::Way;
use crate::schedule::record::Tick;
use crate::schedules::ScheduleReport;
use orbweave_model::{Hash, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of other nodes that are queried at a time, and for each purpose.
const QUERIED_PEERS_MAX: usize = 32;
/// Time after its start for which a voter holds up the drain of another, until it has compared their copies.
const FIRST_COMPARISON_WAIT: Duration = Duration::from_secs(30);
/// The lead in age from which a mirror is sure to be followed by another.
const FOLLOWED_LEAD_MIN: Duration = Duration::from_secs(120);

fn live_voters(groups: &[VoterGroupReport]) -> impl Iterator<Item = &VoterReport> {
    let voters = groups.iter().flat_map(|group| &group.voters);
    voters.filter(|voter| matches!(voter.state, VoterState::Ready | VoterState::Copying(_)))
}

#[doc(hidden)]
impl Node {
    /// Returns this node's report on the drain of `drained`. The driver supplies the components on its disk and, on
    /// the drained node, the result of a census of secrets.
    pub fn drain_report(
        &self,
        drained: NodeId,
        stored_components: Vec<Hash>,
        secrets_at_risk: Vec<SecretAtRisk>,
    ) -> DrainReport {
        let is_drained_node = drained == self.ctx.me;
        let blocking = self.risks_of_stopping(drained).into_iter().filter(|risk| {
            !is_drained_node || risk.kind != NodeStopRiskKind::CopyBeingMoved || risk.obstacle.is_none()
        });
        // The list may be cut, and the drained node matters most.
        let others = self.membership.alive().filter(|node| *node != drained);
        let live_members = self.membership.is_alive(drained).then_some(drained).into_iter().chain(others);
        let mut report = DrainReport {
            cordon_generation: self.cordon(drained).map_or(0, |(cordon, _)| cordon.generation),
            live_members: Some(live_members.take(QUERIED_PEERS_MAX).collect()),
            workloads_needing_node: Some(
                blocking.map(|risk| risk.workload).take(REPORTED_NAMES_MAX).collect(),
            ),
            stored_components,
            unchecked_stores: self.unchecked_stores_shared_with(drained),
            ..DrainReport::default()
        };
        if is_drained_node {
            report.secrets_at_risk = secrets_at_risk;
            report.secrets_at_risk.sort_by_key(|risk| (risk.other_copies, !risk.waiting_helps));
            report.secrets_at_risk.truncate(REPORTED_NAMES_MAX);
            self.add_own_work(&mut report);
        } else if self.is_retiring(drained) {
            report.unfinished_jobs_needing_node = self.unfinished_jobs_needing(drained);
        }
        report
    }

    /// Returns the verdict on a drain, or the information that is still needed for it.
    pub fn assess_drain(&self, inquiry: &Inquiry) -> Step {
        let Inquiry { drained, nodes, replies, .. } = inquiry;
        let known = nodes.iter().find(|node| node.id == *drained);
        let unanswered = |ids: &mut dyn Iterator<Item = (NodeId, Option<&String>)>| {
            let ids: BTreeMap<_, _> = ids.filter(|(id, _)| !replies.contains_key(id)).collect();
            let target = |(id, zone)| self.queried_node(nodes, id, zone);
            (!ids.is_empty())
                .then(|| Step::Query(ids.into_iter().take(QUERIED_PEERS_MAX).map(target).collect()))
        };
        let is_gone = known.is_some_and(|node| matches!(node.presence, Presence::Down | Presence::Left));
        if let Some(step) = unanswered(&mut [(*drained, None)].into_iter().filter(|_| !is_gone)) {
            return step;
        }
        let own = replies.get(drained).filter(|_| !is_gone).cloned().unwrap_or(Reply::NotRunning);
        // Prefer the drained node's own count, because that of another node may miss it.
        let secrets_at_risk = match (&own, &inquiry.secrets_at_risk) {
            (Reply::Report(report), _) => report.secrets_at_risk.clone(),
            (_, Some(counted)) => counted.clone(),
            (_, None) => return Step::CountSecrets,
        };
        let mut facts = DrainFacts { secrets_at_risk, ..self.local_drain_facts(inquiry, own) };
        let verdict = facts.assess_drain();
        if !verdict.blockers.is_empty() && replies.keys().all(|node| node == drained) {
            return Step::Done(verdict);
        }
        // This also finds a voter that has died and is still listed as alive.
        let witnesses = self.drain_witnesses(&facts);
        let spares = || facts.schedulable_nodes.iter().take(QUERIED_PEERS_MAX).map(|(node, _)| *node);
        let groups = if is_gone { self.voter_group_reports() } else { Vec::new() };
        let voters = live_voters(&groups).map(|voter| (voter.node, voter.zone.as_ref()));
        if let Some(step) =
            unanswered(&mut witnesses.iter().copied().chain(spares()).map(|id| (id, None)).chain(voters))
        {
            return step;
        }
        let report_of = |node: NodeId| {
            if let Some(Reply::Report(report)) = replies.get(&node) { Some(report) } else { None }
        };
        let is_listed =
            |id: &NodeId| nodes.iter().any(|node| node.id == *id && node.presence == Presence::Alive);
        facts.has_members_known_only_to_peers = replies
            .keys()
            .filter_map(|node| report_of(*node)?.live_members.as_ref())
            .flatten()
            .any(|node| !is_listed(node));
        let sees_it_alive = |node: &&NodeId| {
            report_of(**node)
                .and_then(|report| report.live_members.as_ref())
                .is_some_and(|of| of.contains(drained))
        };
        if known.is_some_and(|node| node.presence == Presence::Down) {
            facts.seen_alive_by = replies.keys().find(sees_it_alive).map(|node| self.name(*node));
        }
        // If a node could not be queried, it may have any component.
        let components: Option<Vec<_>> =
            spares().map(|node| Some(report_of(node)?.stored_components.clone())).collect();
        facts.components_on_other_nodes = components
            .filter(|_| facts.schedulable_nodes.len() <= QUERIED_PEERS_MAX)
            .map(|lists| lists.concat());
        facts.other_node_replies = witnesses
            .iter()
            .filter_map(|node| Some((self.name(*node), replies.get(node)?.clone())))
            .collect();
        if let Some(unchecked) = self.unchecked_stores_shared_with(*drained) {
            let (cordon_generation, unchecked_stores) = (facts.cordon_generation, Some(unchecked));
            let own = DrainReport { cordon_generation, unchecked_stores, ..DrainReport::default() };
            facts.other_node_replies.push((self.name(self.ctx.me), Reply::Report(own.into())));
        }
        if let Reply::Report(own) = &mut facts.drained_node_reply {
            let reported = replies.keys().filter_map(|node| report_of(*node));
            let jobs: BTreeSet<_> =
                reported.flat_map(|report| &report.unfinished_jobs_needing_node).collect();
            own.unfinished_jobs_needing_node = jobs.into_iter().cloned().collect();
        }
        if is_gone {
            facts.unconfirmed_workloads =
                self.workloads_with_unconfirmed_drain(*drained, |voter, workload| {
                    replies
                        .get(&voter)
                        .is_some_and(|reply| reply.confirms_drain(facts.cordon_generation, workload))
                });
        }
        Step::Done(facts.assess_drain())
    }
}

impl Node {
    fn queried_node(&self, nodes: &[KnownNode], id: NodeId, zone: Option<&String>) -> QueriedNode {
        let known = nodes.iter().find(|node| node.id == id);
        let zone = known.map(|node| &node.zone).or(zone).filter(|zone| **zone != self.own_node_info.zone);
        QueriedNode {
            id,
            name: known.map_or_else(|| self.name(id), |node| node.name.clone()),
            remote_zone: zone.cloned(),
        }
    }

    fn local_drain_facts(&self, Inquiry { drained, nodes, .. }: &Inquiry, own: Reply) -> DrainFacts {
        let (id, stop_risks, mut voter_groups) =
            (*drained, self.risks_of_stopping(*drained), self.voter_group_reports());
        voter_groups.retain(|group| {
            group.voters.iter().any(|voter| voter.node == id)
                || stop_risks
                    .iter()
                    .any(|risk| risk.workload == group.workload && !risk.is_of_set_aside_data())
        });
        let known = nodes.iter().find(|node| node.id == id);
        let in_service =
            || nodes.iter().filter(|node| node.can_take_data && !self.authority.is_revoked(&node.id.into()));
        let is_unreachable = |node: &&KnownNode| {
            matches!(node.presence, Presence::Down | Presence::Unknown)
                && known.is_some_and(|known| known.zone == node.zone)
        };
        let reported_keys = if let Reply::Report(report) = &own { report.lone_keys.clone() } else { None };
        DrainFacts {
            drained_node: id,
            drained_node_name: self.name(id),
            cordon_generation: self.cordon(id).map_or(0, |(cordon, _)| cordon.generation),
            is_drained: self.service(id) == Service::Drained,
            is_drained_with_keep_data: self.is_drained_keeping_data(id),
            stop_risks,
            voter_groups,
            secrets_at_risk: Vec::new(),
            components_on_other_nodes: None,
            schedulable_nodes: in_service()
                .filter(|node| node.presence == Presence::Alive)
                .map(|node| (node.id, node.zone.clone()))
                .collect(),
            has_members_known_only_to_peers: false,
            may_be_running: known.is_some_and(|node| node.presence == Presence::Down)
                && !self.reaches_most_nodes(id),
            seen_alive_by: None,
            unreachable_members: in_service()
                .filter(is_unreachable)
                .map(|node| (node.id, node.name.clone()))
                .collect(),
            lone_keys: reported_keys.or_else(|| self.lone_keys().remove(&id)).unwrap_or_default(),
            drained_node_reply: own,
            other_node_replies: Vec::new(),
            unconfirmed_workloads: Vec::new(),
            stopped_schedules: self.schedules_needing(id),
            lone_mirrors: self.lone_mirrors_of(id),
        }
    }

    /// Returns the stores that this node and another hold, and whose copies are not known to agree. If one of two
    /// copies is damaged, nothing tells which.
    fn unchecked_stores_shared_with(&self, node: NodeId) -> Option<Vec<WorkloadName>> {
        let (me, damage) = (self.ctx.me, self.value_damage());
        let has_just_started = self.ctx.now.mono < self.ctx.started_at + FIRST_COMPARISON_WAIT;
        let is_rebuilding = self.ctx.disk.is_rebuilding(self.ctx.value_reads.durable_batch);
        let is_unchecked = |name: &&WorkloadName| {
            let is_shared =
                |of: &Exclusive| node != me && [me, node].iter().all(|n| of.lenders().contains(n));
            // The other voters learn of a loss only once this node's roster is on disk and has reached them.
            let has_lost_data = self
                .with_voter_group(name, |group| group.own_status.has_lost_state && !group.is_data_deleted);
            let is_incomplete = is_rebuilding || has_lost_data == Some(true);
            if let Some(voters) = self.exclusive(name) {
                return is_shared(voters) && (is_incomplete || self.leases.has_missed_writes(name));
            }
            self.store_voters(name).is_some_and(is_shared)
                && self.catalogue.workloads().get(*name).is_some_and(|desired| desired.has_data())
                && (is_incomplete
                    || (has_just_started && !self.voter_manager.has_compared_copies(name))
                    || damage.iter().any(|of| of.workload == **name && !of.disputed_keys.is_empty()))
        };
        let names = self.leases.voter_groups().map(|(name, _)| name);
        let names: Vec<_> = names.filter(is_unchecked).take(REPORTED_NAMES_MAX).cloned().collect();
        (!names.is_empty()).then_some(names)
    }

    /// Returns the jobs that can finish, but not without another node, which may not have received them yet.
    fn unfinished_jobs_needing(&self, node: NodeId) -> Vec<WorkloadName> {
        let unfinished =
            self.jobs.coordinated().filter(|(_, job)| !job.spec.cancelled && !job.has_final_results());
        let needing = unfinished.filter(|(_, job)| {
            let others = job.spec.stewards.iter().filter(|other| !self.is_lost_as_holder(**other));
            job.spec.stewards.contains(&node) && others.count() + 1 == job.spec.majority()
        });
        needing.map(|(name, _)| name.clone()).take(REPORTED_NAMES_MAX).collect()
    }

    /// Returns the schedules of this zone that have no majority of coordinators without a node.
    fn schedules_needing(&self, node: NodeId) -> Vec<WorkloadName> {
        let is_needed = |set: &[NodeId]| {
            set.contains(&node)
                && 2 * set.iter().filter(|other| **other != node && self.counts(**other)).count() <= set.len()
        };
        let all = self.schedules.coordinators_in(&self.own_node_info.zone);
        all.filter(|(_, present, _)| is_needed(present)).map(|(name, ..)| name.clone()).collect()
    }

    /// Returns the nodes that must confirm receipt of the drain record.
    fn drain_witnesses(&self, facts: &DrainFacts) -> Vec<NodeId> {
        let mut witnesses: BTreeSet<NodeId> =
            live_voters(&facts.voter_groups).map(|voter| voter.node).collect();
        let is_other = |other: &NodeId| *other != facts.drained_node && *other != self.ctx.me;
        if facts.drained_node == self.ctx.me {
            // Otherwise the record could exist on the drained node alone.
            witnesses
                .extend(self.membership.alive().find(|other| is_other(other) && !self.is_scheduled(*other)));
        }
        witnesses.into_iter().filter(is_other).take(QUERIED_PEERS_MAX).collect()
    }

    /// Returns whether another node can be relied on once this one has stopped. One that was drained before it may be
    /// gone already, although it is still listed as alive.
    fn stays_in_service(&self, node: NodeId) -> bool {
        node != self.ctx.me && self.counts(node) && !self.is_retiring(node)
    }

    /// Adds the replicas, messages, jobs, schedules, copies and keys of this node to its report on its own drain.
    fn add_own_work(&self, report: &mut DrainReport) {
        let me = self.ctx.me;
        report.replica_count = self.catalogue.workloads().keys().map(|name| self.held_of(name, me)).sum();
        for queue in self.message_queues() {
            report.queued_message_count += queue.messages as u64;
            report.stranded_message_count +=
                if queue.way == Way::Nowhere { queue.messages as u64 } else { 0 };
        }
        let is_retiring = self.is_retiring(me) && self.supports_rosters() && !self.is_on_scheduled_links();
        let mut copies: Vec<CopyReport> = self.copy_reports();
        copies.retain(|of| is_retiring && !matches!(of.kind, DataKind::Store | DataKind::ExclusiveData));
        let schedules = self.sort_out_schedules(&mut copies);
        report.coordinated_schedules = Some(schedules);
        let is_copied = |name: &WorkloadName| {
            copies.iter().any(|of| of.kind == DataKind::Job && of.name == name.as_str() && of.wanted > 0)
        };
        for (name, job) in self.jobs.coordinated().filter(|(_, job)| job.is_durable) {
            let is_finished = job.spec.cancelled || job.registers_by_batch.len() >= job.spec.lots() as usize;
            // Its results are about to become final, and are then copied.
            let remaining =
                job.spec.stewards.iter().filter(|node| **node == me || !self.is_lost_as_holder(**node));
            let is_finishing = is_retiring
                && !job.spec.cancelled
                && !job.has_final_results()
                && remaining.count() >= job.spec.majority();
            // After a handover, a coordinator that has missed a tick no longer admits its ticket.
            let is_unfinished_tick = is_finishing
                && Tick::open(job.ticket.bytes(), self.ctx.mesh, &*self.ctx.signature_verifier).is_some();
            let will_have_job =
                |node: &NodeId| !is_unfinished_tick || job.replication.coordinators_with_job.contains(node);
            let others =
                job.spec.stewards.iter().filter(|node| self.stays_in_service(**node) && will_have_job(node));
            let list = match is_finished && !is_finishing {
                true => &mut report.finished_jobs_needing_node,
                false => &mut report.unfinished_jobs_needing_node,
            };
            if others.count() < job.spec.majority() && !is_copied(name) && list.len() < REPORTED_NAMES_MAX {
                list.push(name.clone());
            }
        }
        let pending = copies.iter().filter(|of| !of.next_holders.is_empty()).map(|of| PendingCopy {
            subject: of.subject(),
            recipients: of.next_holders.iter().map(|node| self.name(*node)).collect(),
            is_overdue: of.is_overdue,
        });
        let (pending_mirrors, lone_mirrors) =
            if self.is_retiring(me) { self.mirrors_to_hand_over() } else { Default::default() };
        report.pending_copies = Some(pending.chain(pending_mirrors).take(REPORTED_NAMES_MAX).collect());
        let lone = copies.iter().filter(|of| of.wanted == 0).map(CopyReport::subject);
        report.lone_copies = Some(lone.chain(lone_mirrors).take(REPORTED_NAMES_MAX).collect());
        report.is_counting_copies =
            Some(is_retiring && !(self.has_caught_up() && self.spares.has_planned_retirement()));
        report.lone_keys = Some(self.lone_keys().remove(&me).unwrap_or_default());
    }

    /// Returns the mirrors of this node that other nodes have yet to copy, and those that no node can take although
    /// they may be the last copy of their data.
    fn mirrors_to_hand_over(&self) -> (Vec<PendingCopy>, Vec<String>) {
        let (mirrors, wanted) = (self.mirror_reports(), self.wanted_mirror_holders());
        let (mut pending, mut lone) = (Vec::new(), Vec::new());
        for own in mirrors.iter().filter(|of| of.node == self.ctx.me && of.as_of.is_some()) {
            let has_home = self.has_home(own);
            // A mirror that is only a little behind cannot tell that another is newer, and does not follow it.
            let is_settled = |of: &MirrorReport| match of.as_of.filter(|_| of.has_same_data(own)) {
                None => false,
                Some(_) if of.is_in_sync => has_home || of.as_of >= own.as_of,
                Some(as_of) => Some(as_of + FOLLOWED_LEAD_MIN) >= own.as_of,
            };
            let voters = self.store_voters(&own.workload).map_or(&[][..], Exclusive::lenders);
            let is_awaited = |node: &&NodeId| {
                !voters.contains(node)
                    && self.can_take_copies(**node)
                    && !mirrors.iter().any(|of| of.node == **node && is_settled(of))
            };
            let holders = wanted.get(&own.workload).filter(|_| own.is_of_current_data).into_iter().flatten();
            let recipients: Vec<String> = holders.filter(is_awaited).map(|node| self.name(*node)).collect();
            if !recipients.is_empty() {
                pending.push(PendingCopy { subject: own.subject(), recipients, is_overdue: false });
            } else if self.may_be_last_copy(own, &mirrors) {
                lone.push(own.subject());
            }
        }
        (pending, lone)
    }

    /// Returns whether a voter in reach has the data of a mirror. A dead voter of another zone may seem to be alive,
    /// so this node's own mirror must have heard from it.
    fn has_home(&self, mirror: &MirrorReport) -> bool {
        mirror.is_of_current_data
            && (mirror.is_in_sync || mirror.node != self.ctx.me)
            && self.voter_group_report(&mirror.workload).is_some_and(|group| group.available_copies > 0)
    }

    /// Returns whether neither its home nor a node in service in this zone is known to have all of a mirror's data.
    fn may_be_last_copy(&self, mirror: &MirrorReport, all: &[MirrorReport]) -> bool {
        let is_substitute = |of: &MirrorReport| {
            of.node != mirror.node
                && of.has_same_data(mirror)
                && of.as_of >= mirror.as_of
                && of.zone == self.zone()
                && self.counts(of.node)
                && !self.is_retiring(of.node)
        };
        mirror.as_of.is_some() && !self.has_home(mirror) && !all.iter().any(is_substitute)
    }

    /// Returns the mirrors that a node has published, and that may be the last copy of their data.
    fn lone_mirrors_of(&self, node: NodeId) -> Vec<String> {
        let all = self.mirror_reports();
        let lone = all.iter().filter(|of| of.node == node && self.may_be_last_copy(of, &all));
        lone.map(MirrorReport::subject).collect()
    }

    /// Returns the schedules that this node continues to coordinate, those that would stop without it first. Of the
    /// schedules in `copies`, keeps those that it is handing over.
    fn sort_out_schedules(&self, copies: &mut Vec<CopyReport>) -> Vec<(WorkloadName, bool)> {
        let (me, mut staying) = (self.ctx.me, Vec::new());
        let mut planned: Vec<CopyReport> =
            copies.extract_if(.., |of| of.kind == DataKind::Schedule).collect();
        let has_majority = |set: &Vec<NodeId>| {
            2 * set.iter().filter(|other| self.stays_in_service(**other)).count() > set.len()
        };
        for ScheduleReport { name, schedule, is_confirmed, .. } in self.schedule_reports() {
            let Some(term) =
                schedule.as_ref().filter(|of| of.plan.is_some() && !of.term.is_template()).map(|of| &of.term)
            else {
                continue;
            };
            // Earlier coordinators are needed until the new ones have taken over.
            let earlier = term.predecessors.iter().filter(|_| !is_confirmed);
            let sets: Vec<_> = earlier.chain([&term.coordinators]).filter(|set| set.contains(&me)).collect();
            let mut plan = planned.extract_if(.., |of| of.name == name.as_str()).next();
            if let Some(plan) = plan.as_mut().filter(|_| !term.coordinators.contains(&me)) {
                plan.next_holders.clone_from(&term.coordinators);
            }
            match plan.filter(|plan| !plan.next_holders.is_empty()) {
                _ if sets.is_empty() => {}
                Some(plan) => copies.push(plan),
                None => staying.push((name, sets.into_iter().all(has_majority))),
            }
        }
        staying.sort_by_key(|(_, continues)| *continues);
        staying.truncate(REPORTED_NAMES_MAX);
        staying
    }
}

impl DrainReport {
    /// Adds copies that the driver keeps, and that no other node can take, to the drained node's own report.
    #[doc(hidden)]
    pub fn add_lone_copies(&mut self, subjects: impl Iterator<Item = String>) {
        if let Some(lone) = &mut self.lone_copies {
            lone.extend(subjects.take(REPORTED_NAMES_MAX.saturating_sub(lone.len())));
        }
    }
}
