//! Tests with malicious members that have valid certificates, and with corrupted datagrams.

use super::sim::{Sim, id, secs};
use minicbor::Encoder;
use orbweave_model::NodeId;
use orbweave_state::membership::{Event, MemberState};
use std::time::Duration;

const LAN: Duration = Duration::from_millis(1);
const ATTACKER: usize = 0;
const VICTIM: usize = 2;

fn encode_identity(e: &mut Encoder<Vec<u8>>, node: NodeId, generation: u64) {
    e.array(2).unwrap().bytes(node.as_bytes()).unwrap().u64(generation).unwrap();
}

/// Encodes SWIM gossip from the attacker about the victim. State 1 is Suspect, 2 is Down.
fn gossip(to: usize, generation: u64, incarnation: u16, state: u8) -> Vec<u8> {
    let mut e = Encoder::new(vec![0u8]);
    e.map(4).unwrap().u8(0).unwrap();
    encode_identity(&mut e, id(ATTACKER), 1);
    e.u8(1).unwrap().u16(0).unwrap().u8(2).unwrap();
    encode_identity(&mut e, id(to), 1);
    e.u8(3).unwrap().u8(8).unwrap();
    let mut bytes = e.into_writer();
    bytes.extend_from_slice(&1u16.to_be_bytes());
    let mut e = Encoder::new(bytes);
    e.array(3).unwrap();
    encode_identity(&mut e, id(VICTIM), generation);
    e.u16(incarnation).unwrap().u8(state).unwrap();
    e.into_writer()
}

fn verdict(generation: u64) -> Vec<u8> {
    verdict_about(VICTIM, generation)
}

fn verdict_about(node: usize, generation: u64) -> Vec<u8> {
    let mut e = Encoder::new(vec![3u8]);
    e.map(2).unwrap().u8(0).unwrap().u64(1).unwrap().u8(1).unwrap();
    encode_identity(&mut e, id(node), generation);
    e.into_writer()
}

fn down_notice(generation: u64) -> Vec<u8> {
    let mut e = Encoder::new(vec![4u8]);
    e.map(2).unwrap().u8(0).unwrap().u64(1).unwrap().u8(1).unwrap().u64(generation).unwrap();
    e.into_writer()
}

/// Sends a datagram from the attacker to every node except the victim, ten times a second.
fn send_false_reports(sim: &mut Sim, span: Duration, make_datagram: impl Fn(usize) -> Vec<u8>) {
    let end = sim.now + span;
    while sim.now < end {
        for to in (0..sim.members.len()).filter(|n| *n != ATTACKER && *n != VICTIM) {
            assert_eq!(
                sim.inject(ATTACKER, to, &make_datagram(to)),
                Ok(()),
                "the false report is well-formed"
            );
        }
        sim.run(Duration::from_millis(100));
    }
}

fn assert_victim_alive(sim: &Sim) {
    assert_eq!(sim.down_events(), []);
    for (n, member) in sim.members.iter().enumerate() {
        assert!(member.is_alive(id(VICTIM)), "node {n} believed the attacker");
        assert_eq!(member.generation_of(id(VICTIM)), Some(1));
    }
}

#[test]
fn one_attacker_cannot_get_a_live_node_declared_down_by_verdicts() {
    for count in [3, 4, 5, 12] {
        let mut sim = Sim::converged(count, LAN, 1);
        send_false_reports(&mut sim, secs(30), |_| verdict(1));
        assert_victim_alive(&sim);
    }
}

/// Two colluding members can only get a node declared down if both are its watchers.
#[test]
fn two_attackers_cannot_get_a_node_declared_down_unless_both_watch_it() {
    let attackers = [0, 1];
    for count in [12, 30] {
        let mut sim = Sim::converged(count, LAN, 1);
        let watched = |sim: &Sim, node: usize| {
            let watchers = sim.members[count - 1].watchers_of(id(node));
            attackers.iter().all(|attacker| watchers.contains(&id(*attacker)))
        };
        let safe: Vec<usize> = (2..count).filter(|node| !watched(&sim, *node)).collect();
        assert!(safe.len() * 2 > count, "most nodes are not watched by both attackers");
        for _ in 0..60 {
            for (attacker, to) in
                attackers.iter().flat_map(|attacker| (2..count).map(move |to| (*attacker, to)))
            {
                for subject in safe.iter().filter(|subject| **subject != to) {
                    assert_eq!(
                        sim.inject(attacker, to, &verdict_about(*subject, 1)),
                        Ok(()),
                        "the verdict is well-formed"
                    );
                }
            }
            sim.run(secs(1));
        }
        assert_eq!(sim.down_events(), [], "{count} nodes");
    }
}

