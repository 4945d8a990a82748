//! Placement term for the average power budget of battery-powered nodes.

use super::{Scoring, Term};
use crate::candidate::{Candidate, Choice};
use crate::verdict::Verdict;

/// Score added for a node with a power budget, so that an otherwise equal mains-powered node is preferred.
const POWER_BUDGET_PENALTY: i64 = -500;

pub(super) const ENERGY_TERM: Term = Term {
    name: "energy",
    about: "a node with a power budget must have enough of it left; -500 if the node has a budget",
    filter: Some(|choice, candidate| needed_milliwatts(choice) <= free_milliwatts(candidate)),
    rejection_reason: |choice, candidate| {
        Verdict::Power(needed_milliwatts(choice), free_milliwatts(candidate))
    },
    scoring: Scoring::ByNode(
        |_, candidate| if candidate.free.power_milliwatt.is_some() { POWER_BUDGET_PENALTY } else { 0 },
    ),
};

fn needed_milliwatts(choice: &Choice) -> u32 {
    choice.need.resources.power_milliwatt.unwrap_or(0)
}

fn free_milliwatts(candidate: &Candidate) -> u32 {
    candidate.free.power_milliwatt.unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;
    use orbweave_model::Resources;

    #[test]
    fn power_budget_is_enforced_and_mains_power_is_preferred() {
        let none = labels(&[]);
        let budget = Resources { power_milliwatt: Some(1_000), ..FREE };
        let candidates = [candidate(1, &none), Candidate { free: budget, ..candidate(2, &none) }];
        let draws = |milliwatt| Sample {
            resources: Some(Resources { power_milliwatt: Some(milliwatt), ..SMALL }),
            ..Sample::default()
        };
        assert_eq!(draws(1_000).judge(&candidates), [Verdict::Fits, Verdict::Fits]);
        assert_eq!(draws(1_001).judge(&candidates), [Verdict::Fits, Verdict::Power(1_001, 1_000)]);
        assert_eq!(Sample::default().judge(&candidates), [Verdict::Fits, Verdict::Fits]);
        assert_eq!(Sample::default().shares("energy", &candidates), [0, -500]);
    }
}
