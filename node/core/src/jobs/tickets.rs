//! Whether a job's ticket is good, and its component.

use crate::context::Context;
use crate::job::ticket::JobSpec;
use crate::jobs::steward::KEPT_FOR;
use crate::jobs::view::View;
use orbweave_model::wire::WireError;
use orbweave_model::{IdError, WorkloadName};
use orbweave_state::record::{Record, RecordError, RecordKind};
use orbweave_trust::{Release, ReleaseError, Roles};
use std::sync::Arc;

/// A job's name, its ticket, and the specification in it.
type Examined = (WorkloadName, Record, Arc<JobSpec>);

/// Why a job's ticket is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TicketError {
    #[error("this is no job")]
    NotAJob,
    #[error("the job {name} is not as it should be: {flaw}")]
    Invalid { name: WorkloadName, flaw: String },
    #[error("its author has no right to run jobs here any more")]
    DelegationExpired,
    #[error("its author has no right to run jobs here")]
    NotAnOperator,
    #[error("the ticket names other stewards")]
    OtherCoordinators,
    #[error("its time is long over")]
    Expired,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Name(#[from] IdError),
    #[error(transparent)]
    Body(#[from] WireError),
    #[error(transparent)]
    Release(#[from] ReleaseError),
}

impl View<'_> {
    /// Reads a ticket, whose author must have been an operator.
    pub fn examine_ticket(&self, ctx: &Context, bytes: &[u8]) -> Result<Examined, TicketError> {
        let examined = self.read_ticket(ctx, bytes)?;
        if self.authority.was_entrusted(&examined.1.id().author, Roles::OPERATE) {
            Ok(examined)
        } else {
            Err(TicketError::NotAnOperator)
        }
    }

    /// Reads a ticket, whoever signed it.
    pub(super) fn read_ticket(&self, ctx: &Context, bytes: &[u8]) -> Result<Examined, TicketError> {
        let ticket = Record::open(bytes, ctx.mesh, &*ctx.check)?;
        let id = ticket.id();
        if id.kind != RecordKind::JOB {
            return Err(TicketError::NotAJob);
        }
        let name: WorkloadName = id.key.parse()?;
        let spec = JobSpec::of(&ticket)?;
        if let Some(flaw) = spec.flaw() {
            return Err(TicketError::Invalid { name, flaw });
        }
        Ok((name, ticket, spec))
    }

    /// The component of a job, which only verification makes.
    pub(super) fn release_of(&self, ctx: &Context, spec: &JobSpec) -> Result<Release, TicketError> {
        Release::verify(&spec.release, self.authority, self.guard, ctx.wall(), &*ctx.check)
            .map_err(Into::into)
    }

    /// Whether a ticket's author may hand in new jobs.
    pub(super) fn may_begin_jobs(&self, ctx: &Context, ticket: &Record) -> Result<(), TicketError> {
        let may = self.authority.may(&ticket.id().author, Roles::OPERATE, ctx.wall());
        if may { Ok(()) } else { Err(TicketError::DelegationExpired) }
    }

    /// The component of a job that this node may begin to look after.
    pub(super) fn acceptable(
        &self,
        ctx: &Context,
        ticket: &Record,
        spec: &JobSpec,
    ) -> Result<Release, TicketError> {
        if !spec.stewards.contains(&ctx.me) {
            return Err(TicketError::OtherCoordinators);
        }
        self.may_begin_jobs(ctx, ticket)?;
        if spec.deadline + KEPT_FOR <= ctx.wall() {
            return Err(TicketError::Expired);
        }
        self.release_of(ctx, spec)
    }
}
