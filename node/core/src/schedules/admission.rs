//! Decides whether this node admits the job of a tick. Any member can derive such a ticket.

use super::{Current, LocalJob, Schedules, SchedulesView};
use crate::context::Context;
use crate::protocol::job_schedule::{Tick, ticket_of_tick};
use orbweave_model::{Hash, Wall};

/// Maximum number of unfinished jobs of a schedule that allows overlap. It keeps a schedule whose jobs cannot run
/// from using up the capacity of its coordinators.
const UNFINISHED_JOBS_MAX: usize = 64;

impl Schedules {
    /// Returns the reason why this node must not become a coordinator of a tick's job, if there is any.
    pub fn admission_refusal(&self, ctx: &Context, view: &SchedulesView<'_>, tick: &Tick) -> Option<String> {
        let name = &tick.schedule.name;
        let jobs = view.jobs_of(ctx, name);
        let is_known = |(at, job): &(Wall, LocalJob)| {
            *at == tick.time && job.ticket.bytes()[..] == ticket_of_tick(&tick.record, tick.time)[..]
        };
        if jobs.iter().any(is_known) {
            return None;
        }
        let is_newest = |current: &&Current| {
            let statuses = view.statuses(name);
            let own = current.newest_own_status(ctx, &statuses);
            current.is_version_of(tick)
                && own.is_none_or(|own| own.generation <= tick.schedule.term.generation)
                && current.active_after(&statuses).is_some_and(|after| tick.time > after)
        };
        match self.by_name.get(name).filter(is_newest) {
            None => Some(format!("the tick belongs to a version of {name} that is not in effect here")),
            Some(current) => current
                .is_blocked_by_other_jobs(ctx, tick.time, &jobs)
                .then(|| format!("another job of the schedule {name} has not finished")),
        }
    }
}

impl Current {
    fn is_version_of(&self, tick: &Tick) -> bool {
        self.version == Hash::of(tick.record.body())
    }

    /// Returns whether the overlap policy keeps a tick's job from starting. The majorities of two jobs share a
    /// coordinator, so its refusal suffices.
    pub(super) fn is_blocked_by_other_jobs(
        &self,
        ctx: &Context,
        tick: Wall,
        jobs: &[(Wall, LocalJob)],
    ) -> bool {
        let may_run = |(at, job): &&(Wall, LocalJob)| {
            if *at == tick || job.is_finished || !job.is_durable {
                return false;
            }
            let other = Tick::open(job.ticket.bytes(), ctx.mesh, &*ctx.signature_verifier);
            if job.is_accepted {
                return !other.is_some_and(|other| other.is_withdrawn_by(&self.schedule.term));
            }
            // Of two jobs that are not accepted yet, the earlier one goes first.
            *at < tick && other.is_some_and(|other| self.is_version_of(&other))
        };
        let allows_overlap = self.schedule.plan.as_ref().is_some_and(|plan| plan.allows_overlap);
        jobs.iter().filter(may_run).count() >= if allows_overlap { UNFINISHED_JOBS_MAX } else { 1 }
    }
}
