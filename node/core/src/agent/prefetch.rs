//! Prefetches components before a local instance needs them, for fast failover and on behalf of other nodes.
//!
//! A workload's standbys are the first few nodes, by rendezvous hashing, that are eligible for it and hold
//! none of its slots. They fetch and compile its component, so that a failover only has to start it. Every
//! node computes the same standbys, so placers prefer them. In addition, a zone leader, or the host of a node
//! on scheduled links, fetches the components that those other nodes are about to run.

use super::slot::Stage;
use super::view::View;
use super::{Agent, Fetch};
use crate::catalogue::{Catalogue, Desired};
use crate::common::Backoff;
use crate::context::Context;
use crate::cordon::Service;
use crate::event::{Event, EventKind};
use crate::io::Output;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use orbweave_scheduler::rank;
use orbweave_trust::Release;
use std::time::Duration;

/// Number of standbys per workload.
const STANDBYS: usize = 2;
/// Delay before a standby retries a failed fetch.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Backoff for fetches on behalf of other nodes. It is short because the provider may still be fetching the
/// component itself.
const RETRY_FOR_OTHERS: Backoff =
    Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(8) };
/// Placeholder slot number that stands for the whole workload in rendezvous hashing.
const ANY_SLOT: u32 = u32::MAX;

/// The state of a prefetched component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Prefetch {
    /// Being fetched, in order to be compiled.
    Fetching,
    /// Compiled or being compiled; the executor retains it.
    Prepared,
    /// Being fetched for other nodes, after this many failed attempts.
    FetchingForOthers(u32),
    /// Stored locally and available to other nodes.
    Shared,
    /// The fetch failed. Holds the earliest retry time and the number of failed attempts on behalf of other
    /// nodes.
    Failed(Mono, u32),
    /// May be fetched again on demand, after this many failed attempts.
    Missing(u32),
}

impl View<'_> {
    /// Returns the standbys of a workload.
    pub fn standbys(&self, name: &WorkloadName) -> Vec<NodeId> {
        let Some(desired) = self.catalogue.workloads().get(name) else { return Vec::new() };
        let fit = self.members.alive().filter(|node| self.may_stand_by(name, desired, *node));
        rank::placers(name.as_str(), ANY_SLOT, fit, STANDBYS)
    }

    /// Returns whether this node is a standby for the workload.
    fn is_standby(&self, name: &WorkloadName, desired: &Desired) -> bool {
        let fits = |node| self.may_stand_by(name, desired, node);
        let alive = self.members.alive();
        fits(self.me) && rank::is_placer(self.me, name.as_str(), ANY_SLOT, alive, STANDBYS, fits)
    }

    fn may_stand_by(&self, name: &WorkloadName, desired: &Desired, node: NodeId) -> bool {
        self.catalogue.held_by(name, node) == 0
            && self.catalogue.service(node) == Service::Open
            && self.nodes.get(&node).is_some_and(|info| desired.spec.requires.matches(&info.labels))
    }
}

impl Agent {
    /// Returns the release that this node should prepare as a standby, if any. Preparation waits until the
    /// workload is running.
    pub fn release_to_prepare(&self, view: &View<'_>, name: &WorkloadName) -> Option<Release> {
        let desired = view.catalogue.workloads().get(name).filter(|desired| desired.slots() > 0)?;
        let release = desired.release.as_ref().ok()?;
        let prefetch = self.prefetches.get(&release.statement().blake3);
        let is_due = matches!(prefetch, None | Some(Prefetch::Missing(_) | Prefetch::Shared))
            && self.held_count(name) == 0
            && !view.is_leaving
            && view.zones.all_local_slots_running(name)
            && view.is_standby(name, desired);
        is_due.then(|| release.clone())
    }

    /// Fetches and compiles the component of a release.
    pub fn prepare(&mut self, ctx: &mut Context, name: &WorkloadName, release: Release) {
        let (hash, size) = (release.statement().blake3, release.statement().size);
        if self.prefetches.get(&hash) == Some(&Prefetch::Shared) {
            self.prefetches.insert(hash, Prefetch::Prepared);
            return ctx.emit(Output::Prepare { release });
        }
        self.prefetches.insert(hash, Prefetch::Fetching);
        let text = format!("prefetching the component of {name} as a standby");
        ctx.notify(Event::new(EventKind::FetchStarted, text).of(name));
        self.changes.fetches.push(Fetch { hash, size, workload: name.clone() });
    }

