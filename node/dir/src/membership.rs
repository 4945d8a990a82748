//! What makes a state directory a member's: the node's key, the mesh's genesis, and a
//! certificate for that key. What a power cut or a wrong copy left of them is found before a
//! node starts, and a lost certificate is taken back from where the directory has it too.

use crate::{KeyFile, StateDir, StateDirError};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_trust::{Authority, Certificate, CertificateError, Genesis, Strict};
use std::io;
use std::path::Path;

/// The first thing that a directory lacks to be a member's, and what became of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lack {
    /// It never belonged to a mesh.
    Mesh,
    /// The node's key. Nobody else has it.
    Key(String),
    /// The mesh's first document. Every member has the same.
    Genesis(String),
    /// A certificate for this key.
    Certificate(String),
}

impl Lack {
    /// The same as an error, with the way out.
    pub fn failure(&self, dir: &StateDir) -> Failure {
        let about = |path: &Path, why: &str| Failure::new(format!("{} {why}", path.display()));
        match self {
            Self::Mesh => Failure::new(format!("{} belongs to no mesh", dir.path().display()))
                .fix("found one with `orbweave init NAME`, or join one with `orbweave join TICKET -d`"),
            Self::Key(why) => {
                let founder = if dir.key(KeyFile::Admission).exists() {
                    "; a member makes the ticket once it has a copy of admission.key, which is here"
                } else {
                    ""
                };
                about(&dir.key(KeyFile::Node), why).fix(format!(
                    "bring it back from a copy, or join as a new node with the same settings: \
                     `orbweave join TICKET --new-key --name NAME -d`{founder}"
                ))
            }
            Self::Genesis(why) => about(&dir.genesis(), why).fix(
                "copy it from the state directory of any other member, where it is the same, or get it \
                 with `orbweave join TICKET --name NAME -d`",
            ),
            Self::Certificate(why) => about(&dir.certificate(), why)
                .fix("get a new one with `orbweave join TICKET --name NAME -d`; the node keeps its key"),
        }
    }
}

impl StateDir {
    /// Whether key, genesis and certificate are there, whole, and belong together.
    pub fn is_member(&self) -> bool {
        lack(self).is_ok_and(|lack| lack.is_none())
    }
}

/// A node whose store is gone begins with an empty one: whoever starts it learns that.
pub fn note_lost_store(dir: &StateDir) {
    if !dir.database().exists() && dir.blobs().exists() {
        words::note(&format!(
            "{} is gone, and the node begins with an empty store: the other nodes bring back what they know",
            dir.database().display()
        ));
    }
}

/// Refuses a directory that never belonged to a mesh. Nothing is made or changed.
pub fn require_mesh(dir: &StateDir) -> Result<(), Failure> {
    match lack(dir)? {
        Some(lack @ Lack::Mesh) => Err(lack.failure(dir)),
        _ => Ok(()),
    }
}

/// What the directory lacks, if anything. An error is a file that the system does not give,
/// or a key that others could read.
pub fn lack(dir: &StateDir) -> Result<Option<Lack>, Failure> {
    // `init` and `join` write the genesis last, and a node its store after that.
    if !dir.has(&dir.genesis())? && !dir.has(&dir.database())? {
        return Ok(Some(Lack::Mesh));
    }
    let key = match dir.read_key(KeyFile::Node) {
        Ok(key) => key,
        Err(error) => return Ok(Some(Lack::Key(lost(error)?))),
    };
    let authority = match authority(dir)? {
        Ok(authority) => authority,
        Err(why) => return Ok(Some(Lack::Genesis(why))),
    };
    let judged = content(dir, &dir.certificate())?;
    let judged = judged.and_then(|bytes| judge(&bytes, &authority, key.node_id()));
    Ok(judged.err().map(Lack::Certificate))
}

/// The mesh that the genesis names, or what is wrong with the file.
pub fn authority(dir: &StateDir) -> Result<Result<Authority, String>, Failure> {
    Ok(content(dir, &dir.genesis())?.and_then(|bytes| {
        let verified = Genesis::verify(&bytes, None, &Strict);
        verified
            .map(|(mesh, genesis)| Authority::new(mesh, genesis))
            .map_err(|e| format!("cannot be used: {e}"))
    }))
}

/// What a small file holds, or in words why that is nothing.
#[doc(hidden)]
pub fn content(dir: &StateDir, path: &Path) -> Result<Result<Vec<u8>, String>, StateDirError> {
    match dir.read(path) {
        // File systems fill with zeros what they had not written when the power went.
        Ok(bytes) if bytes.iter().all(|&byte| byte == 0) => {
            Ok(Err("is empty, as a power cut leaves it".to_owned()))
        }
        Ok(bytes) => Ok(Ok(bytes)),
        Err(error) => lost(error).map(Err),
    }
}

/// In words, where the file is lost, and not withheld by the system or open to others.
fn lost(error: StateDirError) -> Result<String, StateDirError> {
    match error {
        StateDirError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            Ok("is missing".to_owned())
        }
        StateDirError::NoKey(_) => Ok("holds no secret key".to_owned()),
        StateDirError::TooLarge(_) => Ok("is far too large for what belongs there".to_owned()),
        error => Err(error),
    }
}

/// Whether these bytes are a certificate for this node. What depends on the time, or on
/// documents that the store has, the node judges itself when it starts.
#[doc(hidden)]
pub fn judge(bytes: &[u8], authority: &Authority, node: NodeId) -> Result<(), String> {
    let now = Wall(words::now_ms());
    let named = match Certificate::verify_for_renewal(bytes, authority, now, &Strict) {
        Ok(certificate) => certificate.node,
        Err(CertificateError::NotYetValid { node, .. } | CertificateError::Revoked { node }) => node,
        Err(CertificateError::UntrustedIssuer { .. }) => return Ok(()),
        Err(error) => return Err(format!("cannot be used: {error}")),
    };
    if named == node {
        return Ok(());
    }
    Err(format!("is for node {}, and node.key is that of node {}", named.short(), node.short()))
}

/// A name for this node: the host's, or one drawn from its id.
pub fn node_name(node: NodeId) -> WorkloadName {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::fs::read_to_string("/etc/hostname"));
    name_of_host(host.unwrap_or_default().trim())
        .or_else(|| format!("node-{}", node.short()).parse().ok())
        .unwrap_or_else(|| unreachable!("hexadecimal digits make a name"))
}

fn name_of_host(host: &str) -> Option<WorkloadName> {
    let label = host.split('.').next()?.to_lowercase().replace('_', "-");
    label.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_becomes_a_name_where_it_can() {
        assert_eq!(name_of_host("Edge_7.example.org").unwrap().as_str(), "edge-7");
        assert_eq!(name_of_host(""), None);
        assert_eq!(name_of_host("---"), None);
    }
}
