//! Applies the [terms](crate::term) to the candidates of a [`Choice`], and picks the best candidate.

use crate::candidate::{Candidate, CandidateContext, Choice, SCORED_MAX};
use crate::rank::SlotKey;
use crate::term::{self, Scoring, Share, Term};
use crate::verdict::Verdict;
use orbweave_model::NodeId;
use rand::{Rng, RngExt};

impl<'a> Choice<'a> {
    /// Returns `Verdict::Fits` if the candidate can take the slot, and otherwise the first reason why it
    /// cannot.
    pub fn judge(&self, candidate: &Candidate) -> Verdict {
        let place = self.context_for(candidate);
        let refuses = |term: &&Term| term.filter.is_some_and(|fits| !fits(self, &place));
        term::ALL.iter().find(refuses).map_or(Verdict::Fits, |term| (term.rejection_reason)(self, &place))
    }

    /// Returns each term's non-zero contribution to the candidate's score.
    pub fn shares(&self, candidate: &Candidate) -> Vec<Share> {
        let place = self.context_for(candidate);
        let value = |term: &Term| match term.scoring {
            Scoring::Unscored => 0,
            Scoring::ByNode(weigh) => weigh(self, candidate),
            Scoring::ByReplicaDistribution(weigh) => weigh(self, &place),
        };
        let share = |term: &Term| Share { name: term.name, value: value(term) };
        term::ALL.iter().map(share).filter(|share| share.value != 0).collect()
    }

    fn passes_all_filters(&self, candidate: &CandidateContext) -> bool {
        term::ALL.iter().all(|term| term.filter.is_none_or(|fits| fits(self, candidate)))
    }

    /// Returns the part of the score that depends only on the node itself.
    fn node_score(&self, candidate: &Candidate) -> i64 {
        let term_score =
            |term: &Term| if let Scoring::ByNode(weigh) = term.scoring { weigh(self, candidate) } else { 0 };
        term::ALL.iter().map(term_score).fold(0, i64::saturating_add)
    }

    /// Returns the part of the score that depends on the workload's other replicas. It is never positive.
    fn spread_score(&self, place: &CandidateContext) -> i64 {
        let term_score = |term: &Term| {
            if let Scoring::ByReplicaDistribution(weigh) = term.scoring { weigh(self, place) } else { 0 }
        };
        term::ALL.iter().map(term_score).fold(0, i64::saturating_add)
    }

    fn total_score(&self, place: &CandidateContext) -> i64 {
        self.node_score(place).saturating_add(self.spread_score(place))
    }

    /// Returns the candidate's score, whether or not it can take the slot.
    pub fn score(&self, candidate: &Candidate) -> i64 {
        self.total_score(&self.context_for(candidate))
    }

    /// Returns the candidate's score, or `None` if it cannot take the slot.
    pub fn score_if_fits(&self, candidate: &Candidate) -> Option<i64> {
        let place = self.context_for(candidate);
        self.passes_all_filters(&place).then(|| self.total_score(&place))
    }

    /// Returns the best node for the slot, and its score. Candidates are sampled with `rng` until
    /// [`SCORED_MAX`] of them fit; with `near` targets, all are considered. Ties are broken by rendezvous
    /// hashing.
    pub fn best(&self, rng: &mut impl Rng) -> Option<(NodeId, i64)> {
        let key = SlotKey::new(self.need.workload, self.need.slot);
        let rank = |score: i64, node: NodeId| (score, key.weight(node), node);
        let best = if self.need.policy.near.is_empty() {
            let fitting =
                self.shuffled_candidates(rng).filter_map(|c| Some(rank(self.score_if_fits(c)?, c.node)));
            fitting.take(SCORED_MAX).max()
        } else {
            // Few candidates beat the best so far, so check constraints only for those that do.
            self.candidates.iter().fold(None, |best: Option<(i64, u64, NodeId)>, candidate| {
                let base_score = self.node_score(candidate);
                if best.is_some_and(|(best_score, ..)| base_score < best_score) {
                    return best;
                }
                let place = self.context_for(candidate);
                let score = base_score.saturating_add(self.spread_score(&place));
                let this = Some(rank(score, candidate.node));
                if this > best && self.passes_all_filters(&place) { this } else { best }
            })
        };
        best.map(|(score, _, node)| (node, score))
    }

    /// Returns all candidates in random order, shuffling lazily.
    fn shuffled_candidates(&self, rng: &mut impl Rng) -> impl Iterator<Item = &'a Candidate<'a>> {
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
        /// Skipping the spread lookup for most candidates must never skip the best one.
        #[test]
        fn proximity_search_finds_the_best_fitting_node(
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
