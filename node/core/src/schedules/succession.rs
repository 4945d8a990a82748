//! Chooses the coordinators of a schedule's next version, and the earlier ones that they must wait for.

use super::{Current, PUNCTUAL_WITHIN, SCHEDULES_MAX, Schedules, SchedulesView, Statuses, Term};
use crate::context::Context;
use crate::cordon::Service;
use crate::job::ticket::STEWARDS_MAX;
use crate::job_view::JobsView;
use crate::schedule::record::PREDECESSORS_MAX;
use orbweave_model::uses::EXTENSIONS_LABEL;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_scheduler::rank;
use orbweave_state::membership::MemberState;

/// A change that an operator wants to make to a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScheduleChange {
    /// Whether the schedule is removed rather than set.
    pub is_removal: bool,
    /// Whether the operator confirms that the unreachable coordinators will not start any more jobs.
    pub is_forced: bool,
    /// Whether the schedule is to run in each site.
    pub is_per_site: bool,
}

/// The reason why a schedule cannot be changed on this node now. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The node may lack the current version.
    #[error("this node has just started, and may not know all schedules yet")]
    NotCaughtUp,
    /// There is nothing to remove.
    #[error("there is no such schedule")]
    Unknown,
    /// The coordinators are in the given zone, which is not this node's.
    #[error("the schedule's coordinators are in the zone {0}")]
    OtherZone(String),
    /// The named nodes are unreachable, and may be starting jobs of the schedule.
    #[error("{} cannot be reached, and may be starting jobs of the schedule", .0.join(" and "))]
    Unreachable(Vec<String>),
    /// No node is eligible as a coordinator.
    #[error("no live node of this zone can coordinate a schedule")]
    NoCoordinator,
    /// The mesh has [`SCHEDULES_MAX`] schedules.
    #[error("the mesh already has {SCHEDULES_MAX} schedules")]
    TooMany,
    /// Too many earlier changes of the coordinators are still pending.
    #[error("earlier changes of the schedule's coordinators have not taken effect yet")]
    Pending,
    /// The schedule runs in each site and the change does not, or the reverse.
    #[error("a schedule cannot change between running in each site and running in one zone")]
    PerSiteChanged,
}

