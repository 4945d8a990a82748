//! Membership tests that run many nodes in virtual time.

mod attacks;
mod indirect;
mod sim;

use orbweave_model::NodeId;
use orbweave_state::membership::{DownCause, Event, MemberState};
use sim::{Sim, id, secs};
use std::time::Duration;

const LAN: Duration = Duration::from_millis(1);
const WAN: Duration = Duration::from_millis(300);

#[test]
fn nodes_that_have_each_others_records_are_up_within_seconds() {
    for (count, limit) in [(2, 3), (5, 3), (50, 6)] {
        let mut sim = Sim::new(count, LAN, 1);
        sim.share_generations();
        let elapsed = sim.run_until(secs(limit), Sim::all_see_all);
        assert!(elapsed.is_some(), "{count} nodes were not up within {limit} s");
    }
}

#[test]
fn an_announcement_is_retried_until_it_gets_a_response() {
    let mut sim = Sim::new(2, LAN, 1);
    sim.loss_per_mille = 1000;
    sim.announce(0, 1);
    sim.run(secs(20));
    assert_eq!(sim.members[0].state(id(1)), MemberState::Unknown);
    sim.loss_per_mille = 0;
    assert!(sim.run_until(secs(31), Sim::all_see_all).is_some());
}

#[test]
fn a_killed_node_is_down_everywhere_within_three_seconds() {
    for count in [2, 3, 5, 50] {
        for seed in 0..8 {
            let mut sim = Sim::converged(count, LAN, seed);
            sim.run(Duration::from_millis(137 * seed));
            let victim = seed as usize % count;
            sim.kill(victim);
            let elapsed = sim.run_until(secs(10), |sim| sim.is_down_everywhere(victim));
            println!("{count} nodes, seed {seed}: down everywhere after {elapsed:?}");
            assert!(
                elapsed.is_some_and(|elapsed| elapsed <= secs(3)),
                "{count} nodes, seed {seed}: {elapsed:?}"
            );
            assert!(sim.down_events().iter().all(|(_, _, node)| *node == id(victim)));
        }
    }
}

#[test]
fn a_slow_lossy_link_causes_no_false_failures() {
    for (rtt, count, seeds) in [(WAN, 5, 0..6), (WAN, 20, 6..8), (Duration::from_millis(600), 5, 8..10)] {
        for seed in seeds {
            let mut sim = Sim::converged(count, rtt, seed);
            sim.loss_per_mille = 50;
            sim.run(secs(600));
            assert_eq!(sim.down_events(), [], "{count} nodes, {rtt:?}, seed {seed}");
        }
    }
}

#[test]
fn a_killed_node_is_detected_over_a_slow_lossy_link() {
    for seed in 0..4 {
        let mut sim = Sim::converged(5, WAN, seed);
        sim.loss_per_mille = 50;
        sim.kill(1);
        let elapsed = sim.run_until(secs(30), |sim| sim.is_down_everywhere(1));
        println!("300 ms, 5 % loss, seed {seed}: down everywhere after {elapsed:?}");
        assert!(elapsed.is_some());
    }
}

#[test]
fn a_frozen_node_returns_with_a_new_generation_and_declares_no_peer_down() {
    for (count, seed) in (0..20).map(|seed| ([2, 3, 5, 5, 20][seed as usize % 5], seed)) {
        let mut sim = Sim::converged(count, LAN, seed);
        sim.freeze(1);
        sim.run(secs(15));
        assert!(sim.is_down_everywhere(1));
        sim.events.clear();
        sim.thaw(1, seed % 2 == 0);
        let elapsed = sim.run_until(secs(5), Sim::all_see_all);
        assert!(elapsed.is_some(), "{count} nodes: the frozen node did not return");
        sim.run(secs(20));
        assert!(sim.all_see_all());
        assert_eq!(sim.down_events(), [], "{count} nodes");
        let renewed = |event: &Event| *event == Event::Renewed { generation: 2 };
        assert_eq!(sim.events.iter().filter(|(_, n, event)| *n == 1 && renewed(event)).count(), 1);
        assert!(!sim.events.iter().any(|(_, n, event)| *n != 1 && matches!(event, Event::Renewed { .. })));
    }
}

#[test]
fn a_briefly_suspected_or_restarted_node_is_not_reported_as_newly_up() {
    let came = |sim: &Sim| -> Vec<bool> {
        let newly_up_flag = |event: &Event| match event {
            Event::Up { node, came, .. } if *node == id(1) => Some(*came),
            _ => None,
        };
        sim.events.iter().filter_map(|(_, _, event)| newly_up_flag(event)).collect()
    };
    let mut sim = Sim::converged(5, LAN, 3);
    sim.events.clear();
    sim.freeze(1);
    let suspect = |sim: &Sim| sim.events.iter().any(|(_, _, e)| *e == Event::Suspect { node: id(1) });
    assert!(sim.run_until(secs(5), suspect).is_some());
    sim.thaw(1, false);
    assert!(sim.run_until(secs(5), Sim::all_see_all).is_some());
    let after_suspicion = came(&sim);
    assert!(
        !after_suspicion.is_empty() && !after_suspicion.contains(&true),
        "{after_suspicion:?} {:?}",
        sim.down_events()
    );
    // The node restarts before any peer declares it down.
    sim.events.clear();
    sim.kill(1);
    sim.restart(1, 7);
    assert!(sim.run_until(secs(5), Sim::all_see_all).is_some());
    let after_restart = came(&sim);
    assert!(after_restart.len() >= 4 && !after_restart.contains(&true), "{after_restart:?}");
    sim.events.clear();
    sim.kill(1);
    assert!(sim.run_until(secs(15), |sim| sim.is_down_everywhere(1)).is_some());
    sim.restart(1, 8);
    assert!(sim.run_until(secs(15), Sim::all_see_all).is_some());
    assert_eq!(came(&sim).iter().filter(|came| **came).count(), 4);
}

