//! Placement term for accelerators, which most nodes do not have.

use super::{Scoring, Term};
use crate::candidate::{Candidate, Choice};
use crate::verdict::Verdict;

/// Score penalty for placing a replica that needs no accelerator on a node with a free accelerator. It is
/// applied per free thousandth of an accelerator.
const IDLE_ACCELERATOR_PENALTY: i64 = -500;

pub(super) const ACCELERATOR_TERM: Term = Term {
    name: "accelerator",
    about: "the node must have enough free accelerator capacity; -500 for each free thousandth if the replica \
         needs none",
    filter: Some(|choice, candidate| needed_accelerator_milli(choice) <= free_accelerator_milli(candidate)),
    rejection_reason: |choice, candidate| {
        Verdict::Accelerator(needed_accelerator_milli(choice), free_accelerator_milli(candidate))
    },
    scoring: Scoring::ByNode(|choice, candidate| {
        if needed_accelerator_milli(choice) == 0 {
            IDLE_ACCELERATOR_PENALTY * i64::from(free_accelerator_milli(candidate))
        } else {
            0
        }
    }),
};

fn needed_accelerator_milli(choice: &Choice) -> u32 {
    choice.need.resources.accelerator_milli
}

fn free_accelerator_milli(candidate: &Candidate) -> u32 {
    candidate.free.accelerator_milli
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use orbweave_model::Resources;

    #[test]
    fn accelerator_nodes_are_required_when_needed_and_avoided_otherwise() {
        let none = labels(&[]);
        let with = Resources { accelerator_milli: 1_000, ..FREE };
        let candidates = [candidate(1, &none), Candidate { free: with, ..candidate(2, &none) }];
        let need = |milli| Some(Resources { accelerator_milli: milli, ..SMALL });
        let needs_half = Sample { resources: need(500), ..Sample::default() };
        assert_eq!(needs_half.judge(&candidates), [Verdict::Accelerator(500, 0), Verdict::Fits]);
        assert_eq!(needs_half.shares("accelerator", &candidates), [0, 0]);
        let needs_too_much = Sample { resources: need(1_500), ..Sample::default() };
        assert_eq!(needs_too_much.judge(&candidates)[1], Verdict::Accelerator(1_500, 1_000));
        assert_eq!(Sample::default().shares("accelerator", &candidates), [0, -500_000]);
    }
}
