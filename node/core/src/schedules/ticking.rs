//! The periodic work of a schedule's coordinator: storing the blobs, starting jobs and publishing its status.

use super::{
    Current, PUNCTUAL_WITHIN, ScheduleStatus, Schedules, SchedulesView, Statuses, TAKEOVER_PERIOD, Window,
};
use crate::context::Context;
use crate::interface::Output;
use crate::job::message::JobMessage;
use crate::schedule::record::ticket_after_handovers;
use orbweave_model::{NodeId, Wall, wire};
use orbweave_state::record::RecordKind;
use std::time::Duration;

/// Interval between attempts to fetch a missing component or input.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which blobs are shared again, because the end of a job withdraws its blobs.
const SHARE_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a majority must have been alive before a missed tick is started. The statuses of the other
/// coordinators arrive in that time, and may show that the tick was not missed.
const CATCH_UP_DELAY: Duration = Duration::from_secs(15);

impl Schedules {
    /// Runs the periodic work for all schedules. Called once a second. `sources` may have the blobs of templates.
    pub fn tick(&mut self, ctx: &mut Context, view: &SchedulesView<'_>, sources: &[NodeId]) {
        self.tick_templates(ctx, view, sources);
        for current in self.by_name.values_mut() {
            current.advance_window(ctx.wall_time());
            // A gateway stores them for the backups that are made in other zones.
            let stores_blobs = current.schedule.term.blob_holders().any(|node| node == ctx.me)
                || (view.jobs.is_gateway && current.schedule.term.zone == view.zone);
            if std::mem::replace(&mut current.stores_blobs, stores_blobs) && !stores_blobs {
                current.missing_blobs = current.blobs.iter().map(|pack| pack.hash).collect();
                self.retired_blobs.extend(&current.missing_blobs);
            }
            current.keep_blobs(ctx, &[]);
            if current.involves_this_node(ctx)
                && !view.jobs.is_leaving
                && current.date_problem(view.horizon).is_none()
            {
                current.coordinate(ctx, view);
            }
        }
    }
}

impl Current {
    pub(super) fn advance_window(&mut self, now: Wall) {
        let Some(Ok(calendar)) = &self.calendar else { return };
        let is_valid =
            |window: Window| window.computed_at <= now && window.next.is_none_or(|next| now < next);
        if !self.window.is_some_and(is_valid) {
            let start = self.schedule.term.starts_after;
            let next = calendar.next_after(now.max(start));
            let latest = next.and_then(|_| calendar.latest(start, now));
            self.window = Some(Window { computed_at: now, latest, next });
        }
    }

    pub(super) fn keep_blobs(&mut self, ctx: &mut Context, sources: &[NodeId]) {
        if self.blobs.is_empty() || !self.stores_blobs || ctx.now.mono < self.next_blob_check_at {
            return;
        }
        let holders =
            self.schedule.term.blob_holders().filter(|node| *node != ctx.me && !sources.contains(node));
        let providers: Vec<_> = sources.iter().copied().chain(holders).collect();
        for pack in &self.blobs {
            ctx.set_blob_shared(pack.hash, true);
            if self.missing_blobs.contains(&pack.hash) {
                ctx.emit(Output::Fetch { hash: pack.hash, size: pack.size, providers: providers.clone() });
            }
        }
        let interval = if self.missing_blobs.is_empty() { SHARE_INTERVAL } else { FETCH_INTERVAL };
        self.next_blob_check_at = ctx.now.mono + interval;
    }

    fn coordinate(&mut self, ctx: &mut Context, view: &SchedulesView<'_>) {
        let statuses = view.statuses(&self.schedule.name);
        let published = self.newest_own_status(ctx, &statuses);
        // A later version was lost, as by a revocation. Its coordinators may still be starting jobs.
        if published.as_ref().is_some_and(|own| own.generation > self.schedule.term.generation) {
            return;
        }
        let mut status = match &published {
            Some(own) if own.version == self.version => own.clone(),
            earlier => self.first_status(ctx, view, earlier.as_ref()),
        };
        status.operator = self.record.id().author;
        let is_recent = ctx.wall_time() <= self.changed_at() + TAKEOVER_PERIOD;
        if is_recent && status.last_started.unwrap_or_default() < status.fence {
            // A job of the earlier version may be accepted after the change.
            status.last_started = status.last_started.max(self.latest_accepted(ctx, view, status.fence));
        }
        if self.schedule.term.coordinators.contains(&ctx.me) {
            self.take_over(ctx.wall_time(), is_recent, &statuses, &mut status);
            let has_quorum = view.has_live_majority(ctx, &self.schedule.term.coordinators);
            self.quorum_since = has_quorum.then(|| self.quorum_since.unwrap_or(ctx.now.mono));
            self.start_latest_tick(ctx, view, &statuses, &mut status);
        }
        if self.calendar.is_some() {
            self.publish_handovers(ctx, view, &statuses, &status);
        }
        if published.as_ref() != Some(&status) {
            let name = self.schedule.name.as_str();
            ctx.publish_record(RecordKind::SCHEDULE_STATUS, name, wire::encode(&status), Vec::new());
            self.own_status = Some(status);
        }
    }

