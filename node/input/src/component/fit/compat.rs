//! The released checks, which take the deprecated manifest types.

#![allow(deprecated, missing_docs)]

use super::{Component, Failure, Interfaces, Lacking, Selector};
use crate::manifest::{ManifestFile, Uses};
use std::path::Path;

#[deprecated(note = "use `check_service`")]
pub fn check(
    component: &Component,
    file: &ManifestFile,
    manifest: &Path,
    is_exclusive: bool,
) -> Result<(), Failure> {
    super::check_service(component, &file.to_model(), manifest, is_exclusive)
}

#[deprecated(note = "use `granted_capabilities`")]
pub fn granted(uses: &Uses) -> Vec<Lacking> {
    super::granted_capabilities(&uses.clone().into())
}

#[deprecated(note = "use `node_conditions`")]
pub fn conditions(uses: &Uses, requires: &Selector) -> Result<Selector, Failure> {
    super::node_conditions(&uses.clone().into(), requires)
}

#[deprecated(note = "use `reject_idle_uses`")]
pub fn idle_uses(interfaces: &Interfaces, uses: &Uses) -> Result<(), Failure> {
    super::reject_idle_uses(interfaces, &uses.clone().into())
}
