//! Stores that replicas share, and what they see of the rest of the node.

use crate::catalogue::Desired;
use crate::context::Context;
use crate::durability::extension::Standing;
use crate::durability::{FetchOutcome, StoreEvent};
use crate::exclusive::{Change, Exclusive};
use crate::io::{CommandId, Output};
use crate::letter::Letter;
use crate::links::Links;
use crate::node::Node;
use crate::node::voters::{Members, Sources, output, short_output, sources};
use crate::register::{STORE_BYTES, StoreRequest};
use crate::registers::view::{Others, Since, Terms, View, Voters};
use crate::registers::{Registers, StoreOutput};
use crate::replica::plan::Copied;
use crate::voters::repaired_now;
use crate::{migration, object};
use orbweave_model::{NodeId, Resources, WorkloadName};
use std::time::Duration;

impl Node {
    /// Has shared stores do something, with a view of the rest of the node.
    pub(crate) fn with_registers<T>(
        &mut self,
        act: impl FnOnce(&mut Registers, &mut Context, &View<'_>) -> T,
    ) -> T {
        let rest = Rest { all: sources!(self), links: &self.links, voters: &self.voters };
        let result = act(&mut self.registers, &mut self.ctx, &View { others: &rest });
        for (name, copied) in self.registers.take_copied() {
            match copied {
                Copied::Prepared => self.leases.on_stores_copied(&mut self.ctx, &name, None),
                Copied::For(change) => self.leases.on_stores_copied(&mut self.ctx, &name, Some(change)),
                Copied::CaughtUp => self.voters.on_caught_up(&mut self.ctx, &name),
            }
            self.voters.touch(&name);
        }
        for (user, name) in self.registers.take_outdated() {
            self.update_user(user, &name);
        }
        result
    }

    /// Starts an operation. The end of an upload comes with the nodes that have its bytes.
    pub(super) fn operate(&mut self, id: CommandId, request: StoreRequest, holders: Option<Vec<NodeId>>) {
        let has_voters = self.leases.voters(&request.workload).is_some();
        if has_voters && self.remote_voters.note_use(self.ctx.now.mono, &request.workload) {
            self.link_remote_voters();
        }
        self.with_registers(|registers, ctx, view| registers.operate(ctx, view, id, (request, holders)));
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
        match self.registers.poll_letter() {
            Some((to, messages)) => Some(short_output(to, Letter::Registers(messages).encode())),
            None => self.registers.poll_copy().map(|(to, message)| output(to, &message)),
        }
    }

    /// What jobs and stores take of this node's capacity.
    pub(super) fn taken_beside_slots(&self) -> Resources {
        let jobs = self.worker.in_use();
        // In whole MiB, so that the reported load does not change with every write.
        let stores = self.registers.memory() >> 20 << 20;
        Resources { memory_bytes: jobs.memory_bytes.saturating_add(stores), ..jobs }
    }

    /// Who keeps the stores that the replicas of a workload share.
    pub fn store_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.voters(workload).filter(|_| self.leases.exclusive(workload).is_none())
    }

    /// The nodes that are to keep them: the first voters, or the current ones after a repair.
    pub fn choose_store_voters(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let repaired = self.with_group(workload, |group| (!group.is_dropped).then(|| repaired_now(group)));
        repaired.flatten().unwrap_or_else(|| self.first_voters(workload, false))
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
        loop {
            match self.registers.poll_event()? {
                StoreEvent::Completed { id, result } => {
                    return Some(StoreOutput::Answered { id, result: result.map_err(|e| e.to_string()) });
                }
                // A driver that uses this method copies the bytes of objects by itself.
                StoreEvent::FetchObject(fetch) => self.with_registers(|registers, ctx, _| {
                    registers.note_object_fetched(ctx, fetch.id, &FetchOutcome::Stored);
                }),
            }
        }
    }
}

struct Rest<'a> {
    all: Sources<'a>,
    links: &'a Links,
    voters: &'a crate::voters::Voters,
}

impl Others for Rest<'_> {
    fn voters(&self, workload: &WorkloadName) -> Option<Voters> {
        let voters = self.all.leases.voters(workload)?;
        Some(Voters { change: voters.change(), nodes: voters.lenders().to_vec() })
    }

    fn votes_by(&self, workload: &WorkloadName) -> Option<Change> {
        self.all.leases.votes_on_stores((self.all.me, self.all.now), workload)
    }

    fn may_use(&self, node: NodeId) -> bool {
        // Any member may claim that it runs the workload, so to check its claim would guard nothing.
        node == self.all.me || self.all.nodes.contains_key(&node) || self.links.is_remote(node)
    }

    fn as_source(&self, workload: &WorkloadName, to: NodeId, base: Change) -> Option<(Standing, bool)> {
        Members::new(self.all, workload).group()?.as_source(to, base, self.voters.discarded(workload))
    }

    fn may_copy(&self, workload: &WorkloadName, node: NodeId) -> bool {
        let members = Members::new(self.all, workload);
        members.group().is_some_and(|group| group.gives_all_to(node, self.voters.discarded(workload)))
    }

    fn terms(&self, workload: &WorkloadName, store: &str) -> Option<Terms> {
        let name = store.split('@').next()?;
        let uses = &self.all.catalogue.workloads().get(workload)?.uses;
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
        // The voters may have changed since the last review.
        let is_other = |voters: &Exclusive| !voters.lenders().contains(&self.all.me);
        self.voters.is_replaced(workload) && self.all.leases.voters(workload).is_some_and(is_other)
    }

    fn since(&self, workload: &WorkloadName) -> Since {
        match self.all.catalogue.workloads().get(workload) {
            Some(desired) if desired.drops_stores => Since::Deleted,
            Some(Desired { stores: Some(stores), .. }) => Since::Time(stores.since),
            _ => Since::Unknown,
        }
    }
}
