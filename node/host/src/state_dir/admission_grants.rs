//! The trust records that determine which keys may admit nodes. A node whose certificate was issued by a granted
//! key needs them to start, before it can receive records from a peer. They are therefore sent in the join
//! response, and kept in a file that outlives the database.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_api::handshake::{JOIN_DOCUMENTS_MAX, JOIN_RESPONSE_BYTES_MAX, JoinResponse};
use orbweave_core::Node;
use orbweave_dir::{StateDir, StateDirError};
use orbweave_model::{Hash, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Roles, Strict, TrustStatement};
use std::cmp::Reverse;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

/// Signed records of the delegations of `admit`, and of the revocations that affect that role. They are
/// untrusted until [`AdmissionGrants::apply_to`] has verified them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AdmissionGrants {
    /// The key follows those of [`JoinResponse`], so that both types decode from the same message.
    #[n(3)]
    records: Vec<ByteVec>,
}

/// A [`JoinResponse`] together with [`AdmissionGrants`].
#[derive(Encode)]
#[cbor(map)]
struct ResponseWithGrants {
    #[n(0)]
    genesis: ByteVec,
    #[n(1)]
    certificate: ByteVec,
    #[n(2)]
    documents: Vec<ByteVec>,
    #[n(3)]
    records: Vec<ByteVec>,
}

impl AdmissionGrants {
    /// Collects a node's records. If there are more than [`JOIN_DOCUMENTS_MAX`], revocations take precedence, and
    /// then the delegations that expire last.
    pub(crate) fn of_node(node: &Node) -> Self {
        let authority = node.authority();
        let genesis = authority.genesis();
        let statements: Vec<(TrustStatement, &Record)> = node
            .records()
            .filter(|record| record.id().kind == RecordKind::TRUST)
            .filter_map(|record| Some((TrustStatement::decode_unchecked(record.body())?, record)))
            .collect();
        let founding = genesis.grants.iter().filter(|grant| grant.roles.contains(Roles::ADMIT));
        let mut keys: Vec<_> = founding.map(|grant| grant.key).chain(genesis.roots.iter().copied()).collect();
        let mut selected = Vec::new();
        for (statement, record) in &statements {
            if let TrustStatement::Delegate { key, roles, not_after } = statement
                && (roles.contains(Roles::ADMIT) || roles.contains(Roles::ADMIT_TO_ZONE))
            {
                keys.push(*key);
                selected.push((Some(Reverse(*not_after)), *record));
            }
        }
        for (statement, record) in &statements {
            if matches!(statement, TrustStatement::Revoke { key } if keys.contains(key)) {
                selected.push((None, *record));
            }
        }
        selected.sort_by_key(|(rank, _)| *rank);
        let selected = selected.into_iter().take(JOIN_DOCUMENTS_MAX);
        Self { records: selected.map(|(_, record)| record.bytes().to_vec().into()).collect() }
    }

    /// Decodes the file, or a join response. The result is empty if the bytes are invalid or have no records.
    pub fn decode(bytes: &[u8]) -> Self {
        let decoded = wire::decode_open::<Self>("the admission grants", bytes, JOIN_RESPONSE_BYTES_MAX);
        decoded.ok().filter(|grants| grants.records.len() <= JOIN_DOCUMENTS_MAX).unwrap_or_default()
    }

    /// Encodes a join response that also has these records.
    pub fn encode_with(self, response: JoinResponse) -> Vec<u8> {
        if self.records.is_empty() {
            return response.encode();
        }
        let JoinResponse { genesis, certificate, documents } = response;
        let (genesis, certificate) = (genesis.into(), certificate.into());
        wire::encode(&ResponseWithGrants { genesis, certificate, documents, records: self.records })
    }

    /// Applies the valid records to `authority`, and returns them.
    pub fn apply_to(&self, authority: &mut Authority) -> Vec<Vec<u8>> {
        let valid = self.records.iter().filter(|bytes| apply_trust_record(bytes, authority));
        valid.map(|bytes| bytes.to_vec()).collect()
    }

    /// Returns the path of the file.
    pub fn path(dir: &StateDir) -> PathBuf {
        dir.path().join("admission-grants")
    }

    /// Reads the file. The result is empty if it is missing or damaged.
    pub(crate) fn load(dir: &StateDir) -> Self {
        let mut bytes = Vec::new();
        let read = File::open(Self::path(dir))
            .and_then(|file| file.take(JOIN_RESPONSE_BYTES_MAX as u64).read_to_end(&mut bytes));
        read.map(|_| Self::decode(&bytes)).unwrap_or_default()
    }

    /// Writes the file, unless there are no records or it already has them.
    pub fn save(&self, dir: &StateDir) -> Result<(), StateDirError> {
        if self.records.is_empty() || *self == Self::load(dir) {
            return Ok(());
        }
        dir.write(&Self::path(dir), &wire::encode(self))
    }
}

/// Applies a record to `authority` if it is a trust record that a node would accept from a peer, and returns
/// whether it is.
pub(super) fn apply_trust_record(bytes: &[u8], authority: &mut Authority) -> bool {
    let opened = Record::open_if(bytes, authority.mesh(), &Strict, |id, _| id.kind == RecordKind::TRUST);
    let Ok(Some(record)) = opened else { return false };
    authority.genesis().roots.contains(&record.id().author)
        && record.id().key == Hash::of(record.body()).to_string()
        && authority.apply(record.body(), &Strict).is_ok()
}
