//! What keeps a node from taking part, judged from facts: small functions without a clock or a
//! network, which the running node ([`driver`](crate::driver)) and `orbweave doctor` feed.
//!
//! A finding says what is so and where, and ends with the command that mends it.

pub mod clock;
pub mod disk;
pub mod files;
pub mod identity;
pub mod links;
pub mod mesh;
#[doc(hidden)]
pub mod pairs;
pub(crate) mod paths;
#[doc(hidden)]
pub mod providers;
pub(crate) mod store_events;
pub mod stores;

use orbweave_api::finding::{Finding, Level, some_of};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// How a running node is started again with other flags: it keeps those that it had.
pub(crate) fn restart_with(flags: &str) -> String {
    format!("orbweave down && orbweave up -d {flags}")
}

/// The worst first. That a matter is fine is not said beside what is wrong with it, nor anything twice.
pub fn sorted(mut findings: Vec<Finding>) -> Vec<Finding> {
    let wrong = findings.iter().filter(|finding| finding.is_wrong());
    let wrong: BTreeSet<String> = wrong.map(|finding| finding.code.clone()).collect();
    let mut said = BTreeSet::new();
    findings.retain(|finding| {
        (finding.is_wrong() || !wrong.contains(&finding.code)) && said.insert(finding.what.clone())
    });
    findings.sort_by_key(|finding| Reverse(finding.level));
    findings
}

/// The worst of what is wrong.
pub fn worst(findings: &[Finding]) -> Option<&Finding> {
    let wrong = findings.iter().filter(|finding| finding.level > Level::Ok);
    // Of several alike the first.
    wrong.rev().max_by_key(|finding| finding.level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_comes_first_and_nothing_is_said_twice() {
        let wrong = |code: &str, what: &str| Finding::warning(code, what, "mend it");
        let found = vec![
            Finding::ok("disk", "has room"),
            wrong("clock", "ahead"),
            Finding::ok("clock", "right"),
            wrong("disk", "takes no writes"),
            Finding::error("store", "damaged", "delete it"),
            Finding::ok("memory", "enough"),
            Finding::ok("memory", "enough"),
        ];
        let sorted = sorted(found);
        let codes: Vec<&str> = sorted.iter().map(|finding| finding.code.as_str()).collect();
        assert_eq!(codes, ["store", "clock", "disk", "memory"]);
        assert_eq!(worst(&sorted).unwrap().code, "store");
        assert_eq!(worst(&sorted[1..]).unwrap().code, "clock");
        assert_eq!(worst(&sorted[3..]), None);
    }

    #[test]
    fn many_names_are_cut_short() {
        let names = |n: usize| (0..n).map(|i| format!("n{i}")).collect::<Vec<_>>();
        let said: Vec<String> = [1, 2, 3, 5].iter().map(|n| some_of(&names(*n))).collect();
        assert_eq!(said, ["n0", "n0 and n1", "n0, n1 and n2", "n0, n1, n2 and 2 more"]);
    }
}
