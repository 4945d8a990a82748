//! The holder's side of a slot store. Only the node that holds a slot reads and writes the slot's data.

mod catch_up;
mod overlay;

use super::replica::{fits_store_limits, newest_agreed_copy};
use super::view::LeasesView;
use super::{Leases, SlotKey, SlotStoreSessionId};
use crate::context::Context;
use crate::exclusive::{Exclusive, Voter};
use crate::interface::Output;
use crate::io::CommandId;
use crate::vault::message::{Changes, Copy, Version, Words};
use crate::vault::{Operation, Outcome};
use orbweave_model::Mono;
use overlay::UncommittedOverlay;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Delay before a request is resent to replicas that have not responded.
const REPLICA_REQUEST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of queued operations per store. Further operations are rejected.
const QUEUED_OPERATIONS_MAX: usize = 4_096;
/// Size in bytes at which a slot store stops combining further queued operations into one write. The first
/// operation is always included.
const COMBINED_WRITE_BYTES_MAX: usize = 128 * 1024;

/// The reason why an operation on a slot store failed.
#[derive(Debug, thiserror::Error)]
enum SlotStoreOperationError {
    #[error(
        "this replica can no longer use its store, because this node has lost the right to run the replica"
    )]
    SlotNotHeld,
    /// This node lost the slot while the write was in progress. This is the only error after which the
    /// operation may have been applied. Guests recognise it by the documented end of the message.
    #[error(
        "this node lost the right to run the replica before a majority of the store's voters confirmed the \
         value: it may have been written"
    )]
    Indeterminate,
    #[error("the write would exceed the store's limits: 4,096 keys, 256 bytes per key, and 512 KiB in total")]
    LimitExceeded,
    #[error("the operation reads too much data from the store: request fewer keys at a time")]
    ReadTooLarge,
    #[error("cannot increment {key}: its value is not an unsigned integer, or the result would overflow")]
    NotANumber { key: String },
    #[error("too many operations are queued for the store: try again in a moment")]
    Overloaded,
}

/// Progress of opening a slot store.
#[derive(Debug)]
enum SlotStoreOpeningStage {
    /// Reading the data from the replicas. Holds the copies received so far.
    ReadingReplicas(BTreeMap<Voter, Copy>),
    /// Writing the newest copy back to the replicas.
    WritingBackNewestCopy,
    Ready,
}

/// A write that a quorum has not acknowledged yet.
#[derive(Debug, Default)]
struct PendingWrite {
    sequence_number: u64,
    changes: Changes,
    operation_outcomes: Vec<(CommandId, Outcome)>,
}

/// The store of a slot that this node holds.
#[derive(Debug)]
pub(crate) struct SlotStore {
    session: SlotStoreSessionId,
    stage: SlotStoreOpeningStage,
    entries: BTreeMap<String, Vec<u8>>,
    /// Sequence number of the last committed write.
    committed_sequence: u64,
    pending_write: Option<PendingWrite>,
    /// When each replica last confirmed the pending write, or the copy that is being written back. That counts for
    /// one lease duration: after that, a replica that lost its disk may have been restored without the write.
    acknowledging_replicas: BTreeMap<Voter, Mono>,
    /// The highest sequence number that each replica has confirmed in this session.
    confirmed_sequences: BTreeMap<Voter, u64>,
    /// Replicas that rejected this holder because they follow another holder or ballot.
    rejecting_replicas: BTreeSet<Voter>,
    queued_operations: VecDeque<(CommandId, Operation)>,
    last_request_at: Mono,
    /// The write that was pending when the store was reopened under another ballot, with the session in which
    /// it was sent.
    interrupted_write: Option<(SlotStoreSessionId, PendingWrite)>,
    /// Version of the data when the store was opened.
    version_at_open: Version,
}

impl SlotStore {
    fn new(opening: SlotStoreSessionId, now: Mono) -> Self {
        Self {
            session: opening,
            stage: SlotStoreOpeningStage::ReadingReplicas(BTreeMap::new()),
            entries: BTreeMap::new(),
            committed_sequence: 0,
            pending_write: None,
            acknowledging_replicas: BTreeMap::new(),
            confirmed_sequences: BTreeMap::new(),
            rejecting_replicas: BTreeSet::new(),
            queued_operations: VecDeque::new(),
            last_request_at: now,
            interrupted_write: None,
            version_at_open: Version::default(),
        }
    }

    /// Returns whether the store is waiting for responses from its replicas.
    fn is_awaiting_replicas(&self) -> bool {
        self.pending_write.is_some() || !matches!(self.stage, SlotStoreOpeningStage::Ready)
    }

    fn has_ack_within(&self, replica: &Voter, now: Mono, age: Duration) -> bool {
        self.acknowledging_replicas.get(replica).is_some_and(|at| now < *at + age)
    }

