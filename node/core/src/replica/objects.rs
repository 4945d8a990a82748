//! The bytes of objects during a copy. A pass fetches every object that the indexes list when it starts.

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
const RETRY: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(5) };
/// An object is lost after so many attempts in a row in which all voters reported it absent.
const ABSENT_MAX: u32 = 6;
/// A pass that takes less shows that the last one will be short too. After so many, the copy is ready anyway.
const SHORT_PASS: Duration = Duration::from_millis(500);
const PASSES_MAX: u32 = 4;
/// Between two passes, plus this much for each object: listing them takes the node's thread.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_micros(50));

/// The local replica, and the newer registers that wait to be merged into it.
type Local<'a> = (&'a Replica, &'a Stash);

#[derive(Debug, Default)]
pub(crate) struct Objects {
    /// Uploads that are on this node's disk, or lost.
    settled: BTreeSet<UploadId>,
    lost: Vec<(Key, UploadId)>,
    copied_bytes: u64,
    /// By the time of the next attempt.
    waiting: BTreeMap<(Mono, Key), Attempts>,
    in_flight: BTreeMap<u64, (Key, Version, Attempts)>,
    /// When the pass in progress started.
    began: Option<Mono>,
    passes: u32,
    next_pass: Mono,
    last: LastPass,
    is_ready: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Attempts {
    failed: u32,
    absent: u32,
}

/// The pass over the final indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LastPass {
    #[default]
    NotYet,
    Due,
    Running,
    Done,
}

impl Objects {
    /// The keys are complete.
    pub fn begin_last_pass(&mut self) {
        self.last = LastPass::Due;
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub fn is_complete(&self) -> bool {
        self.last == LastPass::Done
    }

    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    pub fn into_lost(self) -> Vec<(Key, UploadId)> {
        self.lost
    }

    /// The fetches to start now.
    pub fn advance(
        &mut self,
        ctx: &mut Context,
        (workload, plan): (&WorkloadName, &CopyPlan),
        local: Local<'_>,
    ) -> Vec<ObjectFetch> {
        let now = ctx.now.mono;
        let is_due = self.last == LastPass::NotYet && self.began.is_none() && now >= self.next_pass;
        if is_due || self.last == LastPass::Due {
            self.begin_pass(now, local);
        }
        let mut fetches = Vec::new();
        while self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(next) = self.waiting.first_entry().filter(|next| next.key().0 <= now)
        {
            let ((_, key), attempts) = next.remove_entry();
            // The object may have been replaced or deleted since the pass started.
            let version = current(local, &key).filter(|version| !self.settled.contains(&version.upload));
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
            && let Some(began) = self.began.take()
        {
            self.passes += 1;
            self.is_ready |= now.since(began) < SHORT_PASS || self.passes >= PASSES_MAX;
            self.next_pass = now + PAUSE.0 + PAUSE.1.saturating_mul(self.settled.len() as u32);
            if self.last == LastPass::Running {
                self.last = LastPass::Done;
            }
        }
        fetches
    }

    fn begin_pass(&mut self, now: Mono, local @ (replica, stash): Local<'_>) {
        let stashed = stash.keys().filter(|(store, _)| object::container_of(store).is_some());
        let is_missing = |key: &&Key| {
            current(local, key).is_some_and(|version| {
                let is_in_flight =
                    self.in_flight.values().any(|(_, other, _)| other.upload == version.upload);
                !self.settled.contains(&version.upload) && !is_in_flight
            })
        };
        let missing = replica.index_keys().chain(stashed).filter(is_missing);
        self.waiting = missing.map(|key| ((now, key.clone()), Attempts::default())).collect();
        self.began = Some(now);
        if self.last == LastPass::Due {
            self.last = LastPass::Running;
        }
    }

    /// Returns whether the fetch is one of this copy.
    pub fn on_fetched(&mut self, ctx: &Context, plan: &CopyPlan, id: u64, outcome: &FetchOutcome) -> bool {
        let Some((key, version, attempts)) = self.in_flight.remove(&id) else { return false };
        let FetchOutcome::Failed { absent_on } = outcome else {
            self.copied_bytes = self.copied_bytes.saturating_add(version.size);
            self.settled.insert(version.upload);
            return true;
        };
        // A majority stored it, so it is lost only if a majority lacks it.
        let is_absent = Quorum(&plan.base.1).is_most(|voter| *voter == ctx.me || absent_on.contains(voter))
            && plan.holders.iter().all(|holder| absent_on.contains(holder));
        let absent = if is_absent { attempts.absent + 1 } else { 0 };
        if absent >= ABSENT_MAX {
            self.settled.insert(version.upload);
            self.lost.push((key, version.upload));
        } else {
            let failed = attempts.failed.saturating_add(1);
            self.waiting.insert((ctx.now.mono + RETRY.after(failed), key), Attempts { failed, absent });
        }
        true
    }
}

/// How many lost objects have been neither replaced nor deleted since.
pub(crate) fn still_listed(lost: &[(Key, UploadId)], replica: &Replica) -> u64 {
    let stash = BTreeMap::new();
    let is_listed = |(key, upload): &&(Key, UploadId)| {
        current((replica, &stash), key).is_some_and(|version| version.upload == *upload)
    };
    lost.iter().filter(is_listed).count() as u64
}

/// The newest version of an object that is known here.
fn current((replica, stash): Local<'_>, key: &Key) -> Option<Version> {
    let stashed = stash.get(key).filter(|(ballot, ..)| *ballot > replica.ballot(key));
    let content = stashed.map(|(_, content, _)| content).or_else(|| Some(replica.held(key)?.content))?;
    ObjectEntry::decode(content.value.as_ref().map(|value| value.as_slice())).ok()?.current
}

/// The container of an index, without the suffix that tells its incarnations apart.
fn container_name(store: &str) -> Option<&str> {
    object::container_of(store)?.split('@').next()
}
