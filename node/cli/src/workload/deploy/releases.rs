//! Selects and validates the existing release that a deploy uses instead of signing a new one.

use crate::{output, signing};
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::ManifestFile;
use orbweave_model::{Hash, PublicKey, Wall, limit};
use orbweave_trust::{Release, Strict};
use std::path::Path;

/// Returns the currently deployed release if it can be reused: it has the same component, version and
/// publisher, and remains valid for more than half of a new release's validity period. Reusing the release
/// keeps an otherwise unchanged workload from being updated.
pub fn find_reusable_release(
    current: &WorkloadSpec,
    publisher: &PublicKey,
    file: &ManifestFile,
    bytes: &[u8],
) -> Option<Vec<u8>> {
    let statement = Release::read(&current.release, &Strict).ok()?;
    let min_expiry = Wall(output::now_ms()) + signing::DEPLOY_RELEASE_VALIDITY / 2;
    let same = statement.publisher == *publisher
        && statement.name == file.manifest.metadata.name.as_str()
        && statement.version == file.manifest.spec.version.0
        && statement.blake3 == Hash::of(bytes)
        && statement.not_before.0 <= output::now_ms()
        && statement.expires > min_expiry;
    same.then(|| current.release.clone())
}

pub fn read_release(path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |e: std::io::Error| {
        Failure::new(format!("cannot read the release {}: {e}", path.display()))
            .fix("create a release with `orbweave sign`, or omit the release so that `deploy` signs one")
    };
    let size = std::fs::metadata(path).map_err(failed)?.len();
    if size > limit::RELEASE_BYTES_MAX as u64 {
        return Err(Failure::new(format!("{} is too large to be a release", path.display())));
    }
    std::fs::read(path).map_err(failed)
}

/// Checks that a release matches the name, version and component in the manifest. A mismatched release would
/// be rejected by every node, or would run under another workload's name.
pub fn check_release_matches(
    release: &[u8],
    path: &Path,
    file: &ManifestFile,
    bytes: &[u8],
) -> Result<(), Failure> {
    let path = path.display();
    let statement = Release::read(release, &Strict)
        .map_err(|e| Failure::new(format!("{path}: {e}")).fix("create a release with `orbweave sign`"))?;
    let (name, version) = (&file.manifest.metadata.name, &file.manifest.spec.version.0);
    let hash = Hash::of(bytes);
    let differs = |what: &str, release: &str, manifest: &str| {
        Err(Failure::new(format!("the release {path} has {what} {release}, but the manifest has {manifest}"))
            .fix(if file.manifest.spec.uses.files.is_empty() {
                "pass the release of this component, or omit the release so that `deploy` signs one"
            } else {
                "sign the component together with its files (`orbweave sign --file PATH=FILE`), or omit the \
             release"
            }))
    };
    if statement.name != name.as_str() {
        return differs("the name", &statement.name, name.as_str());
    }
    if statement.version != *version {
        return differs("the version", &statement.version, version);
    }
    if statement.blake3 != hash {
        return differs("the component hash (BLAKE3)", &statement.blake3.to_string(), &hash.to_string());
    }
    Ok(())
}
