//! Signs releases for `sign` and `deploy`, and loads the signing keys.

pub(crate) mod parts;

use crate::args::SignArgs;
use crate::{interfaces, output};
use orbweave_dir::{KeyFile, StateDir, read_key_file};
use orbweave_failure::Failure;
use orbweave_input::component::Component;
use orbweave_input::manifest::FileSource;
use orbweave_model::{Hash, MeshId, Wall, limit};
use orbweave_trust::{Release, ReleaseStatement, SecretKey, Strict};
use parts::PartList;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// Amount by which a release is backdated, to tolerate nodes whose clocks are behind the publisher's.
const RELEASE_BACKDATE_DURATION: Duration = Duration::from_secs(10 * 60);
/// Validity period of a release that `deploy` signs.
pub const DEPLOY_RELEASE_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

static USER_KEY: OnceLock<SecretKey> = OnceLock::new();

/// Makes a remote user's key the default for releases and workloads, in place of a state directory's keys.
pub fn set_user_key(key: SecretKey) {
    let _ = USER_KEY.set(key);
}

pub fn user_key() -> Option<&'static SecretKey> {
    USER_KEY.get()
}

/// Signs a release and writes it to a file.
pub async fn run(dir: &StateDir, args: SignArgs) -> Result<(), Failure> {
    let SignArgs { component, name, version, out, key, expires, mesh, files, registries } = args;
    let files = files.into_iter().map(|file| (file.path, FileSource::Asset(file.from))).collect();
    let read = Component::read(&component, &registries.plain()).await?.with_files(&files, Path::new(""))?;
    read.tell();
    let bytes = read.bytes;
    let key = load_publisher_key(dir, key.as_deref())?;
    let release = sign_release(&key, &bytes, name.as_str(), &version, expires.0, mesh, &component)?;
    dir.write(&std::path::absolute(&out).map_err(Failure::new)?, &release)?;
    output::note(&format!(
        "Signed {name} {version} ({}) with the publisher key {}: {}",
        Hash::of(&bytes).short(),
        key.public().short(),
        out.display()
    ));
    Ok(())
}

/// Loads the publisher key from the given file, or from the state directory.
pub fn load_publisher_key(dir: &StateDir, given: Option<&Path>) -> Result<SecretKey, Failure> {
    load_signing_key(dir, given, KeyFile::Publisher, "publisher key, which signs releases", "--key FILE")
}

/// Loads the operator key from the given file, or from the state directory.
pub fn load_operator_key(dir: &StateDir, given: Option<&Path>) -> Result<SecretKey, Failure> {
    load_signing_key(
        dir,
        given,
        KeyFile::Operator,
        "operator key, which signs workloads",
        "--operator-key FILE",
    )
}

/// Loads the admission key from the given file, or from the state directory.
pub fn load_admission_key(dir: &StateDir, given: Option<&Path>) -> Result<SecretKey, Failure> {
    let description = "admission key, which admits nodes and sets quotas";
    load_signing_key(dir, given, KeyFile::Admission, description, "--admission-key FILE")
}

/// Loads the root keys from the given files, or from the state directory.
pub fn load_root_keys(dir: &StateDir, given: &[PathBuf]) -> Result<Vec<SecretKey>, Failure> {
    let read = |given| {
        let description = "root key, which signs delegations and revocations";
        load_signing_key(dir, given, KeyFile::Root, description, "--root-key FILE")
    };
    if given.is_empty() {
        return Ok(vec![read(None)?]);
    }
    given.iter().map(|file| read(Some(file))).collect()
}

