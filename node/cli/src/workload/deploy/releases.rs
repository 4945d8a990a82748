//! The release that a deploy uses when it does not sign a new one.

use crate::{output, signing};
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_input::manifest::ManifestFile;
use orbweave_model::{Hash, PublicKey, Wall, limit};
use orbweave_trust::{Release, Strict};
use std::path::Path;

/// The release that is deployed, if it is of this component and version, by this key, and
/// good for longer than half of what a new one would be: what has not changed stays.
pub fn still_good(
    known: &WorkloadSpec,
    publisher: &PublicKey,
    file: &ManifestFile,
    bytes: &[u8],
) -> Option<Vec<u8>> {
    let stated = Release::read(&known.release, &Strict).ok()?;
    let good_until = Wall(output::now_ms()) + signing::DEPLOY_LIFE / 2;
    let same = stated.publisher == *publisher
        && stated.name == file.manifest.metadata.name.as_str()
        && stated.version == file.manifest.spec.version.0
        && stated.blake3 == Hash::of(bytes)
        && stated.expires > good_until;
    same.then(|| known.release.clone())
}

pub fn read_release(path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |e: std::io::Error| {
        Failure::new(format!("cannot read the release {}: {e}", path.display()))
            .fix("make one with `orbweave sign`, or leave it out and `deploy` signs")
    };
    let size = std::fs::metadata(path).map_err(failed)?.len();
    if size > limit::RELEASE_BYTES_MAX as u64 {
        return Err(Failure::new(format!("{} is too large to be a release", path.display())));
    }
    std::fs::read(path).map_err(failed)
}

/// Whether a release is about what the manifest names: otherwise it would be refused by
/// every node, or run under the name of another.
pub fn same_component(release: &[u8], path: &Path, file: &ManifestFile, bytes: &[u8]) -> Result<(), Failure> {
    let path = path.display();
    let stated = Release::read(release, &Strict)
        .map_err(|e| Failure::new(format!("{path}: {e}")).fix("make one with `orbweave sign`"))?;
    let (name, version) = (&file.manifest.metadata.name, &file.manifest.spec.version.0);
    let hash = Hash::of(bytes);
    let differs = |what: &str, release: &str, manifest: &str| {
        Err(Failure::new(format!(
            "{path} is a release of {what} {release}, but the manifest's is {manifest}"
        ))
        .fix(if file.manifest.spec.uses.files.is_empty() {
            "give the release of this component, or leave it out and `deploy` signs one"
        } else {
            "sign it with the files that travel with it (`orbweave sign --file PATH=FILE`), or leave it out"
        }))
    };
    if stated.name != name.as_str() {
        return differs("the name", &stated.name, name.as_str());
    }
    if stated.version != *version {
        return differs("the version", &stated.version, version);
    }
    if stated.blake3 != hash {
        return differs("the component (BLAKE3)", &stated.blake3.to_string(), &hash.to_string());
    }
    Ok(())
}
