//! Tests schedules after the clocks of all nodes were ahead.

use super::{DAY, Mesh, REMOVAL, name};
use crate::secs;
use orbweave_core::schedules::{Problem, ScheduleChange, job_of_tick};
use orbweave_model::Wall;

const NODE_COUNT: usize = 3;

fn restart_with_clocks_ahead(mesh: &mut Mesh, days: i64) {
    (0..NODE_COUNT).for_each(|host| mesh.cluster.kill(host));
    for host in 0..NODE_COUNT {
        mesh.cluster.hosts[host].options.clock.skew_ms = days * DAY.as_millis() as i64;
        mesh.cluster.boot(host);
        mesh.cluster.hosts[host].node.as_mut().unwrap().trust_system_clock();
    }
    mesh.cluster.run(secs(200));
}

/// Runs for a few minutes, and returns whether the tick in their middle had a job.
fn has_ticked(mesh: &mut Mesh) -> bool {
    let tick = Wall(mesh.cluster.wall().0 / 60_000 * 60_000) + secs(120);
    mesh.cluster.run(secs(180));
    mesh.runs.borrow().contains_key(job_of_tick(&name(), tick).unwrap().as_str())
}

#[test]
fn a_schedule_that_ran_or_was_changed_with_clocks_ahead_runs_and_can_be_changed_afterwards() {
    for is_changed_meanwhile in [false, true] {
        let mut mesh = Mesh::of(NODE_COUNT, 1);
        mesh.set(0);
        restart_with_clocks_ahead(&mut mesh, 20);
        if is_changed_meanwhile {
            mesh.set(1);
            mesh.cluster.run(secs(120));
        }
        assert!(mesh.report(0).last_started > Some(mesh.cluster.wall() + DAY));
        restart_with_clocks_ahead(&mut mesh, 0);
        assert_eq!(has_ticked(&mut mesh), !is_changed_meanwhile);
        let problems = mesh.report(0).problems;
        assert_eq!(matches!(problems[..], [Problem::Invalid(_)]), is_changed_meanwhile, "{problems:?}");

        mesh.change(2, ScheduleChange::default()).unwrap();
        assert!(has_ticked(&mut mesh));
        assert_eq!(mesh.report(0).problems, []);
        mesh.change(0, REMOVAL).unwrap();
        assert!(!has_ticked(&mut mesh));
    }
}
