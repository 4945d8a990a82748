//! Decodes, verifies and caches records for the checkers. Verification is independent of the code under test:
//! it uses only the mesh's keys and the rule that the higher HLC timestamp wins.

use super::Cluster;
use crate::cbor::tokenize;
use crate::lookup::Lookup;
use orbweave_core::node_info::NodeInfo;
use orbweave_model::{Hash, Hlc, MeshId, NodeId, PublicKey, Signature, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::{NODE_RECORD_LIFE, NODE_RECORD_LIFE_MAX};
use orbweave_trust::{Domain, SignatureCheck, Strict};
use std::cell::RefCell;
use std::time::Duration;

/// Number of cached records above which the whole cache is cleared.
const CACHED_RECORDS_MAX: usize = 65_536;

/// Cache of records by the hash of their bytes. Holds `None` for bytes that are not a valid record of this
/// mesh.
#[derive(Debug, Default)]
pub(crate) struct RecordCache(RefCell<Lookup<Hash, Option<Record>>>);

/// Returns the sort key that decides which version of a record wins: its hybrid logical clock (HLC)
/// timestamp, then its digest. The greater key wins.
pub(crate) fn record_precedence(record: &Record) -> (Hlc, Hash) {
    (record.hlc(), record.digest())
}

/// Returns the TTL of a node record: the requested value, clamped to the allowed range.
pub(crate) fn node_record_ttl(record: &Record) -> Duration {
    let requested_ms = NodeInfo::decode(record.body()).ok().and_then(|info| info.lives_ms);
    requested_ms.map_or(NODE_RECORD_LIFE, |ms| {
        Duration::from_millis(ms).clamp(NODE_RECORD_LIFE, NODE_RECORD_LIFE_MAX)
    })
}

/// Returns the disk key of the record with this kind, key and author.
pub(crate) fn disk_key(kind: RecordKind, key: &str, author: PublicKey) -> Vec<u8> {
    wire::encode(&RecordId { kind, key: key.to_owned(), author })
}

/// Returns whether an envelope (a payload and a signature) is signed by `author`. Verifies against the key
/// directly, bypassing the nodes' caches and logic.
fn is_signed_by(envelope: &[u8], mesh: MeshId, author: &PublicKey) -> bool {
    let strings: Vec<_> = tokenize(envelope).filter(|token| token.major_type == 2).collect();
    let [payload, signature] = &strings[..] else { return false };
    let Ok(signature) = envelope[signature.content_range.clone()].try_into() else { return false };
    let message = [mesh.as_bytes(), &envelope[payload.content_range.clone()]].concat();
    Strict.check(author, Domain::Record, &message, &Signature(signature))
}

impl Cluster {
    /// Decodes a record of this mesh. Returns `None` unless its author's signature is valid.
    pub fn read(&self, bytes: &[u8]) -> Option<Record> {
        let mut cache = self.record_cache.0.borrow_mut();
        if cache.len() > CACHED_RECORDS_MAX {
            *cache = Lookup::default();
        }
        let open = || {
            if Record::peek_kind(bytes).is_none() {
                return orbweave_core::schedules::open_ticket(bytes, self.world.mesh, &Strict).ok();
            }
            let record = Record::open(bytes, self.world.mesh, &*self.signature_cache).ok()?;
            is_signed_by(bytes, self.world.mesh, &record.id().author).then_some(record)
        };
        cache.get_or_insert_with(Hash::of(bytes), open).clone()
    }

    /// Returns whether a host's disk durably holds this record or one that supersedes it.
    pub fn is_durable(&self, i: usize, record: &Record) -> bool {
        let held = self.hosts[i].disk.record(&wire::encode(record.id()));
        held.and_then(|bytes| self.read(bytes))
            .is_some_and(|held| record_precedence(&held) >= record_precedence(record))
    }

    /// Returns the host that authored a record, if any. Records signed by a clone are attributed to its
    /// original.
    pub(crate) fn author_of(&self, record: &Record) -> Option<usize> {
        self.host_of(&NodeId::from(record.id().author))
    }
}
