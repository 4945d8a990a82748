//! Runs the previous revision in an empty slot while the component of the newest one cannot be fetched in time, as on
//! a node that has restarted during a download. The rollout continues from there. Does the same while a site's
//! deviation does not start.

use super::instances::START_FAILURES_MAX;
use super::slot::{AssignedSlot, Instance, StartupStage};
use super::{Agent, SlotKey};
use crate::catalogue::{Catalogue, DesiredRevision};
use crate::context::Context;
use crate::io::Write;
use crate::protocol::entry::DatabaseEntry;
use orbweave_model::{Hash, Mono, WorkloadName, wire};
use std::time::Duration;

/// Time for which an empty slot waits for a component, if this node has the previous one.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(5);

/// The component that last ran on this node for a workload. It stays on disk as long as a revision refers to it.
#[derive(Debug)]
pub(super) struct LastComponent {
    hash: Hash,
    /// Another component of the workload, whose fetch has failed or is slow.
    delayed: Option<Hash>,
}

fn entry_key(name: &WorkloadName) -> Vec<u8> {
    format!("last component {name}").into_bytes()
}

impl AssignedSlot {
    /// Handles a failed start. Returns whether the slot now tries the revision before a deviation, which it
    /// does once until an instance runs.
    pub(super) fn fall_back_from_deviation(
        &mut self,
        now: Mono,
        catalogue: &Catalogue,
        name: &WorkloadName,
    ) -> bool {
        let desired = catalogue.workloads().get(name).filter(|of| of.revision_before_deviation().is_some());
        let Some(desired) = desired.filter(|_| self.current_instance.is_none()) else { return false };
        let fix = desired.deployed_revision_hash();
        if let Some((_, is_tried)) = self.failed_deviation.as_mut().filter(|(failed, _)| *failed == fix) {
            *is_tried &= self.consecutive_failures < START_FAILURES_MAX;
            return false;
        }
        let falls_back = self.last_attempted_revision == Some(fix);
        if falls_back {
            self.failed_deviation = Some((fix, true));
            (self.next_instance, self.consecutive_failures, self.retry_at) = (None, 0, Some(now));
        }
        falls_back
    }
}

impl Agent {
    pub fn restore_last_components(&mut self, entries: &[DatabaseEntry]) {
        for entry in entries {
            if let DatabaseEntry::LastComponent(name, hash) = entry {
                self.last_components.insert(name.clone(), LastComponent { hash: *hash, delayed: None });
            }
        }
    }

    /// Forgets the components that no revision refers to.
    pub fn prune_last_components(&mut self, ctx: &mut Context, catalogue: &Catalogue) {
        let is_unused = |name: &WorkloadName, last: &mut LastComponent| {
            catalogue.workloads().get(name).is_none_or(|desired| !desired.uses_component(last.hash))
        };
        for (name, _) in self.last_components.extract_if(.., is_unused) {
            ctx.queue_uncounted_write(Write::DropEntry { key: entry_key(&name) });
        }
    }

    /// Returns whether this node has the component of `previous`, and is still waiting for that of `latest`.
    pub(super) fn can_fall_back(
        &self,
        name: &WorkloadName,
        previous: &DesiredRevision<'_>,
        latest: &DesiredRevision<'_>,
    ) -> bool {
        let (Ok(previous), Ok(latest)) = (previous.release, latest.release) else { return false };
        self.last_components.get(name).is_some_and(|last| {
            last.hash == previous.statement().blake3 && last.delayed == Some(latest.statement().blake3)
        })
    }

    pub(super) fn on_component_running(&mut self, ctx: &mut Context, name: &WorkloadName, hash: Hash) {
        if self.last_components.get(name).is_none_or(|last| last.hash != hash) {
            self.last_components.insert(name.clone(), LastComponent { hash, delayed: None });
            let value = wire::encode(&DatabaseEntry::LastComponent(name.clone(), hash));
            ctx.queue_uncounted_write(Write::PutEntry { key: entry_key(name), value });
        }
    }

    /// Sets the time at which a slot's fetch counts as slow, if another component could run meanwhile.
    pub(super) fn watch_fetch(&mut self, now: Mono, key: &SlotKey, hash: Hash) {
        let has_other = self.last_components.get(&key.0).is_some_and(|last| last.hash != hash);
        if let Some(slot) = self.slots.get_mut(key).filter(|_| has_other) {
            slot.fetch_overdue_at = Some(now + FETCH_WAIT_MAX);
        }
    }

    /// Notes that the starting instance of a slot has failed, or that its fetch is slow.
    pub(super) fn on_start_delayed(&mut self, key: &SlotKey, has_failed: bool) {
        let next = self.slots.get(key).and_then(|slot| slot.next_instance.as_deref());
        let (Some(Instance { component, stage, .. }), Some(last)) =
            (next, self.last_components.get_mut(&key.0))
        else {
            return;
        };
        if *component == last.hash {
            // The fallback is tried once, so that failures add up and the slot can move to another node.
            if last.delayed.is_some() && has_failed {
                self.last_components.remove(&key.0);
            }
        } else if *stage == StartupStage::Fetching && last.delayed.replace(*component) != Some(*component) {
            self.pending_changes.workloads_to_evaluate.insert(key.0.clone());
        }
    }

    pub(super) fn on_delayed_component_fetched(&mut self, hash: Hash) {
        for (name, last) in self.last_components.iter_mut().filter(|(_, last)| last.delayed == Some(hash)) {
            last.delayed = None;
            self.pending_changes.workloads_to_evaluate.insert(name.clone());
        }
    }
}
