//! Tests that malicious members and unauthenticated attackers cannot harm honest nodes.

use crate::{assert_no_violations, cluster_with_app, secs};
use orbweave_simnet::adversary::{LIES, Liar, Lie, NOISES, Noise, Stranger};
use orbweave_simnet::dice::Dice;
use orbweave_simnet::hooks::Adversary;
use orbweave_simnet::{Cluster, Faults, check};

/// Starts the adversaries, changes the mesh while they act, then removes them and asserts that the mesh soon
/// converges.
fn assert_withstands(seed: u64, faults: Faults, adversaries: Vec<Box<dyn Adversary>>) {
    let names: Vec<&str> = adversaries.iter().map(|adversary| adversary.name()).collect();
    let mut cluster = cluster_with_app(7, 5, seed, faults);
    for adversary in adversaries {
        cluster.add_adversary(adversary);
    }
    cluster.run(secs(20));
    let mut spec = cluster.spec("more", 4);
    cluster.submit(1, "more", &spec);
    cluster.run(secs(30));
    cluster.kill(2);
    cluster.run(secs(20));
    cluster.start(2);
    (spec.generation, spec.replicas) = (2, 2);
    cluster.submit(1, "more", &spec);
    cluster.run(secs(50));
    assert_no_violations(&cluster);
    assert!(cluster.misdeeds() > 0, "{names:?} performed no attack");
    cluster.dismiss_adversaries();
    // Restart the malicious members as honest nodes.
    for i in (0..7).filter(|i| cluster.is_controlled(*i)).collect::<Vec<_>>() {
        cluster.restart(i, secs(1));
    }
    let healed = cluster.until(secs(180), |c| check::whole(c).is_ok());
    assert!(healed.is_some(), "{names:?}, seed {seed}: {:?}\n{}", check::whole(&cluster), cluster.story(60));
    assert_no_violations(&cluster);
}

#[test]
fn one_malicious_member_cannot_violate_invariants() {
    for (seed, lie) in (0..).zip(LIES) {
        println!("{lie:?}");
        let faults = [Faults::default(), Faults::default().without_gossip()][seed as usize % 2].clone();
        assert_withstands(seed, faults, vec![Box::new(Liar::new(Dice::new(seed), 3, lie))]);
    }
}

#[test]
fn traffic_from_unauthenticated_peers_has_no_effect() {
    for (seed, noise) in (0..).zip(NOISES) {
        assert_withstands(seed, Faults::default(), vec![Box::new(Stranger::new(Dice::new(seed), noise))]);
    }
}

#[test]
fn mesh_withstands_random_adversaries() {
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..8 {
        let mut dice = Dice::new(seed);
        let (noise, lie) = (dice.pick(&NOISES).copied(), dice.pick(&LIES).copied());
        let unauthenticated = Stranger::new(Dice::new(dice.roll()), noise.unwrap_or(Noise::Mutated));
        let malicious = Liar::new(Dice::new(dice.roll()), 3, lie.unwrap_or(Lie::Withholds));
        let adversaries: Vec<Box<dyn Adversary>> = vec![Box::new(unauthenticated), Box::new(malicious)];
        kinds.extend(adversaries.iter().map(|adversary| adversary.name()));
        assert_withstands(seed, Faults::rough(), adversaries);
    }
    assert!(kinds.len() > 4, "{kinds:?}");
}

#[test]
fn member_with_inflated_epochs_wins_slots_and_loses_them_when_it_dies() {
    let mut cluster = cluster_with_app(5, 3, 1, Faults::default());
    cluster.add_adversary(Box::new(Liar::new(Dice::new(1), 4, Lie::InflatesEpochs)));
    cluster.run(secs(60));
    let honest_instances = |c: &Cluster| c.hosts[..4].iter().map(|h| h.instances.len()).sum::<usize>();
    // Some of its epochs exceed the limit and are rejected, but a claim within the limit wins.
    cluster.expect(secs(300), |c| match honest_instances(c) {
        0..3 => Ok(()),
        all => Err(format!(
            "{all} slots still run on honest nodes, although the attacker's claims are validly signed"
        )),
    });
    cluster.dismiss_adversaries();
    cluster.kill(4);
    cluster.expect(secs(60), |c| check::placed(c, "app", 3));
    assert_no_violations(&cluster);
}
