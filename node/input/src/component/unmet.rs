//! What a component imports and nobody would answer: told before anything is signed, sent or compiled.

use super::Component;
use orbweave_failure::Failure;
use orbweave_wasm::{Lacking, UnmetImport, unmet_imports};
use std::collections::BTreeMap;

/// Imports of one reason that an error names.
const NAMED_MAX: usize = 5;

/// What a component runs as: that decides who answers its imports.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
    /// A service with links of these imports, which has data if it is exclusive.
    Service {
        /// The imports that are linked, with or without their version.
        links: &'a [&'a str],
        /// Whether at most one runs.
        exclusive: bool,
    },
    /// A program of a job.
    Job,
}

/// Refuses a component that could not start, each reason once.
pub fn check(component: &Component, role: Role<'_>) -> Result<(), Failure> {
    check_granted(component, role, &[])
}

/// The same where imports that lack these have them.
pub fn check_granted(component: &Component, role: Role<'_>, granted: &[Lacking]) -> Result<(), Failure> {
    let unmet = unmet_imports(&component.bytes).map_err(Failure::new)?;
    let is_answered = |import: &UnmetImport| match role {
        _ if granted.contains(&import.lacks) => true,
        Role::Service { links, exclusive } => import.is_answered(links.iter().copied(), exclusive),
        Role::Job => false,
    };
    let mut reasons = BTreeMap::<String, Vec<&str>>::new();
    for import in unmet.iter().filter(|import| !is_answered(import)) {
        reasons.entry(reason(import, role)).or_default().push(&import.name);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let told = reasons.iter().map(|(reason, names)| format!("{} ({reason})", listed(names)));
    Err(Failure::new(format!("it could not start, for it imports {}", told.collect::<Vec<_>>().join("; "))))
}

/// A word where the node that is asked runs another version than this one, by which imports are judged.
pub fn other_version(of_node: &str) -> Option<String> {
    let own = env!("CARGO_PKG_VERSION");
    (of_node != own).then(|| {
        format!("the node runs orbweave {of_node}, and this is {own}: nodes may answer other interfaces than were compared")
    })
}

/// Why nobody answers an import, and what to do.
fn reason(import: &UnmetImport, role: Role<'_>) -> String {
    match (&import.lacks, role) {
        (Lacking::Link | Lacking::Topics, Role::Job) => {
            "jobs have neither links nor topics: build the program without it, or deploy it as a service".to_owned()
        }
        (Lacking::Data, Role::Job) => {
            "its manifest names no store: say `uses: { keyvalue: { default: memory } }` in one of `kind: Jobs`"
                .to_owned()
        }
        // The import's own text, which names it first.
        _ => {
            let text = import.to_string();
            let reason = text.split_once(" (").map(|(_, reason)| reason.trim_end_matches(')').to_owned());
            reason.unwrap_or(text)
        }
    }
}

fn listed(names: &[&str]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}
