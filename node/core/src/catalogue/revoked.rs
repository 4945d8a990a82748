//! Workloads that a revocation stops. They stay in the catalogue, with their voters and data.
//!
//! A revocation removes every record of the key. So `orbweave revoke` first signs a successor of each with another
//! key: the same specification with no replicas and a [`StopMarker`] in place of its release. A node that finds no
//! successor keeps the removed record as an *orphan* and treats it as stopped. Orphans are never sent to peers.

use super::Catalogue;
use crate::context::Context;
use crate::workload::{Rollout, WorkloadSpec};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, PublicKey, Wall, WorkloadName, limit, wire};
use orbweave_state::record::Record;
use orbweave_trust::{Authority, Release, Roles, Strict};

/// The highest generation that an orphan reports, so that a revoked key cannot exhaust the numbers.
const GENERATION_MAX: u64 = u32::MAX as u64;
/// The size of a marker without its release.
const MARKER_BYTES_MAX: usize = 128;

/// The `release` of a stopped specification. It is no valid release, so nodes of every version run nothing, and
/// commands that resubmit the specification preserve it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct StopMarker {
    #[n(100)]
    pub revoked: PublicKey,
    #[n(101)]
    replicas: u32,
    /// Absent if it is too large to fit.
    #[n(102)]
    release: Option<ByteVec>,
    /// Nodes retain the component, so that the workload can be signed again.
    #[n(103)]
    pub component: Option<Hash>,
}

impl StopMarker {
    pub fn of(spec: &WorkloadSpec) -> Option<Self> {
        if spec.deleted || spec.replicas > 0 {
            return None;
        }
        wire::decode_open("a stop marker", &spec.release, limit::RELEASE_BYTES_MAX).ok()
    }

    pub fn reason(&self) -> String {
        stop_reason(self.revoked)
    }
}

/// The text that listings show for a workload that the revocation of this key stopped.
pub(super) fn stop_reason(key: PublicKey) -> String {
    format!(
        "stopped because the key {} was revoked; its data is kept: deploy it again, or run \
         `orbweave revoke {key} --resign`",
        key.short()
    )
}

#[doc(hidden)]
impl WorkloadSpec {
    /// The same workload, stopped because a key is revoked. A deleted or stopped workload is unchanged.
    #[must_use]
    pub fn stopped_by(&self, revoked: PublicKey) -> Self {
        if self.deleted || StopMarker::of(self).is_some() {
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

    /// The key whose revocation stopped this specification.
    pub fn stopping_key(&self) -> Option<PublicKey> {
        StopMarker::of(self).map(|marker| marker.revoked)
    }

    /// The specification before [`WorkloadSpec::stopped_by`].
    pub fn before_stop(&self) -> Option<Self> {
        let marker = StopMarker::of(self)?;
        let (release, replicas) = (marker.release?.into(), marker.replicas);
        Some(Self { release, replicas, growth: None, ..self.clone() })
    }
}

/// The specification that stands for an orphan.
pub(super) fn orphaned(spec: &WorkloadSpec, author: PublicKey) -> WorkloadSpec {
    WorkloadSpec { generation: spec.generation.min(GENERATION_MAX), ..spec.stopped_by(author) }
}

impl Catalogue {
    /// Makes orphans of the winning records whose authors have just lost their rights. A record that arrived after
    /// the revocation was signed is not kept, whatever date it carries.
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

    /// The arrival times of the records on the disk are unknown: their dates stand in.
    pub fn mark_restored(&mut self) {
        self.desired.values_mut().for_each(|desired| desired.received = desired.hlc.wall);
    }

    /// Whether the winning record of a workload is an orphan.
    pub fn is_orphan(&self, name: &WorkloadName) -> bool {
        self.orphans.contains_key(name)
    }

    /// The orphan of a workload, unless the best valid record supersedes it by generation or by date.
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