fn load_signing_key(
    dir: &StateDir,
    given: Option<&Path>,
    key: KeyFile,
    description: &str,
    option: &str,
) -> Result<SecretKey, Failure> {
    match USER_KEY.get().filter(|_| given.is_none()) {
        Some(user) if matches!(key, KeyFile::Publisher | KeyFile::Operator) => return Ok(user.clone()),
        Some(_) => {
            return Err(Failure::new(format!(
                "you may not do this with a context's key: it needs the {description}"
            ))
            .fix(format!("run the command on the node where the mesh was created, or pass {option}")));
        }
        None => {}
    }
    let path = given.map_or_else(|| dir.key(key), Path::to_owned);
    if !path.exists() {
        return Err(Failure::new(format!(
            "{} does not exist: this command needs the {description}",
            path.display()
        ))
        .fix(format!("run the command on the node where the mesh was created, or pass {option}")));
    }
    Ok(read_key_file(&path)?)
}

/// Builds and signs the release of a component.
pub fn sign_release(
    key: &SecretKey,
    bytes: &[u8],
    name: &str,
    version: &str,
    validity: Duration,
    mesh: Option<MeshId>,
    path: &Path,
) -> Result<Vec<u8>, Failure> {
    sign_workload_release(key, (bytes, &PartList::default()), (name, version), (validity, None), mesh, path)
}

/// Like [`sign_release`], but the release also lists the replaced parts and the main component's publisher,
/// from `known`. Its sequence number is higher than that of `replaced`, whichever clock signed that.
pub(crate) fn sign_workload_release(
    key: &SecretKey,
    (bytes, known): (&[u8], &PartList),
    (name, version): (&str, &str),
    (validity, replaced): (Duration, Option<&[u8]>),
    mesh: Option<MeshId>,
    path: &Path,
) -> Result<Vec<u8>, Failure> {
    let now = Wall(output::now_ms());
    let mut statement = ReleaseStatement {
        not_before: now - RELEASE_BACKDATE_DURATION,
        expires: now + validity,
        sequence: next_sequence(now, replaced),
        ..undated_statement(key, bytes, name, version, mesh, path)?
    };
    let parts = PartList::of_component(bytes, known).map_err(|failure| failure.about(path.display()))?;
    statement.exports.extend(parts.entries());
    sign_statement(&statement, key, path)
}

/// Returns the sequence number for a new release. The time increases from release to release without a stored counter.
pub(crate) fn next_sequence(now: Wall, replaced: Option<&[u8]>) -> u64 {
    let replaced = replaced.and_then(|release| Release::read(release, &Strict).ok());
    replaced.map_or(now.0, |release| now.0.max(release.sequence.saturating_add(1)))
}

/// Signs the release of a part. It is undated, so the same part always gives the same composed component.
/// Nodes treat it as expired, so the part cannot be deployed alone with it.
pub(crate) fn sign_part(
    key: &SecretKey,
    bytes: &[u8],
    name: &str,
    version: &str,
    mesh: MeshId,
    path: &Path,
) -> Result<Vec<u8>, Failure> {
    sign_statement(&undated_statement(key, bytes, name, version, Some(mesh), path)?, key, path)
}

fn undated_statement(
    key: &SecretKey,
    bytes: &[u8],
    name: &str,
    version: &str,
    mesh: Option<MeshId>,
    path: &Path,
) -> Result<ReleaseStatement, Failure> {
    let interfaces = interfaces::of(bytes).map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
    Ok(ReleaseStatement {
        name: name.to_owned(),
        version: version.to_owned(),
        blake3: Hash::of(bytes),
        sha256: Sha256::digest(bytes).into(),
        size: bytes.len() as u64,
        imports: interfaces.imports,
        exports: interfaces.exports,
        publisher: key.public(),
        not_before: Wall(0),
        expires: Wall(1),
        sequence: 0,
        mesh,
    })
}

fn sign_statement(statement: &ReleaseStatement, key: &SecretKey, path: &Path) -> Result<Vec<u8>, Failure> {
    statement
        .check()
        .map_err(|e| Failure::new(format!("cannot create a release of {}: {e}", path.display())))?;
    let release = statement.sign(key);
    if release.len() > limit::RELEASE_BYTES_MAX {
        return Err(Failure::new(format!(
            "cannot create a release of {}: the signed release would exceed the size limit for releases",
            path.display()
        )));
    }
    Ok(release)
}
