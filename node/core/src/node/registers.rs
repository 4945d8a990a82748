//! Stores that replicas share, and what they see of the rest of the node.

use crate::catalogue::{Catalogue, Desired};
use crate::context::Context;
use crate::cordon::Service;
use crate::exclusive::{Change, Exclusive};
use crate::io::Output;
use crate::leases::{Leases, StoreCopy};
use crate::letter::Letter;
use crate::message::Message;
use crate::node::Node;
use crate::node::leases::votes_of;
use crate::node_info::NodeInfo;
use crate::register::STORE_BYTES;
use crate::registers::view::{Others, Since, Terms, View, Voters};
use crate::registers::{Registers, StoreOutput, choosing};
use crate::report::MemberReport;
use crate::{migration, object};
use orbweave_model::uses::PROVIDES;
use orbweave_model::{Labels, Mono, NodeId, WorkloadName, limit};
use orbweave_state::membership::MemberState;
use orbweave_state::store::Store;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Node {
    /// Has shared stores do something, with a view of the rest of the node.
    pub(crate) fn with_registers<T>(
        &mut self,
        act: impl FnOnce(&mut Registers, &mut Context, &View<'_>) -> T,
    ) -> T {
        let (me, now) = (self.ctx.me, self.ctx.now.mono);
        let rest = Rest {
            me,
            now,
            records: self.records.store(),
            nodes: &self.nodes,
            leases: &self.leases,
            catalogue: &self.catalogue,
        };
        let result = act(&mut self.registers, &mut self.ctx, &View { others: &rest });
        for (name, change) in self.registers.take_copied() {
            self.leases.on_stores_copied(&mut self.ctx, &name, change);
        }
        result
    }

    /// Copies what this node lacks of them before it votes.
    pub(crate) fn tick_registers(&mut self) {
        let copies: Vec<StoreCopy> = self.with_leases(|leases, ctx, view| leases.store_copies(ctx, view));
        self.with_registers(|registers, ctx, _| registers.want_copies(ctx, copies));
    }

    /// An input that concerned shared stores alone: all other parts stay as they are.
    pub(crate) fn settle_registers(&mut self) {
        if self.ctx.has_writes() {
            self.flush();
        }
        if let Some(due) = self.registers.due() {
            self.idle_until = self.idle_until.min(due);
        }
    }

    pub(crate) fn poll_register_letter(&mut self) -> Option<Output> {
        let (to, messages) = self.registers.poll_letter()?;
        let bytes = Letter::Registers(messages).encode();
        let datagram = Message::Registers(&bytes).encode();
        if datagram.len() <= limit::DATAGRAM_BYTES_MAX {
            // A stream of its own costs ten times as much.
            return Some(Output::Datagram { to, bytes: datagram });
        }
        Some(Output::Letter { to, bytes })
    }

    /// Who keeps the stores that the replicas of a workload share.
    pub fn store_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.voters(workload).filter(|_| self.leases.exclusive(workload).is_none())
    }

    /// The nodes that are to keep them: alive, in service and of this zone.
    pub fn choose_store_voters(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let members = self.members();
        let keeps = |member: &&MemberReport| {
            member.state == MemberState::Alive
                && self.service(member.node) == Service::Open
                && !member.info.is_scheduled()
                && member.info.labels.get(PROVIDES).is_some()
        };
        let able: BTreeMap<NodeId, &Labels> =
            members.iter().filter(keeps).map(|member| (member.node, &member.info.labels)).collect();
        let kept = self.store_voters(workload).map(Exclusive::lenders).unwrap_or_default();
        choosing::choose(workload, &able, kept)
    }

    /// Whether this node votes on them now. One that lost its memory does not before it copied them.
    pub fn votes_on_stores(&self, workload: &WorkloadName) -> bool {
        self.leases.votes_on_stores((self.ctx.me, self.ctx.now.mono), workload).is_some()
    }

    /// How many keys, and bytes, this node keeps of them, if it does.
    pub fn store_size(&self, workload: &WorkloadName) -> Option<(usize, u64)> {
        self.registers.size(workload)
    }

    /// What to do next about shared stores. Drain it after [`Node::poll_output`].
    pub fn poll_store_output(&mut self) -> Option<StoreOutput> {
        self.registers.poll_output()
    }
}

struct Rest<'a> {
    me: NodeId,
    now: Mono,
    records: &'a Store,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    leases: &'a Leases,
    catalogue: &'a Catalogue,
}

impl Others for Rest<'_> {
    fn voters(&self, workload: &WorkloadName) -> Option<Voters> {
        let voters = self.leases.voters(workload)?;
        Some(Voters { change: voters.change(), nodes: voters.lenders().to_vec() })
    }

    fn votes_by(&self, workload: &WorkloadName) -> Option<Change> {
        self.leases.votes_on_stores((self.me, self.now), workload)
    }

    fn may_use(&self, node: NodeId) -> bool {
        // Whoever is a member may say that it runs the workload: to ask for its claim would guard nothing.
        node == self.me || self.nodes.contains_key(&node)
    }

    fn may_copy(&self, workload: &WorkloadName, node: NodeId) -> bool {
        self.leases.gives_stores((self.me, self.now), workload, node)
    }

    fn terms(&self, workload: &WorkloadName, store: &str) -> Option<Terms> {
        let name = store.split('@').next()?;
        let uses = &self.catalogue.workloads().get(workload)?.uses;
        if let Some(container) = object::container_of(name) {
            let bytes_max = uses.mesh_container_bytes(container)?;
            return Some(Terms { bytes_max, lifetime: None });
        }
        if name == migration::LEDGERS {
            return Some(Terms { bytes_max: STORE_BYTES, lifetime: None });
        }
        // Requests that began before a swap still use the store that they opened.
        let store = uses.mesh_store(name).or(uses.replaced.stores.get(name)).or(uses.stores.get(name))?;
        let lifetime = store.lifetime_ms.map(Duration::from_millis);
        Some(Terms { bytes_max: store.bytes_max.unwrap_or(STORE_BYTES), lifetime })
    }

    fn is_replaced(&self, workload: &WorkloadName) -> bool {
        let is_other = |voters: &Exclusive| !voters.lenders().contains(&self.me);
        self.leases.voters(workload).is_some_and(is_other)
            && self.leases.is_lent_as_said(workload, &votes_of(self.records, workload))
    }

    fn since(&self, workload: &WorkloadName) -> Since {
        match self.catalogue.workloads().get(workload) {
            Some(desired) if desired.drops_stores => Since::Deleted,
            Some(Desired { stores: Some(stores), .. }) => Since::Time(stores.since),
            _ => Since::Unknown,
        }
    }
}
