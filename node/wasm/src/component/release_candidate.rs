//! Runs components that were built for the last release candidate of WASI 0.3.
//!
//! Its interfaces are identical to those of 0.3.0, but wasmtime never matches a pre-release with another
//! version. Before compilation, `0.3.0-rc-…` is therefore changed to `0.3.0+rc-…` in the component's top-level
//! names. That is version 0.3.0 with build metadata. The names keep their length, and stay distinct from those
//! of 0.3.0, which the same component may also import.

use super::imports::is_provided_release_candidate;

/// The version of the release candidate.
pub(crate) const RELEASE_CANDIDATE: &str = "0.3.0-rc-2026-03-15";
/// The exports of the release candidate that the host calls.
const ENTRY_POINTS: [&str; 2] = ["wasi:http/handler", "wasi:cli/run"];
/// Length of the version's pre-release part, including the hyphen that starts it.
const PRE_RELEASE_BYTES: usize = RELEASE_CANDIDATE.len() - "0.3.0".len();

/// Returns the offset in `file` of the hyphen to replace, if the import `name` is a provided interface of the
/// release candidate. `name` must be a slice of `file`.
pub(crate) fn hyphen_of_import(file: &[u8], name: &str) -> Option<usize> {
    is_provided_release_candidate(name).then(|| hyphen_offset(file, name))
}

/// Like [`hyphen_of_import`], but for an export.
pub(crate) fn hyphen_of_export(file: &[u8], name: &str) -> Option<usize> {
    let (interface, version) = name.split_once('@')?;
    (version == RELEASE_CANDIDATE && ENTRY_POINTS.contains(&interface)).then(|| hyphen_offset(file, name))
}

/// Returns a copy of `component` in which the hyphens at `offsets` are replaced.
pub(crate) fn rename(component: &[u8], offsets: &[usize]) -> Vec<u8> {
    let mut renamed = component.to_vec();
    for &offset in offsets {
        if let Some(hyphen) = renamed.get_mut(offset) {
            *hyphen = b'+';
        }
    }
    renamed
}

fn hyphen_offset(file: &[u8], name: &str) -> usize {
    name.as_ptr().addr() - file.as_ptr().addr() + name.len() - PRE_RELEASE_BYTES
}
