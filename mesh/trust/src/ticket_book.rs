//! One issuer's record of join tickets: their token hashes, and the nodes that used them. Nodes convert this
//! format to the replicated [`ledger`](crate::ledger).

use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, NodeId, Wall};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of join tickets that one issuer stores, including expired tickets that have not been pruned
/// yet.
pub const TICKETS_MAX: usize = 256;
/// Maximum number of nodes that may join with one ticket.
pub const TICKET_USES_MAX: u32 = 1_024;
/// Maximum size of an encoded [`TicketBook`].
pub const TICKET_BOOK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The reason why a ticket could not be issued or redeemed. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The ticket was not issued by this node, or has expired and been pruned.
    #[error("this node did not issue this ticket, or the ticket expired long ago: ask for a new ticket")]
    Unknown,
    /// The ticket has expired.
    #[error("the ticket has expired: ask for a new one")]
    Expired,
    /// The maximum number of nodes has already joined with the ticket.
    #[error("the ticket has been used by all {uses} nodes that it allows: ask for a new one")]
    UsedUp {
        /// Maximum number of nodes that may use the ticket.
        uses: u32,
    },
    /// The requested number of uses is zero or too large.
    #[error("a ticket must allow 1 to {TICKET_USES_MAX} nodes to join, not {uses}")]
    Uses {
        /// The requested number of uses.
        uses: u32,
    },
    /// There are too many unexpired tickets.
    #[error("this node already has {TICKETS_MAX} unexpired tickets: wait until some expire")]
    TooMany,
    /// A ticket with this token already exists, so the caller's randomness is broken.
    #[error(
        "the new ticket's random token is the same as that of an existing ticket: check this machine's \
         random number generator"
    )]
    Repeated,
}

/// The persistent state of one issuer's tickets. It stores only the hash of each token, so reading it does
/// not allow joining the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TicketBook(BTreeMap<Hash, IssuedTicket>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct IssuedTicket {
    expires: Wall,
    max_uses: u32,
    joined_nodes: BTreeSet<NodeId>,
}

/// The persisted form of one issued ticket. A [`TicketBook`] is stored as a list of these, ordered by token
/// hash.
#[derive(Encode, Decode)]
#[cbor(array)]
struct StoredTicket {
    #[n(0)]
    token_hash: Hash,
    #[n(1)]
    expires: Wall,
    #[n(2)]
    max_uses: u32,
    #[n(3)]
    joined_nodes: Vec<NodeId>,
}

impl TicketBook {
    /// Creates an empty ticket book.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of tickets that have not been pruned.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the book has no tickets.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a new ticket whose token is `secret`, 32 random bytes. Persist the book before handing out the
    /// ticket.
    pub fn issue(&mut self, secret: [u8; 32], uses: u32, expires: Wall) -> Result<(), TicketError> {
        if uses == 0 || uses > TICKET_USES_MAX {
            return Err(TicketError::Uses { uses });
        }
        if self.0.len() >= TICKETS_MAX {
            return Err(TicketError::TooMany);
        }
        let token = Hash::of(&secret);
        if self.0.contains_key(&token) {
            return Err(TicketError::Repeated);
        }
        self.0.insert(token, IssuedTicket { expires, max_uses: uses, joined_nodes: BTreeSet::new() });
        Ok(())
    }

    /// Redeems a token for a node. The same node may retry without consuming another use, since the response
    /// may have been lost. Persist the book before responding.
    pub fn redeem(&mut self, token: &[u8; 32], node: NodeId, now: Wall) -> Result<(), TicketError> {
        let entry = self.0.get_mut(&Hash::of(token)).ok_or(TicketError::Unknown)?;
        if entry.expires <= now {
            return Err(TicketError::Expired);
        }
        if entry.joined_nodes.contains(&node) {
            return Ok(());
        }
        if entry.joined_nodes.len() >= usize::try_from(entry.max_uses).unwrap_or(usize::MAX) {
            return Err(TicketError::UsedUp { uses: entry.max_uses });
        }
        entry.joined_nodes.insert(node);
        Ok(())
    }

    /// Returns each ticket's token hash, expiry, limit and joined nodes.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Hash, Wall, u32, &BTreeSet<NodeId>)> {
        self.0.iter().map(|(hash, entry)| (*hash, entry.expires, entry.max_uses, &entry.joined_nodes))
    }

    /// Removes expired tickets, and returns whether there were any.
    pub fn prune(&mut self, now: Wall) -> bool {
        let before = self.0.len();
        self.0.retain(|_, entry| now < entry.expires);
        self.0.len() != before
    }

    /// Encodes all issued tickets for persistence.
    pub fn encode(&self) -> Vec<u8> {
        let stored: Vec<StoredTicket> = self
            .0
            .iter()
            .map(|(token, entry)| StoredTicket {
                token_hash: *token,
                expires: entry.expires,
                max_uses: entry.max_uses,
                joined_nodes: entry.joined_nodes.iter().copied().collect(),
            })
            .collect();
        wire::encode(&stored)
    }

    /// Decodes the output of [`TicketBook::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let what = "the ticket book";
        let stored: Vec<StoredTicket> = wire::decode_exact(what, bytes, TICKET_BOOK_BYTES_MAX)?;
        let book = Self(
            stored
                .into_iter()
                .map(|s| {
                    (
                        s.token_hash,
                        IssuedTicket {
                            expires: s.expires,
                            max_uses: s.max_uses,
                            joined_nodes: s.joined_nodes.into_iter().collect(),
                        },
                    )
                })
                .collect(),
        );
        let bounded = book.0.len() <= TICKETS_MAX && book.0.values().all(|e| e.max_uses <= TICKET_USES_MAX);
        // Unordered or duplicate entries or nodes cannot have come from `encode`.
        if bounded && book.encode() == bytes { Ok(book) } else { Err(WireError::NotCanonical { what }) }
    }
}
