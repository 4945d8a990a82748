//! Placement term that prefers nodes near the placer, in the absence of other proximity rules.

use super::{Term, score_term};

pub(super) const DISTANCE_TERM: Term = score_term(
    "distance",
    "-1 for each millisecond of round-trip time from the placer, at most -900; -500 if not measured",
    |_, candidate| -i64::from(candidate.rtt_us.unwrap_or(500_000) / 1_000).min(900),
);

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use crate::candidate::{Candidate, Choice};
    use orbweave_model::NodeId;
    use std::cmp::Reverse;

    #[test]
    fn spread_outranks_load_then_readiness_then_distance() {
        let none = labels(&[]);
        let plain = |node| candidate(node, &none);
        let candidates = [
            Candidate { held: 1, ready: true, ..plain(1) },
            Candidate { load: 1, ..plain(2) },
            Candidate { rtt_us: Some(700_000), ..plain(3) },
            plain(4),
            Candidate { ready: true, ..plain(5) },
        ];
        let sample = Sample::default();
        let choice = Choice::new(sample.need(), &candidates);
        let mut order: Vec<&Candidate> = candidates.iter().collect();
        order.sort_by_key(|candidate| Reverse(choice.score(candidate)));
        assert!(order.iter().map(|candidate| candidate.node).eq([5, 4, 3, 2, 1].map(|n| NodeId([n; 32]))));
    }
}
