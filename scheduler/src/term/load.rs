//! Placement term that prefers nodes with fewer slots, across all workloads.

use super::{Term, score_term};

pub(super) const LOAD_TERM: Term =
    score_term("load", "-1,000 for each slot that the node holds, of any workload", |_, candidate| {
        -1_000 * i64::from(candidate.load)
    });
