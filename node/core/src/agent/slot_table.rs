//! The slots of this node, with indexes that make a change cost the same however many slots there are.

use super::slot::StartupStage;
use super::{AssignedSlot, SlotKey, workload_key_range};
use orbweave_model::{Hash, InstanceId, Mono, Resources, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// A slot leaves the indexes when it is borrowed mutably, and returns at the next [`Self::reindex`].
#[derive(Default)]
pub(super) struct SlotTable {
    slots: BTreeMap<SlotKey, AssignedSlot>,
    unindexed: BTreeSet<SlotKey>,
    index: Index,
}

#[derive(Default)]
struct Index {
    /// Each distinct reservation, with the number of slots that have it.
    reservations: Vec<(Resources, u32)>,
    deadlines: BTreeSet<(Mono, SlotKey)>,
    instances: BTreeMap<InstanceId, SlotKey>,
    fetches: BTreeMap<Hash, BTreeSet<SlotKey>>,
}

fn awaited_component(slot: &AssignedSlot) -> Option<Hash> {
    slot.next_instance.as_ref().filter(|next| next.stage == StartupStage::Fetching).map(|next| next.component)
}

impl Index {
    fn add(&mut self, key: &SlotKey, slot: &AssignedSlot) {
        let reserved = slot.reserved_resources();
        match self.reservations.iter_mut().find(|(known, _)| *known == reserved) {
            Some((_, count)) => *count += 1,
            None => self.reservations.push((reserved, 1)),
        }
        self.deadlines.extend(slot.next_deadline().map(|at| (at, key.clone())));
        self.instances.extend(slot.instance_ids().map(|id| (id, key.clone())));
        if let Some(component) = awaited_component(slot) {
            self.fetches.entry(component).or_default().insert(key.clone());
        }
    }

    fn remove(&mut self, key: &SlotKey, slot: &AssignedSlot) {
        let reserved = slot.reserved_resources();
        self.reservations.retain_mut(|(known, count)| {
            *count -= u32::from(*known == reserved);
            *count > 0
        });
        if let Some(at) = slot.next_deadline() {
            self.deadlines.remove(&(at, key.clone()));
        }
        slot.instance_ids().for_each(|id| drop(self.instances.remove(&id)));
        if let Some(component) = awaited_component(slot)
            && let Some(waiting) = self.fetches.get_mut(&component)
            && waiting.remove(key)
            && waiting.is_empty()
        {
            self.fetches.remove(&component);
        }
    }
}

impl Deref for SlotTable {
    type Target = BTreeMap<SlotKey, AssignedSlot>;

    fn deref(&self) -> &Self::Target {
        &self.slots
    }
}

impl SlotTable {
    pub fn insert(&mut self, key: SlotKey, slot: AssignedSlot) {
        self.remove(&key);
        self.index.add(&key, &slot);
        self.slots.insert(key, slot);
    }

    pub fn remove(&mut self, key: &SlotKey) -> Option<AssignedSlot> {
        let slot = self.slots.remove(key)?;
        if !self.unindexed.remove(key) {
            self.index.remove(key, &slot);
        }
        Some(slot)
    }

    pub fn get_mut(&mut self, key: &SlotKey) -> Option<&mut AssignedSlot> {
        let slot = self.slots.get_mut(key)?;
        if self.unindexed.insert(key.clone()) {
            self.index.remove(key, slot);
        }
        Some(slot)
    }

    pub fn of_workload_mut(&mut self, name: &WorkloadName) -> impl Iterator<Item = (u32, &mut AssignedSlot)> {
        self.slots.range_mut(workload_key_range(name)).map(|(key, slot)| {
            if self.unindexed.insert(key.clone()) {
                self.index.remove(key, slot);
            }
            (key.1, slot)
        })
    }

    pub fn reindex(&mut self) {
        for key in std::mem::take(&mut self.unindexed) {
            self.slots.get(&key).into_iter().for_each(|slot| self.index.add(&key, slot));
        }
    }

    fn unindexed_slots(&self) -> impl Iterator<Item = &AssignedSlot> {
        self.unindexed.iter().filter_map(|key| self.slots.get(key))
    }

    /// Returns the sum of `base` and the reservations of all slots.
    pub fn reserved_resources(&self, base: Resources) -> Resources {
        let indexed = self.index.reservations.iter().map(|(each, count)| each.times(*count));
        let all = indexed.chain(self.unindexed_slots().map(AssignedSlot::reserved_resources));
        all.fold(base, |sum, reserved| sum.plus(&reserved))
    }

    pub fn next_deadline(&self) -> Option<Mono> {
        let indexed = self.index.deadlines.first().map(|(at, _)| *at);
        self.unindexed_slots().filter_map(AssignedSlot::next_deadline).chain(indexed).min()
    }

    pub fn due(&mut self, now: Mono) -> Vec<SlotKey> {
        self.reindex();
        self.index.deadlines.iter().take_while(|(at, _)| *at <= now).map(|(_, key)| key.clone()).collect()
    }

    pub fn find_instance(&mut self, instance: InstanceId) -> Option<SlotKey> {
        self.reindex();
        self.index.instances.get(&instance).cloned()
    }

    pub fn waiting_for(&mut self, component: Hash) -> BTreeSet<SlotKey> {
        self.reindex();
        self.index.fetches.get(&component).cloned().unwrap_or_default()
    }
}
