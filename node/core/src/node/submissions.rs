//! Validates records submitted by users. A record is fully verified before it is acknowledged.

use crate::io::CommandId;
use crate::leases::VoterChangeError;
use crate::node::{ContactProfileError, Node};
use crate::protocol::body::WorkloadRecordBody;
use crate::records::{AuthorisationError, AuthorisationView};
use crate::workload::{SpecError, WorkloadSpec};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{IdError, Namespace, WorkloadName, limit};
use orbweave_state::record::{Record, RecordError, RecordKind};
use orbweave_trust::{Release, ReleaseError, RollbackGuard};

/// The reason why a submitted record was rejected. A rejected record changes nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error(
        "the record's timestamp is ahead of this node's clock: correct the clock of the machine that signed \
         it, or of this node"
    )]
    TimestampInFuture,
    #[error("{newer_record_description} already exists: read the current version and try again")]
    OutdatedRecord { newer_record_description: &'static str },
    #[error("a newer specification of this workload already exists: read the current version and try again")]
    OutdatedSpecGeneration,
    #[error(
        "the name {name} belongs to {name_owner_description} in namespace {owner_namespace}, and names are unique in a mesh: choose another \
             name, or free this name with `orbweave delete {name} --data`"
    )]
    NameTaken { name: WorkloadName, name_owner_description: &'static str, owner_namespace: Namespace },
    #[error("the signed release that this deployment would roll back to is not valid: {error}")]
    InvalidPreviousRelease { error: ReleaseError },
    #[error("cannot stop {name}: the release in the stop request is not the deployed one; try again")]
    StopRequestReleaseMismatch { name: WorkloadName },
    #[error("{name} is {reason}")]
    Revoked { name: WorkloadName, reason: String },
    #[error(
        "{name} is exclusive and must remain so while it has data: keep `class: exclusive` in its manifest, \
         choose another name, or free this one with `orbweave delete {name} --data`"
    )]
    MustStayExclusive { name: WorkloadName },
    #[error(
        "the workload {name} cannot become exclusive, because replicas from its earlier deployment may \
         still be running, even if it was deleted: choose another name"
    )]
    CannotBecomeExclusive { name: WorkloadName },
    #[error(
        "this node has just started and does not know yet whether the workload {name} has data: try again \
         once this node has connected to another node"
    )]
    NotCaughtUp { name: WorkloadName },
    #[error(
        "the submitted specification omits the existing stores of {name}, possibly because your `orbweave` \
         command is too old: use the same version of `orbweave` as this node"
    )]
    SpecOmitsExistingStores { name: WorkloadName },
    #[error(
        "{name} is new exclusive work, and this node reaches only {reachable} of the {known} nodes that it \
         knows, so the others could start {name} too: deploy it when most nodes are connected, and revoke those \
         that are gone for good. If you know that {name} is deployed nowhere else, add --without-quorum"
    )]
    MostNodesUnreachable { name: WorkloadName, reachable: u32, known: u32 },
    #[error(
        "most voters of the deleted exclusive work {name} are unreachable, and may still let it run: deploy when \
         they are back, or revoke them. If you know that {name} has stopped, add --without-quorum"
    )]
    PreviousVotersUnreachable { name: WorkloadName },
    #[error(
        "{name} was once deployed twice, with different data, and this change does not say which data stays in \
         use: repeat it with an `orbweave` of this node's version"
    )]
    LineageRequired { name: WorkloadName },
    #[error(
        "this node does not know {name} yet: delete it through another node, or when this one has caught up"
    )]
    DeletionOfUnknownWorkload { name: WorkloadName },
    #[error(
        "{name} follows {template}, which runs in each site: change {template} instead. To delete this site's data, \
         add --data"
    )]
    FollowsTemplate { name: WorkloadName, template: WorkloadName },
    #[error(
        "{name} runs in each site, where its `partition.class` and `lease` cannot change: keep them, choose another \
         name, or free this one with `orbweave delete {name} --data`"
    )]
    SiteExclusivityChanged { name: WorkloadName },
    #[error(
        "with {name}, the stores and containers of namespace {namespace} could grow to {} MiB, but its quota allows \
         {} MiB: give them smaller sizes in `uses`, as in `default: {{ mesh: 16Mi }}`, or delete data with \
         `orbweave delete NAME --data`; see `orbweave quota ls`",
        total_bytes.div_ceil(1 << 20),
        bytes_max >> 20
    )]
    StorageQuota { name: WorkloadName, namespace: Namespace, total_bytes: u64, bytes_max: u64 },
    #[error(transparent)]
    Namespace(#[from] Box<super::access::NamespaceError>),
    #[error(transparent)]
    InvalidRecord(#[from] RecordError),
    #[error(transparent)]
    Unauthorised(#[from] AuthorisationError),
    #[error(transparent)]
    InvalidName(#[from] IdError),
    #[error(transparent)]
    InvalidSpec(#[from] SpecError),
    #[error(transparent)]
    InvalidRelease(#[from] ReleaseError),
    #[error(transparent)]
    InvalidVoterChange(#[from] VoterChangeError),
    #[error(transparent)]
    InvalidContactPlan(#[from] ContactProfileError),
}

impl Node {
    /// Handles a record submitted by a user. The record is fully verified and persisted before it is
    /// acknowledged.
    pub(crate) fn on_submit(&mut self, id: CommandId, bytes: &[u8]) {
        if let Err(why) = self.ctx.disk.check_writable() {
            return self.ctx.reply(
                id,
                Err(format!("{why}: free up disk space on that node, or submit to another node")),
            );
        }
        if Record::peek_kind(bytes) == Some(RecordKind::JOB) {
            return self.with_planning(|jobs, ctx, view, contacts| {
                jobs.check_and_submit(ctx, view, contacts, id, bytes)
            });
        }
        match self.validate_submission(bytes) {
            Ok(record) => self.stage_submission(id, record),
            Err(why) => self.ctx.reply(id, Err(why.to_string())),
        }
    }

    /// Checks that a workload specification may replace the stored one. The new generation must be higher,
    /// because otherwise an update based on a stale read would undo later changes.
    fn validate_spec_update(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let name = record.id().key.parse::<WorkloadName>()?;
        let Some(known) = self.catalogue.workloads().get(&name).map(|desired| &desired.spec) else {
            // Such a deletion would give the data a new identity, under which the real data would be set aside.
            // A shared store has no replicas, so its record is a deletion from the start.
            let names_new_data = spec.deleted
                && SharedStoreName::from_owner_workload(&name).is_none()
                && WorkloadRecordBody::from_record(record)?
                    .lineage
                    .as_ref()
                    .is_some_and(|lineage| lineage.data.is_some());
            return if names_new_data {
                Err(SubmitError::DeletionOfUnknownWorkload { name })
            } else {
                Ok(())
            };
        };
        let same = self.records.store().get(record.id()).is_some_and(|held| held.digest() == record.digest());
        if !same && spec.generation <= known.generation {
            return Err(SubmitError::OutdatedSpecGeneration);
        }
        self.validate_exclusivity(&name, spec)
    }

    /// Returns why a record with this body would exceed its namespace's quota of storage.
    #[doc(hidden)]
    pub fn storage_quota_refusal(&self, name: &WorkloadName, body: &[u8]) -> Option<String> {
        self.validate_storage_quota(name, &WorkloadRecordBody::decode(body).ok()?)
            .err()
            .map(|e| e.to_string())
    }

    /// Rejects a specification that adds storage beyond its namespace's quota. Existing data is never affected.
    fn validate_storage_quota(
        &self,
        name: &WorkloadName,
        body: &WorkloadRecordBody,
    ) -> Result<(), SubmitError> {
        let namespace = body.spec.namespace();
        let Some(bytes_max) = self.catalogue.data_bounds(namespace.as_str()).storage_bytes else {
            return Ok(());
        };
        let known = self.catalogue.workloads().get(name).filter(|known| known.spec.namespace() == namespace);
        let added = body.storage_bytes().saturating_sub(known.map_or(0, |known| known.body.storage_bytes()));
        let total_bytes = self.catalogue.storage_bytes(&namespace).saturating_add(added);
        match added > 0 && total_bytes > bytes_max {
            true => Err(SubmitError::StorageQuota { name: name.clone(), namespace, total_bytes, bytes_max }),
            false => Ok(()),
        }
    }

    /// Rejects a specification that would take over a workload name, and the data stored under it, from
    /// another namespace.
    fn validate_name_ownership(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let Some(known) = self.catalogue.workloads().get(name) else { return Ok(()) };
        let Some(owner) = known.owning_namespace().filter(|owner| *owner != spec.namespace()) else {
            return Ok(());
        };
        let what = if known.spec.deleted { "the kept data of a deleted workload" } else { "a workload" };
        Err(SubmitError::NameTaken {
            name: name.clone(),
            name_owner_description: what,
            owner_namespace: owner.clone(),
        })
    }

    /// Validates a submitted specification's name and release. Returns the release, or `None` if the workload
    /// is deleted or stopped.
    ///
    /// An already deployed release is accepted even if the release, or its publisher's delegation, has
    /// expired.
    pub(crate) fn validate_submitted_release(
        &self,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Result<Option<Release>, SubmitError> {
        if spec.deleted {
            return Ok(None);
        }
        self.validate_name_ownership(name, spec)?;
        let known = self.catalogue.workloads().get(name);
        let stopped = known.and_then(|known| known.spec.original_before_revocation());
        let is_concurrent = |release: &[u8]| {
            self.catalogue.heads(name).iter().skip(1).any(|head| head.body.spec.release == release)
        };
        let is_deployed = |release: &[u8]| {
            is_concurrent(release)
                || known.is_some_and(|known| known.spec.release == release)
                || stopped.as_ref().is_some_and(|stopped| stopped.release == release)
        };
        let previous_of =
            |spec: &WorkloadSpec| Some(spec.rollout.as_ref()?.previous.as_ref()?.release.clone());
        let (authority, now, check) = (&self.authority, self.ctx.wall_time(), &*self.ctx.signature_verifier);
        // Otherwise an expired release could be deployed as the target of a rollback.
        if let Some(previous) = previous_of(spec)
            && !is_deployed(&previous)
            && known.and_then(|known| previous_of(&known.spec)).as_ref() != Some(&previous)
            && Release::verify_for_resume(&previous, authority, &RollbackGuard::new(), now, check).is_ok()
        {
            Release::verify(&previous, authority, &RollbackGuard::new(), now, check)
                .map_err(|error| SubmitError::InvalidPreviousRelease { error })?;
        }
        if spec.revoked_key_causing_stop().is_some() {
            // The release in a stop marker counts as deployed from then on.
            return match spec.original_before_revocation() {
                Some(before) if !is_deployed(&before.release) => {
                    Err(SubmitError::StopRequestReleaseMismatch { name: name.clone() })
                }
                _ => Ok(None),
            };
        }
        if let Some(known) =
            known.filter(|known| known.revoked_key.is_some() && known.spec.release == spec.release)
        {
            return known
                .release
                .clone()
                .map(Some)
                .map_err(|why| SubmitError::Revoked { name: name.clone(), reason: why });
        }
        let verify = if is_deployed(&spec.release) { Release::verify_for_resume } else { Release::verify };
        let unguarded = RollbackGuard::new();
        let guard = if is_concurrent(&spec.release) { &unguarded } else { self.catalogue.rollback_guard() };
        verify(&spec.release, authority, guard, now, check).map(Some).map_err(Into::into)
    }

    /// Checks that a specification keeps a workload's exclusivity and lease duration, and changes its voters
    /// only by handover.
    ///
    /// This applies even after deletion, unless exclusive work was deleted with its data: two voter sets could
    /// grant one slot to two nodes, and replicas of a non-exclusive workload may still be running.
    pub(crate) fn validate_exclusivity(
        &self,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Result<(), SubmitError> {
        let known = self.catalogue.workloads().get(name).filter(|known| !known.is_exclusive_name_free());
        let Some(known) = known.map(|desired| &desired.spec) else { return Ok(()) };
        match (&known.exclusive, &spec.exclusive) {
            // The voters may have replaced themselves since the known specification.
            (Some(before), Some(after)) if before == after => Ok(()),
            (Some(_), Some(after)) => Ok(self.check_voter_change(name, after)?),
            (Some(_), None) => Err(SubmitError::MustStayExclusive { name: name.clone() }),
            (None, Some(_)) => Err(SubmitError::CannotBecomeExclusive { name: name.clone() }),
            _ => Ok(()),
        }
    }

    /// Checks that a specification changes the voters of shared stores only by a handover from the current
    /// voters, because any other voters would not have the data.
    fn validate_store_voters(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let body = WorkloadRecordBody::from_record(record)?;
        let name = record.id().key.parse::<WorkloadName>()?;
        // A specification that creates stores would replace any existing stores that this node has not
        // learned of yet.
        if body.store_voters.is_some() && !self.wants(&name) && !self.has_caught_up() {
            return Err(SubmitError::NotCaughtUp { name });
        }
        let known = self.catalogue.workloads().get(&name).filter(|known| !known.deletes_stores_with_workload);
        let restore = body.lineage.as_ref().and_then(|lineage| lineage.restore);
        match (known.and_then(|known| known.store_voters.as_ref()), &body.store_voters) {
            (Some(known), Some(after)) if known == after => Ok(()),
            (Some(known), Some(after)) if known.since == after.since => {
                Ok(self.check_voter_change(&name, &after.voters)?)
            }
            (Some(_), _) if spec.deleted && body.deletes_stores => Ok(()),
            // The earlier stores are set aside.
            (Some(_), Some(_)) if restore.is_some_and(|restore| !restore.is_complete) => Ok(()),
            (Some(_), _) => Err(SubmitError::SpecOmitsExistingStores { name }),
            (None, _) => Ok(()),
        }
    }

    pub(super) fn validate_submission(&mut self, bytes: &[u8]) -> Result<Record, SubmitError> {
        let record = Record::open(bytes, self.ctx.mesh, &*self.ctx.signature_verifier)?;
        if record.hlc().wall > self.ctx.wall_time() + limit::CLOCK_AHEAD_MAX {
            return Err(SubmitError::TimestampInFuture);
        }
        let view = AuthorisationView {
            authority: &self.authority,
            nodes: &self.nodes,
            zones: &self.zones,
            own_zone: self.zone(),
        };
        view.authorise_submission(&self.ctx, &record)?;
        self.validate_namespace_rules(&record).map_err(Box::new)?;
        if record.id().kind == RecordKind::WORKLOAD {
            let spec = WorkloadRecordBody::from_record(&record)?.spec.clone();
            let name = record.id().key.parse::<WorkloadName>()?;
            self.validate_site_rules(&name, &*WorkloadRecordBody::from_record(&record)?)?;
            self.validate_spec_update(&record, &spec)?;
            self.validate_store_voters(&record, &spec)?;
            self.validate_storage_quota(&name, &*WorkloadRecordBody::from_record(&record)?)?;
            self.validate_submitted_release(&name, &spec)?;
            let has_lineage = WorkloadRecordBody::from_record(&record)?.lineage.is_some();
            if !has_lineage && self.catalogue.would_switch_data(self.records.store(), &name, &record) {
                return Err(SubmitError::LineageRequired { name });
            }
        }
        if record.id().kind == RecordKind::CONTACT_PLAN {
            self.validate_contact_plan(&record)?;
        }
        if self.records.is_outdated(&self.ctx, &record) {
            let what = match record.id().kind {
                RecordKind::WORKLOAD => "a newer specification of this workload",
                _ => "a newer version of this record",
            };
            return Err(SubmitError::OutdatedRecord { newer_record_description: what });
        }
        // A client that got no response retries, so an identical record is accepted again.
        Ok(record)
    }
}
