//! Assigns batches to nodes on scheduled links, has them staged, and plans again when passes fail.

use super::Leadership;
use crate::contacts::{Assignment, BatchRef, Candidate, Choice, Contacts, SLIP_TOLERANCE, Stage, Unfinished};
use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::job::assignment::{BatchOrder, ITEMS_PER_MESSAGE_MAX, TaskCost};
use crate::job::ticket::Pack;
use crate::job_view::{JobsView, estimate_demand};
use crate::jobs::Jobs;
use crate::jobs::coordinator::JobCoordinator;
use crate::peer_message::PeerMessage;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval at which a leader revises its predictions, which notices passes that have ended and lost stations.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before planning continues once it has used up its budget of computation.
const CONTINUATION_DELAY: Duration = Duration::from_millis(5);
/// Interval between searches for a worker while none is found.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// Time without a report after which a worker is assumed to be out of contact.
const CONTACT_SILENCE_MAX: Duration = Duration::from_secs(40);
/// Time after a report for which a prediction stands. A transfer reports its progress only after each slice,
/// so a revision in between would count that slice twice.
const SLICE_TIME_MAX: Duration = Duration::from_secs(6);
/// Number of upcoming planned passes whose stations stage a batch.
const STAGED_LEGS_MAX: usize = 4;
/// Number of upcoming passes whose stations also stage a batch, in case a planned pass fails.
const SPARE_PASSES: usize = 2;
/// Time before its pass at which a station is sent a batch again, in case the first message was lost.
const RESTAGE_LEAD: Duration = Duration::from_secs(30);

/// A batch that this leader has assigned to a node on scheduled links.
#[derive(Debug)]
pub(super) struct ScheduledBatch {
    /// The current progress, with the itinerary that was last announced.
    pub assignment: Assignment,
    /// Whether the zone must be told of a change.
    pub is_unannounced: bool,
    /// When the batch was last sent to each station.
    pub staged_at: BTreeMap<NodeId, Mono>,
    /// The worker's time in its latest report.
    pub reported_at: Wall,
    /// When that report arrived, and whether the prediction has used it.
    pub last_report: Option<(Mono, bool)>,
    pub transfer_error: Option<String>,
    /// The measured cost, once the batch has run.
    pub cost: Option<TaskCost>,
    next_search_at: Mono,
}

impl ScheduledBatch {
    pub fn new(assignment: Assignment) -> Self {
        let (staged_at, reported_at, last_report, transfer_error, cost, next_search_at) = Default::default();
        Self {
            assignment,
            is_unannounced: true,
            staged_at,
            reported_at,
            last_report,
            transfer_error,
            cost,
            next_search_at,
        }
    }
}

/// A leader's state for the batches that only nodes on scheduled links can run.
#[derive(Debug, Default)]
pub(in crate::jobs) struct ScheduledBatches {
    pub(super) by_index: BTreeMap<u32, ScheduledBatch>,
    /// Whether the ready batches have no worker on the ground.
    pub(super) needs_workers: bool,
    pub(super) review_at: Mono,
    next_search_at: Mono,
    /// The reason why the last search assigned no batch.
    search_failure: Option<String>,
    announcement_count: u64,
}

impl JobCoordinator {
    pub(super) fn batch_ref(&self, name: &WorkloadName, index: u32) -> BatchRef {
        BatchRef { job: name.clone(), index, identity: self.identity_hash }
    }

    fn upstream_outputs(&self, index: u32) -> Vec<Pack> {
        let input = self
            .leadership
            .as_ref()
            .and_then(|lead| lead.source_job_outputs.input_for_batch(&self.spec, index));
        input.and_then(Result::ok).unwrap_or_default()
    }

