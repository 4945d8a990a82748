//! Placement term that rejects nodes that deny an interface that the component imports.

use super::{Term, filter_term};
use crate::candidate::{Candidate, Choice};
use crate::verdict::Verdict;

pub(super) const CAPABILITY_TERM: Term = filter_term(
    "capability",
    "the node must grant the interfaces that the component imports",
    |choice, candidate| first_denied_import(choice, candidate).is_none(),
    |choice, candidate| {
        first_denied_import(choice, candidate)
            .map_or(Verdict::Fits, |import| Verdict::Capability(import.to_owned()))
    },
);

/// Returns the first interface that the component imports and the node denies.
fn first_denied_import<'c>(choice: &'c Choice, candidate: &Candidate) -> Option<&'c str> {
    let denies = candidate.denies;
    if denies.is_empty() {
        return None;
    }
    let imports = choice.need.imports.iter().map(String::as_str);
    imports.into_iter().find(|import| denies.iter().any(|denied| denial_covers_import(denied, import)))
}

/// Returns whether `denied` names this interface or its package, in any version: `wasi:sockets` covers
/// `wasi:sockets/tcp@0.2.3`.
fn denial_covers_import(denied: &str, import: &str) -> bool {
    let rest = import.strip_prefix(denied);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '@']))
}

#[cfg(test)]
mod tests {
    use super::super::sample::*;
    use super::*;

    #[test]
    fn a_denied_package_denies_its_interfaces_in_every_version_and_no_other() {
        let import = "wasi:sockets/tcp@0.2.3";
        let sample =
            Sample { imports: vec!["wasi:cli/run@0.2.3".into(), import.into()], ..Sample::default() };
        let none = labels(&[]);
        for (denied, fits) in [
            ("wasi:sockets", false),
            ("wasi:sockets/tcp", false),
            (import, false),
            ("wasi:sock", true),
            ("wasi:sockets/udp", true),
            ("wasi:http", true),
        ] {
            let denies = [denied.to_owned()];
            let verdict = &sample.judge(&[Candidate { denies: &denies, ..candidate(1, &none) }])[0];
            let expected = if fits { Verdict::Fits } else { Verdict::Capability(import.into()) };
            assert_eq!(*verdict, expected, "{denied}");
        }
    }
}
