//! Tests of jobs on nodes on scheduled links, whose passes are given as tables.

pub(crate) mod sky;

use crate::{assert_no_violations, secs};
use orbweave_core::job::outcome::Conclusion;
use orbweave_simnet::dice::Dice;
use orbweave_simnet::link::Class;
use orbweave_simnet::{Cluster, JobShape, check};
use sky::{OTHER_SAT, SAT, SMALL, Sky, failing, pass};
use std::time::Duration;

fn uploaded(cluster: &Cluster, satellite: usize) -> [u64; 4] {
    [0, 1, 2, 3].map(|station| cluster.transferred_bytes(station, satellite))
}

#[test]
fn a_component_arrives_over_two_passes_and_runs_in_the_dark() {
    let mut sky = Sky::new(1, &[&[pass(1, 30, 50), pass(3, 70, 90), pass(2, 130, 150)]]);
    sky.submit("big", JobShape { component_bytes: 3_000_000, running_time: secs(20), ..SMALL }, 600);
    sky.run_to(95);
    let [_, first, _, second] = uploaded(&sky.cluster, SAT);
    assert!(first > 1_700_000 && first + second == 3_000_000, "{first} + {second}\n{}", sky.story());
    assert_eq!(sky.cluster.hosts[SAT].lots.len(), 1, "{}", sky.story());
    assert_eq!(sky.expect_result("big", 130..132), SAT);
    sky.finish();
}

#[test]
fn an_output_comes_down_through_two_stations() {
    let mut sky = Sky::new(2, &[&[pass(1, 30, 40), pass(3, 60, 80), pass(2, 100, 120)]]);
    sky.submit("wide", JobShape { output_bytes: 5_000_000, running_time: secs(15), ..SMALL }, 600);
    sky.expect_result("wide", 100..112);
    let [first, second] = [3, 2].map(|station| sky.cluster.transferred_bytes(SAT, station));
    assert!(first > 3_500_000 && first + second < 5_500_000, "{first} + {second}\n{}", sky.story());
    sky.finish();
}

#[test]
fn coordinators_copy_an_output_while_it_comes_down() {
    let mut sky = Sky::new(2, &[&[pass(1, 30, 40), pass(3, 60, 200)]]);
    sky.submit("wide", JobShape { output_bytes: 20_000_000, running_time: secs(15), ..SMALL }, 600);
    sky.run_to(100);
    let copiers = (0..3).filter(|host| sky.cluster.transferred_bytes(3, *host) > 5_000_000);
    assert!(copiers.count() >= 2, "{}", sky.story());
    sky.expect_result("wide", 160..165);
    sky.finish();
}

#[test]
fn the_satellite_with_the_earliest_result_wins_over_the_one_that_rises_first() {
    let mut sky = Sky::new(3, &[&[pass(1, 30, 40), pass(1, 200, 210)], &[pass(2, 50, 60), pass(3, 90, 100)]]);
    sky.submit("quick", JobShape { running_time: secs(20), ..SMALL }, 600);
    assert_eq!(sky.expect_result("quick", 90..92), OTHER_SAT);
    assert_eq!(uploaded(&sky.cluster, SAT), [0; 4]);
    sky.finish();
}

#[test]
fn an_urgent_job_overtakes_a_bulk_upload() {
    let mut sky = Sky::new(4, &[&[pass(1, 30, 110)]]);
    sky.submit("bulk", JobShape { input_bytes: 5_000_000, ..SMALL }, 3_600);
    sky.run_to(40);
    sky.submit("urgent", SMALL, 70);
    sky.expect_result("urgent", 40..48);
    sky.expect_result("bulk", 80..90);
    sky.finish();
}

#[test]
fn a_short_job_goes_before_a_long_one_only_if_that_has_time_to_spare() {
    for (long_deadline_s, expected) in [(450, 31..40), (115, 80..95)] {
        let mut sky = Sky::new(4, &[&[pass(1, 30, 150)]]);
        sky.submit("long", JobShape { input_bytes: 5_000_000, ..SMALL }, long_deadline_s);
        sky.run_to(25);
        sky.submit("short", SMALL, 1_000);
        sky.expect_result("short", expected);
        sky.expect_result("long", 80..95);
        sky.finish();
    }
}

#[test]
fn a_pass_carries_no_more_than_its_budget() {
    let passes = [pass(1, 30, 50), pass(1, 60, 80), pass(2, 90, 110)];
    let mut sky = Sky::with_budget(5, &[&passes], Some(400_000));
    sky.submit("metered", JobShape { component_bytes: 1_000_000, ..SMALL }, 600);
    let mut before = 0;
    for end in [55, 85] {
        sky.run_to(end);
        let total: u64 = uploaded(&sky.cluster, SAT).iter().sum();
        assert!((350_000..=400_000).contains(&(total - before)), "{before}, then {total}\n{}", sky.story());
        before = total;
    }
    sky.expect_result("metered", 90..100);
    sky.finish();
}

#[test]
fn a_job_moves_to_another_satellite_after_a_missed_pass() {
    let mut sky = Sky::new(6, &[&[failing(1, 30, 60), pass(1, 300, 330)], &[pass(2, 70, 100)]]);
    sky.submit("moved", SMALL, 600);
    assert_eq!(sky.expect_result("moved", 70..76), OTHER_SAT);
    sky.finish();
}