    /// Returns an assignment of a batch to `worker`, without an itinerary.
    pub(super) fn assignment(
        &self,
        contacts: &Contacts,
        batch: BatchRef,
        worker: NodeId,
        stage: Stage,
    ) -> Option<Assignment> {
        let job = (&self.ticket, &*self.spec, self.release.as_ref()?);
        let demand = estimate_demand(contacts, job, batch.index, &self.upstream_outputs(batch.index));
        let deadline = self.spec.deadline;
        Some(Assignment {
            batch,
            version: (0, 0),
            worker,
            deadline,
            demand,
            stage,
            itinerary: None,
            partial_output: None,
            priority: None,
        })
    }

    fn candidates(&self, ctx: &Context, view: &JobsView<'_>, contacts: &Contacts) -> Vec<Candidate> {
        let (Some(release), Some(leadership)) = (&self.release, &self.leadership) else { return Vec::new() };
        let mut candidates = view.scheduled_candidates(contacts, &self.spec, release);
        let skipped = &leadership.refusing_workers_skipped_until;
        candidates.retain(|(node, _)| skipped.get(node).is_none_or(|until| *until <= ctx.now.mono));
        candidates
    }
}

impl Leadership {
    /// Removes a batch's assignment, and tells the zone.
    pub(super) fn end_assignment(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        index: u32,
    ) {
        if let Some(ScheduledBatch { assignment: Assignment { batch, worker, .. }, cost, .. }) =
            self.scheduled.by_index.remove(&index)
        {
            contacts.end_assignment(ctx.wall_time(), &batch, worker, cost);
            view.announce(ctx, &PeerMessage::BatchEnded(batch, worker, cost));
        }
    }

    /// Assigns a batch, in place of any earlier assignment.
    pub(super) fn assign(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        assignment: Assignment,
    ) {
        let index = assignment.batch.index;
        self.end_assignment(ctx, view, contacts, index);
        self.batches_ready_to_dispatch.remove(&index);
        self.ever_dispatched_batches.insert(index);
        contacts.put_assignment(ctx.wall_time(), assignment.clone());
        self.scheduled.by_index.insert(index, ScheduledBatch::new(assignment));
    }

    fn assign_choice(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        before: Assignment,
        choice: Choice,
    ) {
        let Choice { worker, stage, itinerary, priority } = choice;
        let (BatchRef { job, index, .. }, name) = (&before.batch, view.mesh_queries.display_name(worker));
        let text =
            format!("assigned batch {index} of job {job} to {name}: {}", view.describe_result(&itinerary));
        let mut event = Event::new(EventKind::OfferSent, text).about(worker);
        if self.scheduled.by_index.contains_key(index) {
            event = event.because(format!(
                "the result from {} would be later",
                view.mesh_queries.display_name(before.worker)
            ));
        }
        ctx.emit_event(event);
        let assignment = Assignment {
            worker,
            stage,
            itinerary: Some(itinerary),
            partial_output: None,
            priority,
            ..before
        };
        self.assign(ctx, view, contacts, assignment);
    }
}

impl Jobs {
    /// Returns when [`Jobs::plan_scheduled_batches`] must next run.
    pub fn next_planning_at(&self) -> Option<Mono> {
        self.planning_at
    }

    pub(in crate::jobs) fn plan_no_later_than(&mut self, at: Mono) {
        self.planning_at = Some(self.planning_at.map_or(at, |due| due.min(at)));
    }

    pub(in crate::jobs) fn continue_planning_soon(&mut self, ctx: &Context) {
        self.plan_no_later_than(ctx.now.mono + CONTINUATION_DELAY);
    }

    /// Revises all predictions at the next opportunity, because the usable passes have changed.
    pub fn on_passes_changed(&mut self, ctx: &Context) {
        for leadership in self.coordinated_jobs.values_mut().filter_map(|job| job.leadership.as_mut()) {
            (leadership.scheduled.review_at, leadership.scheduled.next_search_at) =
                (ctx.now.mono, ctx.now.mono);
        }
        self.planning_at = self.planning_at.map(|_| ctx.now.mono);
    }

