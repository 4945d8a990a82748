//! Chooses the node on scheduled links that can return a batch's result first, and revises that choice when
//! passes fail.

use super::schedule::BATCHES_PER_NODE_MAX;
use super::timeline::{self, Work};
use super::{Assignment, BatchRef, Contacts, Demand, Itinerary, Stage, Unfinished};
use orbweave_model::{NodeId, Resources, Wall};
use std::time::Duration;

/// The time spans that are searched in turn, in minutes. Most searches end in the first, which needs few
/// predicted passes. The last covers any table of passes.
const SEARCH_SPANS_MINUTES: [u64; 6] = [15, 60, 240, 960, 3_840, 100 * 365 * 1_440];
/// Amount by which a node must be able to beat the best one so far to be examined.
const IMPROVEMENT_MIN: Duration = Duration::from_millis(250);
/// Amount by which a predicted result must move before the assignment is reconsidered and announced again.
pub(crate) const SLIP_TOLERANCE: Duration = Duration::from_secs(5);

/// A node that may run a batch, with its capacity.
pub(crate) type Candidate = (NodeId, Resources);

/// The node that can return a batch's result first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Choice {
    pub worker: NodeId,
    pub stage: Stage,
    pub itinerary: Itinerary,
}

impl Assignment {
    fn as_work(&self) -> Work<'_> {
        Work { batch: &self.batch, deadline: self.deadline, demand: &self.demand, stage: self.stage }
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
                let work =
                    Work { batch, deadline, demand, stage: self.schedule.first_stage(*worker, demand) };
                let least =
                    self.least_duration(*worker, capacity, &work, fastest).saturating_add(IMPROVEMENT_MIN);
                if now + least >= until {
                    continue;
                }
                let passes = self.forecast.passes(*worker, until)?;
                if passes.first().is_none_or(|pass| pass.begins + least >= until) {
                    continue;
                }
                let others: Vec<&Assignment> =
                    self.schedule.on_worker(*worker).filter(|other| other.batch != *batch).collect();
                let ahead = others.iter().filter(|other| other.deadline <= deadline).count();
                if ahead >= BATCHES_PER_NODE_MAX || others.len() >= 2 * BATCHES_PER_NODE_MAX {
                    continue;
                }
                let queue: Vec<Work<'_>> = others.iter().map(|other| other.as_work()).chain([work]).collect();
                let mut itineraries = timeline::predict(now, capacity, &passes, &queue);
                self.forecast.charge(4 * queue.len() as u64);
                let Some(itinerary) = itineraries.pop().flatten().filter(|own| own.result_at < until) else {
                    continue;
                };
                // The deadline of a batch that the new one overtakes, and that would have been on time.
                let at_risk = |other: &Assignment| {
                    Some(other.deadline)
                        .filter(|due| *due > deadline && other.result_at().is_some_and(|at| at <= *due))
                };
                let unresolved = others.iter().zip(&itineraries).filter(|(_, after)| after.is_none());
                if let Some(latest) = unresolved.filter_map(|(other, _)| at_risk(other)).max() {
                    itineraries = timeline::predict(
                        now,
                        capacity,
                        &self.forecast.passes(*worker, latest.max(until))?,
                        &queue,
                    );
                }
                let becomes_late = |(other, after): (&&Assignment, &Option<Itinerary>)| {
                    at_risk(other).is_some_and(|due| after.as_ref().is_none_or(|after| after.result_at > due))
                };
                if !others.iter().zip(&itineraries).any(becomes_late) {
                    best = Some(Choice { worker: *worker, stage: work.stage, itinerary });
                }
            }
            if best.is_some() {
                return Ok(best);
            }
        }
        Ok(None)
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
