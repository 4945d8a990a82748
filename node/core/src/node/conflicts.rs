//! Handles concurrent changes to a workload: spreads the versions that the record store cannot hold, and keeps
//! the data of a version that did not take effect.

use super::Node;
use crate::catalogue::Submitter;
use crate::durability::roster::{Roster, SET_ASIDE_COUNTS_MAX};
use crate::durability::{ConcurrentVersion, SetAsideReport, StoreUsage};
use crate::peer_message::PeerMessage;
use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::ChangeIntent;
use crate::workload::SpecError;
use crate::{migration, object, registers};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::sync::WireVersion;
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const RECIPIENTS_PER_TICK_MAX: usize = 4;
/// Interval at which one peer is sent the displaced versions again, in case they were lost.
const RESEND_INTERVAL: Duration = Duration::from_secs(20);

/// The peers that are yet to be sent the displaced versions.
#[derive(Debug, Default)]
pub(super) struct DisplacedVersionPush {
    recipients: BTreeSet<NodeId>,
    next_resend_at: Mono,
}

impl Node {
    /// Handles a workload record that is older than the stored record of the same author. Returns whether it has
    /// become a head.
    pub(super) fn on_older_workload_record(&mut self, record: &Record) -> bool {
        let Ok(name) = record.id().key.parse::<WorkloadName>() else { return false };
        let is_new = record.hlc().wall <= self.ctx.latest_plausible_timestamp()
            && self.catalogue.is_unknown_head(&name, record)
            && self.authorise_record(record).is_ok();
        if is_new {
            self.queue_for_audit(record);
            self.catalogue.offer_version(&name, record, false);
            self.with_catalogue(|catalogue, ctx, view| catalogue.resolve_effective_spec(ctx, view, &name));
        }
        is_new && self.catalogue.heads(&name).iter().any(|head| head.record.digest() == record.digest())
    }

    pub(super) fn push_displaced_versions_to(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.displaced_version_push.recipients.extend(peers);
    }

    pub(super) fn tick_displaced_versions(&mut self) {
        let push = &mut self.displaced_version_push;
        let is_resend_due = self.ctx.now.mono >= push.next_resend_at;
        if push.recipients.is_empty() && !is_resend_due {
            return;
        }
        push.next_resend_at = self.ctx.now.mono + RESEND_INTERVAL;
        let records: Vec<&Record> = self.catalogue.displaced_records().collect();
        if records.is_empty() {
            return push.recipients.clear();
        }
        if push.recipients.is_empty() {
            // Radio and metered links get them when they come up.
            let peers =
                self.links.linked_local_peers().filter(|peer| !self.links.is_on_scheduled_links(*peer));
            push.recipients.extend(peers.choose(&mut self.ctx.rng));
        }
        for _ in 0..RECIPIENTS_PER_TICK_MAX {
            let recipients = &mut self.displaced_version_push.recipients;
            let Some(&peer) = recipients.iter().choose(&mut self.ctx.rng) else { break };
            recipients.remove(&peer);
            for record in &records {
                if self.links.is_linked(peer) && !self.is_secret_of_other_site(record, peer) {
                    let message = PeerMessage::SignedRecord(record.bytes().to_vec().into());
                    self.ctx.send_unreliably(peer, message);
                }
            }
        }
    }

    /// Returns whether `peer` is in a leaf that does not get the later changes to this secret either.
    fn is_secret_of_other_site(&self, record: &Record, peer: NodeId) -> bool {
        let zone = self.leaf_zone_of(peer).filter(|_| record.id().kind == RecordKind::SECRET);
        zone.is_some_and(|zone| {
            self.zones_in_audience(&self.audience_of(record), std::iter::once((peer, zone))).is_empty()
        })
    }

    /// Returns whether this is a leaf, and a pushed record is a displaced change to a secret that it does not know. The
    /// sender of a new link may not know that this is a leaf, and the later change might never follow.
    pub(super) fn is_unknown_secret_in_leaf(&self, bytes: &[u8]) -> bool {
        let is_unknown = |id: &RecordId, _: &Hash| {
            id.kind == RecordKind::SECRET && self.records.store().rivals(id.kind, &id.key).next().is_none()
        };
        self.zones.is_own_zone_leaf()
            && Record::open_if(bytes, self.ctx.mesh, &*self.ctx.signature_verifier, is_unknown)
                .is_ok_and(|record| record.is_some())
    }

