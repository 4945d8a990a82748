//! Backups of a whole mesh: what they contain, and the database from which the first node of a restored mesh starts.
//!
//! Records keep their authors, except those that name nodes of the old mesh: an operator signs these again, with the
//! new node as the only voter or coordinator. Restored data counts as new data, so a surviving node that meets the
//! restored mesh reports a conflict, and deletes nothing.

use crate::catalogue::unsigned_record;
use crate::cordon::{Cordon, Service};
use crate::exclusive::{Change, Exclusive};
use crate::io::Write;
use crate::leases::slot_data_writes;
use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::{DataOrigin, Lineage, with_lineage};
use crate::register::{STORE_BYTES, StoreVoters};
use crate::schedule::record::{Schedule, Term};
use crate::scope::{author_before_restore, is_author_trusted};
use crate::vault::message::Copy;
use crate::voting::{Vote, VoteExtensions, Votes};
use crate::workload::{WorkloadOptions, WorkloadSpec};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, Hlc, NodeId, PublicKey, Wall, WorkloadName, limit, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::{Authority, SecretKey};
use std::collections::{BTreeMap, BTreeSet};

/// The entries of each slot of one exclusive workload.
pub type SlotData = BTreeMap<u32, Vec<(String, ByteVec)>>;

/// The records of a mesh, and a list of the data that they refer to.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Contents {
    /// The trust documents, quotas, secrets, workloads and schedules.
    #[n(0)]
    pub records: Vec<ByteVec>,
    /// The components, and the inputs of schedules, in the order of their hashes.
    #[n(1)]
    pub blobs: Vec<BackedUpBlob>,
    /// The hash of each secret's value.
    #[n(2)]
    pub secrets: BTreeMap<String, Hash>,
    /// The workloads that own stores or containers.
    #[n(3)]
    pub workloads_with_stores: Vec<WorkloadName>,
    /// The exclusive workloads whose data was not deleted.
    #[n(4)]
    pub exclusive_workloads: Vec<WorkloadName>,
    /// The workloads with concurrent versions, or with data that was set aside.
    #[n(5)]
    pub undecided_workloads: BTreeSet<WorkloadName>,
    /// Whether the node reaches too few nodes to be sure that its records are current.
    #[n(6)]
    pub is_cut_off: bool,
    /// The versions of sites' workloads that no operator has signed, each with its time.
    #[n(7)]
    pub(crate) site_versions: Option<Vec<(WorkloadName, Wall, ByteVec)>>,
}

impl Contents {
    /// Returns the records of the sites' workloads that have data. A restore signs them.
    pub fn site_records(&self) -> impl Iterator<Item = Record> {
        let versions = self.site_versions.iter().flatten();
        versions.map(|(name, at, body)| unsigned_record(name, Hlc { wall: *at, count: 0 }, body.to_vec()))
    }
}

/// A blob that a workload or a schedule refers to.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BackedUpBlob {
    /// Its hash.
    #[n(0)]
    pub hash: Hash,
    /// Its size in bytes.
    #[n(1)]
    pub size: u64,
    /// The workload or schedule.
    #[n(2)]
    pub owner: WorkloadName,
    /// Whether it is more than the component of a previous revision.
    #[n(3)]
    pub is_in_use: bool,
}

/// One voter's copy of the data of exclusive work.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct VoterSlotData {
    #[n(0)]
    pub(crate) data_id: Option<Wall>,
    #[n(1)]
    pub(crate) voter_set: Change,
    #[n(2)]
    pub(crate) slots: BTreeMap<u32, Copy>,
}

/// The first node of a restored mesh.
#[derive(Debug, Clone, Copy)]
pub struct Founder<'a> {
    /// The node's key.
    pub key: &'a SecretKey,
    /// The node's zone.
    pub zone: &'a str,
    /// The operator's key.
    pub operator: &'a SecretKey,
    /// The trust state of the backup.
    pub authority: &'a Authority,
    /// The time of the restore.
    pub now: Wall,
    /// The stores that hold more than their limits allow, because those were lowered.
    pub raised_limits: &'a [RaisedLimit],
}

/// A limit under which the contents of a store or container can be written again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaisedLimit {
    /// The workload.
    pub owner: WorkloadName,
    /// The store or container.
    pub name: String,
    /// Whether it is a container.
    pub is_container: bool,
    /// The new limit, in bytes.
    pub bytes_max: u64,
}

impl RaisedLimit {
    /// Returns whether the limit that `records` give the store is lower than this one.
    pub fn is_needed(&self, records: &[Record]) -> bool {
        let is_owner = |record: &&Record| {
            record.id().kind == RecordKind::WORKLOAD && record.id().key == self.owner.as_str()
        };
        records
            .iter()
            .filter(is_owner)
            .any(|record| self.apply(&mut WorkloadOptions::decode_lenient(record.body())))
    }

    fn apply(&self, options: &mut WorkloadOptions) -> bool {
        let limit = options.uses.as_mut().and_then(|uses| match self.is_container {
            true => Some(&mut uses.containers.get_mut(&self.name)?.mesh),
            false => Some(&mut uses.stores.get_mut(&self.name)?.bytes_max),
        });
        let lower = limit.filter(|limit| limit.unwrap_or(STORE_BYTES) < self.bytes_max);
        lower.map(|limit| *limit = Some(self.bytes_max)).is_some()
    }
}

/// A record that cannot be signed again.
#[derive(Debug, thiserror::Error)]
#[error("the record of {0} would exceed the limit of {max} bytes", max = limit::RECORD_BYTES_MAX)]
pub struct RecordTooLarge(String);

