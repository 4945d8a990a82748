//! Peers that are provably alive without a usable link.

use crate::LAN;
use crate::sim::{Sim, id, secs};
use orbweave_state::membership::{Event, MemberState};

#[test]
fn a_peer_that_is_heard_indirectly_is_not_judged_and_causes_no_self_doubt() {
    for count in [2, 3, 5, 12] {
        let mut sim = Sim::settled(count, LAN, 1);
        sim.cut(|n| n == 0);
        sim.run_with_proofs(secs(120));
        assert_eq!(sim.downs(), [], "{count} nodes");
        assert!(!sim.events.iter().any(|(_, _, event)| matches!(event, Event::SelfDoubt { .. })));
        assert_eq!(sim.members[1].state(id(0)), MemberState::Suspect);
        assert!(sim.members[1].is_unreachable(id(0)));
        sim.heal();
        assert!(sim.until(secs(2), Sim::all_see_all).is_some(), "{count} nodes");
        assert!(sim.members.iter().all(|member| member.generation() == 1));
    }
}

#[test]
fn a_peer_is_judged_when_its_last_proof_expires() {
    let mut sim = Sim::settled(5, LAN, 2);
    sim.cut(|n| n == 0);
    sim.run_with_proofs(secs(20));
    sim.kill(0);
    let took = sim.until(secs(10), |sim| sim.everyone_holds_down(0));
    assert!(took.is_some_and(|took| secs(2) < took && took < secs(4)), "{took:?}");
}

#[test]
fn a_proof_revives_a_peer_that_is_down_or_was_never_linked() {
    let mut unlinked = Sim::new(3, LAN, 3);
    unlinked.cut(|n| n == 0);
    unlinked.introduce();
    let mut down = Sim::settled(3, LAN, 3);
    down.cut(|n| n == 0);
    for mut sim in [unlinked, down] {
        sim.run(secs(30));
        assert!(!sim.members[1].is_alive(id(0)));
        sim.events.clear();
        sim.run_with_proofs(secs(30));
        assert!(sim.members[1].is_alive(id(0)) && sim.members[1].alive().count() == 3);
        let came = |event: &Event| matches!(event, Event::Up { came: true, .. });
        assert_eq!(sim.events.iter().filter(|(_, n, event)| *n == 1 && came(event)).count(), 1);
        assert_eq!(sim.downs(), []);
        sim.run(secs(4));
        assert!(!sim.members[1].is_alive(id(0)));
        assert!(sim.downs().iter().any(|(_, n, node)| (*n, *node) == (1, id(0))));
    }
}

#[test]
fn an_earlier_proof_does_not_delay_failover_once_the_link_works_again() {
    let mut sim = Sim::settled(5, LAN, 4);
    sim.cut(|n| n == 0);
    sim.run_with_proofs(secs(2));
    sim.heal();
    (1..5).for_each(|n| sim.members[n].heard_indirectly(sim.now, id(0)));
    assert!(sim.until(secs(2), Sim::all_see_all).is_some());
    sim.kill(0);
    assert!(sim.until(secs(2), |sim| sim.everyone_holds_down(0)).is_some());
}

#[test]
fn losing_most_peers_that_were_only_heard_indirectly_causes_self_doubt_first() {
    let mut sim = Sim::new(5, LAN, 5);
    sim.cut(|n| n == 0);
    sim.introduce();
    sim.run_with_proofs(secs(20));
    sim.run(secs(15));
    assert!(sim.members[0].in_self_doubt() && sim.members[0].alive().count() == 5);
    assert!(!sim.members[1].is_alive(id(0)));
    sim.run(secs(10));
    assert_eq!(sim.members[0].alive().count(), 1);
}
