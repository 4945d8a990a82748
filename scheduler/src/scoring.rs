//! Applies the [terms](crate::term) to the candidates of a [`Choice`], and picks the best candidate.

use crate::candidate::{Candidate, Choice, Place, SCORED_MAX};
use crate::rank::SlotKey;
use crate::term::{self, Share, Term, Weigh};
use crate::verdict::Verdict;
use orbweave_model::NodeId;
use rand::{Rng, RngExt};

impl<'a> Choice<'a> {
    /// Whether a candidate can take the slot, and if not, the first reason.
    pub fn judge(&self, candidate: &Candidate) -> Verdict {
        let place = self.place(candidate);
        let refuses = |term: &&Term| term.fits.is_some_and(|fits| !fits(self, &place));
        term::ALL.iter().find(refuses).map_or(Verdict::Fits, |term| (term.verdict)(self, &place))
    }

    /// What counts for and against a candidate; the sum is its score.
    pub fn shares(&self, candidate: &Candidate) -> Vec<Share> {
        let place = self.place(candidate);
        let value = |term: &Term| match term.weigh {
            Weigh::Never => 0,
            Weigh::Alone(weigh) => weigh(self, candidate),
            Weigh::Among(weigh) => weigh(self, &place),
        };
        let share = |term: &Term| Share { name: term.name, value: value(term) };
        term::ALL.iter().map(share).filter(|share| share.value != 0).collect()
    }

    fn fits(&self, place: &Place) -> bool {
        term::ALL.iter().all(|term| term.fits.is_none_or(|fits| fits(self, place)))
    }

    /// What the node alone counts.
    fn weigh_alone(&self, candidate: &Candidate) -> i64 {
        let alone =
            |term: &Term| if let Weigh::Alone(weigh) = term.weigh { weigh(self, candidate) } else { 0 };
        term::ALL.iter().map(alone).fold(0, i64::saturating_add)
    }

    /// What it counts where the workload's other replicas are: never more than 0.
    fn weigh_among(&self, place: &Place) -> i64 {
        let among = |term: &Term| if let Weigh::Among(weigh) = term.weigh { weigh(self, place) } else { 0 };
        term::ALL.iter().map(among).fold(0, i64::saturating_add)
    }

    fn weigh(&self, place: &Place) -> i64 {
        self.weigh_alone(place).saturating_add(self.weigh_among(place))
    }

    /// How good a place a candidate is, whether or not it can take the slot.
    pub fn score(&self, candidate: &Candidate) -> i64 {
        self.weigh(&self.place(candidate))
    }

    /// The same. `None` if it cannot take the slot.
    pub fn score_if_fits(&self, candidate: &Candidate) -> Option<i64> {
        let place = self.place(candidate);
        self.fits(&place).then(|| self.weigh(&place))
    }

    /// The best place for the slot, and its score: of candidates that are drawn by `rng` until
    /// [`SCORED_MAX`] of them fit, or of all; ties go by rendezvous.
    pub fn best(&self, rng: &mut impl Rng) -> Option<(NodeId, i64)> {
        let key = SlotKey::new(self.need.workload, self.need.slot);
        let rank = |score: i64, node: NodeId| (score, key.weight(node), node);
        let best = if self.need.policy.near.is_empty() {
            let fitting = self.drawn(rng).filter_map(|c| Some(rank(self.score_if_fits(c)?, c.node)));
            fitting.take(SCORED_MAX).max()
        } else {
            // After the first few hardly any is better, and only that one must fit.
            self.candidates.iter().fold(None, |best: Option<(i64, u64, NodeId)>, candidate| {
                let alone = self.weigh_alone(candidate);
                if best.is_some_and(|(most, ..)| alone < most) {
                    return best;
                }
                let place = self.place(candidate);
                let score = alone.saturating_add(self.weigh_among(&place));
                let this = Some(rank(score, candidate.node));
                if this > best && self.fits(&place) { this } else { best }
            })
        };
        best.map(|(score, _, node)| (node, score))
    }

    /// All candidates, in an order that is drawn as they are taken.
    fn drawn(&self, rng: &mut impl Rng) -> impl Iterator<Item = &'a Candidate<'a>> {
        let mut order: Vec<&Candidate<'a>> = self.candidates.iter().collect();
        (0..order.len()).map(move |i| {
            let j = rng.random_range(i..order.len());
            order.swap(i, j);
            order[i]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::candidate::RoundTrip;
    use crate::policy::{Near, Policy, Preference, Spread, Target};
    use crate::term::sample::{Sample, candidate, labels};
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    proptest! {
        /// Most places are never looked up among the replicas: none of them is the best.
        #[test]
        fn near_something_the_best_of_all_that_fit_is_found(
            nodes in proptest::collection::vec((0..3_usize, 0..3_u32, 0..4_u32, any::<bool>()), 1..40),
            at_most in proptest::option::of(1..5_u32),
        ) {
            let sites = [labels(&["site=north", "tier=edge"]), labels(&["site=south"]), labels(&[])];
            let policy = Policy {
                prefers: vec![Preference { wants: "tier=edge".parse().unwrap(), weight: 1 }],
                spread: vec![Spread { over: "site".into(), at_most, max_skew: None }],
                near: vec![Near { to: Target::Node(NodeId([0; 32])), within_ms: Some(2) }],
                ..Policy::default()
            };
            let sample = Sample { policy, ..Sample::default() };
            let node = |(i, (site, held, far, ready)): (usize, &(usize, u32, u32, bool))| Candidate {
                held: *held,
                ready: *ready,
                near_us: vec![RoundTrip::Measured(far * 1_000)],
                ..candidate(u8::try_from(i).unwrap(), &sites[*site])
            };
            let candidates: Vec<Candidate> = nodes.iter().enumerate().map(node).collect();
            let choice = Choice::new(sample.need(), &candidates);
            let key = SlotKey::new("w", 0);
            let ranks = candidates.iter().filter_map(|c| Some((choice.score_if_fits(c)?, key.weight(c.node), c.node)));
            let best = ranks.max().map(|(score, _, node)| (node, score));
            prop_assert_eq!(choice.best(&mut ChaCha8Rng::seed_from_u64(0)), best);
        }
    }
}