    /// Resolves a write that was interrupted by reopening the store, and returns the results of its
    /// operations.
    ///
    /// If the recovered data includes the write, it succeeded. If the data ends just before the write, no
    /// other node can have it, so it is retried and no results are returned yet. Otherwise its outcome is
    /// indeterminate.
    fn resolve_interrupted_write(
        &mut self,
        (opening, writing): (SlotStoreSessionId, PendingWrite),
    ) -> Vec<(CommandId, Result<Outcome, SlotStoreOperationError>)> {
        let PendingWrite { sequence_number: number, changes, operation_outcomes: answers } = writing;
        let is_same_opening = (self.version_at_open.0, self.version_at_open.1) == opening;
        if is_same_opening && self.version_at_open.2.checked_add(1) == Some(number) {
            self.acknowledging_replicas.clear();
            self.pending_write = Some(PendingWrite {
                sequence_number: self.committed_sequence.saturating_add(1),
                changes,
                operation_outcomes: answers,
            });
            return Vec::new();
        }
        let is_done = is_same_opening && self.version_at_open.2 >= number;
        let answer = |(id, outcome)| {
            (id, if is_done { Ok(outcome) } else { Err(SlotStoreOperationError::Indeterminate) })
        };
        answers.into_iter().map(answer).collect()
    }

    fn snapshot(&self) -> Copy {
        let entries = self.entries.iter().map(|(key, value)| (key.clone(), value.clone().into()));
        Copy {
            version: (self.session.0, self.session.1, self.committed_sequence),
            entries: entries.collect(),
        }
    }

    /// Combines queued operations into one write. Each operation sees the effects of the earlier ones.
    fn build_next_write(&mut self, refused: &mut Vec<(CommandId, SlotStoreOperationError)>) -> PendingWrite {
        let mut writing = PendingWrite {
            sequence_number: self.committed_sequence.saturating_add(1),
            ..PendingWrite::default()
        };
        let mut draft =
            UncommittedOverlay { entries: &self.entries, changed_entries: BTreeMap::new(), total_bytes: 0 };
        while draft.total_bytes < COMBINED_WRITE_BYTES_MAX
            && let Some((id, operation)) = self.queued_operations.pop_front()
        {
            match draft.execute(operation) {
                Ok(outcome) => writing.operation_outcomes.push((id, outcome)),
                Err(why) => refused.push((id, why)),
            }
        }
        let changes = draft.changed_entries.into_iter();
        writing.changes = changes.map(|(key, value)| (key, value.map(Into::into))).collect();
        writing
    }

    fn apply_changes(&mut self, changes: Changes) {
        for (key, value) in changes {
            match value {
                Some(value) => drop(self.entries.insert(key, value.into())),
                None => drop(self.entries.remove(&key)),
            }
        }
    }
}

impl Leases {
    /// Queues an instance's operation on the store of its slot. The result is emitted as an `Output::SlotStoreResult`.
    pub fn submit_operation(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        id: CommandId,
        key: SlotKey,
        operation: Operation,
    ) {
        // The store waits under its last ballot, or under none, while the voters settle on one.
        let last_ballot = || self.slot_stores.get(&key).map_or(0, |store| store.session.0);
        let ballot =
            self.granted_ballot(ctx, &key).or_else(|| self.is_ballot_unsettled(ctx, &key).then(last_ballot));
        let Some(ballot) = ballot else {
            return self.complete_operation(ctx, id, Err(SlotStoreOperationError::SlotNotHeld));
        };
        self.open_store(ctx, view, &key, ballot);
        let Some(store) = self.slot_stores.get_mut(&key) else { return };
        if store.queued_operations.len() >= QUEUED_OPERATIONS_MAX {
            return self.complete_operation(ctx, id, Err(SlotStoreOperationError::Overloaded));
        }
        store.queued_operations.push_back((id, operation));
        self.process_store_queue(ctx, &key);
    }

    /// Opens a slot's store under `ballot`, unless it is already open under that ballot. Queued operations
    /// are kept.
    fn open_store(&mut self, ctx: &mut Context, view: &LeasesView<'_>, key: &SlotKey, ballot: u64) {
        if self.slot_stores.get(key).is_some_and(|store| store.session.0 == ballot) {
            return;
        }
        // Higher than any opening number of this node's earlier incarnations.
        self.slot_store_session_count += 1;
        let opening = (ballot, (view.node_generation << 32).saturating_add(self.slot_store_session_count));
        let mut store = SlotStore::new(opening, ctx.now.mono);
        if let Some(previous) = self.slot_stores.remove(key) {
            store.queued_operations = previous.queued_operations;
            store.interrupted_write = previous
                .pending_write
                .map(|writing| (previous.session, writing))
                .or(previous.interrupted_write);
        }
        self.slot_stores.insert(key.clone(), store);
        self.send_to_replicas(ctx, key);
    }

