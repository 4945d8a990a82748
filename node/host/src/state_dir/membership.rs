//! Checks that a state directory belongs to a mesh, and restores a lost certificate.

pub use orbweave_dir::membership::*;

use super::admission_grants::{AdmissionGrants, apply_trust_record};
use crate::storage::Storage;
use orbweave_core::node_info::NodeInfo;
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::{MeshId, NodeId, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Certificate, CertificateError, Roles, SecretKey, Strict};

/// Recovers a lost certificate from the database, or reissues it with the local admission key. Returns the
/// problem that remains, if any. The caller must hold the directory's lock.
pub fn mend(dir: &StateDir) -> Result<Option<Lack>, Failure> {
    let (why, authority) = match (lack(dir)?, authority(dir)?) {
        (Some(Lack::Certificate(why)), Ok(authority)) => (why, authority),
        (None, Ok(authority)) => return Ok(check_granted_issuer(dir, authority)),
        (lack, _) => return Ok(lack),
    };
    let key = dir.read_key(KeyFile::Node)?;
    let is_valid = |bytes: &Vec<u8>| validate_certificate(bytes, &authority, key.node_id()).is_ok();
    let stored = stored_certificate(dir, authority.mesh(), &key)
        .filter(is_valid)
        .map(|bytes| (bytes, "was restored from the store"));
    if stored.is_none()
        && let Some(node) = node_that_ran_here(dir, &authority).filter(|node| *node != key.node_id())
    {
        // A damaged key is still a key. With a new certificate, the node would become another one unnoticed.
        return Ok(Some(Lack::Key(format!(
            "is damaged, or is not the key of the node {} that ran here",
            node.short()
        ))));
    }
    let found = stored.or_else(|| {
        let issued = reissue_certificate(dir, &authority, key.node_id()).filter(is_valid)?;
        Some((issued, "was reissued with admission.key"))
    });
    let Some((bytes, outcome)) = found else { return Ok(Some(Lack::Certificate(why))) };
    dir.write(&dir.certificate(), &bytes)?;
    words::note(&format!("{} {why}: the certificate {outcome}", dir.certificate().display()));
    Ok(None)
}

/// Returns the node that the certificate names, if the directory has a database.
fn node_that_ran_here(dir: &StateDir, authority: &Authority) -> Option<NodeId> {
    let bytes = dir.read(&dir.certificate()).ok().filter(|_| dir.database().exists())?;
    match Certificate::verify_for_renewal(&bytes, authority, Wall(words::now_ms()), &Strict) {
        Ok(Certificate { node, .. }) | Err(CertificateError::NotYetValid { node, .. }) => Some(node),
        Err(_) => None,
    }
}

/// Checks that the certificate's issuer may admit, if the genesis document does not give it that role. Files that
/// cannot be read are left to node startup.
fn check_granted_issuer(dir: &StateDir, mut authority: Authority) -> Option<Lack> {
    let (certificate, now) = (dir.read(&dir.certificate()).ok()?, Wall(words::now_ms()));
    let verified = Certificate::verify_for_renewal(&certificate, &authority, now, &Strict);
    let Err(CertificateError::UntrustedIssuer { issuer }) = verified else { return None };
    AdmissionGrants::load(dir).apply_to(&mut authority);
    if dir.database().exists() {
        let (_, restored) = Storage::open_without_key_value_entries(&dir.database()).ok()?;
        for record in &restored.records {
            apply_trust_record(record, &mut authority);
        }
    }
    let why = if authority.may_admit(&issuer, now) {
        return None;
    } else if authority.is_revoked(&issuer) {
        "was revoked"
    } else if [Roles::ADMIT, Roles::ADMIT_TO_ZONE].iter().any(|role| authority.was_entrusted(&issuer, *role))
    {
        "has an expired grant of the role `admit` (check this machine's clock)"
    } else {
        "has no valid grant of the role `admit` on this node"
    };
    Some(Lack::Certificate(format!("was issued by the key {}, which {why}", issuer.short())))
}

/// Fails if a site key has admitted this node to another zone than `zone`, whose nodes would all ignore it.
#[doc(hidden)]
pub fn check_zone(dir: &StateDir, zone: &str) -> Result<(), Failure> {
    let (Ok(mut authority), Ok(certificate)) = (authority(dir)?, dir.read(&dir.certificate())) else {
        return Ok(());
    };
    AdmissionGrants::load(dir).apply_to(&mut authority);
    let now = Wall(words::now_ms());
    let Ok(Certificate { issuer, .. }) =
        Certificate::verify_for_renewal(&certificate, &authority, now, &Strict)
    else {
        return Ok(());
    };
    match authority.site_keys().find(|(key, ..)| **key == issuer) {
        Some((_, site, _)) if !authority.admits_to_zone(&issuer, zone, now) => Err(Failure::new(format!(
            "the key of the site {site} admitted this node, so it cannot be in the zone {zone}"
        ))
        .fix(format!(
            "run `orbweave up -d --zone {site}`, or join with `--new-key` and a ticket of the whole mesh"
        ))),
        _ => Ok(()),
    }
}

/// Returns this node's certificate from the database or the certificate file, for use after the genesis
/// document was lost. The certificate is not verified.
pub fn left_over(dir: &StateDir, mesh: MeshId, key: &SecretKey) -> Option<Vec<u8>> {
    stored_certificate(dir, mesh, key).or_else(|| read_intact_file(dir, &dir.certificate()).ok()?.ok())
}

/// Returns the certificate from this node's own record in the database.
fn stored_certificate(dir: &StateDir, mesh: MeshId, key: &SecretKey) -> Option<Vec<u8>> {
    if !dir.database().exists() {
        return None;
    }
    let (_, restored) = Storage::open_without_key_value_entries(&dir.database()).ok()?;
    let record = restored.records.iter().find_map(|bytes| {
        let own = Record::open_if(bytes, mesh, &Strict, |id, _| {
            id.kind == RecordKind::NODE && id.author == key.public()
        });
        own.ok()?
    })?;
    Some(NodeInfo::decode(record.body()).ok()?.certificate.to_vec())
}

/// Issues a new certificate for this node if the directory has an authorized admission key. The node's
/// previous name is not recovered.
fn reissue_certificate(dir: &StateDir, authority: &Authority, node: NodeId) -> Option<Vec<u8>> {
    let admission = dir.read_key(KeyFile::Admission).ok()?;
    let (issuer, now) = (admission.public(), Wall(words::now_ms()));
    if !authority.may(&issuer, Roles::ADMIT, now) {
        return None;
    }
    let name = node_name(node);
    let draft = Certificate::draft(authority, node, name.as_str(), issuer, now, None, now.0);
    draft.ok().map(|draft| draft.issue(&admission))
}
