//! The ticket ledger: the join tickets of a mesh, replicated among the nodes that may admit. Not a stable API.
//!
//! The ledger is a state-based CRDT, and contains no secret. A ticket's terms never change, its removal is
//! permanent, and its uses only move up in a queue whose length is the ticket's limit.
//!
//! To admit a node, [`reserve_use`](TicketLedger::reserve_use) a use, exchange ledgers with the other admitting nodes,
//! and then [`confirm_use`](TicketLedger::confirm_use) the use. As in Lamport's mutual exclusion, each reservation is
//! ordered after all that its node knows, so nodes that reach each other never exceed the limit together. A
//! confirmed use moves to the front of the queue, so a node that missed it cannot displace it.

mod exchange;
mod signed;

pub use exchange::{LedgerUpdateError, is_authorised_update, nonce_of_authorised_update};
pub use signed::TicketProof;

use crate::authority::Authority;
use crate::key::SecretKey;
use crate::role::Roles;
use crate::ticket_book::{TICKET_USES_MAX, TICKETS_MAX, TicketBook, TicketError};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, Labels, NodeId, PublicKey, Wall};
use signed::{Signed, TERMS_PREFIX, proof_key};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of tickets in a ledger. It exceeds [`TICKETS_MAX`] to leave capacity for removed tickets, and
/// for those that were created during a partition.
pub const LEDGER_ENTRIES_MAX: usize = 2 * TICKETS_MAX;
/// Maximum size of an encoded ledger, offer or reply.
pub const LEDGER_BYTES_MAX: usize = 24 * 1024 * 1024;
/// How long a ticket stays in the ledger after it expires, so that its removal outlasts clock differences.
pub const EXPIRED_TICKET_RETENTION: Duration = Duration::from_secs(3_600);
/// Maximum number of holders that are recorded for a ticket.
const STORING_NODES_MAX: usize = 64;
/// The timestamp of a confirmed use. It precedes that of every other reservation.
const CONFIRMED_USE_TIMESTAMP: u32 = 0;

/// One admitting node's copy of the mesh's tickets, by ID. A ticket's ID is the hash of its token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TicketLedger(BTreeMap<Hash, Entry>);

/// The node that operates on a ledger.
#[derive(Debug, Clone, Copy)]
pub struct Admitter<'a> {
    /// The node's ID.
    pub node: NodeId,
    /// The node's admission key.
    pub key: &'a SecretKey,
    /// The node's trust state.
    pub authority: &'a Authority,
    /// The current time.
    pub now: Wall,
}

/// A joining node's evidence that it holds a ticket.
#[derive(Clone, Copy)]
pub enum TicketCredential<'a> {
    /// The token, which a joining node sends only to the ticket's issuer.
    Token(&'a [u8; 32]),
    /// A proof, which it sends to any other node.
    Proof(&'a TicketProof),
}

impl TicketCredential<'_> {
    /// Returns the ID of the claimed ticket.
    pub fn ticket_id(&self) -> Hash {
        match self {
            Self::Token(token) => Hash::of(*token),
            Self::Proof(proof) => proof.ticket_id,
        }
    }
}

/// The reason why a ticket does not admit a node. The ledger is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TicketRefusal {
    /// The ledger has no such ticket, or the proof is invalid.
    #[error("the ticket is unknown: it was never issued, it expired long ago, or its issuer was revoked")]
    Unknown,
    /// The ticket has expired.
    #[error("the ticket has expired")]
    Expired,
    /// The ticket was removed.
    #[error("the ticket was removed with `orbweave ticket rm`")]
    Removed,
    /// The issuing node is revoked, or the key that signed the ticket may no longer admit.
    #[error("the ticket's issuer may no longer admit nodes: ask another member for a new ticket")]
    IssuerUntrusted,
    /// Other nodes have taken all the uses, whose number is given.
    #[error("the ticket has been used by all the nodes that it allows (limit: {0}): ask for a new ticket")]
    UsedUp(u32),
    /// The ticket comes from a [`TicketBook`], so no proof of it can be verified.
    #[error(
        "the ticket was created by an older version, and works only at its issuer: join through that node, \
         or ask for a new ticket"
    )]
    NeedsToken,
}

