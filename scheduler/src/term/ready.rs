//! Placement term that prefers standby nodes, which can start a replica without fetching and compiling the
//! component.

use super::{Term, score_term};

pub(super) const STANDBY_TERM: Term = score_term(
    "ready",
    "+950 if the node is a standby that has already compiled the component",
    |_, candidate| {
        if candidate.ready { 950 } else { 0 }
    },
);
