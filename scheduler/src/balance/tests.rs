use super::*;

const IDLE: Candidate =
    Candidate { rtt_us: 1_000, outstanding: 0, local: false, failed_recently: false, untried: false };

/// Expected number of exploring picks in 10,000. They are spread evenly over all replicas.
const EXPLORING_PICKS: usize = 10_000 / EXPLORE_ONE_IN as usize;

/// Derives uniformly random bits from a counter (splitmix64).
fn random_bits(counter: u64) -> u64 {
    let mut z = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

fn count_picks(candidates: &[Candidate], index: usize) -> usize {
    (0..10_000).filter(|&i| pick(candidates, random_bits(i)) == Some(index)).count()
}

#[test]
fn no_candidates_yield_none_and_a_sole_candidate_is_picked_even_if_it_failed() {
    assert_eq!(pick(&[], 9), None);
    let failed = Candidate { failed_recently: true, ..IDLE };
    assert_eq!(pick(&[failed], 9), Some(0));
}

#[test]
fn equal_replicas_share_calls_evenly() {
    for index in 0..3 {
        let got = count_picks(&[IDLE; 3], index);
        assert!((3_000..3_700).contains(&got), "replica {index} got {got} of 10,000");
    }
}

#[test]
fn a_replica_that_failed_recently_is_avoided_while_there_is_another() {
    let failed = Candidate { failed_recently: true, ..IDLE };
    let busy = Candidate { outstanding: 500, ..IDLE };
    assert_eq!(count_picks(&[failed, busy], 0), 0);
    assert_eq!(count_picks(&[failed, failed, busy], 2), 10_000);
}

#[test]
fn the_busier_of_two_is_chosen_only_to_explore() {
    let busy = Candidate { outstanding: 3, ..IDLE };
    assert!((1..EXPLORING_PICKS).contains(&count_picks(&[busy, IDLE], 0)));
}

#[test]
fn slow_replica_is_occasionally_measured_again() {
    let far = Candidate { rtt_us: 500_000, ..IDLE };
    let local = Candidate { rtt_us: 0, local: true, ..IDLE };
    assert!((1..EXPLORING_PICKS).contains(&count_picks(&[far, IDLE, local], 0)));
}

#[test]
fn untried_replica_is_preferred_for_one_call_at_a_time() {
    let fresh = Candidate { rtt_us: 500_000, untried: true, ..IDLE };
    assert_eq!(count_picks(&[IDLE, fresh, IDLE], 1), 10_000);
    let busy = Candidate { outstanding: 1, ..fresh };
    assert!(count_picks(&[IDLE, busy, IDLE], 1) < EXPLORING_PICKS);
    let failed = Candidate { failed_recently: true, ..fresh };
    assert_eq!(count_picks(&[IDLE, failed, IDLE], 1), 0);
}

#[test]
fn local_replica_is_preferred_unless_overloaded() {
    let local = Candidate { rtt_us: 0, local: true, ..IDLE };
    assert!(count_picks(&[IDLE, local, IDLE], 1) > 10_000 - EXPLORING_PICKS);
    let crowded = Candidate { outstanding: 100, ..local };
    assert!(count_picks(&[IDLE, crowded, IDLE], 1) < EXPLORING_PICKS);
}

#[test]
fn near_replica_is_preferred_unless_overloaded() {
    let far = Candidate { rtt_us: 40_000, ..IDLE };
    assert!(count_picks(&[far, IDLE], 0) < EXPLORING_PICKS);
    let crowded = Candidate { outstanding: 40, ..IDLE };
    assert!(count_picks(&[far, crowded], 0) > 10_000 - EXPLORING_PICKS);
}

#[test]
fn extreme_values_do_not_overflow() {
    let extreme = Candidate { rtt_us: u32::MAX, outstanding: u32::MAX, ..IDLE };
    assert!(pick(&[extreme, extreme], u64::MAX).is_some());
    let mut typical = Typical::default();
    for _ in 0..100 {
        typical.observe(Duration::MAX);
    }
    assert_eq!(typical.hedge_after(), HEDGE_AFTER_MAX);
}

#[test]
fn hedge_delay_is_three_times_the_typical_latency_and_at_least_250_ms() {
    let mut fast = Typical::default();
    let mut slow = Typical::default();
    for _ in 0..200 {
        fast.observe(Duration::from_millis(2));
        slow.observe(Duration::from_millis(400));
    }
    assert_eq!(fast.hedge_after(), HEDGE_AFTER_MIN);
    let after = slow.hedge_after();
    assert!(after >= Duration::from_millis(1_190) && after <= Duration::from_millis(1_300), "{after:?}");
}
