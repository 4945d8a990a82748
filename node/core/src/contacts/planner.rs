//! Chooses the node on scheduled links that can return a batch's result first, and revises that choice when
//! passes fail.

use super::schedule::BATCHES_PER_NODE_MAX;
use super::timeline::{self, Work};
use super::{Assignment, BatchRef, Contacts, Demand, Itinerary, Pass, Stage, Unfinished};
use orbweave_model::{NodeId, Resources, Wall};
use std::time::Duration;

/// The time spans that are searched in turn, in minutes. Most searches end in the first, which needs few
/// predicted passes. The last covers any table of passes.
const SEARCH_SPANS_MINUTES: [u64; 6] = [15, 60, 240, 960, 3_840, 100 * 365 * 1_440];
/// Amount by which a node must be able to beat the best one so far to be examined.
const IMPROVEMENT_MIN: Duration = Duration::from_millis(250);
/// Amount by which a predicted result must move before the assignment is reconsidered and announced again.
pub(crate) const SLIP_TOLERANCE: Duration = Duration::from_secs(5);

/// Maximum length of a queue that a batch with a later deadline may overtake.
const OVERTAKEN_BATCHES_MAX: usize = 8;
/// Time after their results within which overtaken batches must have their new results.
const OVERTAKING_LOOKAHEAD: Duration = Duration::from_secs(2 * 3_600);

/// A node that may run a batch, with its capacity.
pub(crate) type Candidate = (NodeId, Resources);

/// The node that can return a batch's result first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Choice {
    pub worker: NodeId,
    pub stage: Stage,
    pub itinerary: Itinerary,
    /// See [`Assignment::priority`].
    pub priority: Option<Wall>,
}

impl Assignment {
    fn as_work(&self) -> Work<'_> {
        Work { batch: &self.batch, queue_key: self.queue_key(), demand: &self.demand, stage: self.stage }
    }

    /// Returns whether another node should be considered, now that the result is predicted as `revised`. A
    /// batch that has started is duplicated only to save its deadline.
    pub(crate) fn needs_alternative(&self, revised: Option<&Itinerary>) -> bool {
        let never = Wall(u64::MAX);
        let (before, after) = (self.result_at(), revised.map_or(never, |itinerary| itinerary.result_at));
        let has_slipped = before.is_none_or(|before| after > before + SLIP_TOLERANCE);
        has_slipped && (!self.stage.has_started() || after > self.deadline)
    }
}

fn transfer_time(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / bytes_per_s.max(1))
}

impl Contacts {
    /// Returns whether the budget of computation allows another query.
    pub fn has_budget(&self) -> bool {
        self.forecast.has_budget()
    }

    /// Returns whether a node may be passed over because of the number of its batches.
    pub fn has_full_queue(&self, worker: NodeId) -> bool {
        self.schedule.on_worker(worker).count() >= BATCHES_PER_NODE_MAX
    }

    /// Returns the candidate that can return the result of a new batch first, without making another batch
    /// miss its deadline. Returns `None` if the known passes allow no result.
    pub fn choose(
        &mut self,
        (batch, deadline, demand): (&BatchRef, Wall, &Demand),
        candidates: &[Candidate],
    ) -> Result<Option<Choice>, Unfinished> {
        // The first of equally good nodes wins, so start at a different one for each batch.
        let [a, b, c, d, ..] = batch.identity.0;
        let first =
            u32::from_le_bytes([a, b, c, d]).wrapping_add(batch.index) as usize % candidates.len().max(1);
        let (now, fastest) = (self.now, self.forecast.fastest_host_rates());
        for minutes in SEARCH_SPANS_MINUTES {
            let mut best: Option<Choice> = None;
            for (worker, capacity) in candidates[first..].iter().chain(&candidates[..first]) {
                let until = best
                    .as_ref()
                    .map_or(now + Duration::from_secs(minutes * 60), |best| best.itinerary.result_at);
                let work = Work {
                    batch,
                    queue_key: deadline,
                    demand,
                    stage: self.schedule.first_stage(*worker, demand),
                };
                let least =
                    self.least_duration(*worker, capacity, &work, fastest).saturating_add(IMPROVEMENT_MIN);
                if now + least >= until {
                    continue;
                }
                let passes = self.forecast.passes(*worker, until)?;
                if passes.first().is_none_or(|pass| pass.begins + least >= until) {
                    continue;
                }
                let candidate = (*worker, *capacity);
                let in_turn = self.place_in_turn(candidate, work, &passes, until)?;
                let until = in_turn.as_ref().map_or(until, |choice| choice.itinerary.result_at);
                best = self.place_in_front(candidate, work, until)?.or(in_turn).or(best);
            }
            if best.is_some() {
                return Ok(best);
            }
        }
        Ok(None)
    }