    fn complete_operation(
        &mut self,
        ctx: &mut Context,
        id: CommandId,
        result: Result<Outcome, SlotStoreOperationError>,
    ) {
        ctx.emit(Output::SlotStoreResult { id, result: result.map_err(|e| e.to_string()) });
    }

    /// Closes a store and fails all its operations. The pending write may still take effect.
    pub(super) fn close_store(&mut self, ctx: &mut Context, key: &SlotKey) {
        let Some(store) = self.slot_stores.remove(key) else { return };
        let carried = store.interrupted_write.map(|(_, writing)| writing);
        for (id, _) in
            store.pending_write.into_iter().chain(carried).flat_map(|writing| writing.operation_outcomes)
        {
            self.complete_operation(ctx, id, Err(SlotStoreOperationError::Indeterminate));
        }
        for (id, _) in store.queued_operations {
            self.complete_operation(ctx, id, Err(SlotStoreOperationError::SlotNotHeld));
        }
    }

    /// Returns whether this node still holds the slot under the ballot of the store session `opening`.
    fn holds_slot_for_session(&self, ctx: &Context, key: &SlotKey, opening: SlotStoreSessionId) -> bool {
        self.granted_ballot(ctx, key) == Some(opening.0)
    }

    /// Retries requests that got no response, reopens stores whose ballot changed, closes the stores of
    /// lost slots, and lets voters catch up.
    pub fn advance_slot_stores(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        let now = ctx.now.mono;
        self.open_stores_of_earlier_leases(ctx, view);
        for key in self.slot_stores.keys().cloned().collect::<Vec<_>>() {
            let Some(store) = self.slot_stores.get(&key) else { continue };
            let (is_due, opening) = (
                store.is_awaiting_replicas() && now >= store.last_request_at + REPLICA_REQUEST_RETRY_DELAY,
                store.session,
            );
            match self.granted_ballot(ctx, &key) {
                None if !self.is_ballot_unsettled(ctx, &key) => self.close_store(ctx, &key),
                None if is_due => {
                    self.slot_stores.get_mut(&key).into_iter().for_each(|store| store.last_request_at = now)
                }
                Some(ballot) if ballot != opening.0 => self.open_store(ctx, view, &key, ballot),
                Some(_) if is_due => self.send_to_replicas(ctx, &key),
                Some(_) => self.probe_lagging_replicas(ctx, &key),
                None => {}
            }
        }
    }

    /// Returns the time of the next retry of a slot store request, if any.
    pub fn next_store_retry(&self) -> Option<Mono> {
        let busy = self.slot_stores.values().filter(|store| store.is_awaiting_replicas());
        busy.map(|store| store.last_request_at + REPLICA_REQUEST_RETRY_DELAY).min()
    }

    /// Sends the store's current request to the replicas that have not responded to it.
    fn send_to_replicas(&mut self, ctx: &mut Context, key: &SlotKey) {
        let now = ctx.now.mono;
        let Some(exclusive) = self.exclusive_voters(&key.0) else { return };
        let ack_renewal_age = exclusive.lease() / 2;
        let replicas: Vec<Voter> =
            self.voters_to_contact(ctx, key).iter().map(|node| exclusive.voter(*node)).collect();
        let Some(store) = self.slot_stores.get_mut(key) else { return };
        store.last_request_at = now;
        let payload = match (&store.stage, &store.pending_write) {
            (SlotStoreOpeningStage::ReadingReplicas(_), _) => Words::Open,
            (SlotStoreOpeningStage::WritingBackNewestCopy, _) => Words::Replace(store.snapshot()),
            (SlotStoreOpeningStage::Ready, Some(writing)) => {
                Words::Change(writing.sequence_number, writing.changes.clone())
            }
            (SlotStoreOpeningStage::Ready, None) => return,
        };
        let has_responded = |replica: &Voter| match &store.stage {
            SlotStoreOpeningStage::ReadingReplicas(copies) => copies.contains_key(replica),
            _ => store.has_ack_within(replica, now, ack_renewal_age),
        };
        let pending: Vec<Voter> = replicas.into_iter().filter(|replica| !has_responded(replica)).collect();
        let opening = store.session;
        for (_, replica) in pending {
            ctx.send(replica, self.build_message(key, opening, payload.clone()));
        }
    }

