//! The exchange in which two admitting nodes merge their ledgers: an offer, and the reply to it.
//!
//! Both messages are signed with an admission key, so any member may carry them. Replaying an offer is harmless,
//! because merging is idempotent. A reply is valid only for its offer.
//!
//! A probe is an offer that has a digest in place of the entries. It shows cheaply whether an exchange is needed.
//! A partial offer has a digest and one entry, so earlier releases take it for a probe.

use super::signed::{Signed, UPDATE_PREFIX};
use super::{Admitter, Entry, LEDGER_BYTES_MAX, TicketLedger};
use crate::authority::Authority;
use crate::role::Roles;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId, Wall};
use std::collections::BTreeMap;

/// The reason why an offer or a reply was rejected. The ledger is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LedgerUpdateError {
    /// The message could not be decoded.
    #[error(transparent)]
    Malformed(#[from] WireError),
    /// The signature is invalid, the key may not admit, or the sending node is revoked.
    #[error(
        "the ticket update is refused: it is not validly signed by a node with the right to admit new nodes"
    )]
    Unauthorised,
    /// The reply belongs to another offer.
    #[error("the ticket update is ignored: it is the reply to a different request")]
    ReplyToOtherOffer,
    /// The reply belongs to a probe, and its sender has a different ledger.
    #[error("the ticket ledgers differ")]
    LedgersDiffer,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct LedgerUpdate {
    #[n(0)]
    sender: NodeId,
    /// A random value in an offer, and the hash of the offer in a reply.
    #[n(1)]
    nonce: Hash,
    #[n(2)]
    entries: Vec<Entry>,
    /// The digest of the sender's ledger: in a probe, and in the reply to a probe that does not match.
    #[n(3)]
    ledger_digest: Option<Hash>,
}

impl TicketLedger {
    /// Returns the whole ledger as an offer. `nonce` must be random.
    pub fn encode_offer(&self, me: &Admitter<'_>, nonce: [u8; 32]) -> Vec<u8> {
        sign_update(me, Hash(nonce), self.0.values().cloned().collect(), None)
    }

    /// Returns a probe, which only nodes with an equal ledger acknowledge. `nonce` must be random.
    pub fn encode_probe(&self, me: &Admitter<'_>, nonce: [u8; 32]) -> Vec<u8> {
        sign_update(me, Hash(nonce), Vec::new(), Some(self.digest()))
    }

    /// Returns an offer of one ticket, whose reply covers only that ticket. `nonce` must be random.
    #[doc(hidden)]
    pub fn encode_partial_offer(&self, me: &Admitter<'_>, nonce: [u8; 32], id: &Hash) -> Vec<u8> {
        sign_update(me, Hash(nonce), self.0.get(id).cloned().into_iter().collect(), Some(self.digest()))
    }

    /// Merges an offer, and returns a reply with the entries that differ from it. Persist the ledger before
    /// sending the reply, which acknowledges everything in the offer.
    pub fn merge_offer(&mut self, me: &Admitter<'_>, offer: &[u8]) -> Result<Vec<u8>, LedgerUpdateError> {
        let LedgerUpdate { sender, entries: offered, ledger_digest: digest, .. } =
            verify_update(me.authority, me.now, offer)?;
        if let Some(theirs) = digest.filter(|_| offered.is_empty()) {
            let differing = Some(self.digest()).filter(|own| *own != theirs);
            return Ok(sign_update(me, Hash::of(offer), Vec::new(), differing));
        }
        self.merge(me, &offered);
        let offered: BTreeMap<Hash, &Entry> = offered.iter().map(|entry| (entry.id(), entry)).collect();
        let mut differing = Vec::new();
        for entry in self.0.values_mut().filter(|entry| digest.is_none() || offered.contains_key(&entry.id()))
        {
            // The sender may be cut off right after this reply, and a removal must still wait for it.
            entry.add_storing_nodes([sender]);
            differing.extend((offered.get(&entry.id()) != Some(&&*entry)).then(|| entry.clone()));
        }
        Ok(sign_update(me, Hash::of(offer), differing, None))
    }

    /// Merges the reply to the offer whose hash is `offer`, and returns the node that sent it.
    pub fn merge_reply(
        &mut self,
        me: &Admitter<'_>,
        offer: Hash,
        reply: &[u8],
    ) -> Result<NodeId, LedgerUpdateError> {
        let update = verify_update(me.authority, me.now, reply)?;
        if update.nonce != offer {
            return Err(LedgerUpdateError::ReplyToOtherOffer);
        }
        if update.ledger_digest.is_some() {
            return Err(LedgerUpdateError::LedgersDiffer);
        }
        self.merge(me, &update.entries);
        Ok(update.sender)
    }

    fn digest(&self) -> Hash {
        Hash::of(&self.encode())
    }
}

/// Returns whether an offer or a reply comes from a node that may admit. Any member can check this.
pub fn is_authorised_update(authority: &Authority, now: Wall, bytes: &[u8]) -> bool {
    verify_update(authority, now, bytes).is_ok()
}

/// Returns the nonce of an update for which [`is_authorised_update`] holds.
#[doc(hidden)]
pub fn nonce_of_authorised_update(authority: &Authority, now: Wall, bytes: &[u8]) -> Option<Hash> {
    verify_update(authority, now, bytes).ok().map(|update| update.nonce)
}

fn sign_update(me: &Admitter<'_>, nonce: Hash, entries: Vec<Entry>, digest: Option<Hash>) -> Vec<u8> {
    let update = LedgerUpdate { sender: me.node, nonce, entries, ledger_digest: digest };
    wire::encode(&Signed::new(UPDATE_PREFIX, me.authority.mesh(), me.key, update))
}

fn verify_update(authority: &Authority, now: Wall, bytes: &[u8]) -> Result<LedgerUpdate, LedgerUpdateError> {
    let update: Signed<LedgerUpdate> = wire::decode_open("a ticket update", bytes, LEDGER_BYTES_MAX)?;
    let is_authorised = authority.may(&update.signer, Roles::ADMIT, now)
        && !authority.is_revoked(&update.value.sender.into())
        && update.is_authentic(UPDATE_PREFIX, authority.mesh());
    if is_authorised { Ok(update.value) } else { Err(LedgerUpdateError::Unauthorised) }
}
