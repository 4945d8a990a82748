//! Tests the content and timing of the claims that this node publishes.

use super::bench::{Bench, shop};
use crate::claim::EPOCH_MAX;
use crate::message::Offer;
use orbweave_scheduler::rivals::Phase;
use std::time::Duration;

#[test]
fn claim_epoch_exceeds_earlier_epochs_and_an_offer_cannot_exhaust_it() {
    for (offered, claimed) in [(0, 6), (5, 6), (8, 9), (u64::MAX, 5 + 1_024 + 1)] {
        let mut bench = Bench::new();
        bench.claim_elsewhere(0, 5, Phase::Draining);
        bench.claim(&Offer { epoch_seen: offered, ..bench.offer(0) });
        assert_eq!(bench.agent.build_claim(&shop()).ranges[0].epoch, claimed);
    }
    let mut bench = Bench::new();
    bench.claim_elsewhere(0, EPOCH_MAX, Phase::Draining);
    bench.claim(&bench.offer(0));
    assert_eq!(bench.agent.build_claim(&shop()).ranges[0].epoch, EPOCH_MAX);
}

#[test]
fn node_with_many_slots_batches_progress_updates() {
    let mut bench = Bench::new();
    bench.deploy(|spec| spec.replicas = 8);
    (0..8).for_each(|slot| bench.hold(slot));
    let is_running = |bench: &Bench| {
        let claim = &bench.catalogue.claims()[&shop()][&bench.mock.me];
        claim.at(7).is_some_and(|range| range.phase == Phase::Running)
    };
    assert!(!is_running(&bench));
    assert_eq!(bench.agent.next_deadline(), Some(bench.ctx.now.mono + Duration::from_millis(100)));
    bench.advance_secs(1);
    assert!(is_running(&bench));
}

#[test]
fn claim_corrections_are_rate_limited() {
    let mut bench = Bench::new();
    let contradicts = |bench: &mut Bench| {
        bench.agent.correct_claim(&bench.ctx, &shop());
        let claims = bench.agent.take_due_claims(bench.ctx.now.mono);
        claims.iter().filter(|(_, claim)| claim.is_correction).count()
    };
    assert_eq!([contradicts(&mut bench), contradicts(&mut bench)], [1, 0]);
    bench.advance_secs(4);
    assert_eq!(contradicts(&mut bench), 0);
    bench.advance_secs(1);
    assert_eq!(contradicts(&mut bench), 1);
}