    /// Sends this node's assignments to a ground node that may have restarted, and stages batches there again.
    pub fn on_ground_link_up(&mut self, ctx: &mut Context, peer: NodeId) {
        let mut assignments = Vec::new();
        for leadership in self.coordinated_jobs.values_mut().filter_map(|job| job.leadership.as_mut()) {
            for scheduled in leadership.scheduled.by_index.values_mut() {
                scheduled.staged_at.remove(&peer);
                assignments.push(scheduled.assignment.clone());
            }
        }
        for chunk in assignments.chunks(ITEMS_PER_MESSAGE_MAX) {
            ctx.send(peer, PeerMessage::BatchesAssigned(chunk.to_vec()));
        }
    }

    /// Does the planning that is due, for the most urgent job first.
    pub fn plan_scheduled_batches(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
    ) {
        let now = ctx.now.mono;
        self.planning_at = None;
        for (batch, worker, cost) in std::mem::take(&mut self.concluded_assignments) {
            contacts.end_assignment(ctx.wall_time(), &batch, worker, cost);
            view.announce(ctx, &PeerMessage::BatchEnded(batch, worker, cost));
        }
        for (id, ticket) in std::mem::take(&mut self.unchecked_submissions) {
            self.check_and_submit(ctx, view, contacts, id, &ticket);
        }
        let review_of = |(name, job): (&WorkloadName, &JobCoordinator)| {
            let Leadership { scheduled, batches_ready_to_dispatch: ready, .. } = job.leadership.as_ref()?;
            let has_work = !scheduled.by_index.is_empty() || (scheduled.needs_workers && !ready.is_empty());
            has_work.then(|| (job.spec.deadline, name.clone(), scheduled.review_at))
        };
        let mut reviews: Vec<_> = self.coordinated_jobs.iter().filter_map(review_of).collect();
        reviews.sort();
        for (_, name, mut review_at) in reviews {
            if review_at <= now {
                self.drop_hopeless_assignments(ctx, view, contacts, &name);
                let Some(job) = self.coordinated_jobs.get_mut(&name) else { continue };
                let done = job
                    .revise_assignments(ctx, view, contacts)
                    .and_then(|()| job.assign_ready_batches(ctx, view, contacts, &name));
                job.announce_and_stage(ctx, view, contacts);
                review_at = now + if done.is_ok() { REVIEW_INTERVAL } else { CONTINUATION_DELAY };
                job.leadership.iter_mut().for_each(|leadership| leadership.scheduled.review_at = review_at);
            }
            self.plan_no_later_than(review_at);
        }
    }
}

