//! Connects the replicated key-value stores (shared stores) to the rest of the node.

use crate::catalogue::DesiredWorkload;
use crate::context::Context;
use crate::exclusive::{Change, Exclusive};
use crate::io::CommandId;
use crate::links::Links;
use crate::node::Node;
use crate::node::voters::{VoterSelectionInputs, WorkloadVoterView, sources};
use crate::peer_message::PeerMessage;
use crate::protocol::store_copy::CopySourceVoterState;
use crate::register::{STORE_BYTES, STORE_BYTES_MAX, StoreRequest};
use crate::registers::Registers;
use crate::registers::view::{RegistersView, StoreCreation, StoreLimits, StoreLookup, VoterSet};
use crate::replica::plan::StoreCopyOutcome;
use crate::voters::voters_after_immediate_repair;
use crate::{migration, object};
use orbweave_model::uses::DatabaseKind;
use orbweave_model::{NodeId, Resources, Wall, WorkloadName};
use std::time::Duration;

/// The limit of a database's store: the largest database, and an import that replaces it.
const DATABASE_STORE_BYTES_MAX: u64 = 2 * STORE_BYTES_MAX;

impl Node {
    /// Calls `act` on the shared stores, with a view of the rest of the node, then propagates the results.
    pub(crate) fn with_registers<T>(
        &mut self,
        act: impl FnOnce(&mut Registers, &mut Context, &RegistersView<'_>) -> T,
    ) -> T {
        let refs = NodeStateForSharedStores {
            voter_selection_inputs: sources!(self),
            links: &self.links,
            voter_manager: &self.voter_manager,
        };
        let result = act(&mut self.registers, &mut self.ctx, &RegistersView { store_lookup: &refs });
        for (name, copied) in self.registers.take_copy_results() {
            match copied {
                StoreCopyOutcome::NearlyComplete => self.leases.on_stores_copied(&mut self.ctx, &name, None),
                StoreCopyOutcome::ReadyToVote(change) => {
                    self.leases.on_stores_copied(&mut self.ctx, &name, Some(change))
                }
                StoreCopyOutcome::CaughtUp => self.voter_manager.on_caught_up(&mut self.ctx, &name),
            }
            self.voter_manager.mark_for_review(&name);
        }
        for (user, name) in self.registers.take_peers_with_outdated_voter_set() {
            self.send_roster_to_client(user, &name);
        }
        result
    }

    /// Starts an operation on a shared store. If the operation completes an object upload, `holders` lists
    /// the nodes that have the object's bytes.
    pub(super) fn start_store_operation(
        &mut self,
        id: CommandId,
        request: StoreRequest,
        holders: Option<Vec<NodeId>>,
    ) {
        let Some(request) = self.route_store_request(id, request) else { return };
        let has_voters = self.leases.effective_voters_of(&request.workload).is_some();
        if has_voters && self.remote_voters.record_store_use(self.ctx.now.mono, &request.workload) {
            self.maintain_links_to_remote_voters();
        }
        self.with_registers(|registers, ctx, view| {
            registers.start_operation(ctx, view, id, (request, holders))
        });
    }

    /// Flushes writes and updates the timer after an input that affected only shared stores. Other subsystems
    /// do not run.
    pub(crate) fn flush_shared_store_writes(&mut self) {
        if self.ctx.has_pending_writes() {
            self.flush_writes();
        }
        if let Some(due) = self.registers.next_due() {
            self.subsystems_idle_until = self.subsystems_idle_until.min(due);
        }
    }

    pub(crate) fn send_next_register_message(&mut self) {
        if let Some((to, messages)) = self.registers.poll_messages() {
            self.ctx.send_unreliably(to, PeerMessage::Registers(messages, None));
        } else if let Some((to, message)) = self.registers.poll_copy_message() {
            self.ctx.send_unreliably(to, message);
        }
    }

    /// Returns the resources that jobs and stores use on this node.
    pub(super) fn resources_used_by_jobs_and_stores(&self) -> Resources {
        let jobs = self.job_worker.resources_in_use();
        // In whole MiB, so that the reported load does not change with every write.
        let stores = (self.registers.memory_bytes() + self.mirrors.memory_bytes()) >> 20 << 20;
        Resources { memory_bytes: jobs.memory_bytes.saturating_add(stores), ..jobs }
    }

    /// Returns the voters of a workload's shared stores.
    pub fn store_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.effective_voters_of(workload).filter(|_| self.leases.exclusive_voters(workload).is_none())
    }

    /// Returns the nodes that should hold a workload's shared stores: the initial voters, or the current ones
    /// after a repair.
    pub fn choose_store_voters(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let repaired = self.with_voter_group(workload, |group| {
            (!group.is_data_deleted).then(|| voters_after_immediate_repair(group))
        });
        repaired.flatten().unwrap_or_else(|| self.choose_initial_voters(workload, false))
    }

