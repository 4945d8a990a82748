//! Validates job tickets and their releases.

use crate::context::Context;
use crate::job::assignment::{BatchOrder, BatchRef};
use crate::job::source::exceeds_input_limit;
use crate::job::ticket::JobOptions;
use crate::job::ticket::{JobSpec, LOTS_MAX, Pack};
use crate::job_view::JOB_RETENTION;
use crate::job_view::JobsView;
use crate::schedule::calendar::Calendar;
use crate::schedule::record::{Tick, open_ticket};
use crate::scope::{self, ScopeCheck, ScopeError};
use orbweave_model::isolation::Denial;
use orbweave_model::wire::WireError;
use orbweave_model::{IdError, WorkloadName};
use orbweave_state::record::{Record, RecordError, RecordKind};
use orbweave_trust::{Release, ReleaseError};
use std::sync::Arc;

/// A job's name, its ticket, and the ticket's specification.
type ParsedTicket = (WorkloadName, Record, Arc<JobSpec>);

/// The content of a [`BatchOrder`].
pub(crate) struct ParsedOrder {
    pub batch: BatchRef,
    pub spec: Arc<JobSpec>,
    /// The component, followed by the batch's input.
    pub blobs: Vec<Pack>,
}

/// The reason why a job's ticket is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TicketError {
    #[error("the record is not a job ticket (the signed specification of a job)")]
    NotAJob,
    #[error("the job {name} is invalid: {flaw}")]
    InvalidJob { name: WorkloadName, flaw: String },
    #[error(
        "the key that signed the job is no longer authorized to run jobs in this mesh: its delegation has \
         expired; renew the delegation with `orbweave grant`"
    )]
    DelegationExpired,
    #[error("the signer of the job ticket is not authorized to run jobs in this mesh")]
    NotAnOperator,
    #[error("the job's time is not a tick of its schedule, or has not come yet on this node's clock")]
    NotDue,
    #[error("the ticket does not name this node as a coordinator")]
    NotACoordinator,
    #[error(
        "the job has no such batch, or the batch's input exceeds the limit on its size or number of parts"
    )]
    InvalidBatch,
    #[error("the job has expired: its deadline and retention time have passed")]
    JobExpired,
    #[error(transparent)]
    Scope(#[from] ScopeError),
    #[error(transparent)]
    Denied(#[from] Box<Denial>),
    #[error(transparent)]
    InvalidRecord(#[from] RecordError),
    #[error(transparent)]
    InvalidName(#[from] IdError),
    #[error(transparent)]
    MalformedBody(#[from] WireError),
    #[error(transparent)]
    InvalidRelease(#[from] ReleaseError),
}

impl JobsView<'_> {
    /// Parses a ticket, and checks that its author is or was an operator. If the ticket derives from a schedule,
    /// also checks that its time is a tick of that schedule, and has come.
    pub fn verify_ticket(&self, ctx: &Context, bytes: &[u8]) -> Result<ParsedTicket, TicketError> {
        let examined = self.parse_ticket_without_authorization(ctx, bytes)?;
        if !scope::is_author_trusted(self.authority, &examined.1) {
            let error = scope::missing_grant_error(self.authority, &examined.1);
            return Err(error.map_or(TicketError::NotAnOperator, Into::into));
        }
        ScopeCheck { authority: self.authority, signatures: &*ctx.signature_verifier }.record(&examined.1)?;
        if let Some(tick) = Tick::open(bytes, ctx.mesh, &*ctx.signature_verifier) {
            let plan = tick.schedule.plan.as_ref();
            let calendar = plan.and_then(|plan| Calendar::new(&plan.cron, &plan.time_zone).ok());
            if tick.time > ctx.latest_plausible_timestamp() || !calendar.is_some_and(|c| c.is_tick(tick.time))
            {
                return Err(TicketError::NotDue);
            }
            // Any member can derive a tick's ticket, so the schedule must not outlast its author's delegation.
            let is_authorized_at = |time| scope::may_submit(self.authority, &examined.1, time);
            if !is_authorized_at(tick.time) && !is_authorized_at(ctx.wall_time()) {
                return Err(TicketError::DelegationExpired);
            }
        }
        Ok(examined)
    }

    /// Parses and validates a ticket, without checking its author's permissions.
    pub fn parse_ticket_without_authorization(
        &self,
        ctx: &Context,
        bytes: &[u8],
    ) -> Result<ParsedTicket, TicketError> {
        let ticket = open_ticket(bytes, ctx.mesh, &*ctx.signature_verifier)?;
        let id = ticket.id();
        if id.kind != RecordKind::JOB {
            return Err(TicketError::NotAJob);
        }
        let name: WorkloadName = id.key.parse()?;
        let spec = JobSpec::of(&ticket)?;
        if let Some(flaw) = spec.flaw() {
            return Err(TicketError::InvalidJob { name, flaw });
        }
        Ok((name, ticket, spec))
    }

    /// Parses the order for a batch on scheduled links, without checking its signers' permissions.
    pub fn parse_order(&self, ctx: &Context, order: &BatchOrder) -> Result<ParsedOrder, TicketError> {
        let (job, ticket, spec) = self.parse_ticket_without_authorization(ctx, &order.ticket)?;
        let upstream = &order.upstream_outputs;
        let upstream_max = if spec.source.is_some() { LOTS_MAX as usize } else { 0 };
        if order.index >= spec.lots() || upstream.len() > upstream_max || exceeds_input_limit(upstream) {
            return Err(TicketError::InvalidBatch);
        }
        let release = Release::read(&spec.release, &*ctx.signature_verifier)?;
        let inputs = spec.inputs.get(order.index as usize).into_iter().chain(upstream).copied();
        Ok(ParsedOrder {
            batch: BatchRef { job, index: order.index, identity: spec.identity(&ticket.id().author) },
            blobs: std::iter::once(Pack { hash: release.blake3, size: release.size }).chain(inputs).collect(),
            spec,
        })
    }

    /// Parses the order for a batch on scheduled links, and verifies its ticket and release.
    pub fn verify_order(&self, ctx: &Context, order: &BatchOrder) -> Result<ParsedOrder, TicketError> {
        let (name, ticket, spec) = self.verify_ticket(ctx, &order.ticket)?;
        self.check_resources(&name, &JobOptions::of(&ticket)?)?;
        self.verify_deployed_release(ctx, &spec)?;
        self.parse_order(ctx, order)
    }

    /// Verifies and returns the release of a job's component.
    pub fn verify_release(&self, ctx: &Context, spec: &JobSpec) -> Result<Release, TicketError> {
        Release::verify(
            &spec.release,
            self.authority,
            self.rollback_guard,
            ctx.wall_time(),
            &*ctx.signature_verifier,
        )
        .map_err(Into::into)
    }

    /// Checks that a ticket's author is currently authorized to submit jobs.
    pub fn authorize_submission(&self, ctx: &Context, ticket: &Record) -> Result<(), TicketError> {
        if scope::may_submit(self.authority, ticket, ctx.wall_time()) {
            return Ok(());
        }
        Err(scope::missing_grant_error(self.authority, ticket)
            .map_or(TicketError::DelegationExpired, Into::into))
    }

    /// Checks that a job may use all the resources that it names.
    pub fn check_resources(&self, name: &WorkloadName, options: &JobOptions) -> Result<(), TicketError> {
        Ok(options.check_permissions(self.isolation, name).map_err(Box::new)?)
    }

    /// Checks that this node may start to coordinate a job, and returns the job's verified release.
    pub fn check_admission(
        &self,
        ctx: &Context,
        ticket: &Record,
        spec: &JobSpec,
    ) -> Result<Release, TicketError> {
        if !spec.stewards.contains(&ctx.me) {
            return Err(TicketError::NotACoordinator);
        }
        self.authorize_submission(ctx, ticket)?;
        if spec.deadline + JOB_RETENTION <= ctx.wall_time() {
            return Err(TicketError::JobExpired);
        }
        let is_tick = Record::peek_kind(ticket.bytes()).is_none();
        if is_tick { self.verify_deployed_release(ctx, spec) } else { self.verify_release(ctx, spec) }
    }

    /// Verifies a release that was accepted earlier, as that of a schedule was. It does not expire.
    pub fn verify_deployed_release(&self, ctx: &Context, spec: &JobSpec) -> Result<Release, TicketError> {
        let (now, verifier) = (ctx.wall_time(), &*ctx.signature_verifier);
        Ok(Release::verify_for_resume(&spec.release, self.authority, self.rollback_guard, now, verifier)?)
    }
}
