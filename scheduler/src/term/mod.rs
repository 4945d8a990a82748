//! Placement terms, one per file. A term can reject a candidate node, contribute to its score, or both. To
//! add a term, add a file here and an entry to [`ALL`].

mod accelerator;
mod apart;
mod capability;
mod distance;
mod energy;
mod hindrance;
mod label;
mod load;
mod near;
mod preference;
mod ready;
mod resource;
mod spread;

use crate::candidate::{Candidate, CandidateContext, Choice};
use crate::verdict::Verdict;
use serde::Serialize;

/// A placement rule that rejects or scores a candidate node.
pub struct Term {
    /// The term's name.
    pub name: &'static str,
    /// A human-readable description of the term.
    pub about: &'static str,
    /// Returns whether the candidate is acceptable; `None` if the term never rejects. Called for every node,
    /// so it does not build a verdict.
    pub(crate) fits: Option<fn(&Choice, &CandidateContext) -> bool>,
    /// Returns the reason for a rejection.
    pub(crate) verdict: fn(&Choice, &CandidateContext) -> Verdict,
    /// The term's contribution to the score.
    pub(crate) scoring: Scoring,
}

/// How a term contributes to the score.
#[derive(Clone, Copy)]
pub(crate) enum Scoring {
    /// The term does not affect the score.
    Unscored,
    /// The score depends only on the node itself.
    ByNode(fn(&Choice, &Candidate) -> i64),
    /// The score depends on where the workload's other replicas are. It is never positive, so the lookup can
    /// be skipped for a candidate that loses even without it.
    ByReplicas(fn(&Choice, &CandidateContext) -> i64),
}

/// One term's contribution to a candidate's score.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Share {
    /// The term's name.
    pub name: &'static str,
    /// The amount added to the score.
    pub value: i64,
}

/// All terms. The first term that rejects a candidate determines the reason, so permanent reasons come before
/// temporary ones.
pub const ALL: &[Term] = &[
    label::TERM,
    capability::TERM,
    accelerator::TERM,
    energy::TERM,
    resource::TERM,
    apart::TERM,
    spread::TERM,
    near::TERM,
    hindrance::TERM,
    preference::TERM,
    load::TERM,
    ready::TERM,
    distance::TERM,
];

/// Creates a term that rejects candidates and does not affect the score.
const fn filter_term(
    name: &'static str,
    about: &'static str,
    fits: fn(&Choice, &CandidateContext) -> bool,
    verdict: fn(&Choice, &CandidateContext) -> Verdict,
) -> Term {
    Term { name, about, fits: Some(fits), verdict, scoring: Scoring::Unscored }
}

/// Creates a term that affects the score and rejects no candidates.
const fn score_term(name: &'static str, about: &'static str, score: fn(&Choice, &Candidate) -> i64) -> Term {
    Term { name, about, fits: None, verdict: |_, _| Verdict::Fits, scoring: Scoring::ByNode(score) }
}

#[cfg(test)]
pub(crate) mod sample;