impl JobCoordinator {
    /// Predicts each assigned batch again. If its result has slipped, moves it to a node that is sooner.
    fn revise_assignments(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
    ) -> Result<(), Unfinished> {
        let (now, wall) = (ctx.now.mono, ctx.wall_time());
        let indexes: Vec<u32> =
            self.leadership.iter().flat_map(|lead| lead.scheduled.by_index.keys()).copied().collect();
        let mut candidates = None;
        for index in indexes {
            let Some(leadership) =
                self.leadership.as_ref().filter(|lead| !lead.proposals_by_batch.contains_key(&index))
            else {
                continue;
            };
            let Some(scheduled) = leadership.scheduled.by_index.get(&index) else { continue };
            let has_stations = scheduled.assignment.legs().all(|leg| contacts.hosts().contains(&leg.station));
            if has_stations
                && scheduled.last_report.is_some_and(|(at, is_used)| is_used && now < at + SLICE_TIME_MAX)
            {
                continue;
            }
            let mut assignment = scheduled.assignment.clone();
            assignment.forget_lost_output(contacts.hosts());
            let Some(info) = view.nodes.get(&assignment.worker) else { continue };
            // A queued batch starts in the dark without a report.
            let starts_at =
                assignment.itinerary.as_ref().map(|itinerary| itinerary.starts_at).filter(|at| *at <= wall);
            if let (Stage::Queued, Some(starts_at)) = (assignment.stage, starts_at)
                && scheduled.last_report.is_none_or(|(at, _)| at + CONTACT_SILENCE_MAX < now)
            {
                assignment.stage = Stage::Running(starts_at + assignment.demand.running_time(&info.capacity));
            }
            contacts.put_assignment(wall, assignment.clone());
            let revised = contacts.revise(&assignment.batch, (assignment.worker, info.capacity))?;
            let is_searching = assignment.needs_alternative(revised.as_ref())
                && (revised.is_some() || scheduled.next_search_at <= now);
            let mut choice = None;
            if is_searching {
                let candidates = candidates.get_or_insert_with(|| self.candidates(ctx, view, contacts));
                choice = contacts.alternative(&assignment, revised.as_ref(), candidates)?;
            }
            let Some(leadership) = &mut self.leadership else { continue };
            if let Some(choice) = choice {
                leadership.assign_choice(ctx, view, contacts, assignment, choice);
                continue;
            }
            let Some(scheduled) = leadership.scheduled.by_index.get_mut(&index) else { continue };
            if is_searching && revised.is_none() {
                scheduled.next_search_at = now + SEARCH_INTERVAL;
            }
            scheduled.last_report = scheduled.last_report.map(|(at, _)| (at, true));
            let revised = Assignment { itinerary: revised, ..assignment };
            scheduled.is_unannounced |= has_changed(&scheduled.assignment, &revised);
            if scheduled.is_unannounced {
                scheduled.assignment = revised;
            }
        }
        Ok(())
    }

    /// Assigns each ready batch to the node that can return its result first.
    fn assign_ready_batches(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        name: &WorkloadName,
    ) -> Result<(), Unfinished> {
        let (now, deadline) = (ctx.now.mono, self.spec.deadline);
        let is_due =
            |lead: &&Leadership| lead.scheduled.needs_workers && lead.scheduled.next_search_at <= now;
        let ready =
            self.leadership.as_ref().filter(is_due).map(|lead| lead.batches_ready_to_dispatch.clone());
        let Some(ready) = ready.filter(|ready| !ready.is_empty() && !self.spec.cancelled) else {
            return Ok(());
        };
        let (candidates, mut failure) = (self.candidates(ctx, view, contacts), None);
        for index in ready {
            let batch = self.batch_ref(name, index);
            let Some(fresh) = self.assignment(contacts, batch.clone(), ctx.me, Stage::Queued) else { break };
            let Some(leadership) = &mut self.leadership else { break };
            // An earlier leader assigned the batch.
            let is_possible = |known: &&Assignment| {
                view.scheduled_nodes_with_labels(&self.spec).any(|node| node == known.worker)
                    && !view.is_lost(known.worker)
            };
            if let Some(known) = contacts.assignment(&batch).filter(is_possible).cloned() {
                leadership.assign(
                    ctx,
                    view,
                    contacts,
                    Assignment { deadline, demand: fresh.demand, ..known },
                );
                continue;
            }
            if failure.is_some() || deadline <= ctx.wall_time() {
                continue;
            }
            if !contacts.has_budget() {
                return Err(Unfinished);
            }
            match contacts.choose((&batch, deadline, &fresh.demand), &candidates)? {
                Some(choice) if choice.itinerary.starts_at < deadline => {
                    leadership.assign_choice(ctx, view, contacts, fresh, choice)
                }
                Some(choice) => {
                    failure = Some(format!(
                        "no node can start batch {index} by the deadline: the earliest possible is a {}",
                        view.describe_result(&choice.itinerary)
                    ));
                }
                None if candidates.is_empty() => {
                    let otherwise =
                        "no node on scheduled links that is in service meets the job's requirements";
                    failure = Some(leadership.last_refusal.clone().unwrap_or_else(|| otherwise.to_owned()));
                }
                None => failure = Some(format!("no known pass has free capacity for batch {index}")),
            }
        }
        if let Some(Leadership { scheduled, .. }) = &mut self.leadership {
            scheduled.next_search_at = if failure.is_some() { now + SEARCH_INTERVAL } else { now };
            scheduled.search_failure = failure;
        }
        Ok(())
    }

