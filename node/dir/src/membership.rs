//! Validates the files that make a node a mesh member: its key, the genesis document, and a certificate for
//! the key. Detects damage from a power cut or a bad copy before the node starts, and recovers a lost
//! certificate from other files in the state directory.

use crate::{KeyFile, StateDir, StateDirError};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_trust::{Authority, Certificate, CertificateError, Genesis, Strict};
use std::io;
use std::path::Path;

/// The first problem found with a node's membership files (key, genesis document and certificate): one of
/// them is missing or invalid. Most variants carry a description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lack {
    /// The directory has never belonged to a mesh.
    Mesh,
    /// The node's key is missing or invalid. No other node has a copy.
    Key(String),
    /// The genesis document is missing or invalid. Every member has an identical copy.
    Genesis(String),
    /// There is no valid certificate for the node's key.
    Certificate(String),
}

impl Lack {
    /// Converts the problem into an error with a suggested fix.
    pub fn failure(&self, dir: &StateDir) -> Failure {
        let file_failure = |path: &Path, why: &str| Failure::new(format!("{} {why}", path.display()));
        match self {
            Self::Mesh => Failure::new(format!("{} belongs to no mesh", dir.path().display()))
                .fix("create a mesh with `orbweave init NAME`, or join one with `orbweave join TICKET -d`"),
            Self::Key(why) => {
                let ticket_hint = if dir.key(KeyFile::Admission).exists() {
                    "; to create the ticket, another member needs a copy of admission.key from this \
                     directory"
                } else {
                    ""
                };
                file_failure(&dir.key(KeyFile::Node), why).fix(format!(
                    "restore the key file from a backup, or join as a new node with the same settings: \
                     `orbweave join TICKET --new-key --name NAME -d`{ticket_hint}"
                ))
            }
            Self::Genesis(why) => file_failure(&dir.genesis(), why).fix(
                "copy the genesis file from the state directory of any other member, or fetch it with \
                 `orbweave join TICKET --name NAME -d`",
            ),
            Self::Certificate(why) => file_failure(&dir.certificate(), why).fix(
                "get a new certificate with `orbweave join TICKET --name NAME -d`; the node keeps its \
                     key",
            ),
        }
    }
}

impl StateDir {
    /// Returns whether the key, genesis document and certificate are present, intact and consistent.
    pub fn is_member(&self) -> bool {
        lack(self).is_ok_and(|lack| lack.is_none())
    }
}

/// Prints a note if the node has run before but its database is missing, because the node then starts with an
/// empty database.
pub fn note_lost_store(dir: &StateDir) {
    if !dir.database().exists() && dir.blobs().exists() {
        words::note(&format!(
            "{} is missing, so the node starts with an empty database: it will recover the data that other \
             nodes have",
            dir.database().display()
        ));
    }
}

/// Fails if the directory has never belonged to a mesh. Does not modify the directory.
pub fn require_mesh(dir: &StateDir) -> Result<(), Failure> {
    match lack(dir)? {
        Some(lack @ Lack::Mesh) => Err(lack.failure(dir)),
        _ => Ok(()),
    }
}

/// Returns the first missing or invalid membership file, if any. Fails if a file cannot be accessed, or if
/// other users can read the key.
pub fn lack(dir: &StateDir) -> Result<Option<Lack>, Failure> {
    // `init` and `join` write the genesis document last, and the node creates its database after that.
    if !dir.has(&dir.genesis())? && !dir.has(&dir.database())? {
        return Ok(Some(Lack::Mesh));
    }
    let key = match dir.read_key(KeyFile::Node) {
        Ok(key) => key,
        Err(error) => return Ok(Some(Lack::Key(describe_missing_or_damaged_file(error)?))),
    };
    let authority = match authority(dir)? {
        Ok(authority) => authority,
        Err(why) => return Ok(Some(Lack::Genesis(why))),
    };
    let checked = read_intact_file(dir, &dir.certificate())?;
    let checked = checked.and_then(|bytes| validate_certificate(&bytes, &authority, key.node_id()));
    Ok(checked.err().map(Lack::Certificate))
}

/// Reads and verifies the genesis document. Returns the mesh's authority, or a description of the problem
/// with the file.
pub fn authority(dir: &StateDir) -> Result<Result<Authority, String>, Failure> {
    Ok(read_intact_file(dir, &dir.genesis())?.and_then(|bytes| {
        let verified = Genesis::verify(&bytes, None, &Strict);
        verified
            .map(|(mesh, genesis)| Authority::new(mesh, genesis))
            .map_err(|e| format!("cannot be used: {e}"))
    }))
}

/// Returns the contents of a small file, or a description of why it is missing or damaged.
#[doc(hidden)]
pub fn read_intact_file(dir: &StateDir, path: &Path) -> Result<Result<Vec<u8>, String>, StateDirError> {
    match dir.read(path) {
        // After a power cut, file systems fill unwritten data with zeros.
        Ok(bytes) if bytes.iter().all(|&byte| byte == 0) => {
            Ok(Err("is empty, possibly because of a power cut".to_owned()))
        }
        Ok(bytes) => Ok(Ok(bytes)),
        Err(error) => describe_missing_or_damaged_file(error).map(Err),
    }
}

/// Returns a description of the error if it indicates a missing or damaged file. Other errors, such as wrong
/// permissions, are returned unchanged as `Err`.
fn describe_missing_or_damaged_file(error: StateDirError) -> Result<String, StateDirError> {
    match error {
        StateDirError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            Ok("is missing".to_owned())
        }
        StateDirError::NoKey(_) => Ok("does not contain a secret key".to_owned()),
        StateDirError::TooLarge(_) => Ok("is too large to be valid".to_owned()),
        error => Err(error),
    }
}

/// Checks that `bytes` is a certificate for `node`. Checks that depend on the time or on trust documents in
/// the database are left to node startup.
#[doc(hidden)]
pub fn validate_certificate(bytes: &[u8], authority: &Authority, node: NodeId) -> Result<(), String> {
    let now = Wall(words::now_ms());
    let subject = match Certificate::verify_for_renewal(bytes, authority, now, &Strict) {
        Ok(certificate) => certificate.node,
        Err(CertificateError::NotYetValid { node, .. } | CertificateError::Revoked { node }) => node,
        Err(CertificateError::UntrustedIssuer { .. }) => return Ok(()),
        Err(error) => return Err(format!("cannot be used: {error}")),
    };
    if subject == node {
        return Ok(());
    }
    Err(format!("is for node {}, but node.key belongs to node {}", subject.short(), node.short()))
}

/// Returns a default name for this node, derived from the host name or else from the node ID.
pub fn node_name(node: NodeId) -> WorkloadName {
    name_from_hostname(&orbweave_platform::host_name().unwrap_or_default())
        .or_else(|| format!("node-{}", node.short()).parse().ok())
        .unwrap_or_else(|| unreachable!("hexadecimal digits always form a valid name"))
}

fn name_from_hostname(host: &str) -> Option<WorkloadName> {
    let label = host.split('.').next()?.to_lowercase().replace('_', "-");
    label.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_host_name_is_converted_to_a_node_name() {
        assert_eq!(name_from_hostname("Edge_7.example.org").unwrap().as_str(), "edge-7");
        assert_eq!(name_from_hostname(""), None);
        assert_eq!(name_from_hostname("---"), None);
    }
}
