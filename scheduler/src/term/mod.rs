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
    /// The filter function, which returns whether a candidate node is acceptable; `None` if this placement
    /// rule never rejects a node. It returns a `bool` instead of a `Verdict` because it is called for every
    /// node.
    pub(crate) filter: Option<fn(&Choice, &CandidateContext) -> bool>,
    /// A function that returns the reason why a candidate was rejected.
    pub(crate) rejection_reason: fn(&Choice, &CandidateContext) -> Verdict,
    /// The term's contribution to the score.
    pub(crate) scoring: Scoring,
}

/// The way in which a placement rule (term) contributes to a candidate node's score.
#[derive(Clone, Copy)]
pub(crate) enum Scoring {
    /// The term does not affect the score.
    Unscored,
    /// The score depends only on the node itself.
    ByNode(fn(&Choice, &Candidate) -> i64),
    /// The score is a penalty that depends on where the workload's other replicas are. Because it is never
    /// positive, it is skipped for a candidate that already loses without it.
    ByReplicaDistribution(fn(&Choice, &CandidateContext) -> i64),
}

/// One term's contribution to a candidate's score.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Share {
    /// The term's name.
    pub name: &'static str,
    /// The amount added to the score.
    pub value: i64,
}

/// All placement rules (terms). The first rule that rejects a candidate determines the reported reason. Rules
/// with permanent reasons therefore come before rules with temporary reasons.
pub const ALL: &[Term] = &[
    label::LABEL_TERM,
    capability::CAPABILITY_TERM,
    accelerator::ACCELERATOR_TERM,
    energy::ENERGY_TERM,
    resource::RESOURCE_TERM,
    apart::ANTI_AFFINITY_TERM,
    spread::SPREAD_TERM,
    near::PROXIMITY_TERM,
    hindrance::NODE_AVAILABILITY_TERM,
    preference::PREFERENCE_TERM,
    load::LOAD_TERM,
    ready::STANDBY_TERM,
    distance::DISTANCE_TERM,
];

/// Creates a term that rejects candidates and does not affect the score.
const fn filter_term(
    name: &'static str,
    about: &'static str,
    fits: fn(&Choice, &CandidateContext) -> bool,
    verdict: fn(&Choice, &CandidateContext) -> Verdict,
) -> Term {
    Term { name, about, filter: Some(fits), rejection_reason: verdict, scoring: Scoring::Unscored }
}

/// Creates a term that affects the score and rejects no candidates.
const fn score_term(name: &'static str, about: &'static str, score: fn(&Choice, &Candidate) -> i64) -> Term {
    Term {
        name,
        about,
        filter: None,
        rejection_reason: |_, _| Verdict::Fits,
        scoring: Scoring::ByNode(score),
    }
}

#[cfg(test)]
pub(crate) mod sample;
