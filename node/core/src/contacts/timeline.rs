//! Predicts when one node on scheduled links completes each of its batches.
//!
//! The model follows the node's behaviour. It has one radio, which uploads batches in order of their keys. A
//! batch starts once it is uploaded and capacity is free. Outputs are downloaded in the order in which they
//! are finished. Each transfer is routed by the earliest-arrival search, and may span several passes.

use super::{BatchRef, Demand, Direction, Itinerary, Leg, Pass, Stage};
use crate::job::assignment::LEGS_MAX;
use orbweave_contact::{Contact, ContactPlan, DelayRange, Shipment, Window};
use orbweave_model::{Hash, Resources, Wall};
use orbweave_scheduler::zones::room;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time from the start of a pass until it carries data: the handshake and the first messages.
const PASS_SETUP_TIME: Duration = Duration::from_millis(500);
/// Assumed one-way delay of the radio link, and of the link between a station and the other ground nodes.
const HOP_DELAY_US: u64 = 25_000;
/// The whole capacity of a node, in the unit of [`Run::share`].
const WHOLE_NODE: u64 = 1_000_000;

/// A batch on the node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work<'a> {
    pub batch: &'a BatchRef,
    /// Batches with lower keys are uploaded and started first.
    pub queue_key: Wall,
    pub demand: &'a Demand,
    pub stage: Stage,
}

/// A vertex of the contact graph. The ground nodes are connected, so any of them stands for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Vertex {
    Ground,
    /// The station of the pass with this index.
    Station(usize),
    Worker,
}

/// One direction of the node's radio.
pub(super) struct Radio<'a> {
    passes: &'a [Pass],
    direction: Direction,
    plan: ContactPlan<Vertex>,
    /// Number of passes that are in `plan`. They are added as needed, because most transfers use the first.
    added: usize,
    free_at: Wall,
}

impl<'a> Radio<'a> {
    pub fn new(now: Wall, passes: &'a [Pass], direction: Direction) -> Self {
        Self { passes, direction, plan: ContactPlan::default(), added: 0, free_at: now }
    }

    /// Adds passes to the plan until it has all that could shorten a transfer of `bytes` from `ready`.
    fn add_passes(&mut self, ready: Wall, bytes: u64) {
        self.plan.prune(ready);
        let mut enough_by = None;
        for (index, pass) in self.passes.iter().enumerate().skip(self.added) {
            if enough_by.is_some_and(|time| pass.begins >= time) {
                break;
            }
            self.added = index + 1;
            if pass.ends <= ready {
                continue;
            }
            let (station, delay) = (Vertex::Station(index), DelayRange::constant(HOP_DELAY_US));
            let window = Window { begins: pass.begins + PASS_SETUP_TIME, ends: pass.ends, delay };
            let (up, down) = pass.volume(ready.max(pass.begins) + 2 * PASS_SETUP_TIME);
            let mut radio = Contact { from: station, to: Vertex::Worker, window };
            let mut ground = Contact::always(Vertex::Ground, station, delay);
            ground.window.ends = pass.ends + Duration::from_secs(1);
            let (rate, budget, volume) = match self.direction {
                Direction::Up => (pass.uplink_bytes_per_s, pass.upload_bytes_max, up),
                Direction::Down => {
                    (radio, ground) = (radio.reversed(), ground.reversed());
                    (pass.downlink_bytes_per_s, pass.download_bytes_max, down)
                }
            };
            // A pass that is shorter than its setup is rejected, and carries nothing.
            let _ = self.plan.add_with_budget(radio, rate, budget.unwrap_or(u64::MAX));
            let _ = self.plan.add(ground, u64::MAX);
            if volume >= bytes {
                enough_by.get_or_insert(pass.ends);
            }
        }
    }

    /// Transfers `bytes` after the earlier transfers, and not before `ready`. Returns the passes used, or
    /// `None` if they do not suffice. No later transfer succeeds then.
    pub fn transfer(&mut self, ready: Wall, bytes: u64) -> Option<Vec<Leg>> {
        let ready = ready.max(std::mem::replace(&mut self.free_at, Wall(u64::MAX)));
        let (from, to) = match self.direction {
            Direction::Up => (Vertex::Ground, Vertex::Worker),
            Direction::Down => (Vertex::Worker, Vertex::Ground),
        };
        // Even a batch without data needs a message.
        let shipment = Shipment { from, to, bytes: bytes.max(1), ready, deadline: Wall(u64::MAX) };
        self.add_passes(ready, shipment.bytes);
        let leg = |part: orbweave_contact::Part<Vertex>| {
            let Vertex::Station(index) = part.route.hops.first()?.to else { return None };
            let Pass { station, begins, ends, .. } = *self.passes.get(index)?;
            Some(Leg {
                station,
                begins,
                ends,
                bytes: part.bytes.min(bytes),
                arrives: part.route.arrives.wall(),
            })
        };
        let legs: Vec<Leg> =
            self.plan.reserve_in_parts(&shipment)?.into_iter().map(leg).collect::<Option<_>>()?;
        self.free_at = legs.last()?.arrives;
        Some(legs)
    }
}

