//! Leases, and what they see of the rest of the node.

use crate::catalogue::Catalogue;
use crate::context::{AfterCommit, Context};
use crate::cordon::Service;
use crate::exclusive::Exclusive;
use crate::leases::view::{Others, View};
use crate::leases::{Duty, Leases, NOT_LENT, OUT_OF_REACH, VoterChangeError};
use crate::node::Node;
use crate::node::voters::seen;
use crate::node_info::NodeInfo;
use crate::voting::{Vote, Votes};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{InstanceId, Mono, NodeId, WorkloadName};
use orbweave_state::membership::{MemberState, Membership};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Node {
    /// Has leases do something, with a view of the rest of the node. Votes are published, and slots that
    /// may run are looked at.
    pub(crate) fn with_leases<T>(
        &mut self,
        act: impl FnOnce(&mut Leases, &mut Context, &View<'_>) -> T,
    ) -> T {
        let rest = Rest {
            me: self.ctx.me,
            membership: &self.membership,
            store: self.records.store(),
            nodes: &self.nodes,
            catalogue: &self.catalogue,
        };
        let view = View {
            generation: self.info.generation,
            is_leaving: self.leaving,
            watched_since: self.partition.watched_since(),
            others: &rest,
        };
        let result = act(&mut self.leases, &mut self.ctx, &view);
        self.queue.enqueue_each(self.leases.take_gained());
        self.publish_drafts();
        result
    }

    /// Whether a slot that this node holds may run now.
    pub(crate) fn may_run(&mut self, key: &(WorkloadName, u32)) -> bool {
        self.with_leases(|leases, ctx, view| leases.may_run(ctx, view, key))
    }

    /// Asks for what is to be lent anew, and ends what is lent no more.
    pub(crate) fn advance_leases(&mut self) {
        for key in self.leases.until().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some((is_over, is_due)) = self.leases.state(&self.ctx, &key) else { continue };
            if is_over {
                self.with_agent(|agent, ctx, _| agent.on_lease_over(ctx, &key, NOT_LENT));
                if self.with_leases(|leases, ctx, view| leases.is_out_of_reach(ctx, view, &key)) {
                    self.with_agent(|agent, ctx, _| {
                        agent.leave_to_others(ctx, &key, OUT_OF_REACH.to_owned())
                    });
                }
            }
            if self.exclusive(&key.0).is_none() || !self.agent.holds(&key) {
                self.leases.give_up(&key);
            } else if is_due {
                self.with_leases(|leases, ctx, view| leases.request(ctx, view, &key));
            }
        }
    }

    /// What voters say of a workload, or its specification, has changed.
    pub(crate) fn note_voters(&mut self, name: &WorkloadName) {
        let said = self.catalogue.workloads().get(name).and_then(|desired| {
            let lends =
                desired.spec.exclusive.clone().map(|voters| (voters, Duty::Lend(desired.spec.replicas)));
            lends.or_else(|| {
                let stores = desired.stores.as_ref()?;
                Some((stores.voters.clone(), Duty::Keep(stores.since)))
            })
        });
        let said = said.map(|(first, duty)| {
            let seen = seen(self.records.store(), name, matches!(duty, Duty::Keep(_)));
            (self.voters.resolve(&self.ctx, name, &seen, first), duty)
        });
        if said.as_ref().map(|(voters, _)| voters) != self.leases.voters(name) {
            self.voters.touch(name);
            // Where its replicas can run, and which zones need its component, depends on the voters.
            self.queue.enqueue(name.clone());
        }
        self.with_leases(|leases, ctx, view| leases.note_voters(ctx, view, name, said));
    }

    /// Others tell what this node voted in a life that its disk forgot. It may have voted otherwise
    /// since, so that is not taken in, also not for the next life.
    pub(crate) fn contradict_votes(&mut self, name: &str) {
        let Ok(name) = name.parse::<WorkloadName>() else { return };
        if self.agent.may_contradict(&self.ctx, &name) {
            self.with_leases(|leases, ctx, _| leases.publish_votes(ctx, &name, Vec::<AfterCommit>::new()));
        }
    }

    /// What this node lent in a life before, as its disk says.
    pub(crate) fn restore_votes(&mut self) {
        self.restore_rosters();
        if plant::on(Plant::VoterForgets) {
            return;
        }
        let own =
            self.records.store().of_kind(RecordKind::VOTE).filter(|r| r.id().author == self.ctx.me.into());
        let read =
            |r: &Record| Some((r.id().key.parse::<WorkloadName>().ok()?, Votes::decode(r.body()).ok()?));
        for (name, votes) in own.filter_map(read).collect::<Vec<_>>() {
            self.leases.restore_votes(&self.ctx, &name, &votes);
        }
    }

    /// A life of this node was told of that its store does not know.
    pub(crate) fn lose_memory(&mut self) {
        self.leases.lose_memory(&mut self.ctx);
        self.jobs.recall();
        for peer in self.links.linked().collect::<Vec<_>>() {
            self.with_jobs(|jobs, ctx, view| jobs.ask_for_forgotten(ctx, view, peer));
        }
    }

    /// Who lends a workload's slots: as its specification says, or by the seals of those.
    pub fn exclusive(&self, name: &WorkloadName) -> Option<&Exclusive> {
        self.leases.exclusive(name)
    }

    /// Instances of exclusive work here, and until when each may run, whatever this node is at then.
    pub fn lent_until(&self) -> BTreeMap<InstanceId, Mono> {
        let of_slot = |(key, until): (&(WorkloadName, u32), Mono)| {
            let slot = self.agent.slots().get(key)?;
            Some(slot.instance_ids().map(move |instance| (instance, until)))
        };
        self.leases.until().filter_map(of_slot).flatten().collect()
    }

    /// Whether most of the voters that are to lend a workload's slots say that they do: only then
    /// may others follow them.
    pub fn is_lent_as_said(&self, name: &WorkloadName) -> bool {
        self.leases.is_lent_as_said(name, &self.votes_on(name))
    }

    /// Whether a new specification may name these voters, and why not.
    pub fn may_be_lent_by(&self, name: &WorkloadName, after: &Exclusive) -> Result<(), String> {
        self.check_voter_change(name, after).map_err(|e| e.to_string())
    }

    pub(super) fn check_voter_change(
        &self,
        name: &WorkloadName,
        after: &Exclusive,
    ) -> Result<(), VoterChangeError> {
        let is_here =
            |voter: &NodeId| *voter == self.ctx.me || self.membership.state(*voter) == MemberState::Alive;
        self.leases.may_be_lent_by(name, after, &self.votes_on(name), is_here)
    }

    /// Who voted how on a slot, as their records say.
    pub fn votes(&self, name: &WorkloadName, slot: u32) -> Vec<(NodeId, Vote)> {
        let votes = self.votes_on(name).into_iter();
        votes.filter_map(|(voter, votes)| Some((voter, votes.on(slot)?))).collect()
    }

    fn votes_on(&self, name: &WorkloadName) -> Vec<(NodeId, Votes)> {
        votes_of(self.records.store(), &self.catalogue, name)
    }
}

fn votes_of(store: &Store, catalogue: &Catalogue, name: &WorkloadName) -> Vec<(NodeId, Votes)> {
    let is_stores = catalogue.workloads().get(name).is_some_and(|desired| desired.spec.exclusive.is_none());
    seen(store, name, is_stores).votes
}

struct Rest<'a> {
    me: NodeId,
    membership: &'a Membership,
    store: &'a Store,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    catalogue: &'a Catalogue,
}

impl Others for Rest<'_> {
    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node) && !self.membership.is_unreachable(node)
    }

    fn in_self_doubt(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn votes_of(&self, name: &WorkloadName) -> Vec<(NodeId, Votes)> {
        votes_of(self.store, self.catalogue, name)
    }

    fn might_run(&self, name: &WorkloadName) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let might = |(node, info): (&NodeId, &Arc<NodeInfo>)| {
            *node != self.me
                && desired.spec.requires.matches(&info.labels)
                && self.catalogue.service(*node) == Service::Open
                && self.membership.is_alive(*node)
        };
        self.nodes.iter().any(might)
    }
}
