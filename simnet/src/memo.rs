//! Caches records and signature checks, so that each record is verified and stored once per run rather than
//! once per node.

use crate::lookup::Lookup;
use orbweave_model::{Hash, MeshId, PublicKey, Signature};
use orbweave_state::record::{Opener, Record};
use orbweave_trust::{Domain, SignatureCheck, Strict};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Minimum cache size at which records without other references are evicted.
const EVICTION_THRESHOLD_MIN: usize = 4_096;

/// A signature verifier that caches the results of [`Strict`]. It verifies each signature once, and shares
/// one copy of each decoded record among all callers.
#[derive(Debug, Default)]
pub struct Memo {
    signature_results: Mutex<Lookup<Hash, bool>>,
    decoded_records: Mutex<DecodedRecords>,
}

/// Decoded records by digest, kept while they are referenced elsewhere.
#[derive(Debug, Default)]
struct DecodedRecords {
    mesh: Option<MeshId>,
    records: Lookup<Hash, Record>,
    eviction_threshold: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SignatureCheck for Memo {
    fn check(&self, key: &PublicKey, domain: Domain, message: &[u8], signature: &Signature) -> bool {
        let mut cache_key = blake3::Hasher::new();
        cache_key.update(key.as_bytes()).update(signature.as_bytes()).update(&domain.signed_bytes(message));
        let cache_key = Hash(*cache_key.finalize().as_bytes());
        *lock(&self.signature_results)
            .get_or_insert_with(cache_key, || Strict.check(key, domain, message, signature))
    }
}

impl Opener for Memo {
    fn opened(&self, mesh: MeshId, digest: &Hash) -> Option<Record> {
        let opened = lock(&self.decoded_records);
        // A run has one mesh. Records of any other mesh are not cached.
        if opened.mesh == Some(mesh) { opened.records.get(digest).cloned() } else { None }
    }

    fn remember(&self, mesh: MeshId, record: &Record) {
        let mut opened = lock(&self.decoded_records);
        if *opened.mesh.get_or_insert(mesh) != mesh {
            return;
        }
        if opened.records.len() >= opened.eviction_threshold.max(EVICTION_THRESHOLD_MIN) {
            opened.records.retain(Record::is_shared);
            opened.eviction_threshold = opened.records.len() * 2;
        }
        opened.records.get_or_insert_with(record.digest(), || record.clone());
    }
}
