//! Stores that the replicas of a workload share. Each key is an independent register. Any node that runs the
//! workload reads and writes it through a quorum of the workload's [voters](crate::replica), without a leader
//! (CASPaxos, Rystsov 2018). All operations on one key are linearizable.
//!
//! # Contract
//!
//! | input | output |
//! |---|---|
//! | [`Input::Store`](crate::interface::Input::Store) | [`Output::StoreResult`] within the request's timeout |
//! | messages from other nodes, [`Registers::on_persisted`], the timer | messages, from [`Registers::poll_messages`] |
//!
//! An operation is split into [tasks](commands), one per key. The tasks that are waiting for one register are
//! executed together in one [round](round). New rounds are [batched](batching) while others are in progress,
//! and writes to a busy store are [forwarded to one voter](forwarding). Messages to the same node are
//! coalesced.
//!
//! `voters` decides which nodes vote, and `leases` hands over from one voter set to the next. A new voter, or
//! one that lost its state, [copies](crate::copying) the data before it votes.

mod batching;
mod cleanup;
mod commands;
mod draft;
mod forwarding;
mod listing;
mod proposals;
mod proposing;
mod repair;
mod round;
mod set_aside;
mod transfers;
pub(crate) mod view;
mod voting;

pub(crate) use crate::replica::disk::split_store_id;

use crate::context::Context;
use crate::copying::{Copier, StoreCopies};
use crate::durability::roster::{CopyProgress, RosterStoreUsage};
use crate::exclusive::Change;
use crate::interface::{Direction, Output};
use crate::io::{BatchId, CommandId};
use crate::peer_message::PeerMessage;
use crate::protocol::store_copy::CopyMessage;
use crate::register::{Place, RegisterBody, RegisterMessage, StoreOperation, StoreRequest};
use crate::replica::outbox::RegisterOutbox;
use crate::replica::plan::StoreCopyOutcome;
use crate::replica::{self, Replica, ReplicaDigest};
use batching::RoundBatcher;
use commands::PendingOperations;
use draft::{Act, TaskOperations};
use forwarding::WriteCoordinatorSelector;
use listing::KeyListing;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use proposals::ProposerState;
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use view::{RegistersView, StoreCreation};

/// Delay before a request is resent to voters that have not responded.
const REQUEST_RESEND_DELAY: Duration = Duration::from_millis(500);
/// How long the removal of tombstones pauses after a voter failed to acknowledge a deletion.
const TOMBSTONE_CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(60);

/// This node's state for the replicated key-value stores, in both of its Paxos roles: proposer and voter.
#[derive(Debug)]
pub(crate) struct Registers {
    /// Time at which this node's process started.
    process_started_at: Wall,
    /// Random ID that identifies this process as a writer. Each write stores this ID and the value of
    /// `write_sequence_number` in the register, as a write mark.
    writer_id: u64,
    write_sequence_number: u64,
    pending_operations: PendingOperations,
    round_batcher: RoundBatcher,
    write_coordinator_selector: WriteCoordinatorSelector,
    proposer_state: ProposerState,
    key_listings_by_round: BTreeMap<u64, KeyListing>,
    /// This node's replica of each workload's stores.
    replicas: BTreeMap<WorkloadName, Replica>,
    set_aside: set_aside::SetAsideStores,
    repairs: repair::Repairs,
    copies: StoreCopies,
    /// Nodes whose requests were addressed to an outdated voter set, each with the workload concerned.
    peers_with_outdated_voter_set: BTreeSet<(NodeId, WorkloadName)>,
    next_tombstone_cleanup_at: Mono,
    /// For each workload, the key after which the next cleanup scan continues.
    cleanup_cursors: BTreeMap<WorkloadName, replica::RegisterKey>,
    /// Time before which no tombstones are removed.
    keep_tombstones_until: Mono,
    outbox: RegisterOutbox,
    slow_transfers: transfers::SlowTransfers,
    large_responses: transfers::LargeResponses,
}