/// A ticket as the ledger knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketSummary {
    /// The hash of the ticket's token.
    pub id: Hash,
    /// The node that created the ticket.
    pub issuer: NodeId,
    /// End of the validity period, exclusive.
    pub expires: Wall,
    /// Maximum number of nodes that may join.
    pub max_uses: u32,
    /// The nodes that have taken a use.
    pub joined_nodes: Vec<NodeId>,
    /// The admitting nodes that are known to store the ticket, without revoked ones.
    pub storing_nodes: Vec<NodeId>,
    /// The reason why no further node can join, if any.
    pub refusal: Option<TicketRefusal>,
    /// The trusted labels of the nodes that join with the ticket.
    pub labels: Labels,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct Entry {
    /// Signed by the issuer's admission key, so that revoking that key voids the ticket wherever it was copied.
    #[n(0)]
    terms: Signed<TicketTerms>,
    #[n(1)]
    is_removed: bool,
    /// The nodes that have reserved a use, each with its Lamport timestamp or [`CONFIRMED_USE_TIMESTAMP`].
    #[n(2)]
    reservation_timestamps: BTreeMap<NodeId, u32>,
    /// The nodes that store the ticket. A removal must reach them, even after their node records have expired.
    #[n(3)]
    storing_nodes: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct TicketTerms {
    #[n(0)]
    id: Hash,
    #[n(1)]
    issuer: NodeId,
    #[n(2)]
    expires: Wall,
    #[n(3)]
    max_uses: u32,
    /// The key that verifies a [`TicketProof`]. `None` for a ticket from a [`TicketBook`].
    #[n(4)]
    proof_key: Option<PublicKey>,
    #[n(5)]
    labels: Option<Labels>,
}

/// The persisted ledger. It is a map, whereas a [`TicketBook`] is an array.
#[derive(Encode, Decode)]
#[cbor(map)]
struct StoredLedger {
    #[n(0)]
    entries: Vec<Entry>,
}

impl TicketLedger {
    /// Records a new ticket whose token is 32 random bytes. Persist the ledger before handing out the ticket.
    pub fn issue(
        &mut self,
        me: &Admitter<'_>,
        token: &[u8; 32],
        uses: u32,
        expires: Wall,
    ) -> Result<(), TicketError> {
        self.issue_with_labels(me, token, (uses, expires), Labels::default())
    }

    /// Like [`TicketLedger::issue`], for a ticket that fixes the trusted labels of its nodes.
    pub fn issue_with_labels(
        &mut self,
        me: &Admitter<'_>,
        token: &[u8; 32],
        (uses, expires): (u32, Wall),
        labels: Labels,
    ) -> Result<(), TicketError> {
        if uses == 0 || uses > TICKET_USES_MAX {
            return Err(TicketError::Uses { uses });
        }
        let id = Hash::of(token);
        if self.0.contains_key(&id) {
            return Err(TicketError::Repeated);
        }
        self.prune(me);
        let unexpired = || self.0.values().filter(|entry| me.now < entry.terms.value.expires);
        let active = unexpired().filter(|entry| !entry.is_removed).count();
        if active >= TICKETS_MAX || unexpired().count() >= LEDGER_ENTRIES_MAX {
            return Err(TicketError::TooMany);
        }
        let terms = TicketTerms {
            id,
            issuer: me.node,
            expires,
            max_uses: uses,
            proof_key: Some(proof_key(token).public()),
            labels: Some(labels).filter(|labels| !labels.is_empty()),
        };
        self.0.insert(id, Entry::new(me, terms));
        self.prune(me);
        Ok(())
    }

    /// Marks a ticket as removed, if the ledger has it.
    pub fn remove(&mut self, id: &Hash) {
        if let Some(entry) = self.0.get_mut(id) {
            entry.is_removed = true;
        }
    }

    /// Reserves a use for `node`. A node that retries keeps its reservation, since the response may have been
    /// lost.
    pub fn reserve_use(
        &mut self,
        me: &Admitter<'_>,
        claim: TicketCredential<'_>,
        node: NodeId,
    ) -> Result<(), TicketRefusal> {
        let entry = self.0.get_mut(&claim.ticket_id()).ok_or(TicketRefusal::Unknown)?;
        if let TicketCredential::Proof(proof) = claim {
            let key = entry.terms.value.proof_key.ok_or(TicketRefusal::NeedsToken)?;
            if !proof.is_valid(&key, me.authority.mesh(), node) {
                return Err(TicketRefusal::Unknown);
            }
        }
        entry.check_validity(me)?;
        if !entry.reservation_timestamps.contains_key(&node) {
            entry.check_capacity()?;
            let last =
                entry.reservation_timestamps.values().copied().max().unwrap_or(CONFIRMED_USE_TIMESTAMP);
            entry.reservation_timestamps.insert(node, last.saturating_add(1));
        }
        Ok(())
    }

    /// Confirms the reservation of `node` if it still stands, after an exchange with the other admitting nodes.
    /// Persist the ledger before admitting the node.
    pub fn confirm_use(&mut self, me: &Admitter<'_>, id: &Hash, node: NodeId) -> Result<(), TicketRefusal> {
        let entry = self.0.get_mut(id).ok_or(TicketRefusal::Unknown)?;
        entry.check_validity(me)?;
        let used_up = TicketRefusal::UsedUp(entry.terms.value.max_uses);
        *entry.reservation_timestamps.get_mut(&node).ok_or(used_up)? = CONFIRMED_USE_TIMESTAMP;
        Ok(())
    }

    /// Returns all tickets, ordered by ID.
    pub fn tickets(&self, me: &Admitter<'_>) -> Vec<TicketSummary> {
        let is_member = |node: &NodeId| !me.authority.is_revoked(&(*node).into());
        let summarise = |entry: &Entry| {
            let TicketTerms { id, issuer, expires, max_uses: uses, .. } = entry.terms.value;
            TicketSummary {
                labels: entry.terms.value.labels.clone().unwrap_or_default(),
                id,
                issuer,
                expires,
                max_uses: uses,
                joined_nodes: entry.reservation_timestamps.keys().copied().collect(),
                storing_nodes: entry.storing_nodes.iter().copied().filter(is_member).collect(),
                refusal: entry.check_validity(me).and_then(|()| entry.check_capacity()).err(),
            }
        };
        self.0.values().map(summarise).collect()
    }

    /// Returns whether more nodes may store a ticket than [`TicketSummary::storing_nodes`] can list.
    #[doc(hidden)]
    pub fn has_unlisted_holders(&self, id: &Hash) -> bool {
        self.0.get(id).is_some_and(|entry| entry.storing_nodes.len() >= STORING_NODES_MAX)
    }

    /// Drops the tickets that can never work again, and enforces [`LEDGER_ENTRIES_MAX`].
    ///
    /// A full ledger drops the tickets that expire first. It stays full until they have expired, so an outdated
    /// copy cannot bring back a ticket whose removal was dropped.
    pub fn prune(&mut self, me: &Admitter<'_>) {
        self.0.retain(|_, entry| {
            me.now < entry.terms.value.expires + EXPIRED_TICKET_RETENTION && !entry.is_revoked(me)
        });
        let surplus = self.0.len().saturating_sub(LEDGER_ENTRIES_MAX);
        let by_expiry: BTreeSet<_> = self.0.values().map(|e| (e.terms.value.expires, e.id())).collect();
        for (_, id) in by_expiry.into_iter().take(surplus) {
            self.0.remove(&id);
        }
    }

    /// Encodes the ledger for persistence.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(&StoredLedger { entries: self.0.values().cloned().collect() })
    }

    /// Decodes the output of [`TicketLedger::encode`], or converts that of [`TicketBook::encode`].
    pub fn decode(me: &Admitter<'_>, bytes: &[u8]) -> Result<Self, WireError> {
        let what = "the ticket ledger";
        let entries = match TicketBook::decode(bytes) {
            Ok(book) => {
                let convert = |(id, expires, uses, joined): (Hash, Wall, u32, &BTreeSet<NodeId>)| Entry {
                    reservation_timestamps: joined
                        .iter()
                        .map(|node| (*node, CONFIRMED_USE_TIMESTAMP))
                        .collect(),
                    ..Entry::new(
                        me,
                        TicketTerms {
                            id,
                            issuer: me.node,
                            expires,
                            max_uses: uses,
                            proof_key: None,
                            labels: None,
                        },
                    )
                };
                book.entries().map(convert).collect()
            }
            Err(_) => wire::decode_open::<StoredLedger>(what, bytes, LEDGER_BYTES_MAX)?.entries,
        };
        if !entries.iter().all(|entry| entry.is_well_formed(me)) {
            return Err(WireError::Malformed { what, why: "a ticket has invalid terms".to_owned() });
        }
        let mut ledger = Self(entries.into_iter().map(|entry| (entry.id(), entry)).collect());
        ledger.prune(me);
        Ok(ledger)
    }

    /// Merges the entries of another admitting node.
    fn merge(&mut self, me: &Admitter<'_>, entries: &[Entry]) {
        for theirs in entries.iter().take(LEDGER_ENTRIES_MAX) {
            let is_trusted = || {
                me.authority.was_entrusted(&theirs.terms.signer, Roles::ADMIT) && theirs.is_well_formed(me)
            };
            if self.0.contains_key(&theirs.id()) || is_trusted() {
                self.0.entry(theirs.id()).or_insert_with(|| theirs.clone()).merge(me, theirs);
            }
        }
        self.prune(me);
    }
}