/// A period in which a batch occupies a share of the node.
#[derive(Debug, Clone, Copy)]
struct Run {
    starts: Wall,
    ends: Wall,
    /// The occupied share, out of [`WHOLE_NODE`].
    share: u64,
}

impl Demand {
    /// Returns the number of this batch's tasks that run concurrently on a node with `capacity`.
    pub(crate) fn width(&self, capacity: &Resources) -> u32 {
        room(capacity, &self.need).min(self.tasks).max(1)
    }

    /// Returns the expected running time on a node with `capacity`.
    pub(crate) fn running_time(&self, capacity: &Resources) -> Duration {
        Duration::from_millis(self.task_ms.saturating_mul(self.tasks.div_ceil(self.width(capacity)).into()))
    }

    fn share(&self, capacity: &Resources) -> u64 {
        WHOLE_NODE * u64::from(self.width(capacity)) / u64::from(room(capacity, &self.need).max(1))
    }
}

/// Returns the first time from `ready` at which `share` of the node is free.
fn earliest_start(runs: &[Run], ready: Wall, share: u64) -> Wall {
    let is_free = |at: &Wall| {
        let busy = runs.iter().filter(|run| run.starts <= *at && *at < run.ends);
        busy.map(|run| run.share).sum::<u64>() + share <= WHOLE_NODE
    };
    let moments = runs.iter().map(|run| run.ends).filter(|ends| *ends > ready).chain([ready]);
    moments.filter(is_free).min().unwrap_or(ready)
}

fn abridged(mut legs: Vec<Leg>) -> Vec<Leg> {
    if legs.len() > LEGS_MAX {
        legs.drain(LEGS_MAX - 1..legs.len() - 1);
    }
    legs
}

/// Returns the itinerary of each batch in `queue`, or `None` for a batch that `passes` cannot complete.
pub(super) fn predict(
    now: Wall,
    capacity: &Resources,
    passes: &[Pass],
    queue: &[Work<'_>],
) -> Vec<Option<Itinerary>> {
    let mut order: Vec<(usize, &Work<'_>)> = queue.iter().enumerate().collect();
    order.sort_by_key(|(_, work)| (std::cmp::Reverse(work.stage.rank()), work.queue_key, work.batch));
    let (mut uplink, mut downlink) =
        (Radio::new(now, passes, Direction::Up), Radio::new(now, passes, Direction::Down));
    let (mut components, mut waiting) = (BTreeSet::<Hash>::new(), Vec::new());
    for (index, work) in order {
        let is_first_user = components.insert(work.demand.component.hash);
        let uploads = match work.stage {
            Stage::Upload(component, input) => {
                uplink.transfer(now, input.saturating_add(if is_first_user { component } else { 0 }))
            }
            _ => Some(Vec::new()),
        };
        if let Some(uploads) = uploads {
            waiting.push((uploads.last().map_or(now, |leg| leg.arrives), index, work, uploads));
        }
    }
    let (mut runs, mut finished) = (Vec::new(), Vec::new());
    // `waiting` is ordered by the time at which a batch is ready. Of those that are ready when capacity becomes
    // free, the one with the lowest key starts.
    while let Some((ready, _, first, _)) = waiting.first() {
        let free_at = earliest_start(&runs, *ready, first.demand.share(capacity));
        let startable = waiting.iter().enumerate().filter(|(_, (ready, ..))| *ready <= free_at);
        let next = startable.min_by_key(|(_, (_, _, work, _))| (!work.stage.has_started(), work.queue_key));
        let (ready, index, Work { demand, stage, queue_key, .. }, uploads) =
            waiting.remove(next.map_or(0, |(position, _)| position));
        let share = demand.share(capacity);
        let (starts, ends, output_bytes) = match *stage {
            Stage::Download(bytes) => (now, now, bytes),
            Stage::Running(ends) => (now, ends.max(now), demand.output_bytes),
            Stage::Upload(..) | Stage::Queued => {
                let starts = earliest_start(&runs, ready, share);
                (starts, starts + demand.running_time(capacity), demand.output_bytes)
            }
        };
        runs.push(Run { starts, ends, share });
        finished.push(((ends, *queue_key, index), starts, uploads, output_bytes));
    }
    finished.sort_by_key(|(order, ..)| *order);
    let mut itineraries = vec![None; queue.len()];
    for ((ends, _, index), starts_at, uploads, output_bytes) in finished {
        let Some(downloads) = downlink.transfer(ends, output_bytes) else { break };
        let result_at = downloads.last().map_or(ends, |leg| leg.arrives);
        let (uploads, downloads) = (abridged(uploads), abridged(downloads));
        itineraries[index] = Some(Itinerary { uploads, starts_at, downloads, result_at });
    }
    itineraries
}
