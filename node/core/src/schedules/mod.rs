//! Starts one job for each tick of a schedule.
//!
//! An operator signs the schedule, which names up to three coordinators. At a tick, each of them derives the same
//! ticket and admits it. The job's own protocol then merges the copies, and runs the job only if a majority has
//! it.
//!
//! A coordinator admits jobs only of the newest version that it has, and publishes that version in a
//! [`ScheduleStatus`], with the latest tick that it admitted before. New coordinators wait for such a status from
//! a majority of the previous ones, and start after those ticks. Two sets of coordinators thus never share a tick.
//! The coordinators make such a version themselves, by a [handover], when one of them is lost.
//! A new version also takes over a tick that has just passed and has no job yet.

mod admission;
mod handover;
mod report;
mod sites;
mod succession;
mod ticking;

pub use crate::schedule::calendar::{Calendar, CalendarError};
pub use crate::schedule::record::{
    Plan, SCHEDULE_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, SITE_SCHEDULE_BYTES_MAX, Schedule, ScheduleStatus,
    Term, job_of_tick, open_ticket, ticket_of_tick,
};
pub use report::{Problem, ScheduleReport};
pub(crate) use succession::can_coordinate;
pub use succession::{ChangeError, ScheduleChange};

use crate::common::Quorum;
use crate::context::Context;
use crate::job::ticket::Pack;
use crate::job_view::JobsView;
use crate::schedule::handover::{Handover, HandoverRecord};
use crate::schedule::record::{Tick, tick_of_job};
use orbweave_model::uses::EXTENSIONS_LABEL;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::Release;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of schedules in a mesh, not counting removed ones.
pub const SCHEDULES_MAX: usize = 256;
/// Time after a tick within which its job counts as punctual. After that, the tick is missed.
const PUNCTUAL_WITHIN: Duration = Duration::from_secs(60);
/// Time after a change in which the coordinators still start a tick that the change has delayed.
const TAKEOVER_PERIOD: Duration = Duration::from_secs(600);

/// The schedules that are in effect, and this node's part in them.
#[derive(Debug, Default)]
pub(crate) struct Schedules {
    by_name: BTreeMap<WorkloadName, Current>,
    /// The schedules that run in each site. `by_name` has the version that this site has started.
    templates: BTreeMap<WorkloadName, sites::Template>,
    /// Blobs of earlier versions that are still shared with members.
    retired_blobs: BTreeSet<Hash>,
}

/// The version of a schedule that is in effect.
#[derive(Debug)]
struct Current {
    record: Record,
    /// The schedule, with the term after all handovers.
    schedule: Arc<Schedule>,
    /// The hash of the record's body, which stays the same if another operator signs it again, or that of the last
    /// handover.
    version: Hash,
    handovers: Vec<Handover>,
    /// The record of handovers that this process last published. It may not be durable yet.
    own_handovers: Option<HandoverRecord>,
    /// The coordinators that the planner wants, if this node is one of the present ones.
    wanted_coordinators: Option<Vec<NodeId>>,
    /// `None` if the schedule is removed.
    calendar: Option<Result<Calendar, CalendarError>>,
    /// The ticks around the present. `None` until they are first computed.
    window: Option<Window>,
    /// The component and the input.
    blobs: Vec<Pack>,
    /// Whether this node stores them.
    stores_blobs: bool,
    missing_blobs: BTreeSet<Hash>,
    next_blob_check_at: Mono,
    /// The status that this process last published. It may not be durable yet.
    own_status: Option<ScheduleStatus>,
    /// The time since which a majority of the coordinators has been alive.
    quorum_since: Option<Mono>,
    /// Whether this process had another version with a plan before this one.
    replaces_plan: bool,
    /// The latest time at which this node's takeover from that version advanced.
    taken_over_at: Option<Wall>,
}

/// The ticks before and after one moment.
#[derive(Debug, Clone, Copy)]
struct Window {
    computed_at: Wall,
    latest: Option<Wall>,
    next: Option<Wall>,
}

/// The state of the node that schedules depend on.
pub(crate) struct SchedulesView<'a> {
    pub jobs: &'a JobsView<'a>,
    pub store: &'a Store,
    pub zone: &'a str,
    /// Later times were written while the clocks were ahead, and do not order what follows their correction.
    pub horizon: Wall,
    /// Whether this node has exchanged records with a peer since it started, or has stopped waiting for one.
    pub has_caught_up: bool,
    /// Returns whether another zone is reachable.
    pub is_zone_alive: &'a dyn Fn(&str) -> bool,
    /// Lists the jobs that this node coordinates and whose names start with the given text.
    pub local_jobs: &'a dyn Fn(&str) -> Vec<LocalJob>,
}

/// A job that this node coordinates.
pub(crate) struct LocalJob {
    pub name: WorkloadName,
    pub ticket: Record,
    pub is_durable: bool,
    /// Whether a majority of the coordinators is known to have the job.
    pub is_accepted: bool,
    /// Whether no other coordinator can have counted on this node's copy.
    pub is_unshared: bool,
    pub is_finished: bool,
}

