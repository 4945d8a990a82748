//! The API for replicated data that drivers and the simulator use.

use super::members::{Members, sources};
use crate::durability::roster::Usage;
use crate::durability::{COPIES, FetchOutcome, GroupReport, Risk, StoreEvent, StoreUsage, UploadQuorum};
use crate::exclusive::Exclusive;
use crate::io::CommandId;
use crate::node::Node;
use crate::object;
use crate::register::{STORE_BYTES, StoreRequest};
use crate::voters::view::{Group, Nodes};
use crate::{migration, voters};
use orbweave_model::{NodeId, Now, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

#[doc(hidden)]
impl Node {
    /// Returns the next store event for the driver. Drain it after [`Node::poll_output`].
    pub fn poll_store_event(&mut self) -> Option<StoreEvent> {
        self.registers.poll_event()
    }

    /// Reports the result of a [`StoreEvent::FetchObject`]. Drain the outputs afterwards.
    pub fn object_fetched(&mut self, now: Now, id: u64, outcome: FetchOutcome) {
        self.advance_clock(now);
        self.with_registers(|registers, ctx, _| registers.on_object_fetched(ctx, id, &outcome));
        self.run_pending_work(false);
    }

    /// Returns the nodes to which an upload must currently be sent.
    pub fn upload_quorum(&self, workload: &WorkloadName) -> Option<UploadQuorum> {
        let voters = self.store_voters(workload)?.lenders().to_vec();
        let mut learners: Vec<NodeId> = self.with_group(workload, |group| group.invited().collect())?;
        learners
            .retain(|node| !voters.contains(node) && (*node == self.ctx.me || self.links.is_linked(*node)));
        learners.sort_unstable();
        learners.dedup();
        Some(UploadQuorum { voters, learners })
    }

    /// Like [`Input::Store`](crate::Input::Store), for the `Finish` of an upload that is durable on
    /// `holders`. It fails as not applied if they are not a majority of the voters that would commit it. In
    /// that case get a new [`Node::upload_quorum`], send the bytes to the voters that lack them, and retry.
    pub fn finish_upload(&mut self, now: Now, id: CommandId, request: StoreRequest, holders: Vec<NodeId>) {
        self.advance_clock(now);
        self.start_store_operation(id, request, Some(holders));
        self.run_pending_work(false);
    }

    /// Returns whether this node accepts and retains a workload's objects: as a voter, as a future voter, or
    /// as a previous voter whose successors are still copying.
    pub fn holds_objects(&self, workload: &WorkloadName) -> bool {
        let is_voter = |voters: &Exclusive| voters.lenders().contains(&self.ctx.me);
        self.store_voters(workload).is_some_and(|voters| is_voter(voters) || self.voters.holds_data(workload))
    }

    /// Returns whether a node is drained with its data kept in place.
    pub fn keeps_data(&self, node: NodeId) -> bool {
        self.catalogue.keeps_data(node)
    }

    /// Sets how long a voter may be dead before this node proposes its replacement.
    pub fn set_replace_after(&mut self, delay: Duration) {
        self.voters.set_replace_after(delay);
    }

    /// Returns the current voters of a workload's stores or exclusive work. A deploy records them in the
    /// specification.
    pub fn current_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.voters(workload)
    }

    /// Chooses the initial voters for new stores. `across_zones` is the setting from the manifest.
    pub fn first_voters(&self, workload: &WorkloadName, across_zones: bool) -> Vec<NodeId> {
        let members = Members::new(sources!(self), workload);
        let mut candidates = members.candidates();
        if candidates.len() < COPIES {
            // Nodes of older releases vote only within their zone.
            let mut local = candidates.clone();
            local.retain(|node| *node == self.ctx.me || self.nodes.contains_key(node));
            local.extend(members.legacy_candidates());
            if local.len() >= COPIES || candidates.is_empty() {
                candidates = local;
            }
        }
        voters::first_voters(workload, &members, (&self.info.zone, across_zones), &candidates)
    }

    /// Returns a report for every workload that has voters, except those whose data was deleted.
    pub fn voter_groups(&self) -> Vec<GroupReport> {
        self.leases.groups().filter_map(|(name, _)| self.voter_group(name)).collect()
    }

    /// Returns the report on one workload's voters, or `None` if it has none or its data was deleted.
    pub fn voter_group(&self, workload: &WorkloadName) -> Option<GroupReport> {
        let spec = &self.catalogue.workloads().get(workload)?.spec;
        let report = |group: &Group<'_>| {
            let owner = (spec.namespace(), spec.deleted);
            (!group.is_dropped)
                .then(|| self.voters.report(self.ctx.now.mono, group, owner, self.store_usage(group)))
        };
        self.with_group(workload, report)?
    }

    /// Returns the risks to stores and exclusive work if `node` were stopped now.
    pub fn risks_of_stopping(&self, node: NodeId) -> Vec<Risk> {
        let risk = |group: &Group<'_>| {
            self.voters.risk(self.ctx.now.mono, group, node).filter(|_| !group.is_dropped)
        };
        self.leases.groups().filter_map(|(name, _)| self.with_group(name, risk)?).collect()
    }
}

impl Node {
    pub(in crate::node) fn with_group<T>(
        &self,
        name: &WorkloadName,
        read: impl FnOnce(&Group<'_>) -> T,
    ) -> Option<T> {
        Members::new(sources!(self), name).group().as_ref().map(read)
    }

    /// Returns the usage of the stores that the manifest names, and of any others that hold data.
    fn store_usage(&self, group: &Group<'_>) -> Vec<StoreUsage> {
        let Some((since, desired)) = group.stores_created_at.zip(self.catalogue.workloads().get(group.name))
        else {
            return Vec::new();
        };
        let (uses, mut all) = (&desired.uses, BTreeMap::new());
        let mut add = |name: &str, is_container: bool, (keys, bytes): (u64, u64)| {
            let bytes_max = match is_container {
                true => uses.mesh_container_bytes(name),
                false => uses.mesh_store(name).map(|store| store.bytes_max.unwrap_or(STORE_BYTES)),
            };
            if bytes_max.is_some() || keys > 0 {
                let usage = StoreUsage { name: name.to_owned(), is_container, keys, bytes, bytes_max };
                all.insert((is_container, name.to_owned()), usage);
            }
        };
        uses.stores.keys().for_each(|name| add(name, false, (0, 0)));
        uses.containers.keys().for_each(|name| add(name, true, (0, 0)));
        let is_voter = self.votes_on_stores(group.name);
        let held = if is_voter { self.registers.usage(group.name, since) } else { group.published_usage() };
        for Usage { store, keys, bytes } in held.iter().filter(|usage| usage.store != migration::LEDGERS) {
            let container = object::container_of(store);
            add(container.unwrap_or(store), container.is_some(), (*keys, *bytes));
        }
        all.into_values().collect()
    }
}
