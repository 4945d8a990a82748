//! Placement term for proximity to a target. It prefers lower round-trip times, and enforces an optional
//! limit.

use super::{Scoring, Term};
use crate::candidate::{Candidate, CandidateContext, Choice, RoundTrip};
use crate::policy::Near;
use crate::verdict::Verdict;

/// Cap on the round-trip time that is scored, in microseconds. An unknown distance counts as this value.
const SCORED_RTT_MAX_US: u32 = 900_000;

pub(super) const PROXIMITY_TERM: Term = Term {
    name: "near",
    about: "the node must be within the required distance; -1 for each microsecond of round-trip time, at most \
         -900,000 for each target",
    filter: Some(|choice, candidate| first_violated_proximity_rule(choice, candidate).is_none()),
    rejection_reason: proximity_rejection_reason,
    scoring: Scoring::ByNode(proximity_score),
};

/// Returns the first target that is certainly too far away, the round-trip time to it (`None` if there is no
/// path), and the limit in milliseconds.
fn first_violated_proximity_rule<'c>(
    choice: &'c Choice,
    candidate: &CandidateContext,
) -> Option<(&'c Near, Option<u32>, u32)> {
    let mut targets = choice.need.policy.near.iter().zip(&candidate.near_us);
    targets.find_map(|(near, round_trip)| {
        let limit_ms = near.within_ms?;
        match *round_trip {
            RoundTrip::NoWay => Some((near, None, limit_ms)),
            RoundTrip::Measured(us) if u64::from(us) > u64::from(limit_ms) * 1_000 => {
                Some((near, Some(us), limit_ms))
            }
            // Without a measurement, leave the check to the candidate, which has measured the distance.
            RoundTrip::Measured(_) | RoundTrip::Estimated(_) | RoundTrip::Unknown => None,
        }
    })
}

fn proximity_rejection_reason(choice: &Choice, candidate: &CandidateContext) -> Verdict {
    let Some((near, us, limit_ms)) = first_violated_proximity_rule(choice, candidate) else {
        return Verdict::Fits;
    };
    Verdict::TooFar(near.to.to_string(), us, limit_ms)
}

fn proximity_score(choice: &Choice, candidate: &Candidate) -> i64 {
    let targets = 0..choice.need.policy.near.len();
    let counted = |i: usize| match candidate.near_us.get(i) {
        Some(RoundTrip::Measured(us) | RoundTrip::Estimated(us)) => (*us).min(SCORED_RTT_MAX_US),
        Some(RoundTrip::NoWay | RoundTrip::Unknown) | None => SCORED_RTT_MAX_US,
    };
    targets.map(|i| -i64::from(counted(i))).sum()
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use crate::candidate::Candidate;
    use crate::policy::{Near, Policy, Target};
    use orbweave_model::NodeId;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    #[test]
    fn nearer_scores_higher_and_only_certain_violations_are_rejected() {
        use RoundTrip::{Estimated, Measured, NoWay, Unknown};
        let to = Target::Workload("db".parse().unwrap());
        let near = vec![Near { to, within_ms: Some(20) }];
        let sample = Sample { policy: Policy { near, ..Policy::default() }, ..Sample::default() };
        let none = labels(&[]);
        let at = |node, round_trip| Candidate { near_us: vec![round_trip], ..candidate(node, &none) };
        let candidates = [
            at(1, Measured(5_000)),
            at(2, Measured(20_001)),
            at(3, Estimated(20_001)),
            at(4, Unknown),
            at(5, NoWay),
        ];
        let far = |rtt| Verdict::TooFar("workload db".into(), rtt, 20);
        let verdicts = [Verdict::Fits, far(Some(20_001)), Verdict::Fits, Verdict::Fits, far(None)];
        assert_eq!(sample.judge(&candidates), verdicts);
        assert_eq!(sample.shares("near", &candidates), [-5_000, -20_001, -20_001, -900_000, -900_000]);
    }

    #[test]
    fn nearest_of_many_candidates_is_found_for_every_seed() {
        let near = vec![Near { to: Target::Workload("db".parse().unwrap()), within_ms: None }];
        let sample = Sample { policy: Policy { near, ..Policy::default() }, ..Sample::default() };
        let none = labels(&[]);
        let far = |node| {
            let near_us = vec![RoundTrip::Measured(1_000 * u32::from(node))];
            Candidate { near_us, ..candidate(node, &none) }
        };
        let candidates: Vec<_> = (1..=200).rev().map(far).collect();
        for seed in 0..20 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let best = Choice::new(sample.need(), &candidates).best(&mut rng);
            assert_eq!(best.unwrap().0, NodeId([1; 32]), "seed {seed}");
        }
    }
}