impl Schedules {
    /// Selects the version that is in effect among the records with this key.
    pub fn on_records_changed(&mut self, ctx: &Context, store: &Store, key: &str) {
        let best = Schedule::newest(store, key);
        let known = self.newest_versions().find(|known| known.record.id().key == key);
        if known.map(|known| known.record.digest()) == best.as_ref().map(|(record, _)| record.digest()) {
            return;
        }
        let known = known.map(|known| known.schedule.name.clone());
        match (best.map(|(record, schedule)| Current::new(ctx, record.clone(), schedule)), known) {
            (Some(best), _) if best.schedule.term.is_template() && best.calendar.is_some() => {
                self.set_template(best)
            }
            (Some(best), _) => {
                self.remove_template(&best.schedule.name);
                self.replace_current(ctx, store, best);
            }
            (None, Some(name)) => drop((self.remove_template(&name), self.remove_current(&name))),
            (None, None) => {}
        }
    }

    fn replace_current(&mut self, ctx: &Context, store: &Store, mut next: Current) {
        if let Some(previous) = self.remove_current(&next.schedule.name) {
            next.replaces_plan = previous.calendar.is_some();
            (next.own_status, next.own_handovers) = (previous.own_status, previous.own_handovers);
        }
        next.adopt_handovers(ctx, store);
        self.by_name.insert(next.schedule.name.clone(), next);
    }

    fn remove_current(&mut self, name: &WorkloadName) -> Option<Current> {
        let removed = self.by_name.remove(name)?;
        self.retired_blobs
            .extend(removed.blobs.iter().filter(|_| removed.stores_blobs).map(|pack| pack.hash));
        Some(removed)
    }

    /// Returns the last version of each schedule that an operator has signed.
    fn newest_versions(&self) -> impl Iterator<Item = &Current> {
        let ordinary = self.by_name.values().filter(|current| current.start().is_none());
        ordinary.chain(self.templates.values().map(|template| &template.signed))
    }

    /// Returns whether there is no schedule, and nothing is left to do for an earlier one.
    pub fn is_idle(&self) -> bool {
        self.by_name.is_empty() && self.templates.is_empty() && self.retired_blobs.is_empty()
    }

    /// Returns the records of the versions that are in effect, newest first, and then removals. These
    /// accumulate, so the result has at most twice [`SCHEDULES_MAX`] records.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        let mut all: Vec<_> = self.newest_versions().collect();
        all.sort_by_key(|current| (current.schedule.plan.is_none(), std::cmp::Reverse(current.record.hlc())));
        all.into_iter().map(|current| &current.record).take(2 * SCHEDULES_MAX)
    }

    /// Returns the hashes of the components and inputs that this node stores for schedules.
    pub fn blob_hashes(&self) -> impl Iterator<Item = Hash> {
        let all = self.by_name.values().chain(self.templates.values().map(|template| &template.signed));
        let stored = all.filter(|current| current.stores_blobs);
        stored.flat_map(|current| &current.blobs).map(|pack| pack.hash)
    }

    /// Returns each schedule that is set, with its record and its blobs.
    pub fn with_blobs(&self) -> impl Iterator<Item = (&WorkloadName, &Record, &[Pack])> {
        let set = self.newest_versions().filter(|current| current.calendar.is_some());
        set.map(|current| (&current.schedule.name, &current.record, &current.blobs[..]))
    }

    /// Returns whether a later version than the tick's began well before the tick.
    pub fn has_withdrawn(&self, tick: &Tick) -> bool {
        self.by_name
            .get(&tick.schedule.name)
            .is_some_and(|current| tick.is_withdrawn_by(&current.schedule.term))
    }

    /// Returns the blobs that schedules needed until recently.
    pub fn take_retired_blobs(&mut self) -> BTreeSet<Hash> {
        std::mem::take(&mut self.retired_blobs)
    }

    /// Notes that a blob is now stored on this node.
    pub fn on_blob_fetched(&mut self, hash: Hash) {
        let templates = self.templates.values_mut().map(|template| &mut template.signed);
        for current in self.by_name.values_mut().chain(templates).filter(|current| current.stores_blobs) {
            current.missing_blobs.remove(&hash);
        }
    }
}

impl Current {
    fn new(ctx: &Context, record: Record, schedule: Arc<Schedule>) -> Self {
        let stores_blobs = schedule.term.blob_holders().any(|node| node == ctx.me);
        let mut blobs = Vec::new();
        if let Some(plan) = &schedule.plan {
            let release = Release::read(&plan.job.release, &*ctx.signature_verifier).ok();
            blobs.extend(release.map(|release| Pack { hash: release.blake3, size: release.size }));
            blobs.extend(&plan.job.inputs);
        }
        Self {
            version: Hash::of(record.body()),
            calendar: schedule.plan.as_ref().map(|plan| Calendar::new(&plan.cron, &plan.time_zone)),
            window: None,
            missing_blobs: blobs.iter().map(|pack| pack.hash).collect(),
            blobs,
            stores_blobs,
            handovers: Vec::new(),
            own_handovers: None,
            wanted_coordinators: None,
            next_blob_check_at: Mono(0),
            own_status: None,
            quorum_since: None,
            replaces_plan: false,
            taken_over_at: None,
            record,
            schedule,
        }
    }

