//! Connects schedules to the records and the jobs of the node.

use crate::job::message::JobMessage;
use crate::job::outcome::{Conclusion, LotReport, Receipt};
use crate::jobs::{JobCoordinator, Jobs};
use crate::node::Node;
use crate::schedule::record::{Tick, job_of_tick, tick_of_job};
use crate::schedules::{ChangeError, LocalJob, ScheduleChange, ScheduleReport, SchedulesView, Term};
use orbweave_model::{Hash, NodeId, Wall, WorkloadName};

impl Node {
    /// Describes all schedules, including removed ones.
    #[doc(hidden)]
    pub fn schedule_reports(&self) -> Vec<ScheduleReport> {
        self.with_schedules_view(|view| self.schedules.reports(&self.ctx, view))
    }

    /// Returns the last finished job of a schedule's ticks after `after`, if it failed and this node coordinates it.
    #[doc(hidden)]
    pub fn failed_job_of_schedule(&self, schedule: &WorkloadName, after: Wall) -> Option<&WorkloadName> {
        let is_finished = |job: &JobCoordinator| job.registers_by_batch.len() >= job.spec.lots() as usize;
        let finished = self.jobs.coordinated().filter(|(_, job)| is_finished(job));
        let ticks = finished.filter_map(|(name, job)| Some((tick_of_job(schedule, name)?, name, job)));
        let (_, name, job) = ticks.filter(|(tick, ..)| *tick > after).max_by_key(|(tick, ..)| *tick)?;
        let has_failed = |batch: &LotReport| match &batch.conclusion {
            Conclusion::Ran(receipt) => Receipt::decode_unverified(receipt).is_some_and(|of| of.failed > 0),
            Conclusion::Cancelled => false,
            Conclusion::GivenUp(_) | Conclusion::NotRun(_) => true,
        };
        job.durable_batch_reports().iter().any(has_failed).then_some(name)
    }

    /// Returns the term with which an operator should sign a change of a schedule.
    #[doc(hidden)]
    pub fn next_schedule_term(
        &self,
        name: &WorkloadName,
        change: ScheduleChange,
    ) -> Result<Term, ChangeError> {
        self.with_schedules_view(|view| self.schedules.next_term(&self.ctx, view, name, change))
    }

    /// Runs the periodic work of schedules. Called once a second.
    pub(super) fn tick_schedules(&mut self) {
        if self.schedules.is_idle() {
            return;
        }
        let retired = self.schedules.take_retired_blobs();
        self.stop_sharing_unreferenced(retired);
        // This comes first, so that the status for a new version does not claim these ticks.
        for job in self.with_schedules_view(|view| self.schedules.superseded_jobs(&self.ctx, view)) {
            self.with_jobs(|jobs, ctx, view| jobs.remove_job(ctx, view, &job));
        }
        let has_caught_up = self.has_caught_up();
        let sources =
            self.schedules.first_template().map(|name| self.component_sources(name)).unwrap_or_default();
        let (subsystems, ctx, refs) = self.borrow_job_subsystems();
        let local_jobs = |prefix: &str| local_jobs(subsystems.jobs, prefix);
        let (store, zone) = (refs.store, refs.zone());
        let is_zone_alive = &|zone: &str| refs.is_zone_alive(zone);
        let view = SchedulesView {
            jobs: &refs.view(),
            store,
            zone,
            horizon: ctx.latest_possible_peer_timestamp(),
            has_caught_up,
            is_zone_alive,
            local_jobs: &local_jobs,
        };
        subsystems.schedules.tick(ctx, &view, &sources);
        self.publish_draft_records();
    }

    /// Refuses a request to coordinate the job of a tick, if its schedule forbids that. Returns whether it did.
    pub(super) fn refuse_tick(&mut self, from: NodeId, ticket: &[u8]) -> bool {
        let ctx = &self.ctx;
        let Some(tick) = Tick::open(ticket, ctx.mesh, &*ctx.signature_verifier) else { return false };
        let refusal = self.with_schedules_view(|view| self.schedules.admission_refusal(ctx, view, &tick));
        let Some(why) = refusal else { return false };
        if let Some(job) = job_of_tick(&tick.schedule.name, tick.time) {
            self.ctx.send(from, JobMessage::Taken(job, Hash::of(ticket), Some(why)));
        }
        true
    }

    /// Returns whether a ticket is for a tick of a schedule that was changed or removed before that tick.
    pub(super) fn is_withdrawn_tick(&self, ticket: &[u8]) -> bool {
        let tick = Tick::open(ticket, self.ctx.mesh, &*self.ctx.signature_verifier);
        tick.is_some_and(|tick| self.schedules.has_withdrawn(&tick))
    }

    fn with_schedules_view<T>(&self, act: impl FnOnce(&SchedulesView<'_>) -> T) -> T {
        let refs = self.state_for_jobs();
        act(&SchedulesView {
            jobs: &refs.view(),
            store: refs.store,
            zone: refs.zone(),
            horizon: self.ctx.latest_possible_peer_timestamp(),
            has_caught_up: self.has_caught_up(),
            is_zone_alive: &|zone| refs.is_zone_alive(zone),
            local_jobs: &|prefix| local_jobs(&self.jobs, prefix),
        })
    }
}

fn local_jobs(jobs: &Jobs, prefix: &str) -> Vec<LocalJob> {
    let matching = jobs.with_prefix(prefix);
    let describe = |(name, job): (&WorkloadName, &JobCoordinator)| LocalJob {
        name: name.clone(),
        ticket: job.ticket.clone(),
        is_durable: job.is_durable,
        is_accepted: job.is_accepted_by_majority,
        is_unshared: job.is_unshared,
        // The flag `is_finished` is cleared while a returning coordinator catches up.
        is_finished: job.registers_by_batch.len() >= job.spec.lots() as usize,
    };
    matching.map(describe).collect()
}
