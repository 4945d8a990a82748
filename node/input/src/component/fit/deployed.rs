//! Checks a component against the settings of a deployed workload, whose manifest is not available.

use super::{PUBLISH_INTERFACES, UsesField, capabilities_in_record, check_imports};
use crate::component::unmet::Role;
use crate::component::{Component, interfaces};
use crate::words;
use bytes::Bytes;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_wasm::Lacking;

/// The fields of `uses` whose interfaces a component may import without a grant.
const OPTIONAL_FIELDS: [&str; 4] = ["http", "tcp", "udp", "files"];

/// Applies the rules of [`check`](super::check) to `after`, which replaces the component `before` and has the
/// same exports. Prints a note if `after` starts to import hosts or files that the workload lacks.
#[doc(hidden)]
pub fn check_replacement(
    workload: &WorkloadName,
    (spec, options): (&WorkloadSpec, &WorkloadOptions),
    before: &[u8],
    after: &Bytes,
) -> Result<(), Failure> {
    let (old, new) =
        (interfaces::of(before).map_err(Failure::new)?, interfaces::of(after).map_err(Failure::new)?);
    let (uses, topics) =
        (options.uses.clone().unwrap_or_default(), options.topics.clone().unwrap_or_default());
    let links: Vec<&str> = spec.links.iter().flatten().map(|link| link.import.as_str()).collect();
    let plugins: Vec<&str> = uses.plugins.iter().map(String::as_str).collect();
    let fields = UsesField::all(&uses);

    // After a rollback, the options can have settings that `before` does not use either.
    let check_still_used = |field: &str, imports: &[&str]| {
        let is_kept = imports.iter().any(|import| new.imports(import));
        match imports.iter().find(|import| !is_kept && old.imports(import)) {
            None => Ok(()),
            Some(import) => {
                Err(Failure::new(format!("`{field}` is set, but the component does not import {import}")))
            }
        }
    };
    links.iter().try_for_each(|&import| check_still_used("links", &[import]))?;
    plugins.iter().try_for_each(|&import| check_still_used("uses.plugins", &[import]))?;
    for field in fields.iter().filter(|field| field.is_set) {
        check_still_used(&format!("uses.{}", field.name), field.imports)?;
    }
    if !topics.publishes.is_empty() {
        check_still_used("messages.publish", &PUBLISH_INTERFACES)?;
    }

    let mut granted = capabilities_in_record(&uses);
    granted.extend((!topics.is_empty()).then_some(Lacking::Topics));
    let served = [links, plugins].concat();
    let role = Role::Service { links: &served, exclusive: spec.exclusive.is_some() };
    let component = Component {
        bytes: after.clone(),
        interfaces: new,
        name: workload.to_string(),
        user_notes: Vec::new(),
    };
    check_imports(&component, workload, role, &granted, uses.stubs_unknown_imports == Some(true))?;
    for field in fields.iter().filter(|field| !field.is_set && OPTIONAL_FIELDS.contains(&field.name)) {
        if field.is_imported(&component.interfaces) && !field.is_imported(&old) {
            words::note(&format!(
                "{workload}: the component now imports {}, but has no access: `uses.{}` is not set",
                field.imports[0], field.name
            ));
        }
    }
    Ok(())
}
