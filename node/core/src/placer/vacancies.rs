//! Tracks slots that have no live holder. Vacancies are indexed by batch, by due time and by pending offer,
//! because a large workload can have thousands at a time.

use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName};
use orbweave_scheduler::candidate::Candidate;
use orbweave_scheduler::verdict::Verdict;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a batch of slots by its workload and its first slot.
pub(crate) type SlotBatchKey = (WorkloadName, u32);

/// The first contiguous range of vacant slots in a batch, and the state of its placement.
#[derive(Debug)]
pub(crate) struct Vacancy {
    pub(super) slots: SlotRange,
    /// Time of this node's next placement attempt.
    pub(super) next_attempt_at: Mono,
    /// End of the wait for higher-ranked placers. No attempt is made earlier.
    pub(super) rank_delay_ends_at: Mono,
    /// ID and recipient of the pending offer.
    pub(super) pending_offer: Option<(u64, NodeId)>,
    /// Whether the pending offer was accepted, so that a claim is expected.
    pub(super) is_offer_accepted: bool,
    /// Candidates to skip, each with the reason and the time until which it is skipped.
    pub(super) refusals_by_node: BTreeMap<NodeId, (Verdict, Mono)>,
    /// The last candidate node whose refusal was caused by outdated records, on either that node or this one.
    /// After a second such refusal, the candidate is skipped for a while.
    pub(super) last_refuser_with_outdated_records: Option<NodeId>,
    /// Number of times that this node has searched for a candidate.
    pub(super) attempt_count: u32,
}

impl Vacancy {
    pub(super) fn new(slots: SlotRange, next_at: Mono) -> Self {
        Self {
            slots,
            next_attempt_at: next_at,
            rank_delay_ends_at: next_at,
            pending_offer: None,
            is_offer_accepted: false,
            refusals_by_node: BTreeMap::new(),
            last_refuser_with_outdated_records: None,
            attempt_count: 0,
        }
    }

    /// Returns the time of this node's next placement attempt.
    pub fn next_attempt_at(&self) -> Mono {
        self.next_attempt_at
    }

    /// Returns the recipient of the pending offer.
    pub fn offered_to(&self) -> Option<NodeId> {
        self.pending_offer.map(|(_, to)| to)
    }

    /// Returns whether the slots were recently offered to `node`.
    pub(super) fn was_offered_to(&self, node: NodeId) -> bool {
        self.refusals_by_node.contains_key(&node)
            || self.offered_to() == Some(node)
            || self.last_refuser_with_outdated_records == Some(node)
    }

    /// Marks each candidate that refused recently with the reason for its refusal.
    pub fn apply_refusals(&self, candidates: &mut [Candidate<'_>]) {
        for candidate in candidates {
            let refused = self.refusals_by_node.get(&candidate.node).map(|(verdict, _)| verdict.clone());
            candidate.hindrance = refused.or(candidate.hindrance.take());
        }
    }
}

/// All vacancies, indexed by batch, due time and offer ID.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    vacancies_by_batch: BTreeMap<SlotBatchKey, Vacancy>,
    by_due_time: BTreeSet<(Mono, SlotBatchKey)>,
    by_offer_id: BTreeMap<u64, SlotBatchKey>,
}

impl Vacancies {
    pub fn get(&self, batch: &SlotBatchKey) -> Option<&Vacancy> {
        self.vacancies_by_batch.get(batch)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&SlotBatchKey, &Vacancy)> {
        self.vacancies_by_batch.iter()
    }

    pub fn len(&self) -> usize {
        self.vacancies_by_batch.len()
    }

    /// Returns the first slot of each of a workload's batches that has a vacancy.
    pub fn vacant_batches(&self, name: &WorkloadName) -> impl Iterator<Item = u32> {
        let all = self.vacancies_by_batch.range((name.clone(), 0)..=(name.clone(), u32::MAX));
        all.map(|((_, batch), _)| *batch)
    }

    pub fn insert(&mut self, batch: SlotBatchKey, vacancy: Vacancy) {
        self.remove(&batch);
        self.by_due_time.insert((vacancy.next_attempt_at, batch.clone()));
        self.by_offer_id.extend(vacancy.pending_offer.map(|(id, _)| (id, batch.clone())));
        self.vacancies_by_batch.insert(batch, vacancy);
    }

    pub fn remove(&mut self, batch: &SlotBatchKey) {
        if let Some((batch, vacancy)) = self.vacancies_by_batch.remove_entry(batch) {
            if let Some((id, _)) = vacancy.pending_offer {
                self.by_offer_id.remove(&id);
            }
            self.by_due_time.remove(&(vacancy.next_attempt_at, batch));
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Modifies a vacancy and updates the indexes. Returns `None` if the batch has no vacancy.
    pub fn update<R>(&mut self, batch: &SlotBatchKey, change: impl FnOnce(&mut Vacancy) -> R) -> Option<R> {
        let vacancy = self.vacancies_by_batch.get_mut(batch)?;
        let (at, offer) = (vacancy.next_attempt_at, vacancy.pending_offer);
        let result = change(vacancy);
        if vacancy.next_attempt_at != at {
            self.by_due_time.remove(&(at, batch.clone()));
            self.by_due_time.insert((vacancy.next_attempt_at, batch.clone()));
        }
        if vacancy.pending_offer != offer {
            offer.iter().for_each(|(id, _)| drop(self.by_offer_id.remove(id)));
            self.by_offer_id.extend(vacancy.pending_offer.map(|(id, _)| (id, batch.clone())));
        }
        Some(result)
    }

    /// Returns the earliest due time of any vacancy.
    pub fn next_due(&self) -> Option<Mono> {
        self.by_due_time.first().map(|(at, _)| *at)
    }

    /// Returns the batches that are due at `now`, in sorted order.
    pub fn due_batches(&self, now: Mono) -> Vec<SlotBatchKey> {
        let due = self.by_due_time.iter().take_while(|(at, _)| *at <= now);
        let mut batches: Vec<SlotBatchKey> = due.map(|(_, batch)| batch.clone()).collect();
        batches.sort_unstable();
        batches
    }

    /// Returns the vacancies that have a pending offer.
    pub fn with_pending_offer(&self) -> impl Iterator<Item = (&SlotBatchKey, &Vacancy)> {
        self.by_offer_id.values().filter_map(|batch| self.vacancies_by_batch.get_key_value(batch))
    }

    /// Returns the batch that offer `id` to node `to` refers to, if the offer is still pending.
    pub fn batch_for_offer(&self, id: u64, to: NodeId) -> Option<&SlotBatchKey> {
        let batch = self.by_offer_id.get(&id)?;
        self.vacancies_by_batch
            .get(batch)
            .filter(|vacancy| vacancy.pending_offer == Some((id, to)))
            .map(|_| batch)
    }
}