#[test]
fn freezing_all_nodes_together_causes_no_false_failures() {
    let mut sim = Sim::converged(5, LAN, 1);
    (0..5).for_each(|n| sim.freeze(n));
    sim.run(secs(60));
    (0..5).for_each(|n| sim.thaw(n, n % 2 == 0));
    sim.run(secs(30));
    assert_eq!(sim.down_events(), []);
    assert!(sim.all_see_all());
}

#[test]
fn the_survivor_detects_the_failure_of_two_of_three_nodes() {
    for seed in 0..8 {
        let mut sim = Sim::converged(3, LAN, seed);
        sim.kill(0);
        sim.kill(2);
        let elapsed = sim.run_until(secs(15), |sim| sim.is_down_everywhere(0) && sim.is_down_everywhere(2));
        println!("two of three, seed {seed}: {elapsed:?}");
        assert!(elapsed.is_some());
        assert!(!sim.members[1].in_self_doubt());
    }
}

#[test]
fn nodes_that_fail_together_with_their_watchers_are_all_detected() {
    for seed in 0..3 {
        let mut sim = Sim::converged(50, LAN, seed);
        let victims: Vec<usize> = (0..15).map(|n| (n * 3 + seed as usize) % 50).collect();
        victims.iter().for_each(|n| sim.kill(*n));
        let elapsed = sim.run_until(secs(30), |sim| victims.iter().all(|n| sim.is_down_everywhere(*n)));
        println!("15 of 50 killed together, seed {seed}: {elapsed:?}");
        assert!(elapsed.is_some_and(|elapsed| elapsed <= secs(15)));
        assert!(sim.down_events().iter().all(|(_, _, node)| victims.iter().any(|n| id(*n) == *node)));
    }
}

#[test]
fn two_percent_loss_on_a_lan_causes_no_false_failures() {
    for seed in 0..4 {
        let mut sim = Sim::converged(10, LAN, seed);
        sim.loss_per_mille = 20;
        sim.run(secs(600));
        assert_eq!(sim.down_events(), []);
    }
}

#[test]
fn a_node_that_loses_most_peers_enters_self_doubt_for_a_limited_time() {
    for seed in 0..4 {
        let mut sim = Sim::converged(5, LAN, seed);
        sim.kill(0);
        sim.kill(2);
        sim.kill(4);
        sim.run(secs(10));
        assert!(sim.members[1].in_self_doubt() && sim.members[3].in_self_doubt());
        assert_eq!(sim.down_events(), []);
        let elapsed = sim.run_until(secs(30), |sim| [0, 2, 4].iter().all(|n| sim.is_down_everywhere(*n)));
        assert!(elapsed.is_some(), "real failures are eventually declared");
        assert!(!sim.members[1].in_self_doubt());
    }
}

#[test]
fn an_isolated_node_declares_no_peer_down_during_self_doubt_and_rejoins() {
    for (count, seed) in [(5, 1), (50, 2)] {
        let mut sim = Sim::converged(count, LAN, seed);
        sim.cut(|n| n == 3);
        sim.run(secs(12));
        assert!(sim.members[3].in_self_doubt());
        assert!(sim.down_events().iter().all(|(_, n, node)| *n != 3 && *node == id(3)));
        sim.heal();
        assert!(sim.run_until(secs(15), Sim::all_see_all).is_some());
        assert!(!sim.members[3].in_self_doubt());
    }
}

#[test]
fn a_mesh_split_in_half_converges_within_a_minute_of_healing() {
    for (count, cut_secs, seed) in [(4, 60, 0), (5, 60, 1), (10, 10, 2), (10, 60, 3), (20, 300, 4)] {
        let mut sim = Sim::converged(count, LAN, seed);
        sim.cut(|n| n < count / 2);
        sim.run(secs(cut_secs));
        sim.heal();
        let elapsed = sim.run_until(secs(60), Sim::all_see_all);
        println!("{count} nodes, cut for {cut_secs} s: converged after {elapsed:?}");
        assert!(elapsed.is_some(), "{count} nodes, cut for {cut_secs} s");
        sim.events.clear();
        sim.run(secs(60));
        assert_eq!(sim.down_events(), []);
    }
}

