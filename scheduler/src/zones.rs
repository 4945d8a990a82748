//! Assigns slots to zones. Each zone is represented by the kinds of node that it contains, which are filtered
//! and scored like individual nodes. The result is a pure function of the reports of all zone leaders, so
//! each leader can determine which slots its zone takes, and its zone's rank for the other slots.

use crate::candidate::{Candidate, Choice, Need};
use crate::rank::SlotKey;
use orbweave_model::{Resources, SlotRange};
use std::cmp::Reverse;

/// Approximate number of batches into which a large workload's slots are divided for assignment to zones.
/// Batching keeps the number of slot ranges per zone small. The slots of a small workload are assigned
/// individually.
const ASSIGNMENT_BATCHES_MIN: usize = 64;
/// Minimum number of slot batches per zone, so that all zones get about the same number of slots.
const BATCHES_PER_ZONE_MIN: usize = 8;

/// A zone that could take slots of a workload.
#[derive(Debug, Clone)]
pub struct Zone<'a> {
    /// One placement candidate for each kind of node in the zone. A candidate's free resources are those of
    /// the best node of its kind. Its slot counts (`held` and `load`) are those of the whole zone.
    pub places: Vec<Candidate<'a>>,
    /// Number of replicas for which the zone has capacity.
    pub room: u32,
}

/// Returns the maximum number of replicas with the requirements `need` that fit in `free`.
pub fn room(free: &Resources, need: &Resources) -> u32 {
    let count_fitting = |free: u64, need: u64| free.checked_div(need).unwrap_or(u64::MAX);
    let power = free.power_milliwatt.zip(need.power_milliwatt);
    let all = [
        count_fitting(free.cpu_milli.into(), need.cpu_milli.into()),
        count_fitting(free.memory_bytes, need.memory_bytes),
        count_fitting(free.instances.into(), need.instances.into()),
        count_fitting(free.accelerator_milli.into(), need.accelerator_milli.into()),
        power.map_or(u64::MAX, |(free, need)| count_fitting(free.into(), need.into())),
    ];
    u32::try_from(all.into_iter().min().unwrap_or(0)).unwrap_or(u32::MAX)
}

