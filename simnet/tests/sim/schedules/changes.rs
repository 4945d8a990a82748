//! Tests changes of a schedule and of its coordinators.

use super::{DAY, FORCED, Mesh, name};
use crate::satellite_jobs::sky::{SAT, Sky, pass};
use crate::secs;
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::schedules::{Problem, Schedule, ScheduleChange, Term};
use orbweave_model::{Hlc, Wall};
use orbweave_simnet::BEGIN;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, Strict};
use std::time::Duration;

impl Mesh {
    pub(super) fn set_service(&mut self, host: usize, service: Service) {
        let (world, wall) = (&self.cluster.world, self.cluster.wall());
        let (key, body) =
            (self.cluster.hosts[host].id.to_string(), Cordon { generation: wall.0, service }.encode());
        let record =
            Record::sign(&world.operator, world.mesh, RecordKind::CORDON, &key, Hlc { wall, count: 0 }, body);
        self.cluster.submit_record(host, record);
    }

    fn remove_machine(&mut self, host: usize, through: usize) {
        self.cluster.kill(host);
        let revocation =
            self.cluster.world.revocation(self.cluster.hosts[host].id.into(), self.cluster.wall());
        self.cluster.submit_record(through, revocation);
    }
}

#[test]
fn a_tick_around_a_change_has_one_job() {
    for replaces_coordinator in [false, true] {
        let mut mesh = Mesh::of(4, 9);
        mesh.plan.allows_overlap = false;
        let mut coordinators = mesh.set(0);
        for tick in 1..=16 {
            mesh.run_to(tick - 1, 50);
            let (spare, leaving) = (mesh.others(&coordinators)[0], coordinators[tick as usize % 3]);
            if replaces_coordinator {
                mesh.set_service(spare, Service::Open);
                mesh.set_service(leaving, Service::Cordoned);
            }
            // The changes fall between 0.4 s before and 1.4 s after their ticks. Half of them alter the job.
            mesh.run_to(tick - 1, 59);
            mesh.cluster.run(Duration::from_millis(480 + 120 * tick));
            mesh.plan.job.task_ms += tick % 2;
            coordinators = mesh.set(spare);
            assert_eq!(coordinators.contains(&leaving), !replaces_coordinator);
        }
        mesh.run_to(17, 30);
        mesh.assert_ran(1..=17);
        assert_eq!(mesh.report(0).problems, []);
    }
}

#[test]
fn a_tick_has_a_job_if_a_coordinator_is_down_and_another_learns_of_a_change_late() {
    // With a fourth node, the change also replaces the coordinator that is down.
    for (count, late) in [(3, 0), (3, 1), (4, 0), (4, 1)] {
        let mut mesh = Mesh::of(count, 13);
        let coordinators = mesh.set(0);
        mesh.run_to(1, 45);
        mesh.cluster.kill(coordinators[2]);
        mesh.run_to(1, 59);
        mesh.cluster.run(Duration::from_millis(700));
        mesh.cluster.partition(&[coordinators[late]]);
        mesh.plan.job.task_ms += 1;
        mesh.change(coordinators[1 - late], ScheduleChange::default()).unwrap();
        mesh.run_to(2, 3);
        mesh.cluster.heal();
        mesh.run_to(3, 30);
        mesh.assert_ran(1..=3);
    }
}

#[test]
fn a_tick_waits_for_the_component_of_a_change() {
    let mut mesh = Mesh::of(4, 10);
    mesh.plan.cron = "*/5 * * * *".into();
    let coordinators = mesh.set(0);
    let origin = mesh.others(&coordinators)[0];
    mesh.run_to(4, 50);
    mesh.plan.job.release = mesh.cluster.world.release("other", 1, BEGIN - DAY, BEGIN + DAY * 90).into();
    mesh.uploads = false;
    mesh.set(origin);
    mesh.run_to(7, 0);
    let lacking = coordinators.iter().map(|host| mesh.cluster.hosts[*host].id).collect();
    assert_eq!(mesh.report(origin).problems[0], Problem::TooFewCopies(lacking));
    mesh.cluster.store_blob(origin, Release::read(&mesh.plan.job.release, &Strict).unwrap().blake3);
    mesh.run_to(8, 0);
    mesh.assert_ran([5]);
    assert_eq!(mesh.report(origin).problems, []);
}

#[test]
fn a_removed_coordinator_is_replaced_and_a_removed_majority_is_reported() {
    let mut mesh = Mesh::of(6, 11);
    let first = mesh.set(0);
    mesh.run_to(1, 10);
    mesh.remove_machine(first[0], first[2]);
    mesh.run_to(2, 10);
    let schedule = mesh.report(first[2]).schedule.unwrap();
    let second: Vec<usize> =
        schedule.term.coordinators.iter().map(|id| mesh.cluster.host_of(id).unwrap()).collect();
    assert!(second.len() == 3 && !second.contains(&first[0]), "{second:?}");
    let survivor = second[2];
    assert_eq!(mesh.report(survivor).problems, []);
    mesh.run_to(3, 10);
    second[..2].iter().for_each(|host| mesh.remove_machine(*host, survivor));
    mesh.run_to(4, 10);
    let removed = second[..2].iter().map(|host| mesh.cluster.hosts[*host].id).collect();
    assert_eq!(mesh.report(survivor).problems, [Problem::MajorityRemoved(removed)]);
    assert!(mesh.change(survivor, ScheduleChange::default()).is_err());
    assert_eq!(mesh.change(survivor, FORCED).unwrap().len(), 3);
    mesh.run_to(6, 30);
    mesh.assert_ran([1, 2, 3, 5, 6]);
    assert_eq!(mesh.report(survivor).problems, []);
}

#[test]
fn a_satellite_learns_of_a_removal_at_its_next_contact() {
    let mut sky = Sky::new(12, &[&[pass(1, 30, 40), pass(2, 70, 80)]]);
    let mut plan = Mesh::of(1, 12).plan;
    plan.cron = "@yearly".into();
    for (plan, until) in [(Some(plan), 45), (None, 85)] {
        let (now, origin): (Wall, _) = (sky.cluster.wall(), sky.cluster.hosts[0].id);
        let term = Term {
            generation: now.0,
            starts_after: now,
            zone: "default".into(),
            origin,
            coordinators: vec![origin],
            predecessors: Vec::new(),
            is_per_site: None,
        };
        let schedule = Schedule { name: name(), term, plan };
        let record = schedule.sign(&sky.cluster.world.operator, sky.cluster.world.mesh);
        sky.cluster.submit_record(0, record);
        sky.run_to(until);
        let reports = sky.cluster.hosts[SAT].up().unwrap().schedule_reports();
        assert_eq!(reports.first().and_then(|report| report.schedule.as_deref()), Some(&schedule));
    }
    sky.cluster.run(secs(5));
    sky.finish();
}
