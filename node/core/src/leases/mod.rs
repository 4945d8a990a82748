//! Exclusive work: each slot runs on at most one node at a time, under a [lease](holder) from a majority of
//! the workload's [voters](voter). The voters can be [replaced](succession).
//!
//! When the agent has a slot to run, the holder requests a lease from the voters. Each voter persists its
//! grant, and the [`Context`] sends the grant once it is durable. The agent starts the slot when a majority
//! has granted the lease, and stops it when the lease expires.
//!
//! Each slot has a replicated key-value store, with a [replica](replica) on each voter. Only the slot's
//! [holder](store) reads and writes it, under the ballot of its lease, and a write completes when it is
//! durable on a majority. A voter accepts requests only from the node to which it last granted the slot, and
//! only under that ballot, so a write from a holder that was paused and lost the slot has no effect. A new
//! holder first reads the data from a majority and writes it back under its own ballot. Writes are
//! sequential, and each includes all changes requested since the previous one. The holder also brings a voter that
//! missed writes up to date. While a slot has no holder, the voters [repair](repair) each other.

mod holder;
mod repair;
mod replica;
mod restoring;
mod state_loss;
mod store;
mod stores;
mod succession;
pub(crate) mod view;
mod voter;

pub(crate) use holder::{REASON_NO_LEASE, REASON_VOTERS_UNREACHABLE};
pub(crate) use replica::{newest_agreed_copy, slot_data_writes};
pub(crate) use state_loss::VoterStateLoss;
pub(crate) use stores::VoterStatus;
pub(crate) use succession::{VoterChangeError, effective_voters, successors_sealed_by_majority};

use crate::context::Context;
use crate::exclusive::{Change, Exclusive, Voter};
use crate::peer_message::PeerMessage;
use crate::vault::message::{Copy, VaultMessage, Words};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use state_loss::StateLossTracker;
use std::collections::{BTreeMap, BTreeSet};
use view::LeasesView;

type SlotKey = (WorkloadName, u32);
/// The ID of a session between a slot's holder and the slot's store. It consists of the holder's ballot and a
/// counter. The counter increases each time the holder opens a store.
type SlotStoreSessionId = (u64, u64);
/// The placeholder session ID for slot store messages that are not part of a session.
const NO_SESSION: SlotStoreSessionId = (0, 0);

/// The role of a workload's voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoterRole {
    /// The voters grant the leases of exclusive work. Holds the number of slots.
    GrantLeases(u32),
    /// The voters hold the workload's shared stores. Holds their ID.
    HoldSharedStores(Wall),
}

/// A node's state for exclusive work, and for the voter sets of shared stores.
pub(crate) struct Leases {
    /// For each workload that has voters: the voters that are in effect after all voter changes, and their
    /// role.
    voter_sets: BTreeMap<WorkloadName, (Exclusive, VoterRole)>,
    /// Leases that this node holds or is requesting.
    held_leases: BTreeMap<SlotKey, holder::Lease>,
    /// Number of lease requests that this process has sent.
    sent_lease_request_count: u64,
    /// Whether the node generation of this process has been persisted. No lease is requested before then.
    is_node_generation_durable: bool,
    /// Workloads for which this node acquired a lease since the last call to `take_newly_leased_workloads`.
    newly_leased_workloads: BTreeSet<WorkloadName>,
    /// Leases that this node granted as a voter.
    granted_leases: BTreeMap<SlotKey, voter::LeaseGrant>,
    /// For each workload, the voter set in which this node grants leases.
    voter_set_memberships: BTreeMap<WorkloadName, succession::VoterSetMembership>,
    /// The voter changes in progress that involve this node, by workload.
    voter_handovers: BTreeMap<WorkloadName, succession::VoterHandover>,
    /// The workloads whose latest voter set another node has joined, so that it may have accepted writes.
    voter_sets_joined_by_others: BTreeSet<WorkloadName>,
    /// The ID of each workload's data, if its specification states it.
    data_ids: BTreeMap<WorkloadName, Wall>,
    state_loss_tracker: StateLossTracker,
    /// The other voters' copies of the slots that this node is restoring, each with the last ballot that the
    /// voter granted.
    restored_copies_by_slot: BTreeMap<SlotKey, BTreeMap<Voter, (u64, Copy)>>,
    /// The slots, among those, whose replica has since come whole from a previous voter.
    slots_inherited_after_loss: BTreeSet<SlotKey>,
    /// The open stores of the slots that this node holds.
    slot_stores: BTreeMap<SlotKey, store::SlotStore>,
    /// Number of times that this process has opened a slot store.
    slot_store_session_count: u64,
    /// The slot store replicas that this node keeps as a voter.
    slot_store_replicas: BTreeMap<SlotKey, replica::Replica>,
    repairs: repair::Repairs,
}

