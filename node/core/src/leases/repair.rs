//! Repairs a voter that missed writes to a slot that has no holder. Otherwise the [holder](super::store) does that.
//!
//! Voters send each other the versions of such slots. A voter that is behind fetches the copies of the others, and
//! takes the newest. That copy may end with a write that was never acknowledged, which is as safe as a late arrival
//! of that write: a later holder writes under a higher version.

use super::replica::newest_agreed_copy;
use super::view::LeasesView;
use super::{Leases, SlotKey};
use crate::context::Context;
use crate::exclusive::{Change, EXCLUSIVE_REPLICAS_MAX};
use crate::peer_message::PeerMessage;
use crate::protocol::slot_repair::{SlotRepairBody, SlotRepairMessage};
use crate::vault::message::{Copy, Version};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which the versions are sent again, although neither they nor the live voters have changed.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(15);
/// Time after which a repair uses the copies that have arrived. A voter of an earlier release sends none.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of slots that are fetched concurrently. Each may hold up to 512 KiB.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// The ID of a workload's data, and its voter set. Versions can be compared only if both are the same.
type Scope = (Option<Wall>, Change);

#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// The last announcement about each workload, and its time.
    announcements: BTreeMap<WorkloadName, (Announcement, Mono)>,
    lagging_slots: BTreeMap<SlotKey, LaggingSlot>,
}

#[derive(Debug, PartialEq, Eq)]
struct Announcement {
    versions: Vec<(u32, Version)>,
    recipients: Vec<NodeId>,
}

#[derive(Debug)]
struct LaggingSlot {
    scope: Scope,
    /// The version that another voter has announced.
    wanted: Version,
    requested_at: Option<Mono>,
    copies: BTreeMap<NodeId, Copy>,
}

impl Repairs {
    pub fn cancel(&mut self, name: &WorkloadName) {
        self.lagging_slots.retain(|(workload, _), _| workload != name);
    }
}

impl Leases {
    /// Returns whether this node knows that another voter has newer data of exclusive work.
    pub fn has_missed_writes(&self, name: &WorkloadName) -> bool {
        self.repairs.lagging_slots.keys().any(|(workload, _)| workload == name)
    }

    /// Sends this node's versions, and fetches the slots in which it is behind. Called once per tick.
    pub fn advance_repairs(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        self.announce_versions(ctx, view);
        let now = ctx.now.mono;
        let mut fetch_count =
            self.repairs.lagging_slots.values().filter(|slot| slot.requested_at.is_some()).count();
        for (key, mut slot) in std::mem::take(&mut self.repairs.lagging_slots) {
            if self.repair_scope(ctx, &key.0) != Some(slot.scope)
                || self.has_lost_slot(&key)
                || self.replica_version(&key) >= slot.wanted
            {
                continue;
            }
            let sources = self.live_fellow_voters(ctx, view, &key.0);
            if let Some(requested_at) = slot.requested_at
                && (now >= requested_at + RESPONSE_TIMEOUT
                    || sources.iter().all(|voter| slot.copies.contains_key(voter)))
            {
                // On a slow link, the first copy can take longer than the timeout.
                if !slot.copies.is_empty() || now >= requested_at + ANNOUNCEMENT_INTERVAL {
                    // If this fails, the next announcement starts another repair.
                    self.adopt_newest_copy(ctx, view, &key, &slot.copies);
                    continue;
                }
            }
            if slot.requested_at.is_none()
                && fetch_count < CONCURRENT_FETCHES_MAX
                && self.may_repair(ctx, &key)
            {
                (slot.requested_at, fetch_count) = (Some(now), fetch_count + 1);
                for voter in sources {
                    ctx.send(voter, repair_message(&key.0, slot.scope, SlotRepairBody::Fetch(key.1)));
                }
            }
            self.repairs.lagging_slots.insert(key, slot);
        }
    }

