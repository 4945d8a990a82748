//! Detects imports that nothing would satisfy, before a component is signed, uploaded or compiled.

use super::Component;
use orbweave_failure::Failure;
use orbweave_wasm::{Lacking, UnmetImport, unmet_imports};
use std::collections::BTreeMap;

/// Maximum number of imports that an error lists for each reason.
const LISTED_IMPORTS_MAX: usize = 5;

/// The kind of workload that a component runs as, which determines the imports available to it.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
    /// A service. It can import linked interfaces, and has a slot store if it is exclusive.
    Service {
        /// The linked imports, with or without their versions.
        links: &'a [&'a str],
        /// Whether the service is exclusive work, so that each replica runs on at most one node.
        exclusive: bool,
    },
    /// The program of a job, which has neither links nor topics.
    Job,
}

/// Checks that all imports of `component` can be satisfied. The error lists each reason once.
pub fn check(component: &Component, role: Role<'_>) -> Result<(), Failure> {
    check_granted(component, role, &[])
}

/// Like [`check`], but treats the capabilities in `granted` as available.
pub fn check_granted(component: &Component, role: Role<'_>, granted: &[Lacking]) -> Result<(), Failure> {
    let unmet = unmet_imports(&component.bytes).map_err(Failure::new)?;
    let is_satisfied = |import: &UnmetImport| match role {
        _ if granted.contains(&import.lacks) => true,
        Role::Service { links, exclusive } => import.is_answered(links.iter().copied(), exclusive),
        Role::Job => false,
    };
    let mut reasons = BTreeMap::<String, Vec<&str>>::new();
    for import in unmet.iter().filter(|import| !is_satisfied(import)) {
        reasons.entry(explain_unmet_import(import, role)).or_default().push(&import.name);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let descriptions =
        reasons.iter().map(|(reason, names)| format!("{} ({reason})", format_import_names(names)));
    Err(Failure::new(format!(
        "the component cannot start because it imports {}",
        descriptions.collect::<Vec<_>>().join("; ")
    )))
}

/// Returns a warning if the node's version differs from this program's version. Imports are checked against
/// this program's version, so the node may provide different interfaces.
pub fn other_version(node_version: &str) -> Option<String> {
    let own_version = env!("CARGO_PKG_VERSION");
    // Builds of one version provide the same interfaces, whatever their commit.
    (node_version.split('+').next() != Some(own_version)).then(|| {
        format!("the node runs orbweave {node_version}, but this program is {own_version}: imports were checked against this \
             version, and nodes may provide different interfaces")
    })
}

/// Explains why `import` cannot be satisfied, and how to fix it.
fn explain_unmet_import(import: &UnmetImport, role: Role<'_>) -> String {
    match (&import.lacks, role) {
        (Lacking::Link | Lacking::Topics, Role::Job) => {
            "jobs have neither links nor topics: build the program without this import, or deploy it as a \
             service"
                .to_owned()
        }
        (Lacking::Data, Role::Job) => {
            "the job's manifest declares no store: add `uses: { keyvalue: { default: memory } }` to a \
             manifest of `kind: Jobs`"
                .to_owned()
        }
        // Use the import's own message, without the import name that it starts with.
        _ => {
            let text = import.to_string();
            let reason = text.split_once(" (").map(|(_, reason)| reason.trim_end_matches(')').to_owned());
            reason.unwrap_or(text)
        }
    }
}

fn format_import_names(names: &[&str]) -> String {
    let more = names.len().saturating_sub(LISTED_IMPORTS_MAX);
    let listed = names[..names.len().min(LISTED_IMPORTS_MAX)].join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}