    /// Handles a response from a replica of a slot store.
    pub(super) fn on_replica_response(
        &mut self,
        ctx: &mut Context,
        from: Voter,
        key: &SlotKey,
        opening: SlotStoreSessionId,
        payload: Words,
    ) {
        let Some(exclusive) = self.exclusive_voters(&key.0).filter(|e| e.has(from)).cloned() else { return };
        if !self.holds_slot_for_session(ctx, key, opening) {
            return;
        }
        let Some(store) = self.slot_stores.get_mut(key).filter(|store| store.session == opening) else {
            return;
        };
        match payload {
            Words::Opened(copy) => {
                let SlotStoreOpeningStage::ReadingReplicas(copies) = &mut store.stage else { return };
                if !fits_store_limits(copy.entries.iter().map(|(key, value)| (key, value.len()))) {
                    return;
                }
                copies.insert(from, copy);
                if !exclusive.is_most(|replica| copies.contains_key(&replica)) {
                    return;
                }
                // Every committed write is on a majority of the replicas, so one of these copies has it. A
                // malicious voter can forge a newer copy.
                let Some(Copy { version, entries }) = newest_agreed_copy(copies.values()).cloned() else {
                    return;
                };
                store.version_at_open = version;
                store.entries = entries.into_iter().map(|(key, value)| (key, value.into())).collect();
                store.stage = SlotStoreOpeningStage::WritingBackNewestCopy;
                self.send_to_replicas(ctx, key);
            }
            Words::Durable(number) => self.on_replica_ack(ctx, from, key, number, &exclusive),
            Words::Behind => {
                // The replica missed writes. Send it the committed data first; the pending write follows.
                let copy = store.snapshot();
                ctx.send(from.1, self.build_message(key, opening, Words::Replace(copy)));
            }
            Words::Fenced => {
                store.rejecting_replicas.insert(from);
                if !exclusive.is_most(|replica| !store.rejecting_replicas.contains(&replica)) {
                    self.close_store(ctx, key);
                }
            }
            _ => {}
        }
    }

    fn on_replica_ack(
        &mut self,
        ctx: &mut Context,
        from: Voter,
        key: &SlotKey,
        number: u64,
        exclusive: &Exclusive,
    ) {
        let Some(store) = self.slot_stores.get_mut(key) else { return };
        let now = ctx.now.mono;
        store.rejecting_replicas.remove(&from);
        let confirmed = store.confirmed_sequences.entry(from).or_default();
        *confirmed = number.max(*confirmed);
        match (&store.stage, &store.pending_write) {
            (SlotStoreOpeningStage::WritingBackNewestCopy, _) => {
                store.acknowledging_replicas.insert(from, now);
                if exclusive.is_most(|replica| store.has_ack_within(&replica, now, exclusive.lease())) {
                    store.stage = SlotStoreOpeningStage::Ready;
                    let carried = store.interrupted_write.take();
                    let answers =
                        carried.map(|carried| store.resolve_interrupted_write(carried)).unwrap_or_default();
                    for (id, result) in answers {
                        self.complete_operation(ctx, id, result);
                    }
                    self.send_to_replicas(ctx, key);
                    self.process_store_queue(ctx, key);
                }
            }
            (SlotStoreOpeningStage::Ready, Some(writing)) if number < writing.sequence_number => {
                let payload = Words::Change(writing.sequence_number, writing.changes.clone());
                let opening = store.session;
                ctx.send(from.1, self.build_message(key, opening, payload));
            }
            (SlotStoreOpeningStage::Ready, Some(writing)) if number == writing.sequence_number => {
                store.acknowledging_replicas.insert(from, now);
                if !exclusive.is_most(|replica| store.has_ack_within(&replica, now, exclusive.lease())) {
                    return;
                }
                let Some(writing) = store.pending_write.take() else { return };
                store.committed_sequence = writing.sequence_number;
                store.apply_changes(writing.changes);
                for (id, outcome) in writing.operation_outcomes {
                    self.complete_operation(ctx, id, Ok(outcome));
                }
                self.process_store_queue(ctx, key);
            }
            _ => {}
        }
    }

    /// Executes a store's queued operations, unless the store is waiting for its replicas.
    fn process_store_queue(&mut self, ctx: &mut Context, key: &SlotKey) {
        while let Some(store) = self
            .slot_stores
            .get_mut(key)
            .filter(|v| !v.is_awaiting_replicas() && !v.queued_operations.is_empty())
        {
            let mut refused = Vec::new();
            let mut writing = store.build_next_write(&mut refused);
            if !writing.changes.is_empty() {
                store.acknowledging_replicas.clear();
                store.pending_write = Some(writing);
                self.send_to_replicas(ctx, key);
            } else {
                // Only reads. The lease is valid, so no other node can have written anything.
                for (id, outcome) in std::mem::take(&mut writing.operation_outcomes) {
                    self.complete_operation(ctx, id, Ok(outcome));
                }
            }
            for (id, why) in refused {
                self.complete_operation(ctx, id, Err(why));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_indeterminate_write_ends_with_the_documented_phrase() {
        assert!(
            super::SlotStoreOperationError::Indeterminate.to_string().ends_with("it may have been written")
        );
    }
}
