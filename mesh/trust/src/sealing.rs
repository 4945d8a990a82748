//! Encryption to a single node: HPKE (RFC 9180) with X25519, HKDF-SHA256 and ChaCha20-Poly1305. The X25519
//! key is the Montgomery form of the node's own key, so a sender needs only the node ID.

use crate::key::SecretKey;
use ed25519_dalek::VerifyingKey;
use hpke::aead::ChaCha20Poly1305 as Aead;
use hpke::kdf::HkdfSha256 as Kdf;
use hpke::kem::X25519HkdfSha256 as Kem;
use hpke::{Deserializable, OpModeR, OpModeS, Serializable};
use orbweave_model::NodeId;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::SeedableRng;
use zeroize::Zeroizing;

const HPKE_INFO: &[u8] = b"orbweave/v1/sealed";
/// Length of the sender's ephemeral key, which precedes the ciphertext.
const ENCAPSULATED_KEY_BYTES: usize = 32;

/// Encrypts bytes to a node. `seed` must be freshly random for every call. Returns `None` if the node ID is
/// not a usable key.
pub fn seal(to: NodeId, plain: &[u8], seed: [u8; 32]) -> Option<Vec<u8>> {
    let key = VerifyingKey::from_bytes(&to.0).ok()?.to_montgomery();
    let key = Deserializable::from_bytes(key.as_bytes()).ok()?;
    let rng = &mut ChaCha20Rng::from_seed(seed);
    let (encapsulated, sealed) =
        hpke::single_shot_seal_with_rng::<Aead, Kdf, Kem>(&OpModeS::Base, &key, HPKE_INFO, plain, &[], rng)
            .ok()?;
    Some([&encapsulated.to_bytes()[..], &sealed].concat())
}

impl SecretKey {
    /// Decrypts bytes that were [sealed](seal) to this key, or returns `None` if decryption fails, as it does
    /// for altered bytes. The sender is not authenticated.
    pub fn unseal(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (encapsulated, sealed) = sealed.split_at_checked(ENCAPSULATED_KEY_BYTES)?;
        let encapsulated = Deserializable::from_bytes(encapsulated).ok()?;
        let key = Deserializable::from_bytes(self.x25519_scalar().as_slice()).ok()?;
        let plain = hpke::single_shot_open::<Aead, Kdf, Kem>(
            &OpModeR::Base,
            &key,
            &encapsulated,
            HPKE_INFO,
            sealed,
            &[],
        );
        plain.ok().map(Zeroizing::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recipient_can_unseal_and_only_unaltered_bytes() {
        let (key, other) = (SecretKey::from_bytes([1; 32]), SecretKey::from_bytes([2; 32]));
        let sealed = seal(key.node_id(), b"battery", [3; 32]).unwrap();
        assert_eq!(key.unseal(&sealed).unwrap().as_slice(), b"battery");
        assert!(other.unseal(&sealed).is_none());
        for at in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[at] ^= 1;
            assert!(key.unseal(&altered).is_none() && key.unseal(&sealed[..at]).is_none(), "{at}");
        }
        assert_eq!(seal(NodeId([0; 32]), b"battery", [3; 32]), None, "a point of low order");
    }
}