#[test]
fn a_job_moves_to_another_satellite_when_its_station_dies() {
    let mut sky = Sky::new(7, &[&[pass(3, 60, 90), pass(1, 300, 330)], &[pass(2, 70, 100)]]);
    sky.submit("moved", SMALL, 600);
    sky.run_to(25);
    sky.cluster.kill(3);
    assert_eq!(sky.expect_result("moved", 70..76), OTHER_SAT);
    sky.finish();
}

#[test]
fn an_impossible_deadline_is_refused_with_the_earliest_time() {
    let mut sky = Sky::new(8, &[&[pass(1, 30, 40), pass(2, 330, 360)]]);
    let (command, _) = sky.submit("late", JobShape { running_time: secs(60), ..SMALL }, 200);
    sky.cluster.run(secs(1));
    let why = sky.cluster.hosts[0].replies.get(&command).cloned().and_then(Result::err);
    // The run starts at 08:00:00 UTC.
    assert!(why.as_ref().is_some_and(|why| why.contains("08:05:3")), "{why:?}\n{}", sky.story());
    sky.run_to(45);
    assert_eq!(uploaded(&sky.cluster, SAT), [0; 4]);
    sky.finish();
}

#[test]
fn a_cancelled_job_stops_at_the_next_pass() {
    let mut sky = Sky::new(9, &[&[pass(1, 30, 40), pass(3, 70, 80), pass(2, 400, 430)]]);
    let (_, mut spec) = sky.submit("long", JobShape { running_time: secs(300), ..SMALL }, 600);
    sky.run_to(50);
    assert_eq!(sky.cluster.hosts[SAT].lots.len(), 1, "{}", sky.story());
    spec.cancelled = true;
    sky.cluster.submit_shaped_job(0, "long", &spec);
    sky.run_to(55);
    assert_eq!(sky.conclusion("long"), Some(Conclusion::Cancelled), "{}", sky.story());
    sky.run_to(75);
    assert!(sky.cluster.hosts[SAT].lots.is_empty(), "{}", sky.story());
    sky.finish();
}

#[test]
fn no_job_is_lost_when_the_satellite_a_station_or_the_leader_is_killed() {
    let passes: Vec<_> =
        (0..16).map(|k| pass([3, 1, 3, 2][k as usize % 4], 30 + 30 * k, 45 + 30 * k)).collect();
    let shape = JobShape {
        component_bytes: 1_500_000,
        input_bytes: 500_000,
        running_time: secs(25),
        output_bytes: 4_000_000,
    };
    for seed in 0..18 {
        let (mut sky, mut dice) = (Sky::new(seed, &[&passes]), Dice::new(seed));
        let (command, _) = sky.submit("tough", shape, 3_600);
        sky.cluster.run(secs(2));
        assert_eq!(sky.cluster.hosts[0].replies.get(&command), Some(&Ok(())), "seed {seed}");
        // Without faults, the job takes until about 130 s.
        for victim in [[SAT, 3, 0][seed as usize % 3], dice.below(5) as usize] {
            sky.cluster.run(dice.duration((Duration::ZERO, secs(70))));
            sky.cluster.kill(victim);
            sky.cluster.run(dice.duration((Duration::ZERO, secs(30))));
            sky.cluster.boot(victim);
        }
        sky.expect_result("tough", 0..500);
        sky.finish();
    }
}

#[test]
fn passes_are_idle_again_after_the_jobs_have_ended() {
    let passes = [pass(1, 30, 50), pass(2, 70, 90), pass(3, 110, 230), pass(1, 250, 370)];
    let sent = |has_job: bool| {
        let mut sky = Sky::new(10, &[&passes]);
        if has_job {
            sky.submit("once", JobShape { running_time: secs(30), ..SMALL }, 600);
            sky.expect_result("once", 70..72);
        }
        let total = |c: &Cluster| (0..=SAT as u32).map(|i| c.meter().of(i, Class::Orbit).bytes).sum::<u64>();
        sky.run_to(100);
        let before = total(&sky.cluster);
        sky.run_to(380);
        assert_no_violations(&sky.cluster);
        total(&sky.cluster) - before
    };
    let (idle, after_job) = (sent(false), sent(true));
    assert!(after_job <= idle + idle / 10, "{after_job} bytes after a job, and {idle} without one");
    // The budget is 300 bytes per second of contact.
    assert!(after_job <= 300 * 240, "{after_job} bytes");
}

#[test]
fn a_service_deployed_in_the_dark_runs_within_three_seconds_of_the_next_rise() {
    for (seed, rise) in [(0, 100), (1, 107), (2, 113)] {
        let mut sky = Sky::new(seed, &[&[pass(1, 30, 50), pass(3, rise, rise + 60)]]);
        sky.run_to(60);
        let mut spec = sky.cluster.spec("eye", 1);
        spec.requires = "tier=orbit".parse().unwrap();
        sky.cluster.submit(0, "eye", &spec);
        sky.run_to(rise + 3);
        let is_running = sky.cluster.hosts[SAT].instances.values().any(|instance| instance.running);
        assert!(is_running, "seed {seed}\n{}", sky.story());
        sky.cluster.expect(secs(30), |c| check::placed(c, "eye", 1));
        sky.finish();
    }
}
