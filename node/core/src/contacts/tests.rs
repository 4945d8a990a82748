use super::*;
use crate::job::ticket::Pack;
use crate::link_plan::{LinkPlan, Orbit, PlannedPass, Site, WalkerSlot};
use orbweave_contact::Moment;
use orbweave_model::{Hash, Resources, Selector};
use proptest::prelude::*;
use std::time::Duration;

const NOW: Wall = Wall(1_800_000_000_000);
const MB: u64 = 1_000_000;
const NORTH: NodeId = NodeId([101; 32]);
const SOUTH: NodeId = NodeId([102; 32]);
const ONE_CORE: Resources = Resources {
    cpu_milli: 1_000,
    memory_bytes: 1,
    instances: 1,
    accelerator_milli: 0,
    power_milliwatt: None,
};

fn at(seconds: u64) -> Wall {
    NOW + Duration::from_secs(seconds)
}

/// Returns the whole seconds from the start of the test.
fn seconds(time: Wall) -> u64 {
    (time.0 - NOW.0) / 1_000
}

fn satellite(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// The start and end of a pass in seconds, and its station.
type TablePass = (u64, u64, NodeId);

/// Satellites with one core each, whose passes carry 1 MB/s.
struct Fleet {
    contacts: Contacts,
    candidates: Vec<Candidate>,
}

impl Fleet {
    fn new(tables: &[&[TablePass]]) -> Self {
        let mut fleet = Self { contacts: Contacts::default(), candidates: Vec::new() };
        (0..).zip(tables).for_each(|(number, table)| fleet.add(number, table, LinkCapacity::default()));
        fleet.observe(0, &[NORTH, SOUTH]);
        fleet
    }

    fn add(&mut self, number: u8, table: &[TablePass], capacity: LinkCapacity) {
        let pass = |&(begins, ends, host): &TablePass| PlannedPass {
            begins: at(begins),
            ends: at(ends),
            host: Some(host),
        };
        let plan = LinkPlan { passes: Some(table.iter().map(pass).collect()), ..LinkPlan::default() };
        self.contacts.set_profile(
            satellite(number),
            Some(Arc::new(ContactProfile { plan, capacity })),
            false,
        );
        self.candidates.push((satellite(number), ONE_CORE));
    }

    fn observe(&mut self, second: u64, hosts: &[NodeId]) {
        self.contacts.observe(at(second), hosts.iter().copied());
    }

    /// Plans a job of one task, and stores the assignment.
    fn assign(
        &mut self,
        name: &str,
        deadline_s: u64,
        (upload, run_s, output): (u64, u64, u64),
    ) -> Option<Assignment> {
        let batch = BatchRef { job: name.parse().unwrap(), index: 0, identity: Hash::of(name.as_bytes()) };
        let demand = Demand {
            component: Pack { hash: Hash::of(&upload.to_le_bytes()), size: upload },
            input_bytes: 0,
            tasks: 1,
            task_ms: run_s * 1_000,
            output_bytes: output,
            need: ONE_CORE,
            requires: Selector::default(),
        };
        let deadline = at(deadline_s);
        let Choice { worker, stage, itinerary, priority } =
            self.contacts.choose((&batch, deadline, &demand), &self.candidates).unwrap()?;
        let itinerary = Some(itinerary);
        let assignment = Assignment {
            priority,
            batch,
            version: (0, 1),
            worker,
            deadline,
            demand,
            stage,
            itinerary,
            partial_output: None,
        };
        self.contacts.put_assignment(NOW, assignment.clone());
        Some(assignment)
    }

    fn revise(&mut self, assignment: &Assignment) -> Option<Itinerary> {
        self.contacts.revise(&assignment.batch, (assignment.worker, ONE_CORE)).unwrap()
    }
}

fn outcome(assignment: &Assignment) -> (NodeId, u64) {
    (assignment.worker, seconds(assignment.result_at().unwrap()))
}

#[test]
fn the_earliest_result_wins_over_the_earliest_contact() {
    let tables: [&[TablePass]; 2] =
        [&[(10, 40, NORTH), (5_000, 5_100, NORTH)], &[(100, 130, SOUTH), (300, 400, NORTH)]];
    let long = Fleet::new(&tables).assign("long", 9_000, (MB, 60, 1)).unwrap();
    assert_eq!(outcome(&long), (satellite(1), 300));
    let short = Fleet::new(&tables).assign("short", 9_000, (MB, 5, 1)).unwrap();
    assert_eq!(outcome(&short), (satellite(0), 16));
}

#[test]
fn a_transfer_spans_passes_and_keeps_to_their_budgets() {
    let mut fleet = Fleet::new(&[]);
    let capacity = LinkCapacity { pass_bytes_max: Some(3 * MB), ..LinkCapacity::default() };
    fleet.add(0, &[(0, 100, NORTH), (200, 300, SOUTH), (400, 500, NORTH)], capacity);
    let assignment = fleet.assign("job", 9_000, (5 * MB, 1, 4 * MB)).unwrap();
    let legs: Vec<_> = assignment.legs().map(|leg| (leg.station, leg.bytes)).collect();
    assert_eq!(legs, [(NORTH, 3 * MB), (SOUTH, 2 * MB), (SOUTH, 3 * MB), (NORTH, MB)]);
    assert_eq!(fleet.assign("too-large", 9_000, (6 * MB, 1, 1)), None, "only 4 MB of the budgets are left");
    fleet.contacts.set_pass_bytes_used(satellite(0), NORTH, Direction::Up, 2 * MB);
    assert_eq!(fleet.revise(&assignment).map(|itinerary| itinerary.uploads.len()), None);
}

#[test]
fn queued_work_sends_a_job_to_another_node() {
    let mut fleet = Fleet::new(&[&[(0, 1_000, NORTH)], &[(50, 1_000, SOUTH)]]);
    let workers = ["a", "b", "c"].map(|name| outcome(&fleet.assign(name, 9_000, (1, 100, 1)).unwrap()));
    assert_eq!(workers, [(satellite(0), 100), (satellite(1), 150), (satellite(0), 200)]);
}

#[test]
fn an_urgent_job_overtakes_bulk_unless_that_makes_the_bulk_late() {
    let table: [&[TablePass]; 1] = [&[(0, 1_000, NORTH)]];
    let mut fleet = Fleet::new(&table);
    let bulk = fleet.assign("bulk", 9_000, (100 * MB, 1, 1)).unwrap();
    assert_eq!(outcome(&fleet.assign("urgent", 60, (20 * MB, 1, 1)).unwrap()).1, 21);
    assert_eq!(seconds(fleet.revise(&bulk).unwrap().result_at), 121);

    let mut fleet = Fleet::new(&table);
    fleet.assign("tight", 110, (100 * MB, 1, 1)).unwrap();
    assert_eq!(fleet.assign("urgent", 60, (20 * MB, 1, 1)), None);

    // The bulk job would move to a pass beyond the time span in which the urgent one is searched for.
    for (bulk_deadline_s, is_accepted) in [(5_000, false), (7_000, true)] {
        let mut fleet = Fleet::new(&[&[(0, 110, NORTH), (6_000, 6_100, NORTH)]]);
        fleet.assign("bulk", bulk_deadline_s, (100 * MB, 1, 1)).unwrap();
        assert_eq!(fleet.assign("urgent", 60, (20 * MB, 1, 1)).is_some(), is_accepted);
    }
}

#[test]
fn only_a_more_urgent_batch_joins_a_full_queue() {
    let mut fleet = Fleet::new(&[&[(0, 1_000, NORTH)]]);
    assert!((0..64).all(|n| fleet.assign(&format!("bulk-{n}"), 9_000, (1, 1, 1)).is_some()));
    assert!(fleet.contacts.has_full_queue(satellite(0)));
    assert_eq!(fleet.assign("more", 9_000, (1, 1, 1)), None);
    assert_eq!(outcome(&fleet.assign("urgent", 60, (1, 1, 1)).unwrap()).1, 1);
}

#[test]
fn a_component_is_uploaded_once() {
    let mut fleet = Fleet::new(&[&[(0, 1_000, NORTH)]]);
    let results = ["a", "b"].map(|name| outcome(&fleet.assign(name, 9_000, (100 * MB, 1, 1)).unwrap()).1);
    assert_eq!(results, [101, 102]);
}

#[test]
fn a_failing_pass_or_lost_station_moves_a_batch_that_has_not_started() {
    let tables: [&[TablePass]; 2] = [&[(0, 100, NORTH), (6_000, 6_100, SOUTH)], &[(200, 300, SOUTH)]];
    let failures: [fn(&mut Fleet); 2] = [
        |fleet| fleet.observe(10, &[SOUTH]),
        |fleet| {
            fleet.contacts.set_pass_failing(at(10), satellite(0), NORTH, true);
            fleet.observe(10, &[NORTH, SOUTH]);
        },
    ];
    for fail in failures {
        let mut fleet = Fleet::new(&tables);
        let assignment = fleet.assign("job", 9_000, (MB, 1, 1)).unwrap();
        assert!(!assignment.needs_alternative(fleet.revise(&assignment).as_ref()));
        fail(&mut fleet);
        let revised = fleet.revise(&assignment);
        assert!(assignment.needs_alternative(revised.as_ref()));
        let choice =
            fleet.contacts.alternative(&assignment, revised.as_ref(), &fleet.candidates).unwrap().unwrap();
        assert_eq!((choice.worker, seconds(choice.itinerary.result_at)), (satellite(1), 202));

        let started = Assignment { stage: Stage::Download(1), ..assignment };
        assert!(!started.needs_alternative(revised.as_ref()), "the result is still in time");
        assert!(Assignment { deadline: at(1_000), ..started }.needs_alternative(revised.as_ref()));
    }
}

#[test]
fn an_announcement_neither_replaces_a_newer_one_nor_stays_for_ever() {
    let mut fleet = Fleet::new(&[&[(0, 100, NORTH)]]);
    let known = fleet.assign("job", 9_000, (MB, 1, 1)).unwrap();
    let announce = |contacts: &mut Contacts, version| {
        contacts.on_assignment_announced(NOW, Assignment { version, stage: Stage::Queued, ..known.clone() });
        contacts.assignment(&known.batch).unwrap().stage
    };
    assert_eq!(announce(&mut fleet.contacts, (0, 0)), known.stage);
    assert_eq!(announce(&mut fleet.contacts, (1, 0)), Stage::Queued);
    fleet.contacts.expire(at(700));
    assert_eq!(fleet.contacts.assignment(&known.batch), None);
}

#[test]
fn predicted_passes_are_whole_and_a_large_prediction_takes_several_turns() {
    let site = Site {
        latitude_microdeg: 47_370_000,
        longitude_microdeg: 8_540_000,
        altitude_m: 400,
        min_elevation_millideg: 10_000,
    };
    let orbit = |plane| {
        let slot = WalkerSlot {
            star: false,
            inclination_microdeg: 53_000_000,
            altitude_m: 1_100_000,
            planes: 30,
            satellites_per_plane: 1,
            phasing: 7,
            epoch: NOW,
            plane,
            slot: 0,
        };
        LinkPlan { orbit: Some(Orbit::Walker(slot)), ..LinkPlan::default() }
    };
    let mut contacts = Contacts::default();
    let mut set = |node, plan| {
        contacts.set_profile(node, Some(Arc::new(ContactProfile { plan, ..Default::default() })), false)
    };
    set(NORTH, LinkPlan { site: Some(site), ..LinkPlan::default() });
    (0..30).for_each(|plane| set(satellite(plane), orbit(plane.into())));
    let mut turns = 0;
    let passes = loop {
        turns += 1;
        contacts.observe(NOW, [NORTH].into_iter());
        // Other computation must not keep the prediction from ever finishing.
        contacts.forecast.charge(u64::MAX);
        assert!(turns < 100);
        let all: Result<Vec<_>, Unfinished> =
            (0..30).map(|plane| contacts.forecast.passes(satellite(plane), at(86_400))).collect();
        if let Ok(all) = all {
            break all.concat();
        }
    };
    assert!(turns > 1 && passes.len() > 100, "{turns} turns, {} passes", passes.len());
    let station = site.station("").unwrap();
    for pass in passes.iter().filter(|pass| pass.begins > NOW && pass.ends < at(86_400)) {
        let satellite = orbit(pass.node.0[0].into()).chart("").unwrap().satellite.unwrap();
        let is_seen =
            |time| station.range_if_seen(satellite.whereabouts(&Moment::at(time)).unwrap()).is_some();
        let second = Duration::from_secs(1);
        assert_eq!(
            [pass.begins - second, pass.begins, pass.ends, pass.ends + second].map(is_seen),
            [false, true, true, false]
        );
    }
}

fn table() -> impl Strategy<Value = Vec<TablePass>> {
    prop::collection::vec((1..3_000_u64, 2..60_u64, any::<bool>()), 1..8).prop_map(|passes| {
        let mut time = 0;
        let pass = |(gap, length, is_north)| {
            time += gap + length;
            (time - length, time, if is_north { NORTH } else { SOUTH })
        };
        passes.into_iter().map(pass).collect()
    })
}

/// Returns the time in milliseconds at which 1 MB/s has moved `bytes` from `ready`, ignoring signal delays.
fn transfer_by_hand(table: &[TablePass], ready: u64, mut bytes: u64) -> Option<u64> {
    table.iter().find_map(|(begins, ends, _)| {
        let starts = ready.max(begins * 1_000 + 500);
        let volume = (ends * 1_000).saturating_sub(starts) * 1_000;
        let arrives = (bytes <= volume).then_some(starts + bytes / 1_000);
        bytes = bytes.saturating_sub(volume);
        arrives
    })
}

proptest! {
    #[test]
    fn the_choice_is_the_earliest_of_all_nodes(
        tables in prop::collection::vec(table(), 1..6),
        (upload, run_s, output) in (1..80 * MB, 1..2_000_u64, 1..40 * MB),
    ) {
        let earliest = |margin: u64| {
            let result = |table: &Vec<TablePass>| {
                let ran = transfer_by_hand(table, 0, upload + margin)? + run_s * 1_000;
                transfer_by_hand(table, ran + margin / 1_000, output + margin)
            };
            tables.iter().filter_map(result).min().unwrap_or(u64::MAX)
        };
        let tables: Vec<&[TablePass]> = tables.iter().map(Vec::as_slice).collect();
        let chosen = Fleet::new(&tables).assign("job", 100_000, (upload, run_s, output));
        let chosen = chosen.map_or(u64::MAX, |assignment| assignment.result_at().unwrap().0 - NOW.0);
        // Signal delays cost each pass a little of its volume.
        prop_assert!((earliest(0)..=earliest(MB)).contains(&chosen), "{} {chosen} {}", earliest(0), earliest(MB));
    }
}