impl Registers {
    /// Creates the state for a node that is starting.
    pub fn new(ctx: &mut Context) -> Self {
        Self {
            process_started_at: ctx.wall_time(),
            writer_id: ctx.rng.next_u64(),
            write_sequence_number: 0,
            pending_operations: PendingOperations::default(),
            round_batcher: RoundBatcher::default(),
            write_coordinator_selector: WriteCoordinatorSelector::default(),
            proposer_state: ProposerState::default(),
            key_listings_by_round: BTreeMap::new(),
            replicas: BTreeMap::new(),
            set_aside: Default::default(),
            repairs: Default::default(),
            copies: StoreCopies::default(),
            peers_with_outdated_voter_set: BTreeSet::new(),
            next_tombstone_cleanup_at: Mono(0),
            cleanup_cursors: BTreeMap::new(),
            keep_tombstones_until: Mono(0),
            outbox: RegisterOutbox::default(),
            slow_transfers: Default::default(),
            large_responses: Default::default(),
        }
    }

    /// Starts a store operation. If the operation commits an object upload, `holders` lists the nodes that
    /// have the object's bytes.
    pub fn start_operation(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        id: CommandId,
        (request, holders): (StoreRequest, Option<Vec<NodeId>>),
    ) {
        if let Some((_, created_at)) = split_store_id(&request.store) {
            self.start_set_aside_operation(ctx, view, id, (request, created_at));
            return self.process_pending_work(ctx, view);
        }
        let StoreRequest { workload, store, operation, within: timeout } = request;
        let store = store_id(&store, view.store_lookup.store_creation_time(&workload));
        let deadline = ctx.now.mono + timeout;
        if let StoreOperation::Keys(after) = operation {
            self.pending_operations.start_key_listing(id, deadline);
            self.start_listing(ctx, view, id, (workload, store, after.unwrap_or_default()));
        } else {
            for (key, task) in self.pending_operations.start(id, (operation, holders), deadline) {
                let register = (workload.clone(), (store.clone(), key));
                self.round_batcher.enqueue_register(
                    ctx.now.mono,
                    task.operations == TaskOperations::Local(Act::Get),
                    register.clone(),
                );
                self.proposer_state.enqueue_task(register, task);
            }
        }
        self.process_pending_work(ctx, view);
    }

    /// Handles register messages from another node.
    pub fn handle_messages(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        from: NodeId,
        messages: Vec<RegisterMessage>,
    ) {
        for message in messages {
            self.handle_message(ctx, view, from, message);
        }
        self.process_pending_work(ctx, view);
    }

    fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        from: NodeId,
        message: RegisterMessage,
    ) {
        let RegisterMessage { round, body } = message;
        match body {
            RegisterBody::Held(ballot, content) if self.is_set_aside_read(round) => {
                self.on_set_aside_value(from, round, (ballot, content))
            }
            RegisterBody::Read(_)
            | RegisterBody::Prepare(..)
            | RegisterBody::Accept(..)
            | RegisterBody::Forget(..)
            | RegisterBody::List(_)
            | RegisterBody::Copy(..) => self.on_proposer_request(ctx, view, from, round, body),
            RegisterBody::Held(..)
            | RegisterBody::Promised(..)
            | RegisterBody::Accepted
            | RegisterBody::Answered(_)
            | RegisterBody::Refused(_) => self.on_voter_response(ctx, view, from, round, body),
            RegisterBody::Forward(place, forwarded) => {
                self.on_forwarded_task(ctx, view, (from, round), (place, forwarded))
            }
            RegisterBody::Listed(keys, is_more) => self.on_list_response(from, round, keys, is_more),
            RegisterBody::Copied(page, highest, is_more) => {
                self.copier().on_copy_page_from_older_release(ctx, (from, round), (page, highest, is_more));
            }
        }
    }

    /// Starts the rounds that are ready, delivers this node's messages to itself, and emits the results of
    /// completed operations.
    fn process_pending_work(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        loop {
            if let Some(message) = self.outbox.poll_loopback() {
                self.handle_message(ctx, view, ctx.me, message);
            } else if let Some((batch, registers)) = self.round_batcher.take_ready_batch(ctx.now.mono) {
                if !batch.0 {
                    self.write_coordinator_selector.mark_busy_if_many_writes(ctx.now.mono, registers.iter());
                }
                registers.iter().for_each(|register| self.start_next_round(ctx, view, register, Some(batch)));
            } else if self.repairs.can_start() {
                self.start_repairs(ctx, view);
            } else {
                break;
            }
        }
        for ((node, round), results) in self.pending_operations.take_forwarded_results() {
            let results = results.into_iter().map(|result| result.map_err(|error| error.to_string()));
            self.outbox.send(Some(node), round, RegisterBody::Answered(results.collect()));
        }
        let responses = self.pending_operations.take_responses().into_iter();
        responses.for_each(|(id, result)| ctx.emit(Output::StoreResult { id, result }));
    }

    /// Performs the retries, timeouts and cleanup that are due.
    pub fn advance(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        self.pending_operations.fail_overdue_operations(ctx.now.mono);
        self.advance_rounds(ctx, view);
        self.advance_listings(ctx);
        self.advance_set_aside_reads(ctx);
        self.copier().advance_copies(ctx);
        self.start_repairs(ctx, view);
        self.run_cleanup(ctx, view);
        self.process_pending_work(ctx, view);
    }

    /// Returns the time at which the next retry, timeout or cleanup is due.
    pub fn next_due(&self) -> Option<Mono> {
        let listings = self.key_listings_by_round.values().map(KeyListing::next_due).min();
        let cleaning = (!self.replicas.is_empty()).then_some(self.next_tombstone_cleanup_at);
        let parts = [
            self.pending_operations.next_due(),
            self.round_batcher.next_due(),
            self.proposer_state.next_due(),
            listings,
            self.set_aside.next_due(),
            self.repairs.next_due(),
            self.copies.next_due(),
            cleaning,
        ];
        parts.into_iter().flatten().min()
    }

    /// Handles a batch of disk writes that has become durable, and sends the responses that were waiting for
    /// it.
    pub fn on_persisted(&mut self, ctx: &mut Context, view: &RegistersView<'_>, batch: BatchId) {
        self.copier().resume_copies_after_persist(ctx, batch);
        if self.outbox.on_persisted(batch) {
            self.process_pending_work(ctx, view);
        }
    }

    /// Notes that a message from or to a peer is slow, or that its transfer has ended.
    pub fn on_slow_transfer(&mut self, now: Mono, transfer: (NodeId, Direction, u64), has_ended: bool) {
        self.slow_transfers.record(now, transfer, has_ended);
    }

    /// Returns the next group of outgoing messages and its recipient.
    pub fn poll_messages(&mut self) -> Option<(NodeId, Vec<RegisterMessage>)> {
        self.outbox.poll_messages()
    }

    /// Returns the next outgoing message of the copy protocol.
    pub fn poll_copy_message(&mut self) -> Option<(NodeId, PeerMessage)> {
        self.outbox.poll_copy_message()
    }

    /// Removes and returns the results that this node's copying of stores from other voters has produced
    /// since the last call.
    pub fn take_copy_results(&mut self) -> Vec<(WorkloadName, StoreCopyOutcome)> {
        self.copies.take_results()
    }

    pub fn copier(&mut self) -> Copier<'_> {
        Copier {
            copies: &mut self.copies,
            process_started_at: self.process_started_at,
            replicas: &mut self.replicas,
            outbox: &mut self.outbox,
            repairs: &mut self.repairs,
        }
    }

    /// Handles a message of the copy protocol, as either source or receiver.
    pub fn handle_copy_message(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        session: (NodeId, WorkloadName, u64),
        message: CopyMessage,
    ) {
        let status = |workload: &WorkloadName, to, base| {
            let (state, has_data) = view.store_lookup.copy_source_status(workload, to, base)?;
            match view.store_lookup.store_creation_time(workload) {
                StoreCreation::CreatedAt(id) => Some((state, has_data, Some(id))),
                StoreCreation::Unknown | StoreCreation::Deleted => Some((state, has_data, None)),
            }
        };
        self.copier().handle_copy_message(ctx, &status, session, message);
    }

    pub fn replicas_mut(&mut self) -> &mut BTreeMap<WorkloadName, Replica> {
        &mut self.replicas
    }

    pub fn process_started_at(&self) -> Wall {
        self.process_started_at
    }

    pub fn copy_progress(&self, workload: &WorkloadName) -> Option<CopyProgress> {
        self.copies.progress(workload)
    }

    /// Returns the number of objects that no voter had when this node last copied a workload's stores.
    pub fn lost_object_count(&self, workload: &WorkloadName) -> u64 {
        self.replicas.get(workload).map_or(0, |replica| self.copies.lost_object_count(workload, replica))
    }

    /// Removes and returns the nodes that have sent requests to an outdated voter set since the last call,
    /// each with the workload concerned.
    pub fn take_peers_with_outdated_voter_set(&mut self) -> BTreeSet<(NodeId, WorkloadName)> {
        std::mem::take(&mut self.peers_with_outdated_voter_set)
    }

    /// Returns the number of keys and bytes that this node holds in each of a workload's stores. `created_at`
    /// is the creation time of the current stores; data of earlier stores is ignored.
    pub fn usage_by_store(&self, workload: &WorkloadName, created_at: Wall) -> Vec<RosterStoreUsage> {
        let suffix = store_id("", StoreCreation::CreatedAt(created_at));
        let stores = self.replicas.get(workload).into_iter().flat_map(Replica::usage_by_store);
        let usage = |(store, keys, bytes): (&str, u64, u64)| {
            Some(RosterStoreUsage {
                store: store.strip_suffix(&suffix)?.to_owned(),
                key_count: keys,
                size_bytes: bytes,
            })
        };
        stores.filter_map(usage).collect()
    }

    pub fn replica_digest(&self, workload: &WorkloadName) -> ReplicaDigest {
        self.replicas.get(workload).map(Replica::digest).unwrap_or_default()
    }

    /// Returns the estimated memory usage of all local replicas, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.all_replicas().map(|(_, replica)| replica.memory_bytes()).sum()
    }

    /// Returns whether this node holds any data of a workload's stores.
    pub fn has_data(&self, workload: &WorkloadName) -> bool {
        self.replicas.get(workload).is_some_and(|replica| replica.usage_by_store().next().is_some())
    }

    /// Returns the number of keys and bytes that this node stores for a workload.
    pub fn key_and_byte_counts(&self, workload: &WorkloadName) -> Option<(usize, u64)> {
        self.replicas.get(workload).map(Replica::key_and_byte_counts)
    }
}

/// Returns the ID by which voters identify a store. The ID includes the store's creation time, because a
/// voter that was offline may still hold a deleted store with the same name.
fn store_id(store: &str, since: StoreCreation) -> String {
    if let StoreCreation::CreatedAt(since) = since {
        format!("{store}@{}", since.0)
    } else {
        store.to_owned()
    }
}

/// Returns whether a store ID belongs to the workload's current stores, whose creation time is `since`.
fn is_current_store(store: &str, since: StoreCreation) -> bool {
    match since {
        StoreCreation::Unknown => true,
        StoreCreation::Deleted => false,
        StoreCreation::CreatedAt(_) => store.ends_with(&store_id("", since)),
    }
}

/// Identifies a register by its workload, store and key.
type RegisterId = (WorkloadName, replica::RegisterKey);

fn register_address((workload, (store, key)): &RegisterId, change: Change) -> Place {
    Place { workload: workload.clone(), change, store: store.clone(), key: key.clone() }
}

#[cfg(test)]
mod tests;
