//! The exchange in which two admitting nodes merge their ledgers: an offer, and the reply to it.
//!
//! Both messages are signed with an admission key, so any member may carry them. Replaying an offer is harmless,
//! because merging is idempotent. A reply is valid only for its offer.

use super::signed::{Signed, UPDATE_PREFIX};
use super::{Admitter, Entry, LEDGER_BYTES_MAX, TicketLedger};
use crate::role::Roles;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId};
use std::collections::BTreeMap;

/// The reason why an offer or a reply was rejected. The ledger is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LedgerUpdateError {
    /// The message could not be decoded.
    #[error(transparent)]
    Malformed(#[from] WireError),
    /// The signature is invalid, the key may not admit, or the sending node is revoked.
    #[error("the ticket update does not come from a node that may admit")]
    Unauthorised,
    /// The reply belongs to another offer.
    #[error("the ticket update responds to another request")]
    Stale,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Update {
    #[n(0)]
    sender: NodeId,
    /// A random value in an offer, and the hash of the offer in a reply.
    #[n(1)]
    nonce: Hash,
    #[n(2)]
    entries: Vec<Entry>,
}

impl TicketLedger {
    /// Returns the whole ledger as an offer. `nonce` must be random.
    pub fn offer(&self, me: &Admitter<'_>, nonce: [u8; 32]) -> Vec<u8> {
        sign_update(me, Hash(nonce), self.0.values().cloned().collect())
    }

    /// Merges an offer, and returns a reply with the entries that differ from it. Persist the ledger before
    /// sending the reply, which acknowledges everything in the offer.
    pub fn reply(&mut self, me: &Admitter<'_>, offer: &[u8]) -> Result<Vec<u8>, LedgerUpdateError> {
        let offered = verify_update(me, offer)?.entries;
        self.merge(me, &offered);
        let offered: BTreeMap<Hash, &Entry> = offered.iter().map(|entry| (entry.id(), entry)).collect();
        let differing = self.0.values().filter(|entry| offered.get(&entry.id()) != Some(entry));
        Ok(sign_update(me, Hash::of(offer), differing.cloned().collect()))
    }

    /// Merges the reply to the offer whose hash is `offer`, and returns the node that sent it.
    pub fn merge_reply(
        &mut self,
        me: &Admitter<'_>,
        offer: Hash,
        reply: &[u8],
    ) -> Result<NodeId, LedgerUpdateError> {
        let update = verify_update(me, reply)?;
        if update.nonce != offer {
            return Err(LedgerUpdateError::Stale);
        }
        self.merge(me, &update.entries);
        Ok(update.sender)
    }
}

fn sign_update(me: &Admitter<'_>, nonce: Hash, entries: Vec<Entry>) -> Vec<u8> {
    let update = Update { sender: me.node, nonce, entries };
    wire::encode(&Signed::new(UPDATE_PREFIX, me.authority.mesh(), me.key, update))
}

fn verify_update(me: &Admitter<'_>, bytes: &[u8]) -> Result<Update, LedgerUpdateError> {
    let update: Signed<Update> = wire::decode_open("a ticket update", bytes, LEDGER_BYTES_MAX)?;
    let is_authorised = me.authority.may(&update.signer, Roles::ADMIT, me.now)
        && !me.authority.is_revoked(&update.value.sender.into())
        && update.is_authentic(UPDATE_PREFIX, me.authority.mesh());
    if is_authorised { Ok(update.value) } else { Err(LedgerUpdateError::Unauthorised) }
}
