//! Stores that lost against other stores of the same workload. Their voters keep them read-only, under the same
//! keys on disk, until an operator deletes them. A read asks all reachable holders, and takes the newest value.

use super::commands::RegisterTask;
use super::draft::Piece;
use super::transfers::TransferWaits;
use super::view::{RegistersView, VoterSet};
use super::{REQUEST_RESEND_DELAY, Registers, split_store_id};
use crate::context::Context;
use crate::durability::StoreError::{NotApplied, Refused};
use crate::durability::roster::RosterStoreUsage;
use crate::exclusive::Change;
use crate::interface::Direction;
use crate::io::{CommandId, Write};
use crate::register::{Ballot, Content, Place, RegisterBody, StoreOperation, StoreRequest};
use crate::replica::disk::{register_disk_key, register_disk_write};
use crate::replica::{RegisterKey, Replica};
use crate::vault::message::Copy;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use rand::Rng;
use std::collections::BTreeMap;

/// Prefix of the store ID in requests for such stores. Without it, a node that still uses one could read it.
const REQUEST_PREFIX: &str = "set aside ";

#[derive(Debug, Default)]
pub(super) struct SetAsideStores {
    replicas: BTreeMap<(WorkloadName, Wall), Replica>,
    reads_by_round: BTreeMap<u64, PendingRead>,
}

#[derive(Debug)]
struct PendingRead {
    task: RegisterTask,
    place: Place,
    silent_holders: Vec<NodeId>,
    newest: (Ballot, Content),
    resend_at: Mono,
    /// `None` until the first request has been sent.
    transfer_waits: Option<TransferWaits>,
}

impl SetAsideStores {
    pub fn replicas(&self) -> impl Iterator<Item = (&WorkloadName, &Replica)> {
        self.replicas.iter().map(|((workload, _), replica)| (workload, replica))
    }

    pub fn next_due(&self) -> Option<Mono> {
        self.reads_by_round.values().map(|read| read.resend_at).min()
    }

    pub fn replicas_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.replicas.values_mut()
    }

    pub fn replica_of_store(&mut self, workload: &WorkloadName, store: &str) -> Option<&mut Replica> {
        self.replicas.get_mut(&(workload.clone(), split_store_id(store)?.1))
    }

    /// Returns the replica, workload and key of a request, if it is a read of a store that this node has set aside.
    pub fn find_requested(&self, request: &RegisterBody) -> Option<(&Replica, WorkloadName, RegisterKey)> {
        let (RegisterBody::Read(place) | RegisterBody::List(place)) = request else { return None };
        let store = place.store.strip_prefix(REQUEST_PREFIX)?;
        let replica = self.replicas.get(&(place.workload.clone(), split_store_id(store)?.1))?;
        Some((replica, place.workload.clone(), (store.to_owned(), place.key.clone())))
    }
}

impl Registers {
    /// Sets aside a workload's stores other than those `in_use`, and deletes those that an operator has deleted.
    /// Returns whether the stores in use had been set aside before.
    pub fn set_aside_other_stores(
        &mut self,
        ctx: &mut Context,
        workload: &WorkloadName,
        in_use: Option<Wall>,
        is_deleted: impl Fn(Wall) -> bool,
    ) -> bool {
        let started = self.process_started_at;
        let is_other = |store: &str| split_store_id(store).map(|(_, id)| id) != in_use;
        let others =
            self.replicas.get_mut(workload).map(|replica| replica.take_stores(is_other)).unwrap_or_default();
        if !others.is_empty() {
            self.copies.on_replica_removed(workload);
            self.copier().set_copy_plan(ctx, workload, None);
        }
        for (key, register) in others {
            let id = (workload.clone(), split_store_id(&key.0).map_or(Wall(0), |(_, id)| id));
            let replica = self.set_aside.replicas.entry(id).or_insert_with(|| Replica::new(started));
            replica.adopt_register(key, register);
        }
        let mut has_returned = false;
        let range = (workload.clone(), Wall(0))..=(workload.clone(), Wall(u64::MAX));
        let leaves = |(_, id): &(WorkloadName, Wall), _: &mut Replica| Some(*id) == in_use || is_deleted(*id);
        for ((_, id), mut replica) in self.set_aside.replicas.extract_if(range, leaves) {
            for (key, register) in replica.take_stores(|_| true) {
                if Some(id) == in_use {
                    has_returned = true;
                    let current =
                        self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
                    current.adopt_register(key, register);
                } else {
                    ctx.queue_write(Write::DropEntry { key: register_disk_key(workload, &key) });
                }
            }
        }
        has_returned
    }