impl Schedules {
    /// Returns the term of the version that results from a change.
    pub fn next_term(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        name: &WorkloadName,
        change: ScheduleChange,
    ) -> Result<Term, ChangeError> {
        if !view.has_caught_up {
            return Err(ChangeError::NotCaughtUp);
        }
        let (now, statuses, current) = (ctx.wall_time(), view.statuses(name), self.by_name.get(name));
        let mut term = Term {
            generation: now.0,
            starts_after: now,
            zone: view.zone.to_owned(),
            origin: ctx.me,
            coordinators: Vec::new(),
            predecessors: Vec::new(),
            is_per_site: change.is_per_site.then_some(true),
        };
        let generation_after = |known: &Current| {
            let next = known.schedule.term.generation.saturating_add(1);
            if next > view.horizon.0 { now.0 } else { next.max(now.0) }
        };
        let is_full =
            self.newest_versions().filter(|other| other.calendar.is_some()).count() >= SCHEDULES_MAX;
        let template = self.templates.get(name).map(|template| &template.signed);
        if template.is_some() || change.is_per_site {
            let known = template.or(current);
            let is_set = known.is_some_and(|known| known.calendar.is_some());
            if is_set && !change.is_removal && template.is_some() != change.is_per_site {
                return Err(ChangeError::PerSiteChanged);
            }
            let generation = known.map_or(now.0, generation_after);
            let term = Term { generation, coordinators: vec![ctx.me], ..term };
            return if is_full && !is_set { Err(ChangeError::TooMany) } else { Ok(term) };
        }
        let revoked = self.revoked_version(view, name, &statuses);
        // The sets of coordinators that may be starting jobs. The last one is the newest.
        let mut earlier = Vec::new();
        if let Some(current) = current {
            let known = &current.schedule.term;
            if known.zone != view.zone && !change.is_forced {
                return Err(ChangeError::OtherZone(known.zone.clone()));
            }
            let active_after = current.active_after(&statuses);
            term.generation = generation_after(current);
            // Only a majority of the earlier coordinators can rule out that a past tick has a job.
            let may_inherit = !change.is_forced && !change.is_removal && revoked.is_none();
            let pending = current.pending_tick(now, &statuses).filter(|_| may_inherit);
            let start = pending.map_or(now, |tick| Wall(tick.0.saturating_sub(1)));
            let previous_start = active_after.unwrap_or(known.starts_after);
            term.starts_after = if previous_start > view.horizon { now } else { start.max(previous_start) };
            earlier.extend(known.predecessors.iter().filter(|_| active_after.is_none()).cloned());
            earlier.push(known.coordinators.clone());
        }
        earlier.extend(revoked.map(|status| status.coordinators.clone()));
        // Nodes that lack a removal with a future date refuse it, so it can be repeated.
        let is_in_use = |of: &Current| of.schedule.plan.is_some() || of.date_problem(view.horizon).is_some();
        let is_listed = revoked.is_some() || current.is_some_and(is_in_use);
        if change.is_removal && !is_listed {
            return Err(ChangeError::Unknown);
        }
        if !is_listed && is_full {
            return Err(ChangeError::TooMany);
        }
        let newest = earlier.last().cloned().unwrap_or_default();
        // The other side of a partition may have created a schedule with this name.
        let probable = earlier.is_empty().then(|| view.fill_coordinators(name, Vec::new(), &|_| true));
        let is_lost = |set: &&Vec<NodeId>| !set.is_empty() && !view.has_live_majority(ctx, set);
        if let Some(lost) = earlier.iter().chain(&probable).find(is_lost).filter(|_| !change.is_forced) {
            let down = lost.iter().filter(|node| !view.is_alive(ctx, **node));
            let names = down.map(|node| view.jobs.mesh_queries.display_name(*node));
            return Err(ChangeError::Unreachable(names.collect()));
        }
        earlier.retain(|set| view.has_live_majority(ctx, set));
        let is_up =
            |node: NodeId| node == ctx.me || view.jobs.mesh_queries.member_state(node) == MemberState::Alive;
        term.coordinators = if change.is_removal && !change.is_forced {
            newest
        } else {
            let kept = newest.into_iter().filter(|node| can_coordinate(view.jobs, *node) && is_up(*node));
            view.fill_coordinators(name, kept.collect(), &is_up)
        };
        if term.coordinators.is_empty() {
            return Err(ChangeError::NoCoordinator);
        }
        // Jobs with one name and the same coordinators merge, and need no handover.
        earlier.retain(|set| *set != term.coordinators);
        earlier.dedup();
        if earlier.len() > PREDECESSORS_MAX {
            return Err(ChangeError::Pending);
        }
        Ok(Term { predecessors: earlier, ..term })
    }
}

impl Current {
    /// Returns the tick that is still punctual, unless it is known to be started or skipped.
    pub(super) fn pending_tick(&self, now: Wall, statuses: &Statuses) -> Option<Wall> {
        let Some(Ok(calendar)) = &self.calendar else { return None };
        let tick = calendar.latest(now - PUNCTUAL_WITHIN, now)?;
        (!self.is_reported_as_handled(tick, statuses)).then_some(tick)
    }
}

/// Returns whether a node may be chosen as a coordinator. Older releases lack the label.
pub(crate) fn can_coordinate(view: &JobsView<'_>, node: NodeId) -> bool {
    view.mesh_queries.cordon_state(node) == Service::Open
        && view.nodes.get(&node).is_some_and(|info| {
            !info.is_scheduled() && info.left != Some(true) && info.labels.get(EXTENSIONS_LABEL).is_some()
        })
}

impl SchedulesView<'_> {
    /// Adds eligible nodes to `chosen`, so that there are three or one, of which a majority is up.
    pub(super) fn fill_coordinators(
        &self,
        name: &WorkloadName,
        mut chosen: Vec<NodeId>,
        is_up: &dyn Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let others =
            self.jobs.nodes.keys().copied().filter(|n| can_coordinate(self.jobs, *n) && !chosen.contains(n));
        let (up, down): (Vec<_>, Vec<_>) =
            rank::placers(name.as_str(), 0, others, usize::MAX).into_iter().partition(|node| is_up(*node));
        chosen.extend(up);
        if chosen.len() == 2 {
            chosen.extend(down);
        }
        // With two coordinators, both would have to respond, so one is more available.
        chosen.truncate(if chosen.len() == 2 { 1 } else { STEWARDS_MAX });
        chosen
    }
}
