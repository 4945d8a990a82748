//! Handles workloads that are stopped by a revocation. They stay in the catalogue, with their voters and
//! data.
//!
//! A revocation removes every record signed by the key. So `orbweave revoke` first signs a successor of each
//! record with another key: the same specification with no replicas and a [`RevocationMarker`] in place of its
//! release. A node that finds no successor keeps the removed record as an *orphan* and treats it as stopped.
//! Orphans are never sent to peers.

use super::Catalogue;
use crate::context::Context;
use crate::scope::is_author_trusted;
use crate::workload::{Rollout, WorkloadSpec};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, PublicKey, Wall, WorkloadName, limit, wire};
use orbweave_state::record::Record;
use orbweave_trust::{Authority, Release, Strict};

/// Maximum generation number reported for a workload whose record was signed by a revoked key. The cap
/// prevents that key from exhausting the generation numbers.
const REVOKED_AUTHOR_GENERATION_MAX: u64 = u32::MAX as u64;
/// Maximum encoded size of a [`RevocationMarker`] in bytes, excluding the original release that it contains.
const REVOCATION_MARKER_BYTES_MAX: usize = 128;

/// A marker that replaces the `release` field of a specification when a key revocation stops the workload.
/// Because the marker is not a valid release, nodes of every version run no replicas. Commands that resubmit
/// the specification preserve the marker.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct RevocationMarker {
    #[n(100)]
    pub revoked_key: PublicKey,
    #[n(101)]
    original_replicas: u32,
    /// The specification's original release, or `None` if it is too large to fit in the marker.
    #[n(102)]
    release: Option<ByteVec>,
    /// The hash of the component, which nodes retain so that the workload can be signed again.
    #[n(103)]
    pub component: Option<Hash>,
}

impl RevocationMarker {
    pub fn decode_from_spec(spec: &WorkloadSpec) -> Option<Self> {
        if spec.deleted || spec.replicas > 0 {
            return None;
        }
        wire::decode_open("a stop marker", &spec.release, limit::RELEASE_BYTES_MAX).ok()
    }

    pub fn reason(&self) -> String {
        stop_reason(self.revoked_key)
    }
}

/// Returns the text that listings show for a workload stopped by the revocation of `key`.
pub(super) fn stop_reason(key: PublicKey) -> String {
    format!(
        "stopped because the key {} was revoked; its data is kept: deploy it again, or run \
         `orbweave revoke {key} --resign`",
        key.short()
    )
}

#[doc(hidden)]
impl WorkloadSpec {
    /// Returns a copy of this specification that is stopped because the key `revoked` was revoked. A deleted
    /// or already stopped specification is returned unchanged.
    #[must_use]
    pub fn to_stopped_by_revocation(&self, revoked: PublicKey) -> Self {
        if self.deleted || RevocationMarker::decode_from_spec(self).is_some() {
            return self.clone();
        }
        let fits = self.release.len() + REVOCATION_MARKER_BYTES_MAX <= limit::RELEASE_BYTES_MAX;
        let marker = RevocationMarker {
            revoked_key: revoked,
            original_replicas: self.replicas,
            release: fits.then(|| self.release.clone().into()),
            component: Release::read(&self.release, &Strict).ok().map(|statement| statement.blake3),
        };
        let rollout = self.rollout.clone().map(|rollout| Rollout { previous: None, proven: None, ..rollout });
        Self { release: wire::encode(&marker), replicas: 0, growth: None, rollout, ..self.clone() }
    }

    /// Returns the key whose revocation stopped this specification, if any.
    pub fn revoked_key_causing_stop(&self) -> Option<PublicKey> {
        RevocationMarker::decode_from_spec(self).map(|marker| marker.revoked_key)
    }

    /// Returns the specification as it was before [`WorkloadSpec::to_stopped_by_revocation`] stopped it.
    pub fn original_before_revocation(&self) -> Option<Self> {
        let marker = RevocationMarker::decode_from_spec(self)?;
        let (release, replicas) = (marker.release?.into(), marker.original_replicas);
        Some(Self { release, replicas, growth: None, ..self.clone() })
    }
}

/// Returns the stopped form of `spec`, for a workload whose record is orphaned because its `author` was
/// revoked.
pub(super) fn stopped_spec_for_revoked_author(spec: &WorkloadSpec, author: PublicKey) -> WorkloadSpec {
    WorkloadSpec {
        generation: spec.generation.min(REVOKED_AUTHOR_GENERATION_MAX),
        ..spec.to_stopped_by_revocation(author)
    }
}

impl Catalogue {
    /// Retains the workload records in effect whose authors have just lost their permissions. These *orphans*
    /// keep their workloads in the catalogue, in a stopped state. A record that arrived after the revocation
    /// was signed is not retained, regardless of its timestamp.
    pub fn retain_records_of_revoked_authors(
        &mut self,
        authority: &Authority,
        revoked_at: impl Fn() -> Wall,
    ) {
        let is_lost = |record: &Record| !record.is_derived() && !is_author_trusted(authority, record);
        let mut lost =
            self.desired_workloads.iter().filter(|(_, desired)| is_lost(&desired.record)).peekable();
        if lost.peek().is_none() {
            return;
        }
        let revoked_at = revoked_at();
        for (name, desired) in lost.filter(|(_, desired)| desired.received_at <= revoked_at) {
            self.records_of_revoked_authors.insert(name.clone(), desired.record.clone());
        }
    }

    /// Restores from disk an orphan: a workload record that was retained after its author lost its
    /// permissions.
    pub fn restore_record_of_revoked_author(&mut self, name: WorkloadName, record: Record) {
        if self.records_of_revoked_authors.get(&name).is_none_or(|held| held.hlc() < record.hlc()) {
            self.records_of_revoked_authors.insert(name, record);
        }
    }

    /// Sets the arrival time of each restored record to its timestamp, because arrival times are not
    /// persisted.
    pub fn reset_received_times(&mut self) {
        self.desired_workloads.values_mut().for_each(|desired| desired.received_at = desired.record_hlc.wall);
    }

    /// Returns whether the workload's record in effect is an orphan, that is, its author has lost its
    /// permissions.
    pub fn has_record_of_revoked_author(&self, name: &WorkloadName) -> bool {
        self.records_of_revoked_authors.contains_key(name)
    }

    pub fn records_of_revoked_authors(&self) -> impl Iterator<Item = &Record> {
        self.records_of_revoked_authors.values()
    }

    /// Returns the workload's orphaned record, whose author has lost its permissions. If the best valid
    /// record, `valid`, supersedes the orphan by generation or timestamp, removes the orphan and returns
    /// `None`.
    pub(super) fn effective_record_of_revoked_author(
        &mut self,
        ctx: &mut Context,
        authority: &Authority,
        name: &WorkloadName,
        valid: Option<(u64, &Record)>,
    ) -> Option<Record> {
        let orphan = self.records_of_revoked_authors.get(name)?;
        let generation = WorkloadSpec::decode(orphan.body()).map_or(0, |spec| spec.generation);
        if !valid.is_some_and(|(newer, record)| newer > generation || record.hlc() >= orphan.hlc()) {
            return Some(orphan.clone());
        }
        if authority.is_revoked(&orphan.id().author) {
            ctx.drop_record(orphan.id());
        }
        self.records_of_revoked_authors.remove(name);
        None
    }
}