    /// Returns whether this node currently votes on a workload's shared stores. A node that has lost its
    /// state does not vote until it has copied the stores again.
    pub fn votes_on_stores(&self, workload: &WorkloadName) -> bool {
        self.leases.active_store_voter_set((self.ctx.me, self.ctx.now.mono), workload).is_some()
    }

    /// Returns the number of keys and bytes that this node holds of a workload's shared stores, if it holds
    /// any.
    pub fn store_size(&self, workload: &WorkloadName) -> Option<(usize, u64)> {
        self.registers.key_and_byte_counts(workload)
    }
}

struct NodeStateForSharedStores<'a> {
    voter_selection_inputs: VoterSelectionInputs<'a>,
    links: &'a Links,
    voter_manager: &'a crate::voters::VoterManager,
}

impl StoreLookup for NodeStateForSharedStores<'_> {
    fn voters(&self, workload: &WorkloadName) -> Option<VoterSet> {
        let voters = self.voter_selection_inputs.leases.effective_voters_of(workload)?;
        Some(VoterSet { id: voters.change(), nodes: voters.lenders().to_vec() })
    }

    fn own_voter_set_id(&self, workload: &WorkloadName) -> Option<Change> {
        self.voter_selection_inputs.leases.active_store_voter_set(
            (self.voter_selection_inputs.me, self.voter_selection_inputs.now),
            workload,
        )
    }

    fn may_access_stores(&self, node: NodeId) -> bool {
        // Any member can claim that it runs the workload, so checking its claim would add no protection.
        node == self.voter_selection_inputs.me
            || self.voter_selection_inputs.nodes.contains_key(&node)
            || self.links.is_in_other_zone(node)
    }

    fn copy_source_status(
        &self,
        workload: &WorkloadName,
        to: NodeId,
        base: Change,
    ) -> Option<(CopySourceVoterState, bool)> {
        WorkloadVoterView::new(self.voter_selection_inputs, workload).voter_group()?.copy_source_status(
            to,
            base,
            self.voter_manager.voter_set_with_discarded_data(workload),
        )
    }

    fn may_serve_copy_to_older_release(&self, workload: &WorkloadName, node: NodeId) -> bool {
        let members = WorkloadVoterView::new(self.voter_selection_inputs, workload);
        members.voter_group().is_some_and(|group| {
            group.may_send_full_copy_to(node, self.voter_manager.voter_set_with_discarded_data(workload))
        })
    }

    fn store_limits(&self, workload: &WorkloadName, store: &str) -> Option<StoreLimits> {
        let name = store.split('@').next()?;
        let uses = &self.voter_selection_inputs.catalogue.workloads().get(workload)?.uses;
        if let Some(container) = object::container_of(name) {
            let bytes_max = uses.mesh_container_bytes(container)?;
            return Some(StoreLimits { total_bytes_max: bytes_max, value_ttl: None });
        }
        if name == migration::LEDGERS {
            return Some(StoreLimits { total_bytes_max: STORE_BYTES, value_ttl: None });
        }
        // Requests that started before a provider swap still use the store that they opened.
        let store = uses.mesh_store(name).or(uses.replaced.stores.get(name)).or(uses.stores.get(name))?;
        // A database limits its file, its log and its garbage itself. Even a deletion adds keys first, so a limit
        // here would stop all writes once the manifest's size is below the data.
        if matches!(DatabaseKind::of_store_key(name), Some((DatabaseKind::Sqlite, _))) {
            return Some(StoreLimits { total_bytes_max: DATABASE_STORE_BYTES_MAX, value_ttl: None });
        }
        let lifetime = store.lifetime_ms.map(Duration::from_millis);
        Some(StoreLimits { total_bytes_max: store.bytes_max.unwrap_or(STORE_BYTES), value_ttl: lifetime })
    }

    fn is_replaced_as_voter(&self, workload: &WorkloadName) -> bool {
        // The voters may have changed since the last review.
        let is_other = |voters: &Exclusive| !voters.lenders().contains(&self.voter_selection_inputs.me);
        self.voter_manager.is_replaced_as_voter(workload)
            && self.voter_selection_inputs.leases.effective_voters_of(workload).is_some_and(is_other)
    }

    fn set_aside_holders(&self, workload: &WorkloadName, created_at: Wall) -> Option<Vec<NodeId>> {
        WorkloadVoterView::new(self.voter_selection_inputs, workload).reachable_set_aside_holders(created_at)
    }

    fn store_creation_time(&self, workload: &WorkloadName) -> StoreCreation {
        match self.voter_selection_inputs.catalogue.workloads().get(workload) {
            Some(desired) if desired.deletes_stores_with_workload => StoreCreation::Deleted,
            Some(DesiredWorkload { store_voters: Some(stores), .. }) => {
                StoreCreation::CreatedAt(stores.since)
            }
            _ => StoreCreation::Unknown,
        }
    }
}