impl Leases {
    pub fn new(now: Mono, loss: Option<VoterStateLoss>) -> Self {
        Self {
            voter_sets: BTreeMap::new(),
            held_leases: BTreeMap::new(),
            sent_lease_request_count: 0,
            is_node_generation_durable: false,
            newly_leased_workloads: BTreeSet::new(),
            granted_leases: BTreeMap::new(),
            voter_set_memberships: BTreeMap::new(),
            voter_handovers: BTreeMap::new(),
            voter_sets_joined_by_others: BTreeSet::new(),
            state_loss_tracker: StateLossTracker::new(now, loss),
            restored_copies_by_slot: BTreeMap::new(),
            slots_inherited_after_loss: BTreeSet::new(),
            data_ids: BTreeMap::new(),
            slot_stores: BTreeMap::new(),
            slot_store_session_count: 0,
            slot_store_replicas: BTreeMap::new(),
            repairs: repair::Repairs::default(),
        }
    }

    /// Returns and clears the workloads for which this node has newly acquired a lease.
    pub fn take_newly_leased_workloads(&mut self) -> BTreeSet<WorkloadName> {
        std::mem::take(&mut self.newly_leased_workloads)
    }

    /// Handles a message about a slot store, unless its sender uses other data of the workload than this node.
    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        from: NodeId,
        message: VaultMessage,
        data_id: Option<Wall>,
    ) {
        if data_id.zip(self.data_ids.get(&message.workload)).is_some_and(|(theirs, own)| theirs != *own) {
            return;
        }
        let VaultMessage { workload, slot, ballot, opening, words: body, change } = message;
        let (key, opening) = ((workload, slot), (ballot, opening));
        match body {
            Words::Open | Words::Replace(_) | Words::Change(..) => {
                self.on_holder_request(ctx, from, &key, opening, body);
            }
            Words::Opened(_) | Words::Durable(_) | Words::Behind | Words::Fenced => {
                self.on_replica_response(ctx, (change.unwrap_or_default(), from), &key, opening, body);
            }
            Words::Inherit if opening != NO_SESSION => self.on_restore_request(ctx, from, &key, opening),
            Words::Inherited(copy) if opening != NO_SESSION => {
                self.on_restore_response(ctx, (change.unwrap_or_default(), from), (&key, opening), copy)
            }
            Words::Inherit => self.on_slot_data_request(ctx, from, &key),
            Words::Inherited(copy) => self.on_slot_data_response(ctx, view, from, &key, copy),
        }
    }

    /// Builds a message about a slot store.
    fn build_message(&self, key: &SlotKey, session: SlotStoreSessionId, body: Words) -> PeerMessage {
        self.build_message_of_voter_set(None, key, session, body)
    }

    fn build_message_of_voter_set(
        &self,
        change: Option<Change>,
        key: &SlotKey,
        (ballot, opening): SlotStoreSessionId,
        words: Words,
    ) -> PeerMessage {
        let message = VaultMessage { workload: key.0.clone(), slot: key.1, ballot, opening, words, change };
        PeerMessage::SlotStore(message, None, self.data_ids.get(&key.0).copied())
    }
}

#[cfg(test)]
mod tests;