#[test]
fn a_restarted_node_is_up_immediately_with_its_higher_generation() {
    let mut sim = Sim::converged(5, LAN, 1);
    sim.kill(2);
    sim.run(Duration::from_millis(300));
    sim.restart(2, 7);
    assert!(sim.run_until(secs(2), Sim::all_see_all).is_some());
    assert!(sim.members.iter().all(|member| member.generation_of(id(2)) == Some(7)));
    sim.run(secs(30));
    assert_eq!(sim.down_events(), []);
}

#[test]
fn a_node_that_leaves_is_known_to_have_left() {
    let mut sim = Sim::converged(5, LAN, 1);
    let now = sim.now;
    sim.members[4].leave(now);
    let mut leave_notices = Vec::new();
    while let Some(orbweave_state::membership::Output::Send { to, bytes }) = sim.members[4].poll_output() {
        leave_notices.push((to, bytes));
    }
    for (to, bytes) in leave_notices {
        let to = (0..5).find(|n| id(*n) == to).unwrap();
        assert_eq!(sim.inject(4, to, &bytes), Ok(()));
    }
    sim.kill(4);
    for n in 0..4 {
        assert_eq!(sim.members[n].state(id(4)), MemberState::Left);
    }
    sim.run(secs(30));
    assert_eq!(sim.down_events(), []);
}

#[test]
fn a_forgotten_node_is_removed_and_rejected() {
    let mut sim = Sim::converged(3, LAN, 1);
    sim.members[0].forget(id(2));
    sim.run(secs(10));
    assert_eq!(sim.members[0].state(id(2)), MemberState::Unknown);
    assert_eq!(sim.members[0].alive().collect::<Vec<NodeId>>(), [id(0), id(1)]);
}

#[test]
fn load_reports_reach_the_watchers() {
    let mut sim = Sim::converged(5, LAN, 1);
    sim.members[0].set_load(vec![7; 64]);
    sim.run(secs(5));
    let receivers =
        (1..5).filter(|n| sim.members[*n].load_of(id(0)).is_some_and(|(load, _)| load == [7; 64])).count();
    assert!(receivers >= 3, "only {receivers} nodes received the load report");
}

#[test]
fn the_cause_of_a_down_event_names_two_watchers() {
    let mut sim = Sim::converged(10, LAN, 3);
    sim.kill(5);
    let watchers = sim.members[0].watchers_of(id(5));
    sim.run(secs(5));
    let mut causes = 0;
    for (_, _, event) in &sim.events {
        if let Event::Down { cause: DownCause::Watchers { verdicts }, .. } = event {
            assert!(verdicts.len() >= 2 && verdicts.iter().all(|node| watchers.contains(node)));
            causes += 1;
        }
    }
    assert!(causes >= 8, "only {causes} of nine nodes decided by watcher verdicts");
}

#[test]
fn the_same_seed_and_inputs_give_the_same_outputs() {
    let trace = |seed: u64| {
        let mut sim = Sim::converged(8, WAN, seed);
        sim.record_sent = true;
        sim.loss_per_mille = 100;
        sim.run(secs(30));
        sim.kill(3);
        sim.run(secs(30));
        (sim.sent, sim.events, sim.now)
    };
    let (first, second) = (trace(5), trace(5));
    assert!(first == second);
    assert!(first.0 != trace(6).0);
}

#[test]
fn an_idle_mesh_stays_within_its_budget() {
    for (count, bytes_max) in [(5, 480), (50, 700), (300, 700)] {
        let mut sim = Sim::converged(count, LAN, 1);
        sim.run(secs(30));
        (sim.sent_bytes, sim.sent_datagrams) = (0, 0);
        sim.run(secs(60));
        let bytes = sim.sent_bytes / 60 / count;
        println!(
            "{count} nodes idle: {bytes} B/s and {:.2} datagrams/s per node",
            sim.sent_datagrams as f64 / 60.0 / count as f64
        );
        assert!(bytes <= bytes_max, "{count} nodes: {bytes} B/s per node");
    }
}

#[test]
fn two_watchers_that_lose_a_node_at_different_times_do_not_declare_it_down() {
    for seed in 0..8 {
        let mut sim = Sim::converged(10, LAN, seed);
        for other in 1..10 {
            sim.mute(0, Some(other));
            sim.run(secs(4));
        }
        sim.mute(0, None);
        sim.run(secs(10));
        assert_eq!(sim.down_events(), [], "seed {seed}");
    }
}

#[test]
fn a_watcher_that_froze_after_its_verdict_still_retracts_it() {
    let ms = Duration::from_millis;
    for seed in 0..8 {
        let mut sim = Sim::converged(10, LAN, seed);
        for other in 1..10 {
            sim.mute(0, Some(other));
            sim.run(ms(2_400));
            sim.freeze(other);
            sim.mute(0, None);
            sim.run(ms(1_300));
            sim.thaw(other, seed % 2 == 0);
        }
        sim.run(secs(10));
        // The frozen watchers may themselves be declared down.
        let down_events = sim.down_events().into_iter().filter(|(_, _, node)| *node == id(0));
        assert_eq!(down_events.collect::<Vec<_>>(), [], "seed {seed}");
    }
}