    /// Places a new batch in a node's queue by its deadline. Returns `None` if its result is not before `until`,
    /// or if another batch would become late. `passes` are the node's passes until then.
    fn place_in_turn(
        &mut self,
        (worker, capacity): Candidate,
        work: Work<'_>,
        passes: &[Pass],
        until: Wall,
    ) -> Result<Option<Choice>, Unfinished> {
        let others: Vec<&Assignment> =
            self.schedule.on_worker(worker).filter(|other| other.batch != *work.batch).collect();
        let ahead = others.iter().filter(|other| other.queue_key() <= work.queue_key).count();
        if ahead >= BATCHES_PER_NODE_MAX || others.len() >= 2 * BATCHES_PER_NODE_MAX {
            return Ok(None);
        }
        let queue: Vec<Work<'_>> = others.iter().map(|other| other.as_work()).chain([work]).collect();
        let mut itineraries = timeline::predict(self.now, &capacity, passes, &queue);
        self.forecast.charge(4 * queue.len() as u64);
        let Some(itinerary) = itineraries.pop().flatten().filter(|own| own.result_at < until) else {
            return Ok(None);
        };
        // The deadline of a batch that the new one overtakes, and that would have been on time.
        let at_risk = |other: &Assignment| {
            let is_in_time = other.result_at().is_some_and(|at| at <= other.deadline);
            (is_in_time && other.queue_key() > work.queue_key).then_some(other.deadline)
        };
        let unresolved = others.iter().zip(&itineraries).filter(|(_, after)| after.is_none());
        if let Some(latest) = unresolved.filter_map(|(other, _)| at_risk(other)).max() {
            let passes = self.forecast.passes(worker, latest.max(until))?;
            itineraries = timeline::predict(self.now, &capacity, &passes, &queue);
        }
        let becomes_late = |(other, after): (&&Assignment, &Option<Itinerary>)| {
            at_risk(other).is_some_and(|due| after.as_ref().is_none_or(|after| after.result_at > due))
        };
        let is_harmless = !others.iter().zip(&itineraries).any(becomes_late);
        Ok(is_harmless.then_some(Choice { worker, stage: work.stage, itinerary, priority: None }))
    }

    /// Places a new batch before a node's other batches, although some have earlier deadlines. Returns `None`
    /// unless its result is before `until`, it gains more time than the others lose, and each delayed batch still
    /// needs at most half of the time until its deadline.
    fn place_in_front(
        &mut self,
        (worker, capacity): Candidate,
        work: Work<'_>,
        until: Wall,
    ) -> Result<Option<Choice>, Unfinished> {
        let others = self.schedule.on_worker(worker).filter(|other| other.batch != *work.batch);
        let others: Vec<&Assignment> = others.take(OVERTAKEN_BATCHES_MAX + 1).collect();
        let first_key =
            others.iter().filter(|other| !other.stage.has_started()).map(|other| other.queue_key()).min();
        let Some(first_key) =
            first_key.filter(|key| *key <= work.queue_key && others.len() <= OVERTAKEN_BATCHES_MAX)
        else {
            return Ok(None);
        };
        let (now, priority) = (self.now, Wall(first_key.0.saturating_sub(1)));
        let horizon =
            others.iter().filter_map(|other| other.result_at()).fold(until, Wall::max) + OVERTAKING_LOOKAHEAD;
        let passes = self.forecast.passes(worker, horizon)?;
        let [in_turn, mut in_front] = [work.queue_key, priority].map(|queue_key| {
            let queue: Vec<Work<'_>> =
                others.iter().map(|other| other.as_work()).chain([Work { queue_key, ..work }]).collect();
            timeline::predict(now, &capacity, &passes, &queue)
        });
        self.forecast.charge(8 * in_turn.len() as u64);
        let wait_ms = |itinerary: &Option<Itinerary>| {
            itinerary.as_ref().map_or(horizon, |itinerary| itinerary.result_at).0.saturating_sub(now.0)
        };
        let total_ms = |all: &[Option<Itinerary>]| all.iter().map(wait_ms).fold(0, u64::saturating_add);
        let can_yield = |(index, other): (usize, &&Assignment)| {
            let allowed_ms = wait_ms(&in_turn[index]).max(other.deadline.0.saturating_sub(now.0) / 2);
            // In turn, the new batch may already make this one late.
            let was_in_time = other.result_at().is_some_and(|at| at <= other.deadline);
            let is_harmless = |after: &Itinerary| !was_in_time || after.result_at <= other.deadline;
            in_front[index].as_ref().is_some_and(is_harmless) && wait_ms(&in_front[index]) <= allowed_ms
        };
        let gain = Duration::from_millis(total_ms(&in_turn).saturating_sub(total_ms(&in_front)));
        if gain <= SLIP_TOLERANCE || !others.iter().enumerate().all(can_yield) {
            return Ok(None);
        }
        let itinerary = in_front.pop().flatten().filter(|own| own.result_at < until);
        Ok(itinerary.map(|itinerary| Choice {
            worker,
            stage: work.stage,
            itinerary,
            priority: Some(priority),
        }))
    }

