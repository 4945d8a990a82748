//! Fetches the bytes of objects during a copy. Each pass fetches every object that the indexes list when the
//! pass starts.

use super::plan::{CopyPlan, Stash};
use crate::common::{Backoff, Quorum};
use crate::context::Context;
use crate::durability::{FetchOutcome, ObjectFetch};
use crate::object::{self, ObjectEntry, Version};
use crate::replica::{Key, Replica};
use orbweave_model::{Mono, UploadId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const IN_FLIGHT_MAX: usize = 16;
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(200), max: Duration::from_secs(5) };
/// Number of consecutive attempts in which all voters must report an object absent before it is considered
/// lost.
const ABSENT_MAX: u32 = 6;
/// A pass shorter than this indicates that the final pass will be short too, so the copy is ready. After
/// `PASSES_MAX` passes, it is ready regardless.
const SHORT_PASS: Duration = Duration::from_millis(500);
const PASSES_MAX: u32 = 4;
/// Pause between two passes: a fixed part, and a part per object, because listing the objects blocks the
/// node's thread.
const PASS_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_micros(50));

/// The local replica, and the newer registers that are waiting to be merged into it.
type LocalData<'a> = (&'a Replica, &'a Stash);

#[derive(Debug, Default)]
pub(crate) struct ObjectCopy {
    /// Uploads that need no further fetch, because they are on this node's disk or lost.
    resolved: BTreeSet<UploadId>,
    lost: Vec<(Key, UploadId)>,
    copied_bytes: u64,
    /// Objects to fetch, ordered by the time of the next attempt.
    waiting: BTreeMap<(Mono, Key), Attempts>,
    in_flight: BTreeMap<u64, (Key, Version, Attempts)>,
    /// Start time of the pass in progress.
    pass_started_at: Option<Mono>,
    passes: u32,
    next_pass: Mono,
    last_pass: LastPass,
    is_ready: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Attempts {
    failed: u32,
    absent: u32,
}

/// The state of the last pass, which runs over the final indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LastPass {
    #[default]
    NotYet,
    Due,
    Running,
    Done,
}

impl ObjectCopy {
    /// Schedules the last pass. Called once all keys have been copied.
    pub fn schedule_last_pass(&mut self) {
        self.last_pass = LastPass::Due;
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub fn is_complete(&self) -> bool {
        self.last_pass == LastPass::Done
    }

    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    pub fn into_lost(self) -> Vec<(Key, UploadId)> {
        self.lost
    }

    /// Advances the copy, and returns the fetches to start.
    pub fn advance(
        &mut self,
        ctx: &mut Context,
        (workload, plan): (&WorkloadName, &CopyPlan),
        local: LocalData<'_>,
    ) -> Vec<ObjectFetch> {
        let now = ctx.now.mono;
        let is_due =
            self.last_pass == LastPass::NotYet && self.pass_started_at.is_none() && now >= self.next_pass;
        if is_due || self.last_pass == LastPass::Due {
            self.start_pass(now, local);
        }
        let mut fetches = Vec::new();
        while self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(next) = self.waiting.first_entry().filter(|next| next.key().0 <= now)
        {
            let ((_, key), attempts) = next.remove_entry();
            // The object may have been replaced or deleted since the pass started.
            let version =
                newest_version(local, &key).filter(|version| !self.resolved.contains(&version.upload));
            let Some((version, container)) = version.zip(container_name(&key.0)) else { continue };
            let id = ctx.rng.next_u64();
            fetches.push(ObjectFetch {
                id,
                workload: workload.clone(),
                container: container.to_owned(),
                since: plan.since,
                name: key.1.clone(),
                version,
                sources: plan.holders.clone(),
            });
            self.in_flight.insert(id, (key, version, attempts));
        }
        if self.waiting.is_empty()
            && self.in_flight.is_empty()
            && let Some(started_at) = self.pass_started_at.take()
        {
            self.passes += 1;
            self.is_ready |= now.since(started_at) < SHORT_PASS || self.passes >= PASSES_MAX;
            self.next_pass = now + PASS_PAUSE.0 + PASS_PAUSE.1.saturating_mul(self.resolved.len() as u32);
            if self.last_pass == LastPass::Running {
                self.last_pass = LastPass::Done;
            }
        }
        fetches
    }

    fn start_pass(&mut self, now: Mono, local @ (replica, stash): LocalData<'_>) {
        let stashed = stash.keys().filter(|(store, _)| object::container_of(store).is_some());
        let is_missing = |key: &&Key| {
            newest_version(local, key).is_some_and(|version| {
                let is_in_flight =
                    self.in_flight.values().any(|(_, other, _)| other.upload == version.upload);
                !self.resolved.contains(&version.upload) && !is_in_flight
            })
        };
        let missing = replica.index_keys().chain(stashed).filter(is_missing);
        self.waiting = missing.map(|key| ((now, key.clone()), Attempts::default())).collect();
        self.pass_started_at = Some(now);
        if self.last_pass == LastPass::Due {
            self.last_pass = LastPass::Running;
        }
    }

    /// Handles the outcome of a fetch. Returns whether the fetch belongs to this copy.
    pub fn on_fetched(&mut self, ctx: &Context, plan: &CopyPlan, id: u64, outcome: &FetchOutcome) -> bool {
        let Some((key, version, attempts)) = self.in_flight.remove(&id) else { return false };
        let FetchOutcome::Failed { absent_on } = outcome else {
            self.copied_bytes = self.copied_bytes.saturating_add(version.size);
            self.resolved.insert(version.upload);
            return true;
        };
        // A majority stored the object, so it is lost only if a majority lacks it.
        let is_absent = Quorum(&plan.base.1)
            .has_majority(|voter| *voter == ctx.me || absent_on.contains(voter))
            && plan.holders.iter().all(|holder| absent_on.contains(holder));
        let absent = if is_absent { attempts.absent + 1 } else { 0 };
        if absent >= ABSENT_MAX {
            self.resolved.insert(version.upload);
            self.lost.push((key, version.upload));
        } else {
            let failed = attempts.failed.saturating_add(1);
            self.waiting
                .insert((ctx.now.mono + RETRY_BACKOFF.delay(failed), key), Attempts { failed, absent });
        }
        true
    }
}

/// Returns the number of lost objects that have not since been replaced or deleted.
pub(crate) fn count_still_listed(lost: &[(Key, UploadId)], replica: &Replica) -> u64 {
    let stash = BTreeMap::new();
    let is_listed = |(key, upload): &&(Key, UploadId)| {
        newest_version((replica, &stash), key).is_some_and(|version| version.upload == *upload)
    };
    lost.iter().filter(is_listed).count() as u64
}

/// Returns the newest locally known version of an object.
fn newest_version((replica, stash): LocalData<'_>, key: &Key) -> Option<Version> {
    let stashed = stash.get(key).filter(|(ballot, ..)| *ballot > replica.ballot(key));
    let content =
        stashed.map(|(_, content, _)| content).or_else(|| Some(replica.written_register(key)?.content))?;
    ObjectEntry::decode(content.value.as_ref().map(|value| value.as_slice())).ok()?.current
}

/// Returns the name of an index's container, without the suffix that distinguishes its incarnations.
fn container_name(store: &str) -> Option<&str> {
    object::container_of(store)?.split('@').next()
}