impl Entry {
    fn new(me: &Admitter<'_>, terms: TicketTerms) -> Self {
        Self {
            terms: Signed::new(TERMS_PREFIX, me.authority.mesh(), me.key, terms),
            is_removed: false,
            reservation_timestamps: BTreeMap::new(),
            storing_nodes: BTreeSet::from([me.node]),
        }
    }

    fn id(&self) -> Hash {
        self.terms.value.id
    }

    fn merge(&mut self, me: &Admitter<'_>, other: &Self) {
        self.is_removed |= other.is_removed;
        let all = self.reservation_timestamps.iter().chain(&other.reservation_timestamps);
        let queue: BTreeSet<(u32, NodeId)> = all.map(|(node, timestamp)| (*timestamp, *node)).collect();
        self.reservation_timestamps.clear();
        for (timestamp, node) in queue {
            if self.check_capacity().is_ok() {
                self.reservation_timestamps.entry(node).or_insert(timestamp);
            }
        }
        self.add_storing_nodes(other.storing_nodes.iter().copied().chain([me.node]));
    }

    fn add_storing_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.storing_nodes.extend(nodes);
        self.storing_nodes = self.storing_nodes.iter().copied().take(STORING_NODES_MAX).collect();
    }

    fn is_well_formed(&self, me: &Admitter<'_>) -> bool {
        self.terms.value.max_uses <= TICKET_USES_MAX
            && self.terms.is_authentic(TERMS_PREFIX, me.authority.mesh())
    }

    fn is_revoked(&self, me: &Admitter<'_>) -> bool {
        me.authority.is_revoked(&self.terms.signer)
            || me.authority.is_revoked(&self.terms.value.issuer.into())
    }

    /// A site's key redeems its own tickets, and no others.
    fn is_signer_trusted(&self, me: &Admitter<'_>) -> bool {
        match me.authority.is_site_key(&me.key.public(), me.now) {
            true => self.terms.signer == me.key.public(),
            false => me.authority.may(&self.terms.signer, Roles::ADMIT, me.now),
        }
    }

    fn check_validity(&self, me: &Admitter<'_>) -> Result<(), TicketRefusal> {
        if self.is_removed {
            Err(TicketRefusal::Removed)
        } else if self.terms.value.expires <= me.now {
            Err(TicketRefusal::Expired)
        } else if self.is_revoked(me) || !self.is_signer_trusted(me) {
            Err(TicketRefusal::IssuerUntrusted)
        } else {
            Ok(())
        }
    }

    fn check_capacity(&self) -> Result<(), TicketRefusal> {
        let uses = self.terms.value.max_uses;
        let has_capacity = u32::try_from(self.reservation_timestamps.len()).is_ok_and(|taken| taken < uses);
        if has_capacity { Ok(()) } else { Err(TicketRefusal::UsedUp(uses)) }
    }
}
