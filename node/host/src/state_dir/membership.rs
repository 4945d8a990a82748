//! Checks that a state directory belongs to a mesh, and restores a lost certificate.

pub use orbweave_dir::membership::*;

use crate::storage::Storage;
use orbweave_core::node_info::NodeInfo;
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::{MeshId, NodeId, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Certificate, Roles, SecretKey, Strict};

/// Takes a lost certificate back, from the store or by the mesh's own admission key, and tells
/// what the directory lacks then. The caller holds its lock.
pub fn mend(dir: &StateDir) -> Result<Option<Lack>, Failure> {
    let (why, authority) = match (lack(dir)?, authority(dir)?) {
        (Some(Lack::Certificate(why)), Ok(authority)) => (why, authority),
        (lack, _) => return Ok(lack),
    };
    let key = dir.read_key(KeyFile::Node)?;
    let good = |bytes: &Vec<u8>| judge(bytes, &authority, key.node_id()).is_ok();
    let kept = said_of_itself(dir, authority.mesh(), &key)
        .filter(good)
        .map(|bytes| (bytes, "was taken back from the store"));
    let found = kept.or_else(|| {
        let made = issue(dir, &authority, key.node_id()).filter(good)?;
        Some((made, "was made anew with admission.key"))
    });
    let Some((bytes, what)) = found else { return Ok(Some(Lack::Certificate(why))) };
    dir.write(&dir.certificate(), &bytes)?;
    words::note(&format!("{} {why}: the certificate {what}", dir.certificate().display()));
    Ok(None)
}

/// A certificate of this node that is still about where the genesis is lost. Nobody has
/// verified it.
pub fn left_over(dir: &StateDir, mesh: MeshId, key: &SecretKey) -> Option<Vec<u8>> {
    said_of_itself(dir, mesh, key).or_else(|| content(dir, &dir.certificate()).ok()?.ok())
}

/// The certificate in the node's own record, as the store has it.
fn said_of_itself(dir: &StateDir, mesh: MeshId, key: &SecretKey) -> Option<Vec<u8>> {
    if !dir.database().exists() {
        return None;
    }
    let (_, restored) = Storage::open_without_entries(&dir.database()).ok()?;
    let record = restored.records.iter().find_map(|bytes| {
        let own = Record::open_if(bytes, mesh, &Strict, |id, _| {
            id.kind == RecordKind::NODE && id.author == key.public()
        });
        own.ok()?
    })?;
    Some(NodeInfo::decode(record.body()).ok()?.certificate.to_vec())
}

/// Whoever may let nodes in lets itself in again. Its name is lost.
fn issue(dir: &StateDir, authority: &Authority, node: NodeId) -> Option<Vec<u8>> {
    let admission = dir.read_key(KeyFile::Admission).ok()?;
    let (issuer, now) = (admission.public(), Wall(words::now_ms()));
    if !authority.may(&issuer, Roles::ADMIT, now) {
        return None;
    }
    let name = node_name(node);
    let draft = Certificate::draft(authority, node, name.as_str(), issuer, now, None, now.0);
    draft.ok().map(|draft| draft.issue(&admission))
}
