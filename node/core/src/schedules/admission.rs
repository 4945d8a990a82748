//! Decides whether this node admits the job of a tick. Any member can derive such a ticket.

use super::{Current, LocalJob, Schedules, SchedulesView};
use crate::context::Context;
use crate::schedule::record::Tick;
use orbweave_model::{Wall, WorkloadName};

/// Maximum number of unfinished jobs of a schedule that allows overlap. It keeps a schedule whose jobs cannot run
/// from using up the capacity of its coordinators.
const UNFINISHED_JOBS_MAX: usize = 64;

impl Schedules {
    /// Returns the reason why this node must not become a coordinator of a tick's job, if there is any.
    pub fn admission_refusal(&self, ctx: &Context, view: &SchedulesView<'_>, tick: &Tick) -> Option<String> {
        let name = &tick.schedule.name;
        let jobs = view.jobs_of(ctx, name);
        let is_known = |(at, job): &(Wall, LocalJob)| {
            let open = || Tick::open(job.ticket.bytes(), ctx.mesh, &*ctx.signature_verifier);
            *at == tick.time && open().is_some_and(|known| known.version == tick.version)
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

    /// Returns the jobs that this node has admitted under an earlier version, and that cannot have been accepted.
    /// Their ticks belong to the version in effect, whose jobs need the names.
    pub fn superseded_jobs(&self, ctx: &Context, view: &SchedulesView<'_>) -> Vec<WorkloadName> {
        let mut superseded = Vec::new();
        for (name, current) in self.by_name.iter().filter(|(_, current)| current.involves_this_node(ctx)) {
            let term = &current.schedule.term;
            let is_superseded = |(at, job): &(Wall, LocalJob)| {
                let is_ruled_out = |tick: &Tick| {
                    term.predecessors.contains(&tick.schedule.term.coordinators)
                        && current.active_after(&view.statuses(name)).is_some_and(|after| *at > after)
                };
                !job.is_accepted
                    && *at > term.starts_after
                    && Tick::open(job.ticket.bytes(), ctx.mesh, &*ctx.signature_verifier).is_some_and(
                        |tick| {
                            tick.schedule.term.generation < term.generation
                                && (job.is_unshared || is_ruled_out(&tick))
                        },
                    )
            };
            superseded
                .extend(view.jobs_of(ctx, name).into_iter().filter(is_superseded).map(|(_, job)| job.name));
        }
        superseded
    }
}

impl Current {
    /// Returns whether this node is one of the present or previous coordinators.
    pub(super) fn involves_this_node(&self, ctx: &Context) -> bool {
        let term = &self.schedule.term;
        term.predecessors.iter().chain([&term.coordinators]).any(|set| set.contains(&ctx.me))
    }

    fn is_version_of(&self, tick: &Tick) -> bool {
        self.version == tick.version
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
