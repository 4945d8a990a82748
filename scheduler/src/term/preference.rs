//! Placement term for preferred labels.

use super::{Term, score_term};
use crate::candidate::{Candidate, Choice};

/// Score added per unit of weight of a matching preference. At the maximum weight, a match offsets the
/// penalty for one existing replica on the node.
const SCORE_PER_WEIGHT: i64 = 10_000;

pub(super) const PREFERENCE_TERM: Term = score_term(
    "preference",
    "+10,000 for each unit of weight of a preference that the node meets",
    preference_score,
);

fn preference_score(choice: &Choice, candidate: &Candidate) -> i64 {
    let met = choice.need.policy.prefers.iter().filter(|p| p.wants.matches(candidate.labels));
    met.map(|preference| SCORE_PER_WEIGHT * i64::from(preference.weight)).sum()
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use crate::policy::{Policy, Preference};
    use crate::verdict::Verdict;

    #[test]
    fn preferences_score_by_weight_and_reject_no_node() {
        let prefers = |wants: &str, weight| Preference { wants: wants.parse().unwrap(), weight };
        let policy =
            Policy { prefers: vec![prefers("tier=edge", 100), prefers("!spot", 1)], ..Policy::default() };
        let sample = Sample { policy, ..Sample::default() };
        let (edge, spot) = (labels(&["tier=edge"]), labels(&["spot=yes"]));
        let candidates = [candidate(1, &edge), candidate(2, &spot)];
        assert_eq!(sample.shares("preference", &candidates), [1_010_000, 0]);
        assert!(sample.judge(&candidates).iter().all(|v| *v == Verdict::Fits));
    }
}