    /// Fetches, on behalf of other nodes, the components from which instances of a workload may currently
    /// start. Returns for each, newest first, whether it is already stored locally; there are two during a
    /// rollout.
    ///
    /// A node on scheduled links can then get the component from its host within a short contact, and a
    /// member of this zone from its leader.
    pub fn prefetch(&mut self, catalogue: &Catalogue, name: &WorkloadName) -> Vec<bool> {
        let mut is_available = Vec::new();
        for release in self.startable_releases(catalogue, name) {
            let (hash, size) = (release.statement().blake3, release.statement().size);
            let known = self.prefetches.get(&hash).copied();
            is_available.push(match known {
                Some(Prefetch::Shared | Prefetch::Prepared) => true,
                Some(Prefetch::Fetching | Prefetch::FetchingForOthers(_) | Prefetch::Failed(..)) => false,
                _ if self.has_component(name, hash) => true,
                _ => {
                    let attempts = if let Some(Prefetch::Missing(attempts)) = known { attempts } else { 0 };
                    self.prefetches.insert(hash, Prefetch::FetchingForOthers(attempts));
                    // A fetch in progress for a local slot serves other nodes too.
                    if !self.fetching.iter().any(|(fetched, _)| *fetched == hash) {
                        self.changes.fetches.push(Fetch { hash, size, workload: name.clone() });
                    }
                    false
                }
            });
        }
        is_available
    }

    /// Returns whether a local instance of the workload has already fetched this component.
    fn has_component(&self, name: &WorkloadName, component: Hash) -> bool {
        let mut instances = self.slots_of(name).flat_map(|(_, slot)| slot.instances());
        instances.any(|instance| instance.component == component && instance.stage != Stage::Fetching)
    }

    /// Handles the result of a prefetch. Returns `true` if the component was fetched for other nodes and is
    /// now available to them.
    pub fn on_prefetched(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        hash: Hash,
        is_available: bool,
    ) -> bool {
        let now = ctx.now.mono;
        match self.prefetches.get(&hash) {
            Some(Prefetch::Fetching) => {}
            Some(Prefetch::FetchingForOthers(attempts)) => {
                let retry_at = now + RETRY_FOR_OTHERS.delay(*attempts);
                let failed = Prefetch::Failed(retry_at, attempts.saturating_add(1));
                self.prefetches.insert(hash, if is_available { Prefetch::Shared } else { failed });
                return is_available;
            }
            _ => return false,
        }
        let mut releases = catalogue.workloads().values().filter_map(|desired| desired.release.as_ref().ok());
        let release = releases.find(|release| release.statement().blake3 == hash);
        if let Some(release) = release.filter(|_| is_available) {
            self.prefetches.insert(hash, Prefetch::Prepared);
            ctx.emit(Output::Prepare { release: release.clone() });
        } else {
            self.prefetches.insert(hash, Prefetch::Failed(now + RETRY_AFTER, 0));
        }
        false
    }

    /// Drops the prefetch state of components that no workload uses.
    pub fn prune_prefetches(&mut self, catalogue: &Catalogue) {
        if !self.prefetches.is_empty() {
            let wanted = catalogue.components();
            self.prefetches.retain(|hash, _| wanted.contains(hash));
        }
    }

    /// Returns the earliest time at which a failed prefetch may be retried.
    pub(super) fn next_prefetch_retry(&self) -> Option<Mono> {
        let at = |prefetch: &Prefetch| if let Prefetch::Failed(at, _) = prefetch { Some(*at) } else { None };
        self.prefetches.values().filter_map(at).min()
    }

    /// Schedules the evaluation of workloads whose failed prefetch may now be retried.
    pub fn advance_prefetches(&mut self, now: Mono, catalogue: &Catalogue) {
        for (hash, prefetch) in &mut self.prefetches {
            if let Prefetch::Failed(at, attempts) = *prefetch
                && at <= now
            {
                *prefetch = Prefetch::Missing(attempts);
                let needs = catalogue.workloads().iter().filter(|(_, desired)| desired.uses_component(*hash));
                self.changes.touched.extend(needs.map(|(name, _)| name.clone()));
            }
        }
    }
}
