//! The batches that the zone's job leaders have assigned to nodes on scheduled links, and the measured costs
//! of components. Leaders announce both. They are kept in memory, and only inform predictions.

use super::{Assignment, BatchRef, Contacts, Demand, HORIZON, Stage};
use crate::job::assignment::{LEGS_MAX, TaskCost};
use orbweave_model::{Hash, NodeId, Wall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of known assignments.
const ASSIGNMENTS_MAX: usize = 16_384;
/// Maximum number of batches that a new batch may queue behind on one node. Urgent batches can double the
/// length of the queue.
pub(super) const BATCHES_PER_NODE_MAX: usize = 64;
/// Time after its expected result for which an assignment is kept without news from its leader.
const ASSIGNMENT_GRACE: Duration = Duration::from_secs(600);
/// Time for which a node is assumed to keep a component that it has used. Nodes delete unused blobs after an
/// hour by default.
const COMPONENT_KEPT_FOR: Duration = Duration::from_secs(1_800);
/// Maximum number of components whose cost is remembered.
const COSTS_MAX: usize = 1_024;

#[derive(Debug, Clone, Default)]
pub(super) struct Schedule {
    /// Each assignment, with the time at which it expires.
    assignments: BTreeMap<BatchRef, (Assignment, Wall)>,
    batches_by_worker: BTreeMap<NodeId, BTreeSet<BatchRef>>,
    /// The time until which a node is assumed to have a component.
    components_on_board: BTreeMap<(NodeId, Hash), Wall>,
    /// The last measured cost of each component, with the time of the measurement.
    costs: BTreeMap<Hash, (TaskCost, Wall)>,
}

impl Schedule {
    pub fn all(&self) -> impl Iterator<Item = &Assignment> {
        self.assignments.values().map(|(assignment, _)| assignment)
    }

    pub fn on_worker(&self, worker: NodeId) -> impl Iterator<Item = &Assignment> {
        let batches = self.batches_by_worker.get(&worker).into_iter().flatten();
        batches.filter_map(|batch| self.get(batch))
    }

    fn get(&self, batch: &BatchRef) -> Option<&Assignment> {
        self.assignments.get(batch).map(|(assignment, _)| assignment)
    }

    fn remove(&mut self, batch: &BatchRef) -> Option<Assignment> {
        let (assignment, _) = self.assignments.remove(batch)?;
        if let Some(batches) = self.batches_by_worker.get_mut(&assignment.worker) {
            batches.remove(batch);
            if batches.is_empty() {
                self.batches_by_worker.remove(&assignment.worker);
            }
        }
        Some(assignment)
    }

    pub fn expire(&mut self, now: Wall) {
        let expired = self.assignments.iter().filter(|(_, (_, expires))| *expires <= now);
        for batch in expired.map(|(batch, _)| batch.clone()).collect::<Vec<_>>() {
            self.remove(&batch);
        }
        self.components_on_board.retain(|_, until| *until > now);
    }

    /// Returns the stage in which a new batch would start on `worker`, which may have some of the component.
    pub fn first_stage(&self, worker: NodeId, demand: &Demand) -> Stage {
        let component = demand.component;
        let is_on_board = self.components_on_board.contains_key(&(worker, component.hash));
        let others = self.on_worker(worker).filter(|other| other.demand.component == component);
        let missing = others.map(|other| if let Stage::Upload(bytes, _) = other.stage { bytes } else { 0 });
        Stage::Upload(
            missing.fold(if is_on_board { 0 } else { component.size }, u64::min),
            demand.input_bytes,
        )
    }
}

impl Contacts {
    pub fn assignment(&self, batch: &BatchRef) -> Option<&Assignment> {
        self.schedule.get(batch)
    }

    /// Stores an assignment that a leader announced, unless a newer version is known or it exceeds a limit.
    pub fn on_assignment_announced(&mut self, now: Wall, assignment: Assignment) {
        let is_stale =
            self.assignment(&assignment.batch).is_some_and(|known| known.version > assignment.version);
        // Several leaders may fill a node at the same time.
        let has_room =
            self.assignment(&assignment.batch).is_some_and(|known| known.worker == assignment.worker)
                || (self.schedule.assignments.len() < ASSIGNMENTS_MAX
                    && self.schedule.on_worker(assignment.worker).count() < 4 * BATCHES_PER_NODE_MAX);
        let is_valid = self.profile(assignment.worker).is_some() && assignment.legs().count() <= 2 * LEGS_MAX;
        let is_valid =
            is_valid && assignment.partial_output.is_none_or(|part| part.bytes <= part.output.size);
        if !is_stale && has_room && is_valid {
            self.put_assignment(now, assignment);
        }
    }

    /// Stores an assignment.
    pub fn put_assignment(&mut self, now: Wall, assignment: Assignment) {
        let (schedule, worker) = (&mut self.schedule, assignment.worker);
        let before = schedule.remove(&assignment.batch);
        if before.as_ref().is_none_or(|before| (before.worker, before.stage) != (worker, assignment.stage)) {
            self.timelines
                .retain(|node, _| *node != worker && before.as_ref().is_none_or(|b| b.worker != *node));
        }
        if assignment.stage.rank() > 0 && schedule.components_on_board.len() < ASSIGNMENTS_MAX {
            schedule
                .components_on_board
                .insert((worker, assignment.demand.component.hash), now + COMPONENT_KEPT_FOR);
        }
        let expires = assignment.result_at().unwrap_or(assignment.deadline).clamp(now, now + HORIZON * 8);
        schedule.batches_by_worker.entry(worker).or_default().insert(assignment.batch.clone());
        schedule.assignments.insert(assignment.batch.clone(), (assignment, expires + ASSIGNMENT_GRACE));
    }

    /// Removes a batch's assignment if it is to `worker`, and remembers the measured cost.
    pub fn end_assignment(&mut self, now: Wall, batch: &BatchRef, worker: NodeId, cost: Option<TaskCost>) {
        if self.assignment(batch).is_some_and(|known| known.worker == worker) {
            self.schedule.remove(batch);
            self.timelines.remove(&worker);
        }
        let (costs, Some(cost)) = (&mut self.schedule.costs, cost) else { return };
        costs.insert(cost.component, (cost, now));
        if costs.len() > COSTS_MAX {
            let oldest = costs.iter().min_by_key(|(_, (_, at))| *at).map(|(component, _)| *component);
            costs.retain(|component, _| Some(*component) != oldest);
        }
    }

    /// Returns the cost of a component's task when it last ran on a node on scheduled links.
    pub fn measured_cost(&self, component: Hash) -> Option<TaskCost> {
        self.schedule.costs.get(&component).map(|(cost, _)| *cost)
    }
}
