//! The part of a mesh's backup that a node supplies, and the state directory that is made from it.

use crate::audit::AuditLog;
use crate::peers::tickets::{TicketSnapshot, save_snapshots};
use crate::secrets::Keyring;
use crate::storage::Storage;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_api::finding::Finding;
use orbweave_core::audit::authority_without_revocations;
use orbweave_core::backup::{Contents, Founder, SlotData};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Hash, WorkloadName, wire};
use orbweave_state::record::Record;
use orbweave_trust::SecretKey;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use crate::keys::{MESH_KEYS, note_backed_up_keys};

/// Everything in a backup except keys, blobs and the values of secrets, stores and exclusive work.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub struct MeshState {
    /// The genesis document.
    #[n(0)]
    pub genesis: ByteVec,
    /// The records, and a list of the data that they refer to.
    #[n(1)]
    pub contents: Contents,
    #[n(2)]
    pub(crate) audit_log: Vec<ByteVec>,
    /// Whether the audit log was readable, and all its holders responded.
    #[n(3)]
    pub has_whole_audit_log: bool,
    #[n(4)]
    pub(crate) tickets: Vec<TicketSnapshot>,
}

/// The data that a restored node has before its first start.
#[derive(Debug, Default)]
pub struct RestoredValues {
    /// The salted value of each secret.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// The data of each exclusive workload.
    pub slots: BTreeMap<WorkloadName, SlotData>,
}

/// Returns the path of the file that exists while a restore is unfinished. It identifies the backup.
pub fn restore_marker(state_dir: &Path) -> PathBuf {
    state_dir.join("restoring")
}

pub(crate) fn unfinished_restore_finding(state_dir: &Path) -> Option<Finding> {
    let what =
        "the restore of this mesh has not finished: this node runs nothing, and its stores may be incomplete";
    let fix =
        "wait for `orbweave restore`, or run it again with the same backup; join no node before it ends";
    restore_marker(state_dir).exists().then(|| Finding::error("restore-unfinished", what, fix))
}

impl MeshState {
    /// Decodes the response of `GET /v1/backup`.
    pub fn decode_bytes(bytes: &[u8]) -> Result<Self, wire::WireError> {
        wire::decode_open("the state of a mesh", bytes, bytes.len())
    }

    /// Writes the database, the secrets, the audit log and the tickets into a directory whose node has never run.
    pub async fn write_to(
        &self,
        dir: &StateDir,
        founder: Founder<'_>,
        records: &[Record],
        values: RestoredValues,
    ) -> Result<(), Failure> {
        let writes = founder.database(records, &values.slots).map_err(Failure::new)?;
        let (storage, _) = Storage::open(&dir.database()).map_err(Failure::new)?;
        storage.commit(&writes).map_err(Failure::new)?;
        let keyring = Keyring::open(dir.clone(), SecretKey::from_bytes(founder.key.to_bytes()));
        for (name, salted) in values.secrets {
            let is_of_value = |record: &&Record| {
                let secret = orbweave_core::secrets::Secret::decode_including_withheld(record.body());
                record.id().key == name
                    && secret.is_ok_and(|(secret, _)| secret.hash == Some(Hash::of(&salted)))
            };
            let signed_at =
                records.iter().filter(is_of_value).map(|record| record.hlc().wall).min().unwrap_or_default();
            keyring.restore(name, signed_at, salted).await?;
        }
        let authority = founder.authority;
        let past = authority_without_revocations(authority.mesh(), authority.genesis().clone(), records);
        let log = AuditLog::new(dir.path());
        for page in self.audit_log.chunks(1_024) {
            log.merge((&past, authority), founder.now, page)
                .map_err(|error| Failure::new(format!("cannot write the audit log: {error}")))?;
        }
        Ok(save_snapshots(dir, &self.tickets)?)
    }
}
