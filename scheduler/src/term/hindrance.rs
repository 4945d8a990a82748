//! Placement term for temporary reasons to skip a node: it recently refused or failed the workload, is
//! leaving, or is unreachable.

use super::{Term, filter_term};
use crate::verdict::Verdict;

pub(super) const NODE_AVAILABILITY_TERM: Term = filter_term(
    "hindrance",
    "the node must be reachable, not be leaving, and not have recently refused or failed the workload",
    |_, candidate| candidate.hindrance.is_none(),
    |_, candidate| candidate.hindrance.clone().unwrap_or(Verdict::Fits),
);

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use crate::candidate::Candidate;

    #[test]
    fn permanent_reason_is_reported_before_a_temporary_one() {
        let none = labels(&[]);
        let failed = || Candidate { hindrance: Some(Verdict::BackingOff), ..candidate(1, &none) };
        assert_eq!(Sample::default().judge(&[failed()]), [Verdict::BackingOff]);
        let sample = Sample { requires: "tier=edge".parse().unwrap(), ..Sample::default() };
        assert_eq!(sample.judge(&[failed()]), [Verdict::Label("tier=edge".into())]);
    }
}
