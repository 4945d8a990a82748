//! The revisions of a workload that a slot can run.

use super::{DesiredWorkload, Pin};
use crate::workload::{Revision, WorkloadSpec};
use orbweave_model::{Hash, Resources};
use orbweave_trust::Release;

/// The revision that a slot should run.
pub(crate) struct DesiredRevision<'a> {
    pub generation: u64,
    pub revision_hash: Hash,
    pub release: &'a Result<Release, String>,
    /// Resources required by one replica.
    pub required_resources: Resources,
    spec: &'a WorkloadSpec,
    previous_revision: Option<&'a Revision>,
}

impl DesiredRevision<'_> {
    pub fn is_latest(&self) -> bool {
        self.previous_revision.is_none()
    }

    /// Returns a copy of all settings that a new instance needs.
    pub fn revision(&self) -> Revision {
        self.previous_revision.cloned().unwrap_or_else(|| self.spec.revision())
    }
}

impl DesiredWorkload {
    pub(crate) fn latest_revision(&self) -> DesiredRevision<'_> {
        DesiredRevision {
            generation: self.spec.generation,
            revision_hash: self.revision_hash,
            release: &self.release,
            required_resources: self.spec.need,
            spec: &self.spec,
            previous_revision: None,
        }
    }

    pub(crate) fn pinned_revision(&self) -> Option<DesiredRevision<'_>> {
        self.pin.as_deref().map(|pin| self.revision_of(pin))
    }

    /// Returns the revision that an empty slot runs while the site's deviation does not start.
    pub(crate) fn revision_before_deviation(&self) -> Option<DesiredRevision<'_>> {
        let fix = self.pin.as_ref()?;
        let earlier = fix.before_deviation.as_deref()?;
        (earlier.release.is_ok() && earlier.revision_hash != fix.revision_hash)
            .then(|| self.revision_of(earlier))
    }

    fn revision_of<'a>(&'a self, pin: &'a Pin) -> DesiredRevision<'a> {
        DesiredRevision {
            generation: pin.revision.generation,
            revision_hash: pin.revision_hash,
            release: &pin.release,
            required_resources: pin.revision.need,
            spec: &self.spec,
            previous_revision: Some(&pin.revision),
        }
    }

    pub(crate) fn previous_revision(&self) -> Option<DesiredRevision<'_>> {
        let revision = self.rollout()?.previous.as_ref()?;
        let previous = self.previous_revision.as_ref()?;
        Some(DesiredRevision {
            generation: revision.generation,
            revision_hash: previous.revision_hash,
            release: &previous.release,
            required_resources: revision.need,
            spec: &self.spec,
            previous_revision: Some(revision),
        })
    }
}