#[test]
fn one_attacker_cannot_get_a_live_node_declared_down_by_gossip() {
    for (generation, incarnation, state) in [
        (1, 0, 2),
        (1, u16::MAX, 2),
        (1, 0, 1),
        (1, u16::MAX, 1),
        (9, 0, 2),
        (u64::MAX, 0, 2),
        (u64::MAX, 0, 0),
    ] {
        for count in [3, 5, 12] {
            let mut sim = Sim::converged(count, LAN, 1);
            send_false_reports(&mut sim, secs(20), |to| gossip(to, generation, incarnation, state));
            assert_victim_alive(&sim);
        }
    }
}

#[test]
fn a_verdict_with_a_forged_generation_is_ignored() {
    let mut sim = Sim::converged(5, LAN, 1);
    send_false_reports(&mut sim, secs(10), |_| verdict(9));
    assert_victim_alive(&sim);
}

#[test]
fn renewals_caused_by_one_attacker_are_rate_limited() {
    let mut sim = Sim::converged(5, LAN, 1);
    for _ in 0..600 {
        let generation = sim.members[VICTIM].generation();
        assert_eq!(sim.inject(ATTACKER, VICTIM, &down_notice(generation)), Ok(()));
        sim.run(Duration::from_millis(100));
    }
    let renewals = sim.events.iter().filter(|(_, _, event)| matches!(event, Event::Renewed { .. })).count();
    assert!((1..=2).contains(&renewals), "{renewals} renewals in a minute");
    assert_eq!(sim.down_events(), []);
    assert!(sim.all_see_all());
}

#[test]
fn a_datagram_that_names_another_sender_is_refused() {
    let mut sim = Sim::converged(3, LAN, 1);
    let now = sim.now;
    let bytes = gossip(1, 1, 0, 2);
    assert!(sim.members[1].handle_datagram(now, id(VICTIM), &bytes).is_err());
    assert!(sim.members[1].handle_datagram(now, id(1), &bytes).is_err());
}

#[test]
fn mutated_datagrams_cause_no_panic_and_no_false_failures() {
    let mut sim = Sim::converged(6, LAN, 1);
    sim.members[1].set_load(vec![1; 64]);
    sim.record_sent = true;
    sim.run(secs(12));
    sim.record_sent = false;
    let mut samples = std::mem::take(&mut sim.sent);
    samples.push((ATTACKER, 1, gossip(1, 1, 0, 2)));
    samples.push((ATTACKER, 1, verdict(1)));
    samples.push((ATTACKER, 1, down_notice(1)));
    let mut handled = 0;
    // Only the attacker sends corrupt datagrams, because a node's statements about itself are trusted.
    for (_, to, bytes) in samples.iter().filter(|(from, to, _)| *from == ATTACKER && *to != VICTIM).take(400)
    {
        for at in 0..bytes.len() {
            let mut mutant = bytes.clone();
            mutant[at] ^= 1 << sim.random_below(8);
            if sim.random_below(4) == 0 {
                mutant.truncate(at);
            }
            if sim.random_below(8) == 0 {
                mutant.push(sim.random_below(256) as u8);
            }
            let _ = sim.inject(ATTACKER, *to, &mutant);
            handled += 1;
        }
        sim.run(Duration::from_millis(5));
    }
    for _ in 0..5_000 {
        let length = sim.random_below(1_200) as usize;
        let mut noise: Vec<u8> = (0..length).map(|_| sim.random_below(256) as u8).collect();
        if let Some(kind) = noise.first_mut() {
            *kind %= 7;
        }
        let _ = sim.inject(ATTACKER, 1, &noise);
        handled += 1;
    }
    assert!(handled > 5_000);
    sim.run(secs(30));
    assert!(sim.down_events().iter().all(|(_, _, node)| *node == id(ATTACKER)));
    assert!((1..6).all(|a| (1..6).all(|b| sim.members[a].state(id(b)) == MemberState::Alive)));
}