    /// Updates this coordinator's status with its blobs and with the statuses of the previous coordinators.
    fn take_over(&mut self, now: Wall, is_recent: bool, statuses: &Statuses, status: &mut ScheduleStatus) {
        let before = (status.has_blobs, status.active_after);
        status.has_blobs = self.missing_blobs.is_empty();
        status.active_after = status.active_after.or_else(|| self.active_after(statuses));
        if is_recent {
            // The last status may show that only a minority admitted a tick, which then falls to this version.
            status.active_after =
                status.active_after.into_iter().chain(self.handed_over_after(statuses)).min();
            if self.replaces_plan && before != (status.has_blobs, status.active_after) {
                self.taken_over_at = Some(now);
            }
        }
        // The statuses of the predecessors expire.
        let previous = self.schedule.term.predecessors.iter().flatten();
        let started = previous.filter_map(|node| statuses.get(node)?.last_started);
        let started = started.filter(|tick| Some(*tick) <= status.active_after).max();
        status.last_started = status.last_started.max(started);
    }

    /// Returns the latest tick up to `until` whose job this node knows to be accepted.
    fn latest_accepted(&self, ctx: &Context, view: &SchedulesView<'_>, until: Wall) -> Option<Wall> {
        let jobs = view.jobs_of(ctx, &self.schedule.name).into_iter();
        jobs.filter(|(at, job)| job.is_accepted && *at <= until).map(|(at, _)| at).max()
    }

    /// Returns whether a coordinator has published that it started or skipped a tick.
    pub(super) fn is_reported_as_handled(&self, tick: Wall, statuses: &Statuses) -> bool {
        let mut published = self.schedule.term.coordinators.iter().filter_map(|node| statuses.get(node));
        published.any(|status| [status.last_started, status.last_skipped].contains(&Some(tick)))
    }

    /// Returns this node's status on learning of this version.
    fn first_status(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        earlier: Option<&ScheduleStatus>,
    ) -> ScheduleStatus {
        let admitted = view.jobs_of(ctx, &self.schedule.name).into_iter().map(|(tick, _)| tick);
        let before = earlier.into_iter().flat_map(|own| [Some(own.fence), own.last_started]).flatten();
        let accepted = self.latest_accepted(ctx, view, ctx.wall_time());
        ScheduleStatus {
            version: self.version,
            generation: self.schedule.term.generation,
            operator: self.record.id().author,
            coordinators: self.schedule.term.coordinators.clone(),
            fence: admitted.chain(before).max().unwrap_or_default(),
            active_after: None,
            has_blobs: false,
            last_started: earlier.and_then(|own| own.last_started).max(accepted),
            last_skipped: None,
        }
    }

    /// Admits the job of the latest tick, until it is accepted or the policies rule it out.
    fn start_latest_tick(
        &self,
        ctx: &mut Context,
        view: &SchedulesView<'_>,
        statuses: &Statuses,
        status: &mut ScheduleStatus,
    ) {
        let (Some(plan), Some(tick)) = (&self.schedule.plan, self.window.and_then(|window| window.latest))
        else {
            return;
        };
        if status.last_started == Some(tick) || status.active_after.is_none_or(|after| tick <= after) {
            return;
        }
        let (now, jobs) = (ctx.wall_time(), view.jobs_of(ctx, &self.schedule.name));
        let accepted =
            jobs.iter().filter(|(at, job)| job.is_accepted && *at <= tick).map(|(at, _)| *at).max();
        status.last_started = accepted.max(status.last_started);
        let Some(quorum_since) = self.quorum_since else { return };
        let is_ready = status.has_blobs && view.has_caught_up && ctx.may_expire_records();
        let is_handled =
            status.last_skipped == Some(tick) || jobs.iter().any(|(at, job)| *at == tick && job.is_durable);
        if !is_ready || is_handled || now >= tick + Duration::from_millis(plan.deadline_ms) {
            return;
        }
        let is_late = now > tick + PUNCTUAL_WITHIN;
        if (is_late || tick <= self.changed_at()) && self.is_reported_as_handled(tick, statuses) {
            return;
        }
        let is_delayed_by_change = self.taken_over_at.is_some_and(|at| now <= at + PUNCTUAL_WITHIN);
        let catches_up = plan.runs_missed_tick && ctx.now.mono >= quorum_since + CATCH_UP_DELAY;
        if is_late && !is_delayed_by_change && !catches_up {
            return;
        }
        if self.is_blocked_by_other_jobs(ctx, tick, &jobs) {
            status.last_skipped = Some(tick);
        } else if view.jobs.authorize_submission(ctx, &self.record).is_ok()
            && view.jobs.verify_deployed_release(ctx, &plan.job).is_ok()
        {
            // Once the job is durable here, this node sends it to the other coordinators.
            ctx.send(
                ctx.me,
                JobMessage::Take(ticket_after_handovers(&self.record, &self.handovers, tick).into()),
            );
        }
    }
}
