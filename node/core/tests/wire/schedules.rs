//! Golden tests for schedules, and tests of their calendars.

use super::with_unknown_key;
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_core::schedules::{Calendar, Plan, Schedule, ScheduleStatus, Term, open_ticket, ticket_of_tick};
use orbweave_golden::pinned;
use orbweave_model::wire::{decode_open, encode};
use orbweave_model::{Hash, MeshId, NodeId, PublicKey, Resources, Selector, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{SecretKey, Strict};

const MESH: MeshId = MeshId([9; 32]);
/// 2027-01-15 08:00 UTC.
const START: Wall = Wall(1_800_000_000_000);

fn schedule() -> Schedule {
    let job = JobSpec {
        release: vec![1, 2].into(),
        args: vec!["--all".into()],
        env: Vec::new(),
        tasks: 1,
        lot: 1,
        inputs: Vec::new(),
        requires: Selector::default(),
        need: Resources::default(),
        task_ms: 1_000,
        deadline: Wall(0),
        retries: 0,
        stewards: Vec::new(),
        cancelled: false,
        source: None,
    };
    let term = Term {
        generation: START.0,
        starts_after: START,
        zone: "default".into(),
        origin: NodeId([3; 32]),
        coordinators: vec![NodeId([4; 32])],
        predecessors: vec![vec![NodeId([5; 32])]],
        is_per_site: None,
    };
    let plan = Plan {
        cron: "30 2 * * *".into(),
        time_zone: "Europe/Berlin".into(),
        runs_missed_tick: true,
        allows_overlap: false,
        deadline_ms: 60_000,
        job,
        options: encode(&JobOptions::default()).into(),
    };
    Schedule { name: "tidy".parse().unwrap(), term, plan: Some(plan) }
}

#[test]
fn schedule_is_a_cordon_for_older_releases_and_expands_to_tickets() {
    let operator = SecretKey::from_bytes([7; 32]);
    let record =
        Record::open(&pinned!("schedule", &schedule().sign(&operator, MESH)), MESH, &Strict).unwrap();
    assert_eq!(Schedule::of(&record).as_deref(), Some(&schedule()));
    assert!(record.id().kind == RecordKind::CORDON && record.id().key.parse::<NodeId>().is_ok());
    assert_eq!(Cordon::decode(record.body()), Ok(Cordon { generation: START.0, service: Service::Open }));

    let tick = Wall(START.0 + 63_000_000);
    let golden = pinned!("schedule-tick", &ticket_of_tick(&record, tick));
    let ticket = open_ticket(&golden, MESH, &Strict).unwrap();
    assert_eq!((&*ticket.id().key, ticket.id().author), ("tidy-20270116-0130z", operator.public()));
    let job = JobSpec::of(&ticket).unwrap();
    assert_eq!((job.deadline, &job.stewards), (Wall(tick.0 + 60_000), &schedule().term.coordinators));
    assert!(open_ticket(&golden, MeshId([8; 32]), &Strict).is_err());
    assert!(open_ticket(&ticket_of_tick(&record, START), MESH, &Strict).is_err());
}

#[test]
fn status_keeps_its_encoding() {
    let status = ScheduleStatus {
        version: Hash([1; 32]),
        generation: 2,
        operator: PublicKey([3; 32]),
        coordinators: vec![NodeId([4; 32])],
        fence: Wall(5),
        active_after: Some(Wall(6)),
        has_blobs: true,
        last_started: Some(Wall(7)),
        last_skipped: Some(Wall(8)),
    };
    let golden = pinned!("schedule-status", &encode(&status));
    for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
        assert_eq!(decode_open("a status", &bytes, 1_024), Ok(status.clone()));
    }
}

#[test]
fn every_day_of_a_year_has_each_fixed_time_once() {
    let end = Wall(START.0 + 365 * 86_400_000);
    for time_zone in ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago"] {
        for (cron, per_day) in
            [("15 2 * * *", 1), ("15 2,14 * * *", 2), ("30 1,23 * * *", 2), ("0 0 * * *", 1)]
        {
            let calendar = Calendar::new(cron, time_zone).unwrap();
            let ticks = std::iter::successors(Some(START), |tick| calendar.next_after(*tick)).skip(1);
            let ticks: Vec<Wall> = ticks.take_while(|tick| *tick <= end).collect();
            assert_eq!(ticks.len(), 365 * per_day, "{cron} in {time_zone}");
            for pair in ticks.windows(2) {
                // A search that starts within a repeated hour finds the same tick.
                let mut later = (0..6).map(|n| Wall(pair[0].0 + n * 900_000)).filter(|time| *time < pair[1]);
                assert!(later.all(|time| calendar.next_after(time) == Some(pair[1])), "{pair:?}");
                assert!(calendar.is_tick(pair[1]), "{cron} in {time_zone}: {}", pair[1]);
            }
            assert_eq!(calendar.latest(START, end), ticks.last().copied());
        }
        let interval = Calendar::new("*/30 * * * *", time_zone).unwrap();
        let ticks = std::iter::successors(Some(START), |tick| interval.next_after(*tick)).skip(1);
        assert_eq!(ticks.take_while(|tick| *tick <= end).count(), 365 * 48, "{time_zone}");
    }
}
