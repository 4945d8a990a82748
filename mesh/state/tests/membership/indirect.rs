//! Peers that are provably alive without a usable link.

use crate::LAN;
use crate::sim::{Sim, id, secs};
use orbweave_state::membership::{Event, MemberState};

#[test]
fn a_peer_seen_indirectly_is_not_declared_down_and_causes_no_self_doubt() {
    for count in [2, 3, 5, 12] {
        let mut sim = Sim::converged(count, LAN, 1);
        sim.cut(|n| n == 0);
        sim.run_with_proofs(secs(120));
        assert_eq!(sim.down_events(), [], "{count} nodes");
        assert!(!sim.events.iter().any(|(_, _, event)| matches!(event, Event::SelfDoubt { .. })));
        assert_eq!(sim.members[1].state(id(0)), MemberState::Suspect);
        assert!(sim.members[1].is_alive_but_unreachable(id(0)));
        sim.heal();
        assert!(sim.run_until(secs(2), Sim::all_see_all).is_some(), "{count} nodes");
        assert!(sim.members.iter().all(|member| member.generation() == 1));
    }
}

#[test]
fn a_peer_is_declared_down_when_its_last_proof_expires() {
    let mut sim = Sim::converged(5, LAN, 2);
    sim.cut(|n| n == 0);
    sim.run_with_proofs(secs(20));
    sim.kill(0);
    let elapsed = sim.run_until(secs(10), |sim| sim.is_down_everywhere(0));
    assert!(elapsed.is_some_and(|elapsed| secs(2) < elapsed && elapsed < secs(4)), "{elapsed:?}");
}

#[test]
fn a_node_that_was_frozen_has_time_to_get_a_new_proof() {
    for timers_first in [false, true] {
        let mut sim = Sim::converged(5, LAN, 2);
        sim.cut(|n| n == 0);
        sim.run_with_proofs(secs(20));
        sim.freeze(1);
        sim.run_with_proofs(secs(60));
        sim.thaw(1, timers_first);
        let elapsed = sim.run_until(secs(10), |sim| !sim.members[1].is_alive(id(0)));
        assert!(elapsed.is_some_and(|elapsed| elapsed > secs(6)), "{elapsed:?}");
    }
}

#[test]
fn a_proof_expires_on_a_node_that_freezes_repeatedly() {
    let mut sim = Sim::converged(5, LAN, 2);
    sim.cut(|n| n == 0);
    sim.run_with_proofs(secs(20));
    sim.kill(0);
    for _ in 0..5 {
        sim.freeze(1);
        sim.run(secs(2));
        sim.thaw(1, true);
        sim.run(secs(4));
    }
    assert!(!sim.members[1].is_seen_indirectly(id(0)));
}

#[test]
fn a_proof_revives_a_peer_that_is_down_or_was_never_linked() {
    let mut unlinked = Sim::new(3, LAN, 3);
    unlinked.cut(|n| n == 0);
    unlinked.share_generations();
    let mut down = Sim::converged(3, LAN, 3);
    down.cut(|n| n == 0);
    for mut sim in [unlinked, down] {
        sim.run(secs(30));
        assert!(!sim.members[1].is_alive(id(0)));
        sim.events.clear();
        sim.run_with_proofs(secs(30));
        assert!(sim.members[1].is_alive(id(0)) && sim.members[1].alive().count() == 3);
        let is_newly_up = |event: &Event| matches!(event, Event::Up { came: true, .. });
        assert_eq!(sim.events.iter().filter(|(_, n, event)| *n == 1 && is_newly_up(event)).count(), 1);
        assert_eq!(sim.down_events(), []);
        sim.run(secs(4));
        assert!(!sim.members[1].is_alive(id(0)));
        assert!(sim.down_events().iter().any(|(_, n, node)| (*n, *node) == (1, id(0))));
    }
}

#[test]
fn a_revived_peer_stays_alive_when_its_link_recovers_and_the_proofs_stop() {
    for seconds in 10..20 {
        let mut sim = Sim::converged(5, LAN, 6);
        sim.cut(|n| n == 0);
        sim.run(secs(30));
        sim.run_with_proofs(secs(seconds));
        sim.heal();
        sim.events.clear();
        sim.run(secs(10));
        assert_eq!(sim.down_events(), [], "after {seconds} s");
        assert!(sim.all_see_all());
    }
}

#[test]
fn an_earlier_proof_does_not_delay_failover_once_the_link_works_again() {
    let mut sim = Sim::converged(5, LAN, 4);
    sim.cut(|n| n == 0);
    sim.run_with_proofs(secs(2));
    sim.heal();
    (1..5).for_each(|n| sim.members[n].record_relayed_liveness_proof(sim.now, id(0)));
    assert!(sim.run_until(secs(2), Sim::all_see_all).is_some());
    sim.kill(0);
    assert!(sim.run_until(secs(2), |sim| sim.is_down_everywhere(0)).is_some());
}

#[test]
fn losing_most_peers_that_were_only_seen_indirectly_causes_self_doubt_first() {
    let mut sim = Sim::new(5, LAN, 5);
    sim.cut(|n| n == 0);
    sim.share_generations();
    sim.run_with_proofs(secs(20));
    sim.run(secs(15));
    assert!(sim.members[0].in_self_doubt() && sim.members[0].alive().count() == 5);
    assert!(!sim.members[1].is_alive(id(0)));
    sim.run(secs(10));
    assert_eq!(sim.members[0].alive().count(), 1);
}
