//! Converts predicted passes, assigned batches and routes into API views.

use orbweave_api::contacts::{
    AssignedBatch, BatchPrediction, BatchStage, ContactView, ContactsView, HopPass, HopView, QueuedTransfer,
    RouteView, TransferDirection,
};
use orbweave_core::contacts::{Assignment, BatchRef, Leg, Outlook, Pass, RouteHop, Stage};
use orbweave_model::{NodeId, Wall};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Selects the passes and batches of a [`ContactsView`].
pub struct Selection {
    /// A node on scheduled links, or a station. `None` selects all.
    pub node: Option<NodeId>,
    /// The stations that are assumed to be lost.
    pub without: Vec<NodeId>,
    pub span: Duration,
    pub passes_max: usize,
}

/// Predicts the selected passes and batches. This can take seconds in a large fleet.
pub fn contacts_view(outlook: &mut Outlook, selection: &Selection) -> ContactsView {
    let Selection { node, without, span, passes_max } = selection;
    let is_selected = |assignment: &&Assignment| {
        node.is_none_or(|node| {
            assignment.worker == node || legs(assignment).any(|(_, leg)| leg.station == node)
        })
    };
    outlook.replan_without(&[]);
    let selected = outlook.assignments().filter(is_selected);
    let mut work: BTreeMap<BatchRef, AssignedBatch> =
        selected.map(|assignment| (assignment.batch.clone(), batch_view(assignment))).collect();
    if !without.is_empty() {
        outlook.replan_without(without);
        for assignment in outlook.assignments() {
            if let Some(batch) = work.get_mut(&assignment.batch) {
                batch.without = Some(prediction(assignment));
            }
        }
    }
    let mut work: Vec<AssignedBatch> = work.into_values().collect();
    work.sort_by_key(|batch| batch.deadline_ms);
    let now = outlook.now();
    let mut passes = match passes_max {
        0 => Vec::new(),
        _ => outlook.passes(*node, now + *span, passes_max + 1),
    };
    let has_more_passes = passes.len() > *passes_max;
    passes.truncate(*passes_max);
    ContactsView {
        at_ms: now.0,
        passes: pass_views(now, &passes, outlook.assignments()),
        has_more_passes,
        work,
        without: without.clone(),
        ..ContactsView::default()
    }
}

fn legs(assignment: &Assignment) -> impl Iterator<Item = (TransferDirection, &Leg)> {
    assignment.itinerary.iter().flat_map(|itinerary| {
        let uploads = itinerary.uploads.iter().map(|leg| (TransferDirection::Up, leg));
        uploads.chain(itinerary.downloads.iter().map(|leg| (TransferDirection::Down, leg)))
    })
}

fn batch_view(assignment: &Assignment) -> AssignedBatch {
    AssignedBatch {
        job: assignment.batch.job.clone(),
        batch: assignment.batch.index,
        deadline_ms: assignment.deadline.0,
        stage: match assignment.stage {
            Stage::Upload(..) => BatchStage::Upload,
            Stage::Queued => BatchStage::Queued,
            Stage::Running(_) => BatchStage::Running,
            Stage::Download(_) => BatchStage::Download,
        },
        prediction: prediction(assignment),
        without: None,
    }
}

fn prediction(assignment: &Assignment) -> BatchPrediction {
    let itinerary = assignment.itinerary.as_ref();
    let is_waiting = matches!(assignment.stage, Stage::Upload(..) | Stage::Queued);
    let result_ms = assignment.result_at().map(|at| at.0);
    BatchPrediction {
        worker: assignment.worker,
        starts_ms: itinerary.filter(|_| is_waiting).map(|itinerary| itinerary.starts_at.0),
        result_ms,
        through: itinerary.and_then(|itinerary| itinerary.downloads.last()).map(|leg| leg.station),
        late_by_ms: result_ms.and_then(|at| at.checked_sub(assignment.deadline.0)).filter(|late| *late > 0),
    }
}

