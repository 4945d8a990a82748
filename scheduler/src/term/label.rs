//! Placement term for required labels. All conditions must hold.

use super::{Term, filter_term};
use crate::candidate::{CandidateContext, Choice};
use crate::verdict::Verdict;

pub(super) const LABEL_TERM: Term = filter_term(
    "label",
    "the node's labels must satisfy the required conditions",
    |choice, candidate| choice.need.requires.matches(candidate.labels),
    label_rejection_reason,
);

fn label_rejection_reason(choice: &Choice, candidate: &CandidateContext) -> Verdict {
    choice.need.requires.first_unmet(candidate.labels).map_or(Verdict::Fits, Verdict::Label)
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;

    #[test]
    fn first_unmet_condition_is_reported() {
        let sample = Sample { requires: "tier=edge, !spot".parse().unwrap(), ..Sample::default() };
        let (edge, cloud, spot) =
            (labels(&["tier=edge"]), labels(&["tier=cloud"]), labels(&["tier=edge", "spot=yes"]));
        let verdicts = sample.judge(&[candidate(1, &edge), candidate(2, &cloud), candidate(3, &spot)]);
        let unmet = |term: &str| Verdict::Label(term.to_owned());
        assert_eq!(verdicts, [Verdict::Fits, unmet("tier=edge"), unmet("!spot")]);
    }
}
