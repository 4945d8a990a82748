//! Fetches the bytes of objects while a workload's stores are copied to this node. The work is done in
//! passes, each of which fetches every missing object that the container indexes list when the pass starts.

use super::plan::{CopyPlan, UnmergedRegisters};
use crate::common::{Backoff, Quorum};
use crate::context::Context;
use crate::durability::{FetchOutcome, ObjectFetch};
use crate::object::{self, ObjectEntry, Version};
use crate::replica::{RegisterKey, Replica};
use orbweave_model::{Mono, UploadId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CONCURRENT_OBJECT_FETCHES_MAX: usize = 16;
const OBJECT_FETCH_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(200), max_delay: Duration::from_secs(5) };
/// Number of consecutive attempts in which all voters must report an object absent before it is considered
/// lost.
const NOT_FOUND_ATTEMPTS_BEFORE_OBJECT_LOST: u32 = 6;
/// Threshold for considering the copying of objects nearly complete. If a pass over the objects takes less
/// time than this, the final pass will be short too. After `PASSES_UNTIL_NEARLY_COMPLETE_MAX` passes, the
/// copy counts as nearly complete regardless.
const SHORT_COPY_PASS_DURATION_MAX: Duration = Duration::from_millis(500);
const PASSES_UNTIL_NEARLY_COMPLETE_MAX: u32 = 4;
/// Pause between two passes over the objects to copy, as a fixed duration and a duration per object. The
/// pause grows with the number of objects because listing them blocks the node's thread.
const PAUSE_BETWEEN_PASSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_micros(50));

/// The local replica, and the newer registers that are waiting to be merged into it.
type ReplicaAndUnmergedRegisters<'a> = (&'a Replica, &'a UnmergedRegisters);

#[derive(Debug, Default)]
pub(crate) struct ObjectCopy {
    /// Uploads that need no further fetch, because they are on this node's disk or lost.
    fetched_or_lost_uploads: BTreeSet<UploadId>,
    lost_uploads: Vec<(RegisterKey, UploadId)>,
    copied_bytes: u64,
    /// Objects to fetch, ordered by the time of the next attempt.
    fetch_queue: BTreeMap<(Mono, RegisterKey), FetchAttempts>,
    fetches_in_flight: BTreeMap<u64, (RegisterKey, Version, FetchAttempts)>,
    /// Start time of the pass in progress.
    pass_started_at: Option<Mono>,
    completed_pass_count: u32,
    next_pass_at: Mono,
    final_pass: FinalPassState,
    is_nearly_complete: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct FetchAttempts {
    failure_count: u32,
    consecutive_not_found_count: u32,
}

/// The state of the final pass of an object copy, which starts once the container indexes have been
/// completely copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum FinalPassState {
    #[default]
    NotScheduled,
    Due,
    Running,
    Done,
}

impl ObjectCopy {
    /// Schedules the final pass over the objects to fetch. Called once all keys have been copied.
    pub fn schedule_final_pass(&mut self) {
        self.final_pass = FinalPassState::Due;
    }

    pub fn is_nearly_complete(&self) -> bool {
        self.is_nearly_complete
    }

    pub fn is_complete(&self) -> bool {
        self.final_pass == FinalPassState::Done
    }

    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    pub fn into_lost_uploads(self) -> Vec<(RegisterKey, UploadId)> {
        self.lost_uploads
    }

    /// Advances the copying of objects, and returns the object fetches to start.
    pub fn advance(
        &mut self,
        ctx: &mut Context,
        (workload, plan): (&WorkloadName, &CopyPlan),
        local: ReplicaAndUnmergedRegisters<'_>,
    ) -> Vec<ObjectFetch> {
        let now = ctx.now.mono;
        let is_due = self.final_pass == FinalPassState::NotScheduled
            && self.pass_started_at.is_none()
            && now >= self.next_pass_at;
        if is_due || self.final_pass == FinalPassState::Due {
            self.start_pass(now, local);
        }
        let mut fetches = Vec::new();
        while self.fetches_in_flight.len() < CONCURRENT_OBJECT_FETCHES_MAX
            && let Some(next) = self.fetch_queue.first_entry().filter(|next| next.key().0 <= now)
        {
            let ((_, key), attempts) = next.remove_entry();
            // The object may have been replaced or deleted since the pass started.
            let version = newest_version(local, &key)
                .filter(|version| !self.fetched_or_lost_uploads.contains(&version.upload));
            let Some((version, container)) = version.zip(container_name(&key.0)) else { continue };
            let id = ctx.rng.next_u64();
            fetches.push(ObjectFetch {
                id,
                workload: workload.clone(),
                container: container.to_owned(),
                stores_created_at: plan.stores_created_at,
                name: key.1.clone(),
                version,
                source_nodes: plan.object_holders.clone(),
            });
            self.fetches_in_flight.insert(id, (key, version, attempts));
        }
        if self.fetch_queue.is_empty()
            && self.fetches_in_flight.is_empty()
            && let Some(started_at) = self.pass_started_at.take()
        {
            self.completed_pass_count += 1;
            self.is_nearly_complete |= now.since(started_at) < SHORT_COPY_PASS_DURATION_MAX
                || self.completed_pass_count >= PASSES_UNTIL_NEARLY_COMPLETE_MAX;
            self.next_pass_at = now
                + PAUSE_BETWEEN_PASSES.0
                + PAUSE_BETWEEN_PASSES.1.saturating_mul(self.fetched_or_lost_uploads.len() as u32);
            if self.final_pass == FinalPassState::Running {
                self.final_pass = FinalPassState::Done;
            }
        }
        fetches
    }

