//! Tests of sites and mirrors.

use orbweave_simnet::sites;

#[test]
fn sites_keep_their_data_through_outages_and_a_restore() {
    let mut episodes = std::collections::BTreeSet::new();
    for seed in [0, 3, 22] {
        let outcome = sites::run(seed);
        assert_eq!(outcome.failure, None, "seed {seed}:\n{}", outcome.story);
        episodes.extend(outcome.counts.into_keys());
    }
    assert!(
        ["long-outage", "lost-ship", "turbulence"].iter().all(|name| episodes.contains(name)),
        "{episodes:?}"
    );
}

#[test]
fn a_mirror_catches_up_with_little_more_than_the_changes() {
    for of in sites::traffic::measure(20_000, 500).unwrap() {
        assert!(of.bytes - of.baseline_bytes < 2 * of.changed_bytes, "{of:?}");
    }
}