    /// Sets aside the data of exclusive work, as one store per slot.
    pub fn set_aside_slot_data(
        &mut self,
        ctx: &mut Context,
        (workload, id): (&WorkloadName, Wall),
        slots: Vec<(u32, Copy)>,
    ) {
        let started = self.process_started_at;
        for (slot, Copy { version: (lease, _, sequence), entries }) in slots {
            let replica = self
                .set_aside
                .replicas
                .entry((workload.clone(), id))
                .or_insert_with(|| Replica::new(started));
            for (key, value) in entries {
                let (key, ballot) = ((format!("replica-{slot}@{}", id.0), key), Ballot(lease, sequence));
                let content = Content { value: Some(value), ..Content::default() };
                ctx.queue_write(register_disk_write(workload, &key, ballot, content.clone()));
                replica.store_copied_register(key, ballot, content, ctx.next_batch_id());
            }
        }
    }

    pub fn has_set_aside(&self, workload: &WorkloadName, created_at: Wall) -> bool {
        self.set_aside.replicas.contains_key(&(workload.clone(), created_at))
    }

    /// Returns the sizes of a workload's stores that this node has set aside, under their full IDs.
    pub fn set_aside_usage(&self, workload: &WorkloadName) -> Vec<RosterStoreUsage> {
        let replicas =
            self.set_aside.replicas.range((workload.clone(), Wall(0))..=(workload.clone(), Wall(u64::MAX)));
        let stores =
            replicas.flat_map(|(_, replica)| replica.usage_by_store()).filter(|(_, keys, _)| *keys > 0);
        stores
            .map(|(store, key_count, size_bytes)| RosterStoreUsage {
                store: store.to_owned(),
                key_count,
                size_bytes,
            })
            .collect()
    }

    /// Starts an operation on a store that was set aside. The request names the store by its full ID.
    pub(super) fn start_set_aside_operation(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        id: CommandId,
        (request, created_at): (StoreRequest, Wall),
    ) {
        let StoreRequest { workload, store, operation, within } = request;
        let (deadline, holders) =
            (ctx.now.mono + within, view.store_lookup.set_aside_holders(&workload, created_at));
        let place = |key| Place {
            workload: workload.clone(),
            change: Change::default(),
            store: format!("{REQUEST_PREFIX}{store}"),
            key,
        };
        match (operation, holders) {
            (StoreOperation::Keys(after), Some(nodes)) => {
                self.pending_operations.start_key_listing(id, deadline);
                let holders = VoterSet { id: Change::default(), nodes };
                self.list_keys_on(ctx, id, place(after.unwrap_or_default()), (holders.nodes.len(), holders));
            }
            (operation @ StoreOperation::Get(_), Some(holders)) => {
                for (key, task) in self.pending_operations.start(id, (operation, None), deadline) {
                    let read = PendingRead {
                        task,
                        place: place(key),
                        silent_holders: holders.clone(),
                        newest: Default::default(),
                        resend_at: ctx.now.mono,
                        transfer_waits: None,
                    };
                    self.set_aside.reads_by_round.insert(ctx.rng.next_u64(), read);
                }
                self.advance_set_aside_reads(ctx);
            }
            (_, holders) => {
                self.pending_operations.start_key_listing(id, deadline);
                let error = match holders {
                    Some(_) => Refused("this store was set aside, so it can only be read".to_owned()),
                    None => NotApplied(
                        "most nodes that hold this store are unreachable: see `orbweave store ls`".to_owned(),
                    ),
                };
                self.pending_operations.respond(id, Err(error));
            }
        }
    }

    pub(super) fn advance_set_aside_reads(&mut self, ctx: &Context) {
        let (now, reads) = (ctx.now.mono, &mut self.set_aside.reads_by_round);
        reads.retain(|_, read| self.pending_operations.is_task_result_awaited(&read.task));
        for (round, read) in reads.iter_mut().filter(|(_, read)| read.resend_at <= now) {
            read.resend_at = now + REQUEST_RESEND_DELAY;
            for holder in &read.silent_holders {
                let (waits, link) = (read.transfer_waits.as_mut(), (*holder, Direction::Incoming));
                if waits.is_some_and(|waits| waits.should_wait(&self.slow_transfers, now, link)) {
                    continue;
                }
                self.outbox.send(
                    (*holder != ctx.me).then_some(*holder),
                    *round,
                    RegisterBody::Read(read.place.clone()),
                );
            }
            read.transfer_waits.get_or_insert_with(|| TransferWaits::new(now));
        }
    }

    pub(super) fn is_set_aside_read(&self, round: u64) -> bool {
        self.set_aside.reads_by_round.contains_key(&round)
    }

    pub(super) fn on_set_aside_value(&mut self, from: NodeId, round: u64, held: (Ballot, Content)) {
        let reads = &mut self.set_aside.reads_by_round;
        let Some(read) = reads.get_mut(&round).filter(|read| read.silent_holders.contains(&from)) else {
            return;
        };
        read.silent_holders.retain(|holder| *holder != from);
        if held.0 > read.newest.0 {
            read.newest = held;
        }
        if read.silent_holders.is_empty()
            && let Some(PendingRead { task, newest: (_, content), .. }) = reads.remove(&round)
        {
            self.pending_operations.finish_task(&task, vec![Ok(Piece::Value(content.value))]);
        }
    }
}