    fn start_pass(&mut self, now: Mono, local @ (replica, stash): ReplicaAndUnmergedRegisters<'_>) {
        let stashed = stash.keys().filter(|(store, _)| object::container_of(store).is_some());
        let is_missing = |key: &&RegisterKey| {
            newest_version(local, key).is_some_and(|version| {
                let is_in_flight =
                    self.fetches_in_flight.values().any(|(_, other, _)| other.upload == version.upload);
                !self.fetched_or_lost_uploads.contains(&version.upload) && !is_in_flight
            })
        };
        let missing = replica.container_index_keys().chain(stashed).filter(is_missing);
        self.fetch_queue = missing.map(|key| ((now, key.clone()), FetchAttempts::default())).collect();
        self.pass_started_at = Some(now);
        if self.final_pass == FinalPassState::Due {
            self.final_pass = FinalPassState::Running;
        }
    }

    /// Handles the outcome of a fetch. Returns whether the fetch belongs to this copy.
    pub fn on_fetched(&mut self, ctx: &Context, plan: &CopyPlan, id: u64, outcome: &FetchOutcome) -> bool {
        let Some((key, version, attempts)) = self.fetches_in_flight.remove(&id) else { return false };
        let FetchOutcome::Failed { nodes_without_object: absent_on } = outcome else {
            self.copied_bytes = self.copied_bytes.saturating_add(version.size);
            self.fetched_or_lost_uploads.insert(version.upload);
            return true;
        };
        // A majority stored the object, so it is lost only if a majority lacks it.
        let is_absent = Quorum(&plan.source_voter_set.1)
            .has_majority(|voter| *voter == ctx.me || absent_on.contains(voter))
            && plan.object_holders.iter().all(|holder| absent_on.contains(holder));
        let absent = if is_absent { attempts.consecutive_not_found_count + 1 } else { 0 };
        if absent >= NOT_FOUND_ATTEMPTS_BEFORE_OBJECT_LOST {
            self.fetched_or_lost_uploads.insert(version.upload);
            self.lost_uploads.push((key, version.upload));
        } else {
            let failed = attempts.failure_count.saturating_add(1);
            self.fetch_queue.insert(
                (ctx.now.mono + OBJECT_FETCH_BACKOFF.delay_after_failures(failed), key),
                FetchAttempts { failure_count: failed, consecutive_not_found_count: absent },
            );
        }
        true
    }
}

/// Returns the number of lost objects that have not since been replaced or deleted.
pub(crate) fn count_remaining_lost_objects(lost: &[(RegisterKey, UploadId)], replica: &Replica) -> u64 {
    let stash = BTreeMap::new();
    let is_listed = |(key, upload): &&(RegisterKey, UploadId)| {
        newest_version((replica, &stash), key).is_some_and(|version| version.upload == *upload)
    };
    lost.iter().filter(is_listed).count() as u64
}

/// Returns the newest locally known version of an object.
fn newest_version((replica, stash): ReplicaAndUnmergedRegisters<'_>, key: &RegisterKey) -> Option<Version> {
    let stashed = stash.get(key).filter(|(ballot, ..)| *ballot > replica.accepted_ballot(key));
    let value = match stashed {
        Some((_, content, _)) => content.value.as_ref().map(|value| value.as_slice()),
        None => replica.index_entry(key),
    };
    ObjectEntry::decode(value).ok()?.current
}

/// Returns the name of the container whose index has the store ID `store`, without the creation time suffix.
fn container_name(store: &str) -> Option<&str> {
    object::container_of(store)?.split('@').next()
}