    /// Returns the time after which the ticks belong to this version, or `None` while previous coordinators may
    /// still start jobs.
    fn active_after(&self, statuses: &Statuses) -> Option<Wall> {
        let term = &self.schedule.term;
        let status_of = |node: &NodeId| statuses.get(node).filter(|status| status.version == self.version);
        // The statuses of the predecessors expire, so the coordinators keep the result.
        if let Some(known) = term.coordinators.iter().filter_map(|node| status_of(node)?.active_after).min() {
            return Some(known.max(term.starts_after));
        }
        self.handed_over_after(statuses)
    }

    /// Returns the time after which no set of previous coordinators can have a job, because a majority of each
    /// has stopped without admitting a later tick. Further statuses can make that time earlier.
    fn handed_over_after(&self, statuses: &Statuses) -> Option<Wall> {
        let term = &self.schedule.term;
        let status_of = |node: &NodeId| statuses.get(node).filter(|status| status.version == self.version);
        term.predecessors.iter().try_fold(term.starts_after, |after, set| {
            let mut fences: Vec<Wall> = set.iter().filter_map(status_of).map(|status| status.fence).collect();
            fences.sort_unstable();
            Some(after.max(*fences.get(Quorum(set).majority_size() - 1)?))
        })
    }

    /// Returns the time at which this version was made.
    fn changed_at(&self) -> Wall {
        let last = self.handovers.last().filter(|last| last.site.is_none());
        last.map_or(Wall(self.schedule.term.generation), |last| last.starts_after)
    }

    /// Returns a problem if this version was made while the clocks were ahead.
    fn date_problem(&self, horizon: Wall) -> Option<Problem> {
        let date = self.schedule.term.starts_after.max(Wall(self.schedule.term.generation));
        (date > horizon)
            .then(|| Problem::Invalid(format!("it was changed with a clock that showed {date} UTC")))
    }

    /// Returns this node's newest status, which may be about another version.
    fn newest_own_status(&self, ctx: &Context, statuses: &Statuses) -> Option<ScheduleStatus> {
        let own = self.own_status.as_ref().or_else(|| statuses.get(&ctx.me));
        own?.up_to(ctx.latest_possible_peer_timestamp())
    }
}

/// The statuses of one schedule, by their authors.
type Statuses = BTreeMap<NodeId, ScheduleStatus>;

impl ScheduleStatus {
    /// Returns the status without the times after `horizon`, or `None` if its version is dated after it.
    fn up_to(&self, horizon: Wall) -> Option<Self> {
        let plausible = |time: Option<Wall>| time.filter(|time| *time <= horizon);
        (self.generation <= horizon.0).then(|| Self {
            fence: plausible(Some(self.fence)).unwrap_or_default(),
            active_after: plausible(self.active_after),
            last_started: plausible(self.last_started),
            last_skipped: plausible(self.last_skipped),
            ..self.clone()
        })
    }
}

impl SchedulesView<'_> {
    fn statuses(&self, name: &WorkloadName) -> Statuses {
        let decode = |body: &[u8]| orbweave_model::wire::decode_open("a schedule's status", body, 1_024);
        let records = self.store.rivals(RecordKind::SCHEDULE_STATUS, name.as_str());
        let read = |record: &Record| {
            let status: Arc<ScheduleStatus> = record.read(decode).ok()?;
            Some((record.id().author.into(), status.up_to(self.horizon)?))
        };
        records.filter_map(read).collect()
    }

    /// Returns the jobs of a schedule that this node coordinates, each with its tick.
    fn jobs_of(&self, ctx: &Context, name: &WorkloadName) -> Vec<(Wall, LocalJob)> {
        let horizon = ctx.latest_plausible_timestamp();
        let with_tick = |mut job: LocalJob| {
            // No worker runs the job of a revoked key, and nobody can cancel it.
            job.is_finished |= self.jobs.authority.is_revoked(&job.ticket.id().author);
            Some((tick_of_job(name, &job.name).filter(|at| *at <= horizon)?, job))
        };
        (self.local_jobs)(name.as_str()).into_iter().filter_map(with_tick).collect()
    }

    /// Returns whether a node is up and able to coordinate. Older releases lack the label.
    fn is_alive(&self, ctx: &Context, node: NodeId) -> bool {
        let is_able =
            self.jobs.nodes.get(&node).is_none_or(|info| info.labels.get(EXTENSIONS_LABEL).is_some());
        node == ctx.me || (self.jobs.is_alive(node) && is_able && !self.is_removed(node))
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.jobs.authority.is_revoked(&node.into())
    }

    fn has_live_majority(&self, ctx: &Context, nodes: &[NodeId]) -> bool {
        Quorum(nodes).has_majority(|node| self.is_alive(ctx, *node))
    }
}