/// Returns the rank of the zone at index `me` for each range of `vacant` slots. `slots` is the workload's
/// total number of slots. The rank is the number of zones that take precedence; the zone with rank 0 takes
/// the slots immediately.
///
/// Slots are assigned in batches:
///
/// - The best zone takes the vacant slots of a batch, up to its capacity. It counts as holding them when the
///   next batch is assigned, so replicas spread over zones as they do over nodes.
/// - Ties are broken by rendezvous hashing of batch and zone.
/// - A zone that seems to have no suitable node ranks last. It is not excluded, because its summary is less
///   accurate than its own view of its nodes.
/// - `atMost`, `maxSkew`, `apartFrom` and `near` do not apply between zones.
///
/// Among equivalent zones, a leader must reach the same result whether or not it has seen another zone's
/// assignment. Batch boundaries therefore do not depend on which slots are vacant. For the same reason, the
/// load from other workloads counts only if some zones get no slot. Otherwise, load would only decide which
/// zone gets one extra slot, and this would change with every update from another leader.
///
/// The running time depends on the number of ranges, batches and zones, not on the number of slots.
pub fn turns(
    need: &Need<'_>,
    zones: &[Zone<'_>],
    me: usize,
    slots: u32,
    vacant: &[SlotRange],
) -> Vec<(SlotRange, usize)> {
    // A power of two, so that leaders whose zone counts differ by one usually compute the same batches.
    let batches =
        ASSIGNMENT_BATCHES_MIN.max(zones.len().saturating_mul(BATCHES_PER_ZONE_MIN)).next_power_of_two();
    let batches = u32::try_from(batches).unwrap_or(u32::MAX);
    let size = slots.div_ceil(batches).max(1);
    let by_load = usize::try_from(slots).is_ok_and(|slots| slots < zones.len());
    let score = |zone: &Zone<'_>, assigned| zone_score(need, zone, assigned, by_load);
    let mut assigned = vec![0_u32; zones.len()];
    let mut scores: Vec<Option<i64>> = zones.iter().map(|zone| score(zone, 0)).collect();
    let mut ranked: Vec<(SlotRange, usize)> = Vec::new();
    // The current batch, the zone that receives it, and the rank of `me` for it.
    let mut batch: Option<(u32, usize, usize)> = None;
    for mut slots in vacant.iter().flat_map(|slots| slots.lots(size)) {
        while !slots.is_empty() {
            let batch_index = slots.start / size;
            let continued = batch
                .filter(|(batch, first, _)| *batch == batch_index && assigned[*first] < zones[*first].room);
            let (first, own_rank) = if let Some((_, first, own_rank)) = continued {
                (first, own_rank)
            } else {
                if let Some((_, previous, _)) = batch {
                    scores[previous] = score(&zones[previous], assigned[previous]);
                }
                let key = SlotKey::new(need.workload, batch_index * size);
                let rank = |i: usize| Some((scores[i]?, key.weight(zones[i].places[0].node), Reverse(i)));
                let ranks: Vec<_> = (0..zones.len()).map(rank).collect();
                let Some((.., Reverse(first))) = ranks.iter().max().copied().flatten() else {
                    ranked.push((slots, 0));
                    break;
                };
                (first, ranks.iter().filter(|rank| **rank > ranks[me]).count())
            };
            batch = Some((batch_index, first, own_rank));
            let count = slots.len().min(zones[first].room - assigned[first]);
            debug_assert!(count > 0, "slots were assigned to a full zone");
            assigned[first] += count;
            let next = slots.start + count;
            ranked.push((SlotRange { end: next, ..slots }, own_rank));
            slots.start = next;
        }
    }
    ranked
}

/// Returns the zone's best score after it has taken `assigned` slots, or `None` if no further slot fits.
fn zone_score(need: &Need<'_>, zone: &Zone<'_>, assigned: u32, by_load: bool) -> Option<i64> {
    if assigned >= zone.room {
        return None;
    }
    let candidates: Vec<Candidate<'_>> = zone
        .places
        .iter()
        .map(|candidate| {
            let held = candidate.held.saturating_add(assigned);
            let load = if by_load { candidate.load.saturating_add(assigned) } else { 0 };
            Candidate { held, load, ..candidate.clone() }
        })
        .collect();
    let choice = Choice::new(*need, &candidates);
    candidates.iter().filter_map(|candidate| choice.score_if_fits(candidate)).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Policy;
    use orbweave_model::{Labels, NodeId, Selector};
    use proptest::prelude::*;

    const FREE: Resources = Resources {
        cpu_milli: 1_000,
        memory_bytes: 1 << 30,
        instances: 10,
        accelerator_milli: 0,
        power_milliwatt: None,
    };

    fn zone(name: u8, labels: &Labels, held: u32, capacity: u32) -> Zone<'_> {
        let node = NodeId(*blake3::hash(&[name]).as_bytes());
        Zone {
            places: vec![Candidate { held, load: held, ..Candidate::new(node, labels, FREE) }],
            room: capacity,
        }
    }

    fn need<'a>(requires: &'a Selector, policy: &'a Policy) -> Need<'a> {
        let resources = Resources {
            cpu_milli: 100,
            memory_bytes: 1,
            instances: 1,
            accelerator_milli: 0,
            power_milliwatt: None,
        };
        Need { workload: "w", slot: 0, requires, resources, policy, imports: &[] }
    }

    /// Returns the rank of zone `me` for each of the first `count` slots.
    fn rank_per_slot(need: &Need<'_>, zones: &[Zone<'_>], me: usize, count: u32) -> Vec<usize> {
        let turns = turns(need, zones, me, count, &[SlotRange { start: 0, end: count }]);
        turns.into_iter().flat_map(|(slots, rank)| (slots.start..slots.end).map(move |_| rank)).collect()
    }

    fn first_zone_per_slot(zones: &[Zone<'_>], requires: &str, count: u32) -> Vec<Option<usize>> {
        let (requires, policy) = (requires.parse().unwrap(), Policy::default());
        let need = need(&requires, &policy);
        let all: Vec<_> = (0..zones.len()).map(|me| rank_per_slot(&need, zones, me, count)).collect();
        (0..count as usize).map(|slot| all.iter().position(|turns| turns[slot] == 0)).collect()
    }

    #[test]
    fn zone_without_a_suitable_node_ranks_last() {
        let (edge, cloud): (Labels, Labels) = (
            ["tier=edge".parse().unwrap()].into_iter().collect(),
            ["tier=cloud".parse().unwrap()].into_iter().collect(),
        );
        let zones = [zone(1, &cloud, 0, 100), zone(2, &edge, 5, 100), zone(3, &edge, 0, 0)];
        assert_eq!(first_zone_per_slot(&zones, "tier=edge", 3), [Some(1); 3]);
        let (requires, policy) = ("tier=edge".parse().unwrap(), Policy::default());
        let each = [0, 1, 2].map(|me| rank_per_slot(&need(&requires, &policy), &zones, me, 1)[0]);
        assert_eq!(each, [1, 0, 1]);
        let (requires, policy) = ("tier=none".parse().unwrap(), Policy::default());
        let each = [0, 1, 2].map(|me| rank_per_slot(&need(&requires, &policy), &zones, me, 1)[0]);
        assert_eq!(each, [0; 3], "each zone tries its own nodes");
    }

    #[test]
    fn remaining_slots_are_assigned_identically_after_one_zone_takes_its_share() {
        let none = Labels::default();
        let (requires, policy) = (Selector::default(), Policy::default());
        let need = need(&requires, &policy);
        let all = SlotRange { start: 0, end: 6_400 };
        let zones: Vec<_> = (0..3).map(|name| zone(name, &none, 0, 10_000)).collect();
        let first = |me, zones: &[Zone<'_>], vacant: &[SlotRange]| -> Vec<SlotRange> {
            let turns = turns(&need, zones, me, all.end, vacant).into_iter();
            turns.filter(|(_, rank)| *rank == 0).map(|(slots, _)| slots).collect()
        };
        let taken = first(0, &zones, &[all]);
        let mut after = zones.clone();
        after[0].places[0].held = taken.iter().map(SlotRange::len).sum();
        after[0].places[0].load = after[0].places[0].held;
        let rest: Vec<SlotRange> = all.lots(100).filter(|batch| !taken.contains(batch)).collect();
        for me in [1, 2] {
            assert_eq!(first(me, &after, &rest), first(me, &zones, &[all]));
        }
    }

    #[test]
    fn load_matters_only_with_fewer_slots_than_zones() {
        let none = Labels::default();
        let loaded = |loads: [u32; 3]| -> Vec<Zone<'_>> {
            let mut zones: Vec<_> = (0..3).map(|name| zone(name, &none, 0, 10_000)).collect();
            for (zone, load) in zones.iter_mut().zip(loads) {
                zone.places[0].load = load;
            }
            zones
        };
        assert_eq!(
            first_zone_per_slot(&loaded([0, 40, 80]), "", 1_000),
            first_zone_per_slot(&loaded([9, 0, 0]), "", 1_000)
        );
        assert_eq!(first_zone_per_slot(&loaded([9, 0, 9]), "", 1), [Some(1)]);
        assert_eq!(first_zone_per_slot(&loaded([9, 9, 0]), "", 1), [Some(2)]);
    }

    #[test]
    fn batch_is_split_across_zones_when_capacity_requires() {
        let none = Labels::default();
        let (requires, policy) = (Selector::default(), Policy::default());
        let need = need(&requires, &policy);
        let zones: Vec<_> = (0..3).map(|name| zone(name, &none, 0, 600)).collect();
        // All vacant slots of this large workload are in one batch.
        let vacant = [SlotRange { start: 10, end: 710 }, SlotRange { start: 720, end: 1_520 }];
        for me in 0..3 {
            let turns = turns(&need, &zones, me, 100_000, &vacant);
            let first: u32 = turns.iter().filter(|(_, rank)| *rank == 0).map(|(slots, _)| slots.len()).sum();
            assert!([300, 600].contains(&first), "{turns:?}");
            assert_eq!(turns.iter().map(|(slots, _)| slots.len()).sum::<u32>(), 1_500);
        }
    }

    #[test]
    fn many_slots_are_assigned_in_few_ranges() {
        let none = Labels::default();
        let zones: Vec<_> = (0..4).map(|name| zone(name, &none, 0, 10_000)).collect();
        let first_zones = first_zone_per_slot(&zones, "", 6_400);
        let changes = first_zones.windows(2).filter(|pair| pair[0] != pair[1]).count();
        assert!(changes < ASSIGNMENT_BATCHES_MIN, "{changes}");
        for me in 0..4 {
            assert_eq!(first_zones.iter().filter(|first| **first == Some(me)).count(), 1_600);
        }
    }

    proptest! {
        #[test]
        fn every_slot_has_one_first_zone_and_zones_get_even_shares(
            held in prop::collection::vec(0..5_u32, 1..8),
            count in 1..60_u32,
        ) {
            let none = Labels::default();
            let zones: Vec<_> =
                (0..).zip(&held).map(|(name, held)| zone(name, &none, *held, 1_000)).collect();
            let mut after = held.clone();
            for first in first_zone_per_slot(&zones, "", count) {
                after[first.unwrap()] += 1;
            }
            // No zone takes a slot while another zone has two fewer.
            let took = (0..held.len()).filter(|i| after[*i] > held[*i]).map(|i| after[i]);
            let most = took.max().unwrap();
            prop_assert!(after.iter().all(|n| n + 1 >= most), "{:?} {:?}", held, after);
        }

        #[test]
        fn the_ranks_of_all_zones_are_a_permutation(count in 1..20_u32, zones in 1..8_u8) {
            let none = Labels::default();
            let zones: Vec<_> = (0..zones).map(|name| zone(name, &none, 0, 1_000)).collect();
            let (requires, policy) = (Selector::default(), Policy::default());
            let all: Vec<_> =
                (0..zones.len()).map(|me| rank_per_slot(&need(&requires, &policy), &zones, me, count)).collect();
            for slot in 0..count as usize {
                let mut order: Vec<_> = all.iter().map(|turns| turns[slot]).collect();
                order.sort_unstable();
                prop_assert_eq!(order, (0..zones.len()).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn capacity_is_limited_by_the_scarcest_resource() {
        let need = Resources {
            cpu_milli: 100,
            memory_bytes: 1 << 29,
            instances: 1,
            accelerator_milli: 0,
            power_milliwatt: None,
        };
        assert_eq!(room(&FREE, &need), 2);
        let power = |milliwatt, of: Resources| Resources { power_milliwatt: Some(milliwatt), ..of };
        assert_eq!(room(&power(1_500, FREE), &power(1_000, need)), 1);
        assert_eq!((room(&FREE, &power(1_000, need)), room(&power(0, FREE), &need)), (2, 2));
        assert_eq!(room(&Resources::default(), &Resources::default()), u32::MAX);
    }
}
