//! Detects imports that nothing would satisfy, before a component is signed, uploaded or compiled.

use super::Component;
use super::interfaces::{CONFIG_INTERFACES, Interfaces, KEYVALUE_INTERFACES};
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
    let unmet = unsatisfied_imports(component, role, granted)?;
    let mut reasons = BTreeMap::<String, Vec<&str>>::new();
    for import in &unmet {
        reasons.entry(explain_unmet_import(import, role)).or_default().push(&import.name);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    let descriptions =
        reasons.iter().map(|(reason, names)| format!("{} ({reason})", format_import_names(names)));
    let failure = Failure::new(format!(
        "the component cannot start because it imports {}",
        descriptions.collect::<Vec<_>>().join("; ")
    ));
    let is_sql = |import: &UnmetImport| matches!(import.lacks, Lacking::Sqlite | Lacking::Postgres);
    Err(match role {
        Role::Service { .. } if unmet.iter().any(UnmetImport::is_unknown) => failure.fix(
            "add the components that provide these to `compose.dependencies`, or, if the component never \
             calls them, set `stubUnknownImports: true`",
        ),
        // Spin's SDKs for interpreted languages import every interface.
        Role::Service { .. } if unmet.iter().any(is_sql) => failure
            .fix("add the database or, if the component never opens one, set `stubUnknownImports: true`"),
        _ => failure,
    })
}

/// Returns notes on the imports that [`check_granted`] would reject, for a service with `stubUnknownImports`.
#[doc(hidden)]
pub fn describe_stubs(
    component: &Component,
    role: Role<'_>,
    granted: &[Lacking],
) -> Result<Vec<String>, Failure> {
    let unmet = unsatisfied_imports(component, role, granted)?;
    let describe = |is_unknown: bool, effect: &str| {
        let imports = unmet.iter().filter(|import| import.is_unknown() == is_unknown);
        let names: Vec<String> = imports.map(|import| import.name.escape_debug().to_string()).collect();
        (!names.is_empty()).then(|| format!("{effect}: {}", names.join(", ")))
    };
    let stubs = describe(true, "these imports are stubs that fail when called");
    let denied = describe(false, "the manifest grants nothing to these imports");
    Ok(stubs.into_iter().chain(denied).collect())
}

fn unsatisfied_imports(
    component: &Component,
    role: Role<'_>,
    granted: &[Lacking],
) -> Result<Vec<UnmetImport>, Failure> {
    let mut unmet = unmet_imports(&component.bytes).map_err(Failure::new)?;
    unmet.retain(|import| match role {
        _ if granted.contains(&import.lacks) => false,
        Role::Service { links, exclusive } => !import.is_answered(links.iter().copied(), exclusive),
        Role::Job => true,
    });
    Ok(unmet)
}

/// Returns whether the component has an import that only nodes with the extensions label serve.
#[doc(hidden)]
pub fn has_newer_imports(interfaces: &Interfaces) -> bool {
    let is_newer = |name: &String| {
        let interface = name.split('@').next().unwrap_or_default();
        // The first entry of each list is served by all releases.
        CONFIG_INTERFACES[1..].contains(&interface)
            || KEYVALUE_INTERFACES[1..].contains(&interface)
            || name.ends_with("@0.3.0-rc-2026-03-15")
            || (name.starts_with("wasi:") && !name.contains('@'))
    };
    interfaces.imports.iter().chain(&interfaces.exports).any(is_newer)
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
        (Lacking::Sqlite, Role::Job) => {
            "the job's manifest names no SQLite database: add `uses: { sqlite: { default: { shared: NAME } } }` \
             to a manifest of `kind: Jobs`"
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