/// Describes each pass, with the transfers that `assignments` plan for it.
fn pass_views<'a>(
    now: Wall,
    passes: &[Pass],
    assignments: impl Iterator<Item = &'a Assignment>,
) -> Vec<ContactView> {
    let mut views = Vec::new();
    let mut indexes: BTreeMap<(NodeId, NodeId), Vec<usize>> = BTreeMap::new();
    for pass in passes {
        let (upload_bytes_max, download_bytes_max) = pass.volume(now);
        indexes.entry((pass.node, pass.station)).or_default().push(views.len());
        views.push(ContactView {
            node: pass.node,
            station: pass.station,
            begins_ms: pass.begins.0,
            ends_ms: pass.ends.0,
            upload_bytes_max,
            download_bytes_max,
            queued: Vec::new(),
        });
    }
    for assignment in assignments {
        let job = &assignment.batch.job;
        for (direction, leg) in legs(assignment) {
            // Two predictions of one pass can have different edges.
            let overlaps =
                |index: &&usize| passes[**index].begins < leg.ends && leg.begins < passes[**index].ends;
            let mut candidates = indexes.get(&(assignment.worker, leg.station)).into_iter().flatten();
            let Some(&index) = candidates.find(overlaps) else { continue };
            let queued = &mut views[index].queued;
            match queued.iter_mut().find(|other| other.job == *job && other.direction == direction) {
                Some(transfer) => {
                    transfer.batches += 1;
                    transfer.bytes = transfer.bytes.saturating_add(leg.bytes);
                }
                None => {
                    queued.push(QueuedTransfer { job: job.clone(), batches: 1, direction, bytes: leg.bytes })
                }
            }
        }
    }
    views
}

/// Describes the route of `bytes` that uses `passes`, and adds the hops between ground nodes.
pub fn route_view(now: Wall, (from, to): (NodeId, NodeId), bytes: u64, passes: &[RouteHop]) -> RouteView {
    let radio_hops = |direction: TransferDirection| -> Vec<HopView> {
        let is_down = direction == TransferDirection::Down;
        let view = |&RouteHop { from, to, leg }: &RouteHop| {
            let pass = HopPass { direction, begins_ms: leg.begins.0, ends_ms: leg.ends.0 };
            HopView { from, to, bytes: leg.bytes, arrives_ms: leg.arrives.0, pass: Some(pass) }
        };
        passes.iter().filter(|hop| (hop.to == hop.leg.station) == is_down).map(view).collect()
    };
    let (mut hops, uploads) = (radio_hops(TransferDirection::Down), radio_hops(TransferDirection::Up));
    // Match the ground nodes that get each part first with those that need it.
    let mut sources: Vec<_> = hops.iter().map(|hop| (hop.to, hop.bytes, hop.arrives_ms)).collect();
    let mut sinks: VecDeque<_> = uploads.iter().map(|hop| (hop.from, hop.bytes)).collect();
    if sources.is_empty() {
        sources.push((from, bytes, now.0));
    }
    if sinks.is_empty() {
        sinks.push_back((to, bytes));
    }
    for (from, mut left, arrives_ms) in sources {
        let mut shares: BTreeMap<NodeId, u64> = BTreeMap::new();
        while left > 0
            && let Some((sink, wanted)) = sinks.pop_front()
        {
            let share = left.min(wanted);
            *shares.entry(sink).or_default() += share;
            left -= share;
            if share < wanted {
                sinks.push_front((sink, wanted - share));
            }
        }
        shares.remove(&from);
        hops.extend(shares.into_iter().map(|(to, bytes)| HopView {
            from,
            to,
            bytes,
            arrives_ms,
            pass: None,
        }));
    }
    hops.extend(uploads);
    hops.sort_by_key(|hop| hop.arrives_ms);
    RouteView { at_ms: now.0, arrives_ms: hops.last().map_or(now.0, |hop| hop.arrives_ms), hops }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ground_hops_connect_the_stations_of_a_route_between_satellites() {
        let [sender, receiver, a, b] = [1, 2, 3, 4].map(|byte| NodeId([byte; 32]));
        let leg = |station, bytes, at| Leg {
            station,
            begins: Wall(at - 5),
            ends: Wall(at + 5),
            bytes,
            arrives: Wall(at),
        };
        let down = |station, bytes, at| RouteHop { from: sender, to: station, leg: leg(station, bytes, at) };
        let up = |station, bytes, at| RouteHop { from: station, to: receiver, leg: leg(station, bytes, at) };
        let passes = [down(a, 70, 10), down(b, 30, 20), up(a, 50, 30), up(b, 50, 40)];
        let route = route_view(Wall(0), (sender, receiver), 100, &passes);
        let hops: Vec<_> = route.hops.iter().map(|hop| (hop.from, hop.to, hop.bytes)).collect();
        assert_eq!(
            hops,
            [(sender, a, 70), (a, b, 20), (sender, b, 30), (a, receiver, 50), (b, receiver, 50)]
        );
        assert_eq!(route.arrives_ms, 40);
        assert!(route_view(Wall(0), (a, a), 100, &[]).hops.is_empty());
    }
}
