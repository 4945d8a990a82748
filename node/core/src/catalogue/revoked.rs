//! Handles workloads that are stopped by a revocation. They stay in the catalogue, with their voters and
//! data.
//!
//! A revocation removes every record signed by the key. So `orbweave revoke` first signs a successor of each
//! record with another key: the same specification with no replicas and a [`StopMarker`] in place of its
//! release. A node that finds no successor keeps the removed record as an *orphan* and treats it as stopped.
//! Orphans are never sent to peers.

use super::Catalogue;
use crate::context::Context;
use crate::workload::{Rollout, WorkloadSpec};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, PublicKey, Wall, WorkloadName, limit, wire};
use orbweave_state::record::Record;
use orbweave_trust::{Authority, Release, Roles, Strict};

/// Maximum generation reported for an orphan, so that a revoked key cannot exhaust the generation numbers.
const GENERATION_MAX: u64 = u32::MAX as u64;
/// Maximum encoded size of a stop marker, excluding its release.
const MARKER_BYTES_MAX: usize = 128;

/// The content of the `release` field of a stopped specification. It is not a valid release, so nodes of
/// every version run nothing, and commands that resubmit the specification preserve it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct StopMarker {
    #[n(100)]
    pub revoked: PublicKey,
    #[n(101)]
    replicas: u32,
    /// The original release, or `None` if it is too large to fit.
    #[n(102)]
    release: Option<ByteVec>,
    /// The hash of the component, which nodes retain so that the workload can be signed again.
    #[n(103)]
    pub component: Option<Hash>,
}

impl StopMarker {
    pub fn from_spec(spec: &WorkloadSpec) -> Option<Self> {
        if spec.deleted || spec.replicas > 0 {
            return None;
        }
        wire::decode_open("a stop marker", &spec.release, limit::RELEASE_BYTES_MAX).ok()
    }

    pub fn reason(&self) -> String {
        stop_reason(self.revoked)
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
    pub fn stopped_by(&self, revoked: PublicKey) -> Self {
        if self.deleted || StopMarker::from_spec(self).is_some() {
            return self.clone();
        }
        let fits = self.release.len() + MARKER_BYTES_MAX <= limit::RELEASE_BYTES_MAX;
        let marker = StopMarker {
            revoked,
            replicas: self.replicas,
            release: fits.then(|| self.release.clone().into()),
            component: Release::read(&self.release, &Strict).ok().map(|statement| statement.blake3),
        };
        let rollout = self.rollout.clone().map(|rollout| Rollout { previous: None, proven: None, ..rollout });
        Self { release: wire::encode(&marker), replicas: 0, growth: None, rollout, ..self.clone() }
    }

    /// Returns the key whose revocation stopped this specification, if any.
    pub fn stopping_key(&self) -> Option<PublicKey> {
        StopMarker::from_spec(self).map(|marker| marker.revoked)
    }

    /// Returns the specification as it was before [`WorkloadSpec::stopped_by`].
    pub fn before_stop(&self) -> Option<Self> {
        let marker = StopMarker::from_spec(self)?;
        let (release, replicas) = (marker.release?.into(), marker.replicas);
        Some(Self { release, replicas, growth: None, ..self.clone() })
    }
}

/// Returns the stopped specification that represents an orphan.
pub(super) fn orphan_spec(spec: &WorkloadSpec, author: PublicKey) -> WorkloadSpec {
    WorkloadSpec { generation: spec.generation.min(GENERATION_MAX), ..spec.stopped_by(author) }
}

impl Catalogue {
    /// Keeps, as orphans, the winning records whose authors have just lost their permissions. A record that
    /// arrived after the revocation was signed is not kept, regardless of its timestamp.
    pub fn adopt_orphans(&mut self, authority: &Authority, revoked_at: impl Fn() -> Wall) {
        let is_lost = |record: &Record| !authority.was_entrusted(&record.id().author, Roles::OPERATE);
        let mut lost = self.desired.iter().filter(|(_, desired)| is_lost(&desired.record)).peekable();
        if lost.peek().is_none() {
            return;
        }
        let revoked_at = revoked_at();
        for (name, desired) in lost.filter(|(_, desired)| desired.received <= revoked_at) {
            self.orphans.insert(name.clone(), desired.record.clone());
        }
    }

    /// Restores an orphan from the disk.
    pub fn restore_orphan(&mut self, name: WorkloadName, record: Record) {
        if self.orphans.get(&name).is_none_or(|held| held.hlc() < record.hlc()) {
            self.orphans.insert(name, record);
        }
    }

    /// Sets the arrival time of each restored record to its timestamp, because arrival times are not
    /// persisted.
    pub fn mark_restored(&mut self) {
        self.desired.values_mut().for_each(|desired| desired.received = desired.hlc.wall);
    }

    /// Returns whether the winning record of a workload is an orphan.
    pub fn is_orphan(&self, name: &WorkloadName) -> bool {
        self.orphans.contains_key(name)
    }

    /// Returns the orphan of a workload, or removes it if the best valid record supersedes it by generation
    /// or timestamp.
    pub(super) fn current_orphan(
        &mut self,
        ctx: &mut Context,
        authority: &Authority,
        name: &WorkloadName,
        valid: Option<(u64, &Record)>,
    ) -> Option<Record> {
        let orphan = self.orphans.get(name)?;
        let generation = WorkloadSpec::decode(orphan.body()).map_or(0, |spec| spec.generation);
        if !valid.is_some_and(|(newer, record)| newer > generation || record.hlc() >= orphan.hlc()) {
            return Some(orphan.clone());
        }
        if authority.is_revoked(&orphan.id().author) {
            ctx.drop_record(orphan.id());
        }
        self.orphans.remove(name);
        None
    }
}