    pub fn handle_repair_message(&mut self, ctx: &mut Context, from: NodeId, message: SlotRepairMessage) {
        let SlotRepairMessage { workload: name, data_id, voter_set, body } = message;
        let scope = (data_id, voter_set);
        let is_from_voter = self.exclusive_voters(&name).is_some_and(|of| of.lenders().contains(&from));
        if !is_from_voter || self.repair_scope(ctx, &name) != Some(scope) {
            return;
        }
        match body {
            SlotRepairBody::Versions(versions) => {
                for (slot, wanted) in versions.into_iter().take(EXCLUSIVE_REPLICAS_MAX as usize) {
                    let key = (name.clone(), slot);
                    if slot < EXCLUSIVE_REPLICAS_MAX && wanted > self.replica_version(&key) {
                        let slot = LaggingSlot { scope, wanted, requested_at: None, copies: BTreeMap::new() };
                        self.repairs.lagging_slots.entry(key).or_insert(slot);
                    }
                }
            }
            SlotRepairBody::Fetch(slot) => {
                let key = (name, slot);
                if self.is_replica_complete(ctx, &key) {
                    let data = SlotRepairBody::Data(slot, self.replica_snapshot(&key));
                    ctx.send(from, repair_message(&key.0, scope, data));
                }
            }
            SlotRepairBody::Data(slot, copy) => {
                let is_awaited = |slot: &&mut LaggingSlot| slot.scope == scope && slot.requested_at.is_some();
                if let Some(slot) = self.repairs.lagging_slots.get_mut(&(name, slot)).filter(is_awaited) {
                    slot.copies.insert(from, copy);
                }
            }
        }
    }

    fn announce_versions(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        let (now, mut earlier) = (ctx.now.mono, std::mem::take(&mut self.repairs.announcements));
        for name in self.voter_sets.keys() {
            let Some(scope) = self.repair_scope(ctx, name) else { continue };
            let slots = self.slots_with_data(name).into_iter();
            let idle = slots.filter(|key| !self.is_leased(now, key) && self.is_replica_complete(ctx, key));
            let versions: Vec<_> = idle.map(|key| (key.1, self.replica_version(&key))).collect();
            if versions.is_empty() {
                continue;
            }
            let current = Announcement { versions, recipients: self.live_fellow_voters(ctx, view, name) };
            let is_recent =
                |(last, at): &(Announcement, Mono)| *last == current && now < *at + ANNOUNCEMENT_INTERVAL;
            let sent_at = earlier.remove(name).filter(is_recent).map(|(_, at)| at);
            for voter in current.recipients.iter().filter(|_| sent_at.is_none()) {
                let body = SlotRepairBody::Versions(current.versions.clone());
                ctx.send_unreliably(*voter, repair_message(name, scope, body));
            }
            self.repairs.announcements.insert(name.clone(), (current, sent_at.unwrap_or(now)));
        }
    }

    fn adopt_newest_copy(
        &mut self,
        ctx: &mut Context,
        view: &LeasesView<'_>,
        key: &SlotKey,
        copies: &BTreeMap<NodeId, Copy>,
    ) {
        let Some(newest) = newest_agreed_copy(copies.values()) else { return };
        // No data can have been written under a ballot that was never granted.
        if newest.version > self.replica_version(key)
            && newest.version.0 <= self.highest_recorded_ballot(view, key)
            && self.may_repair(ctx, key)
            && self.replace_replica_if_newer(ctx, key, newest.clone())
        {
            // This node may have missed that grant too, and would ignore the writes of any lower ballot.
            self.refuse_ballots_up_to(ctx, key, newest.version.0);
        }
    }

    /// Returns the scope of a workload's slot stores, if this node is an active voter of them.
    fn repair_scope(&self, ctx: &Context, name: &WorkloadName) -> Option<Scope> {
        let voters = self.exclusive_voters(name).filter(|of| self.is_active_voter(ctx.me, name, of))?;
        Some((self.data_ids.get(name).copied(), voters.change()))
    }

    fn may_repair(&self, ctx: &Context, key: &SlotKey) -> bool {
        ctx.disk.is_writable() && self.is_replica_complete(ctx, key) && !self.is_leased(ctx.now.mono, key)
    }

    fn is_leased(&self, now: Mono, key: &SlotKey) -> bool {
        self.granted_leases.get(key).is_some_and(|grant| grant.expires_at > now)
    }

    fn live_fellow_voters(&self, ctx: &Context, view: &LeasesView<'_>, name: &WorkloadName) -> Vec<NodeId> {
        let voters = self.exclusive_voters(name).into_iter().flat_map(|voters| voters.lenders());
        voters.copied().filter(|voter| *voter != ctx.me && view.queries.is_alive(*voter)).collect()
    }
}

fn repair_message(name: &WorkloadName, (data_id, voter_set): Scope, body: SlotRepairBody) -> PeerMessage {
    PeerMessage::SlotRepair(SlotRepairMessage { workload: name.clone(), data_id, voter_set, body })
}
