//! Limits on the submissions of invited users, so that one namespace cannot use up a limit of the whole mesh.

use super::Node;
use crate::schedule::record::Schedule;
use crate::schedules::SCHEDULES_MAX;
use crate::scope;
use crate::secrets::Secret;
use crate::workload::WorkloadSpec;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::Release;

/// Maximum number of a namespace's records, and of its entries in the rollback guard.
const NAMES_PER_NAMESPACE_MAX: usize = 2_000;
const SCHEDULES_PER_NAMESPACE_MAX: usize = SCHEDULES_MAX / 8;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TenantLimitError {
    #[error(
        "this namespace has reached its limit of {NAMES_PER_NAMESPACE_MAX} names, counted for each user who changed \
         them: reuse a name that you have changed before, or ask for another namespace"
    )]
    Names,
    #[error(
        "this namespace already has {SCHEDULES_PER_NAMESPACE_MAX} schedules: remove one with `orbweave schedule rm`"
    )]
    Schedules,
    #[error("a generation may not exceed the current time in milliseconds, so that it can have a successor")]
    Generation,
}

impl Node {
    pub(super) fn check_tenant_limits(&self, record: &Record) -> Result<(), TenantLimitError> {
        let (access, store) = (self.authority.access(), self.records.store());
        let owner = |record: &Record| {
            access.grants_of(&record.id().author).first()?;
            Some(access.namespaces().owner(&scope::subject(record)?).to_owned())
        };
        let Some(namespace) = owner(record) else { return Ok(()) };
        let is_own = |other: &&Record| owner(other).as_ref() == Some(&namespace);
        if store.get(record.id()).is_none() && store.iter().filter(is_own).count() >= NAMES_PER_NAMESPACE_MAX
        {
            return Err(TenantLimitError::Names);
        }
        let has_plan = |record: &Record| Schedule::of(record).is_some_and(|schedule| schedule.plan.is_some());
        let is_another = |other: &&Record| other.id().key != record.id().key && has_plan(other);
        if has_plan(record)
            && self.schedules.records().filter(is_own).filter(is_another).count()
                >= SCHEDULES_PER_NAMESPACE_MAX
        {
            return Err(TenantLimitError::Schedules);
        }
        let generation = match (record.id().kind, WorkloadSpec::decode(record.body())) {
            (RecordKind::WORKLOAD, Ok(spec)) if self.exceeds_share_of_guard(&namespace, &spec) => {
                return Err(TenantLimitError::Names);
            }
            (RecordKind::WORKLOAD, Ok(spec)) => spec.generation,
            (RecordKind::SECRET, _) => Secret::decode(record.body()).map_or(0, |secret| secret.version),
            _ => 0,
        };
        if generation <= self.ctx.wall_time().0 { Ok(()) } else { Err(TenantLimitError::Generation) }
    }

    fn exceeds_share_of_guard(&self, namespace: &str, spec: &WorkloadSpec) -> bool {
        let (guard, namespaces) = (self.catalogue.rollback_guard(), &self.isolation().namespaces);
        let previous =
            spec.rollout.iter().flat_map(|rollout| &rollout.previous).map(|previous| &previous.release);
        guard.names().filter(|name| namespaces.owner(name) == namespace).count() >= NAMES_PER_NAMESPACE_MAX
            && previous
                .chain([&spec.release])
                .filter_map(|bytes| Release::read(bytes, &*self.ctx.signature_verifier).ok())
                .any(|release| guard.highest(&release.publisher, &release.name).is_none())
    }
}
