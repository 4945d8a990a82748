//! Records that people hand in: verified wholly before anything is promised.

use crate::context::AfterCommit;
use crate::io::CommandId;
use crate::leases::VoterChangeError;
use crate::node::Node;
use crate::protocol::body::WorkloadBody;
use crate::records::{RightsError, View};
use crate::workload::{SpecError, WorkloadSpec};
use orbweave_model::{IdError, Namespace, WorkloadName, limit};
use orbweave_state::record::{Record, RecordError, RecordKind};
use orbweave_trust::{Release, ReleaseError, RollbackGuard};

/// Why a submitted record is refused. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("it is dated ahead of this node's clock: set the clock of the machine that signed it")]
    FromTheFuture,
    #[error("{what} is here already: read it and try again")]
    Outdated { what: &'static str },
    #[error("a newer specification of this workload is here already: read it and try again")]
    OldGeneration,
    #[error(
        "the name {name} belongs to {what} in namespace {owner}, and names are unique in a mesh: choose another \
             name{or_free}"
    )]
    NameTaken { name: WorkloadName, what: &'static str, owner: Namespace, or_free: String },
    #[error("the previous revision: {error}")]
    PreviousRelease { error: ReleaseError },
    #[error("{name} cannot be stopped with a release that is not deployed: try again")]
    StoppedWithOtherRelease { name: WorkloadName },
    #[error("{name} is {why}")]
    Revoked { name: WorkloadName, why: String },
    #[error("{name} is exclusive, and stays so, also when it was deleted: choose another name")]
    StaysExclusive { name: WorkloadName },
    #[error(
        "{name} was not exclusive, and some of it may still run, also when it was deleted: choose another name"
    )]
    WasNotExclusive { name: WorkloadName },
    #[error(
        "this node has just started and cannot tell whether {name} has stores already: try again once it \
                 has reached another node"
    )]
    NotCaughtUp { name: WorkloadName },
    #[error(
        "{name} has stores in the mesh, of which this command knows nothing: use an `orbweave` of this \
                 node's version"
    )]
    StoresOmitted { name: WorkloadName },
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Rights(#[from] RightsError),
    #[error(transparent)]
    Name(#[from] IdError),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error(transparent)]
    Voters(#[from] VoterChangeError),
}

impl Node {
    /// A person hands in a record: it is verified wholly before anything is promised.
    pub(crate) fn on_submit(&mut self, id: CommandId, bytes: &[u8]) {
        if let Err(why) = self.ctx.disk.refusal() {
            return self.ctx.reply(id, Err(format!("{why}: make room there, or hand it in at another node")));
        }
        if Record::peek_kind(bytes) == Some(RecordKind::JOB) {
            return self.with_jobs(|jobs, ctx, view| jobs.submit(ctx, view, id, bytes));
        }
        match self.examine(bytes) {
            Ok(record) => self.stage(record, vec![AfterCommit::Reply(id)]),
            Err(why) => self.ctx.reply(id, Err(why.to_string())),
        }
    }

    /// Whether a specification may follow the one that is known. It must be newer: whoever read an
    /// older one would undo what others said since.
    fn may_follow(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let name = record.id().key.parse::<WorkloadName>()?;
        let Some(known) = self.catalogue.workloads().get(&name).map(|desired| &desired.spec) else {
            return Ok(());
        };
        let same = self.records.store().get(record.id()).is_some_and(|held| held.digest() == record.digest());
        if !same && spec.generation <= known.generation {
            return Err(SubmitError::OldGeneration);
        }
        self.may_be_as_exclusive(&name, spec)
    }

    /// Refuses a specification that would take over a name, and its data, from another namespace.
    fn may_take_name(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let Some(known) = self.catalogue.workloads().get(name) else { return Ok(()) };
        let Some(owner) = known.owner().filter(|owner| *owner != spec.namespace()) else { return Ok(()) };
        let what = if known.spec.deleted { "the kept data of a deleted workload" } else { "a workload" };
        let or_free = match known.spec.exclusive {
            Some(_) => String::new(),
            None => format!(", or free this one with `orbweave delete {name} --data`"),
        };
        Err(SubmitError::NameTaken { name: name.clone(), what, owner: owner.clone(), or_free })
    }

    /// Validates a submitted specification's name and release. None if it is deleted or stopped.
    ///
    /// A release that is deployed already stays acceptable after it or its publisher's delegation expires.
    pub(crate) fn release_to_run(
        &self,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Result<Option<Release>, SubmitError> {
        if spec.deleted {
            return Ok(None);
        }
        self.may_take_name(name, spec)?;
        let known = self.catalogue.workloads().get(name);
        let stopped = known.and_then(|known| known.spec.before_stop());
        let is_deployed = |release: &[u8]| {
            known.is_some_and(|known| known.spec.release == release)
                || stopped.as_ref().is_some_and(|stopped| stopped.release == release)
        };
        let previous_of =
            |spec: &WorkloadSpec| Some(spec.rollout.as_ref()?.previous.as_ref()?.release.clone());
        let (authority, now, check) = (&self.authority, self.ctx.wall(), &*self.ctx.check);
        // Otherwise an expired release could be deployed as the target of a rollback.
        if let Some(previous) = previous_of(spec)
            && !is_deployed(&previous)
            && known.and_then(|known| previous_of(&known.spec)).as_ref() != Some(&previous)
            && Release::verify_for_resume(&previous, authority, &RollbackGuard::new(), now, check).is_ok()
        {
            Release::verify(&previous, authority, &RollbackGuard::new(), now, check)
                .map_err(|error| SubmitError::PreviousRelease { error })?;
        }
        if spec.stopping_key().is_some() {
            // The release in a stop marker counts as deployed from then on.
            return match spec.before_stop() {
                Some(before) if !is_deployed(&before.release) => {
                    Err(SubmitError::StoppedWithOtherRelease { name: name.clone() })
                }
                _ => Ok(None),
            };
        }
        if let Some(known) =
            known.filter(|known| known.revoked.is_some() && known.spec.release == spec.release)
        {
            return known
                .release
                .clone()
                .map(Some)
                .map_err(|why| SubmitError::Revoked { name: name.clone(), why });
        }
        let verify = if is_deployed(&spec.release) { Release::verify_for_resume } else { Release::verify };
        verify(&spec.release, authority, self.catalogue.guard(), now, check).map(Some).map_err(Into::into)
    }

    /// Exclusive work keeps its lease, and its voters but for those that follow them, also over a
    /// deletion: two sets of voters could lend one slot to two nodes, and what ran on several nodes
    /// before may still run.
    pub(crate) fn may_be_as_exclusive(
        &self,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Result<(), SubmitError> {
        let Some(known) = self.catalogue.workloads().get(name).map(|desired| &desired.spec) else {
            return Ok(());
        };
        match (&known.exclusive, &spec.exclusive) {
            // The voters may have replaced themselves since the known specification.
            (Some(before), Some(after)) if before == after => Ok(()),
            (Some(_), Some(after)) => Ok(self.check_voter_change(name, after)?),
            (Some(_), None) => Err(SubmitError::StaysExclusive { name: name.clone() }),
            (None, Some(_)) => Err(SubmitError::WasNotExclusive { name: name.clone() }),
            _ => Ok(()),
        }
    }

    /// The stores that replicas share keep their voters, but for those that follow them: others would know
    /// nothing of what is in them.
    fn may_keep_stores(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), SubmitError> {
        let body = WorkloadBody::of(record)?;
        let name = record.id().key.parse::<WorkloadName>()?;
        // A second first generation would replace stores that this node has not heard of yet.
        if body.stores.is_some() && !self.wants(&name) && !self.has_caught_up() {
            return Err(SubmitError::NotCaughtUp { name });
        }
        let known = self.catalogue.workloads().get(&name).filter(|known| !known.drops_stores);
        match (known.and_then(|known| known.stores.as_ref()), &body.stores) {
            (Some(known), Some(after)) if known == after => Ok(()),
            (Some(known), Some(after)) if known.since == after.since => {
                Ok(self.check_voter_change(&name, &after.voters)?)
            }
            (Some(_), _) if spec.deleted && body.drops_stores => Ok(()),
            (Some(_), _) => Err(SubmitError::StoresOmitted { name }),
            (None, _) => Ok(()),
        }
    }

    fn examine(&mut self, bytes: &[u8]) -> Result<Record, SubmitError> {
        let record = Record::open(bytes, self.ctx.mesh, &*self.ctx.check)?;
        if record.hlc().wall > self.ctx.wall() + limit::CLOCK_AHEAD_MAX {
            return Err(SubmitError::FromTheFuture);
        }
        let view = View { authority: &self.authority, nodes: &self.nodes, zones: &self.zones };
        view.authorise_submission(&self.ctx, &record)?;
        if record.id().kind == RecordKind::WORKLOAD {
            let spec = WorkloadBody::of(&record)?.spec.clone();
            self.may_follow(&record, &spec)?;
            self.may_keep_stores(&record, &spec)?;
            let name = record.id().key.parse::<WorkloadName>()?;
            self.release_to_run(&name, &spec)?;
        }
        if self.records.is_outdated(&self.ctx, &record) {
            let what = match record.id().kind {
                RecordKind::WORKLOAD => "a newer specification of this workload",
                _ => "something newer about the same",
            };
            return Err(SubmitError::Outdated { what });
        }
        // Whoever got no answer asks again: the same words are taken again.
        Ok(record)
    }
}