    /// Returns a lower bound on the time that `work` takes on `worker`: as if it were idle and always in
    /// contact at the `fastest` rates.
    fn least_duration(
        &self,
        worker: NodeId,
        capacity: &Resources,
        work: &Work<'_>,
        fastest: (u64, u64),
    ) -> Duration {
        let own = self.profile(worker).map(|profile| profile.capacity).unwrap_or_default();
        let upload = if let Stage::Upload(component, input) = work.stage {
            component.saturating_add(input)
        } else {
            0
        };
        transfer_time(upload, own.uplink_bytes_per_s.unwrap_or(fastest.0))
            .saturating_add(work.demand.running_time(capacity))
            .saturating_add(transfer_time(
                work.demand.output_bytes,
                own.downlink_bytes_per_s.unwrap_or(fastest.1),
            ))
    }

    /// Predicts the course of a stored assignment from its progress and the passes that are usable now.
    pub fn revise(
        &mut self,
        batch: &BatchRef,
        (worker, capacity): Candidate,
    ) -> Result<Option<Itinerary>, Unfinished> {
        if !self.timelines.contains_key(&worker) {
            let queue: Vec<Work<'_>> = self.schedule.on_worker(worker).map(Assignment::as_work).collect();
            let mut itineraries = Vec::new();
            for minutes in SEARCH_SPANS_MINUTES {
                let until = self.now + Duration::from_secs(minutes * 60);
                itineraries =
                    timeline::predict(self.now, &capacity, &self.forecast.passes(worker, until)?, &queue);
                if itineraries
                    .iter()
                    .all(|itinerary| itinerary.as_ref().is_some_and(|it| it.result_at < until))
                {
                    break;
                }
            }
            self.timelines
                .insert(worker, queue.iter().map(|work| work.batch.clone()).zip(itineraries).collect());
        }
        Ok(self.timelines.get(&worker).and_then(|timeline| timeline.get(batch)).cloned().flatten())
    }

    /// Returns another candidate to which a batch should move, given its `revised` course where it is.
    pub fn alternative(
        &mut self,
        assignment: &Assignment,
        revised: Option<&Itinerary>,
        candidates: &[Candidate],
    ) -> Result<Option<Choice>, Unfinished> {
        let Assignment { batch, deadline, demand, worker, stage, .. } = assignment;
        let others: Vec<Candidate> = candidates.iter().copied().filter(|(node, _)| node != worker).collect();
        let is_better = |Choice { itinerary, .. }: &Choice| {
            let is_in_time =
                if stage.has_started() { itinerary.result_at } else { itinerary.starts_at } <= *deadline;
            is_in_time
                && revised.is_none_or(|revised| itinerary.result_at + SLIP_TOLERANCE < revised.result_at)
        };
        Ok(self.choose((batch, *deadline, demand), &others)?.filter(is_better))
    }

    /// Returns the stations of a node's next `count` passes before `until`.
    pub fn next_stations(&mut self, node: NodeId, until: Wall, count: usize) -> Vec<NodeId> {
        self.forecast
            .passes(node, until)
            .unwrap_or_default()
            .iter()
            .take(count)
            .map(|pass| pass.station)
            .collect()
    }
}