    /// Returns the number of copies that each set of data has had since it was set aside. Rosters keep these numbers,
    /// because a node that is wiped or revoked leaves no trace of its copy.
    pub(super) fn set_aside_copy_counts(&self, name: &WorkloadName) -> Vec<(Wall, u8)> {
        let count = |data: SetAsideReport| {
            (data.created_at, u8::try_from(data.holders.len() + data.lost_copy_count).unwrap_or(u8::MAX))
        };
        self.kept_and_lost_set_aside_data(Some(name))
            .into_iter()
            .map(count)
            .take(SET_ASIDE_COUNTS_MAX)
            .collect()
    }

    /// Aligns this node's copy of a workload's data with the specification in effect. Other data is deleted if an
    /// operator has deleted it, and set aside otherwise.
    pub(super) fn align_data_with_spec(&mut self, name: &WorkloadName) {
        let Some(desired) = self.catalogue.workloads().get(name) else { return };
        let body = desired.body.clone();
        let is_deleted =
            |id: Wall| self.catalogue.is_data_deleted(name, id) || DataDefect::LaterSpecificationWins.is_on();
        let (current, held) = (desired.data_id, self.voter_manager.data_id(name));
        // Earlier releases create stores again under the voter set of the deleted ones.
        let restarts_voters = body.lineage.is_some() || self.catalogue.heads(name).len() > 1;
        let is_other = |held: &Wall| match current {
            Some(id) => id != *held,
            None => desired.is_exclusive_name_free() && !is_deleted(*held),
        };
        let replaced = held.filter(|held| restarts_voters && is_other(held));
        if let Some(held) = replaced {
            let slots = self.leases.take_slot_data(&mut self.ctx, name);
            self.registers.set_aside_slot_data(&mut self.ctx, (name, held), slots);
            self.voter_manager.restart_group(name);
            self.registers.copier().set_copy_plan(&self.ctx, name, None);
        } else if desired.is_exclusive_name_free() {
            self.leases.take_slot_data(&mut self.ctx, name);
        }
        current
            .into_iter()
            .for_each(|id| self.leases.set_data_id(&mut self.ctx, name, id, replaced.is_some()));
        let in_use = current.filter(|_| !desired.deletes_stores_with_workload);
        let has_returned = body.voters().is_some()
            && self.registers.set_aside_other_stores(&mut self.ctx, name, in_use, is_deleted);
        self.record_data_creation_time(name);
        // Later voters were chosen after the recovery, so no earlier loss of theirs matters either.
        if let Some((survivor, at)) = body.lineage.as_ref().and_then(|lineage| lineage.recovery)
            && (survivor == self.ctx.me || body.spec.exclusive.is_some())
        {
            self.leases.accept_recovery(&mut self.ctx, name, at);
        }
        if has_returned {
            // This node has forgotten its part in the voter changes of that data. An earlier recovery does not
            // make up for that.
            self.leases.on_stores_returned(&mut self.ctx, name);
            self.voter_manager.mark_for_review(name);
        }
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the lineage for a workload's next version, whose record has the given `body`. Add it to the body
    /// with [`with_lineage`](crate::lineage::with_lineage).
    pub fn lineage_for(
        &self,
        name: &WorkloadName,
        body: &[u8],
        intent: ChangeIntent,
    ) -> Result<Vec<u8>, SpecError> {
        let submitter = Submitter {
            incarnation: self.identity_tracker.own_incarnation.map_or(0, |life| life.number),
            reachable_nodes: self.count_nodes().reachable,
            now: self.ctx.wall_time(),
        };
        let next = WorkloadRecordBody::decode(body)?;
        Ok(self.catalogue.lineage_for(name, &next, intent, submitter).encode_as_field())
    }

    /// Returns whether this node can supply lineages. A simulated node of the first release cannot.
    pub fn supports_lineage(&self) -> bool {
        self.wire_version == WireVersion::Current
    }

    /// Returns the workloads that were changed concurrently, each with its versions, the one in effect first.
    pub fn conflicts(&self) -> BTreeMap<WorkloadName, Vec<ConcurrentVersion>> {
        let describe = |head: &crate::catalogue::SpecVersion| ConcurrentVersion {
            record: head.record.clone(),
            spec: head.body.spec.clone(),
            reachable_nodes: head.body.lineage.as_ref().map(|lineage| lineage.reachable_nodes),
        };
        self.catalogue
            .conflicts()
            .map(|(name, heads)| (name.clone(), heads.iter().map(describe).collect()))
            .collect()
    }

    /// Returns the data that nodes have set aside, because other data of the same workload is in use.
    pub fn set_aside_data(&self) -> Vec<SetAsideReport> {
        self.kept_and_lost_set_aside_data(None).into_iter().filter(|data| !data.holders.is_empty()).collect()
    }

    pub fn set_aside_data_of(&self, name: &WorkloadName) -> Vec<SetAsideReport> {
        let all = self.kept_and_lost_set_aside_data(Some(name));
        all.into_iter().filter(|data| !data.holders.is_empty()).collect()
    }

    /// Returns the data that was set aside, of one workload or of all, including data of which no copy is left.
    pub fn kept_and_lost_set_aside_data(&self, name: Option<&WorkloadName>) -> Vec<SetAsideReport> {
        match name {
            Some(name) => {
                self.set_aside_data_in(self.records.store().rivals(RecordKind::ROSTER, name.as_str()))
            }
            None => self.set_aside_data_in(self.records.store().of_kind(RecordKind::ROSTER)),
        }
    }

    fn set_aside_data_in<'a>(&self, rosters: impl Iterator<Item = &'a Record>) -> Vec<SetAsideReport> {
        let mut reports = BTreeMap::<(WorkloadName, Wall), SetAsideReport>::new();
        let mut copy_counts = BTreeMap::<(WorkloadName, Wall), u8>::new();
        let empty = |(workload, created_at): &(WorkloadName, Wall)| SetAsideReport {
            workload: workload.clone(),
            created_at: *created_at,
            holders: BTreeMap::new(),
            unreachable_holders: Vec::new(),
            lost_copy_count: 0,
            stores: Vec::new(),
        };
        for record in rosters {
            let Ok(roster) = record.read(Roster::decode) else { continue };
            for (created_at, count) in roster.set_aside_copy_counts.iter().flatten() {
                let Ok(workload) = record.id().key.parse() else { continue };
                let highest = copy_counts.entry((workload, *created_at)).or_default();
                *highest = (*count).max(*highest);
            }
            for usage in roster.set_aside_stores.iter().flatten() {
                let Some(((store, created_at), workload)) =
                    registers::split_store_id(&usage.store).zip(record.id().key.parse::<WorkloadName>().ok())
                else {
                    continue;
                };
                if store == migration::LEDGERS || self.catalogue.is_data_deleted(&workload, created_at) {
                    continue;
                }
                let report = reports.entry((workload, created_at)).or_insert_with_key(empty);
                let holder = NodeId::from(record.id().author);
                report.holders.entry(holder).or_insert_with(|| self.voter_name(&report.workload, holder));
                let container = object::container_of(store);
                let found = StoreUsage {
                    name: container.unwrap_or(store).to_owned(),
                    is_container: container.is_some(),
                    key_count: usage.key_count,
                    size_bytes: usage.size_bytes,
                    bytes_max: None,
                };
                let is_same = |known: &&mut StoreUsage| {
                    (&known.name, known.is_container) == (&found.name, found.is_container)
                };
                match report.stores.iter_mut().find(is_same) {
                    Some(known) if known.key_count < found.key_count => *known = found,
                    Some(_) => {}
                    None => report.stores.push(found),
                }
            }
        }
        for ((workload, id), count) in copy_counts {
            let is_unused =
                self.catalogue.workloads().get(&workload).is_some_and(|of| of.data_id != Some(id));
            if is_unused && !self.catalogue.is_data_deleted(&workload, id) {
                let report = reports.entry((workload, id)).or_insert_with_key(empty);
                report.lost_copy_count = usize::from(count).saturating_sub(report.holders.len());
            }
        }
        for SetAsideReport { workload, holders, unreachable_holders, .. } in reports.values_mut() {
            let unreachable = holders.iter().filter(|(node, _)| !self.can_serve_reads(workload, **node));
            unreachable_holders.extend(unreachable.map(|(_, name)| name.clone()));
        }
        reports.into_values().collect()
    }

    /// Returns whether this node has set aside the data of a workload that was created at `created_at`.
    pub fn has_set_aside(&self, name: &WorkloadName, created_at: Wall) -> bool {
        self.registers.has_set_aside(name, created_at)
    }
}