    /// Announces changed assignments to the zone, and sends each batch to the stations of its next passes.
    fn announce_and_stage(&mut self, ctx: &mut Context, view: &JobsView<'_>, contacts: &mut Contacts) {
        let (now, wall) = (ctx.now.mono, ctx.wall_time());
        let Some(leadership) = &mut self.leadership else { return };
        let (mut changed, mut staging) = (Vec::new(), Vec::new());
        let ScheduledBatches { by_index, announcement_count, .. } = &mut leadership.scheduled;
        for ScheduledBatch { assignment, is_unannounced, staged_at, .. } in by_index.values_mut() {
            let mut stations = BTreeSet::new();
            if std::mem::take(is_unannounced) {
                *announcement_count += 1;
                assignment.version = (leadership.ballot, *announcement_count);
                contacts.put_assignment(wall, assignment.clone());
                changed.push(assignment.clone());
                let until = assignment.result_at().unwrap_or(wall);
                stations.extend(contacts.next_stations(assignment.worker, until, SPARE_PASSES));
            }
            for leg in assignment.legs().take(STAGED_LEGS_MAX) {
                let is_old = staged_at.get(&leg.station).is_some_and(|at| *at + 2 * RESTAGE_LEAD <= now);
                if is_old && leg.begins <= wall + RESTAGE_LEAD {
                    staged_at.remove(&leg.station);
                }
                stations.insert(leg.station);
            }
            for station in
                stations.into_iter().filter(|station| !staged_at.contains_key(station)).collect::<Vec<_>>()
            {
                staged_at.insert(station, now);
                staging.push((station, assignment.clone()));
            }
        }
        leadership.wait_reason = leadership.describe_scheduled_batches(view, wall);
        for chunk in changed.chunks(ITEMS_PER_MESSAGE_MAX) {
            view.announce(ctx, &PeerMessage::BatchesAssigned(chunk.to_vec()));
        }
        for (station, assignment) in staging {
            let index = assignment.batch.index;
            let order = BatchOrder {
                ticket: self.ticket.bytes().to_vec().into(),
                index,
                upstream_outputs: self.upstream_outputs(index),
                priority: assignment.priority,
            };
            ctx.send(station, PeerMessage::StageBatch(Box::new(assignment), order));
        }
    }
}

/// Returns whether a prediction differs enough from the announced one to be announced.
fn has_changed(announced: &Assignment, revised: &Assignment) -> bool {
    let passes =
        |assignment: &Assignment| assignment.legs().map(|leg| (leg.station, leg.ends)).collect::<Vec<_>>();
    let [before, after] =
        [announced, revised].map(|assignment| assignment.result_at().map_or(u64::MAX, |at| at.0));
    announced.stage != revised.stage
        || passes(announced) != passes(revised)
        || Duration::from_millis(before.abs_diff(after)) > SLIP_TOLERANCE
}

impl Leadership {
    /// Describes what the batch with the latest result waits for.
    fn describe_scheduled_batches(&self, view: &JobsView<'_>, now: Wall) -> Option<String> {
        let open =
            self.scheduled.by_index.iter().filter(|(index, _)| !self.proposals_by_batch.contains_key(index));
        let last =
            open.max_by_key(|(_, scheduled)| scheduled.assignment.result_at().unwrap_or(Wall(u64::MAX)));
        let failure =
            self.scheduled.search_failure.clone().filter(|_| !self.batches_ready_to_dispatch.is_empty());
        let assigned = last
            .map(|(_, last)| view.describe_assignment(&last.assignment, last.transfer_error.as_deref(), now));
        failure.into_iter().chain(assigned).reduce(|failure, assigned| format!("{failure}; {assigned}"))
    }
}
