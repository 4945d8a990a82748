//! Placement term for anti-affinity between workloads.

use super::{Term, filter_term};
use crate::verdict::Verdict;

pub(super) const ANTI_AFFINITY_TERM: Term = filter_term(
    "apart",
    "the node must not hold a workload that excludes this one, or that this one excludes",
    |_, candidate| candidate.conflict.is_none(),
    |_, candidate| Verdict::Apart(candidate.conflict.clone().unwrap_or_default()),
);

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use crate::candidate::Candidate;

    #[test]
    fn node_with_a_conflicting_workload_is_rejected() {
        let none = labels(&[]);
        let candidates =
            [candidate(1, &none), Candidate { conflict: Some("db".into()), ..candidate(2, &none) }];
        assert_eq!(Sample::default().judge(&candidates), [Verdict::Fits, Verdict::Apart("db".into())]);
    }
}