/// Verifies the records of a backup, and applies their trust documents to `authority`.
pub fn open_records(records: &[ByteVec], authority: &mut Authority) -> Vec<Record> {
    let envelopes: Vec<Vec<u8>> = records.iter().map(|bytes| bytes.to_vec()).collect();
    crate::records::restore_records(&envelopes, authority.mesh(), authority, &orbweave_trust::Strict)
}

impl Founder<'_> {
    /// Returns the writes that make up the node's first database. The node is cordoned, so that nothing runs before
    /// its stores are filled.
    pub fn database(
        &self,
        records: &[Record],
        slots: &BTreeMap<WorkloadName, SlotData>,
    ) -> Result<Vec<Write>, RecordTooLarge> {
        let (me, mut writes) = (self.key.node_id(), Vec::new());
        let cordon = Cordon { generation: 1, service: Service::Cordoned };
        writes.push(self.sign(self.operator, (RecordKind::CORDON, &me.to_string()), cordon.encode())?);
        for record in records {
            let RecordId { kind, key, .. } = record.id();
            let body = match Schedule::of(record) {
                Some(schedule) => self.moved_schedule(record, &schedule),
                None if *kind == RecordKind::WORKLOAD => self.moved_workload(record),
                None => None,
            };
            writes.push(match body {
                Some(body) => self.sign(self.operator, (*kind, key), body)?,
                None if record.is_derived() => continue,
                None => Write::PutRecord { key: wire::encode(record.id()), value: record.bytes().to_vec() },
            });
        }
        for (name, slots) in slots {
            // Voters hand over the data of those slots only that they have granted.
            let votes = slots.keys().map(|slot| Vote { slot: *slot, ballot: 1, holder: me }).collect();
            let body = Votes { votes, ..Votes::default() }
                .encode_with(VoteExtensions { data_id: Some(self.now), sealed_at: None });
            writes.push(self.sign(self.key, (RecordKind::VOTE, name.as_str()), body)?);
            for (slot, entries) in slots {
                writes.extend(slot_data_writes(
                    &(name.clone(), *slot),
                    &Copy { version: (1, 0, 0), entries: entries.clone() },
                ));
            }
        }
        Ok(writes)
    }

    fn sign(
        &self,
        signer: &SecretKey,
        (kind, key): (RecordKind, &str),
        body: Vec<u8>,
    ) -> Result<Write, RecordTooLarge> {
        let value =
            Record::sign(signer, self.authority.mesh(), kind, key, Hlc { wall: self.now, count: 0 }, body);
        if value.len() > limit::RECORD_BYTES_MAX {
            return Err(RecordTooLarge(key.to_owned()));
        }
        Ok(Write::PutRecord {
            key: wire::encode(&RecordId { kind, key: key.to_owned(), author: signer.public() }),
            value,
        })
    }

    /// Returns the body of a schedule with this node as its coordinator, if its author may still run it.
    fn moved_schedule(&self, record: &Record, schedule: &Schedule) -> Option<Vec<u8>> {
        let me = self.key.node_id();
        let term = Term {
            generation: self.now.0,
            starts_after: self.now,
            zone: self.zone.to_owned(),
            origin: me,
            coordinators: vec![me],
            predecessors: Vec::new(),
            is_per_site: schedule.term.is_per_site,
        };
        let may_run = schedule.plan.is_none() || crate::scope::may_submit(self.authority, record, self.now);
        let mut moved = Schedule { term, ..schedule.clone() };
        moved.plan.iter_mut().for_each(|plan| plan.set_author_before_restore(self.other_author(record)));
        may_run.then(|| moved.encode())
    }

    /// Returns the key whose loss of access must still stop a record, unless it is the one that signs it now.
    fn other_author(&self, record: &Record) -> Option<PublicKey> {
        let author = author_before_restore(record).unwrap_or(record.id().author);
        Some(author).filter(|author| *author != self.operator.public() && !record.is_derived())
    }

    /// Returns the body of a workload with this node as its voter, if it has data.
    fn moved_workload(&self, record: &Record) -> Option<Vec<u8>> {
        let old = WorkloadRecordBody::from_record(record)
            .ok()
            .filter(|old| old.voters().is_some() && !old.deletes_data())?;
        let me: NodeId = self.key.node_id();
        let voters = |old: &Exclusive| Exclusive { voters: vec![me], lease_ms: old.lease_ms, next: None };
        // The operator's signature must not start what a revocation has stopped.
        let mut spec = match old.spec.deleted || is_author_trusted(self.authority, record) {
            true => WorkloadSpec::clone(&old.spec),
            false => old.spec.to_stopped_by_revocation(record.id().author),
        };
        let is_running = !spec.deleted && spec.revoked_key_causing_stop().is_none();
        (spec.generation, spec.origin) = (spec.generation.saturating_add(1), Some(me));
        spec.exclusive = spec.exclusive.as_ref().map(voters);
        let mut options = WorkloadOptions::decode_lenient(record.body());
        options.stores =
            options.stores.map(|old| StoreVoters { voters: voters(&old.voters), since: self.now });
        for limit in self.raised_limits.iter().filter(|limit| limit.owner.as_str() == record.id().key) {
            limit.apply(&mut options);
        }
        // An earlier release kept the data of exclusive work, whatever the record says.
        options.drops_stores = None;
        let mut lineage = Lineage::default();
        (lineage.branch, lineage.reachable_nodes) = (self.now.0, 1);
        lineage.data = Some(DataOrigin::new(self.now, self.now, 1));
        lineage.author_before_restore = self.other_author(record).filter(|_| is_running);
        with_lineage(&spec.encode_with(&options), &lineage.encode_as_field())
    }
}
