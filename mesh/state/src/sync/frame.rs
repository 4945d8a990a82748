//! The wire format of reconciliation frames. Version 1 has the first three frames and the first four keys of
//! the hello, and skips unknown keys. The last three frames belong to scoped sessions, which only nodes on
//! scheduled links and their hosts use.

use crate::record::Scope;
use crate::store::Mark;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, Wall};

/// One message of a session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) enum Frame {
    #[n(0)]
    #[cbor(map)]
    Hello {
        #[n(0)]
        version: u16,
        #[n(1)]
        now: Wall,
        #[n(2)]
        cutoff: Wall,
        /// In version 2, a single range over all records, with its fingerprint.
        #[n(3)]
        ranges: ByteVec,
        /// The current position of the sender's arrival sequence.
        #[n(4)]
        mark: Option<Mark>,
        /// The sender's cursor into the receiver's arrivals.
        #[n(5)]
        cursor: Option<Mark>,
        /// Salt for short digests, which prevents precomputed collisions.
        #[n(6)]
        salt: Option<u64>,
        /// The scope to compare, or `None` for all records.
        #[n(7)]
        scope: Option<Scope>,
    },
    #[n(1)]
    #[cbor(map)]
    Ranges {
        #[n(0)]
        now: Wall,
        #[n(1)]
        ranges: ByteVec,
    },
    #[n(2)]
    #[cbor(map)]
    Records {
        #[n(0)]
        records: Vec<ByteVec>,
        #[n(1)]
        want: Vec<Hash>,
        #[n(2)]
        last: bool,
    },
    #[n(3)]
    Turn(#[n(0)] Turn),
    /// A host's request that a node on scheduled links list its records.
    #[n(4)]
    #[cbor(map)]
    ListRequest {
        #[n(0)]
        now: Wall,
    },
    /// The list of records that a node on scheduled links holds.
    #[n(5)]
    #[cbor(map)]
    RecordList {
        #[n(0)]
        now: Wall,
        #[n(1)]
        offer: ByteVec,
    },
    #[n(6)]
    Transfer(#[n(0)] ScopedTransfer),
}

/// The records that either side of a scoped session sends, and the host's request for records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct ScopedTransfer {
    /// The host's corrected wall clock.
    #[n(0)]
    pub now: Option<Wall>,
    /// Record envelopes.
    #[n(1)]
    pub records: Vec<ByteVec>,
    /// Bitmap over the received list, marking the records that the host lacks.
    #[n(2)]
    pub want: Option<ByteVec>,
}

/// One side's turn in a session: responses to the other side's last turn, and new requests. A turn without
/// requests ends the session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct Turn {
    /// The responder's corrected wall clock. Only in its first turn.
    #[n(0)]
    pub now: Option<Wall>,
    /// The current position of the responder's arrival sequence. Only in its first turn.
    #[n(1)]
    pub mark: Option<Mark>,
    /// The responder's cursor into the initiator's arrivals. Only in its first turn, and only if it starts
    /// with updates.
    #[n(2)]
    pub cursor: Option<Mark>,
    /// Set if the total fingerprints match, which ends the session.
    #[n(3)]
    pub equal: Option<bool>,
    /// Request to compare this fingerprint of all the sender's current records.
    #[n(4)]
    pub fingerprint: Option<ByteVec>,
    /// Request to compare the fingerprints or digests of these ranges.
    #[n(5)]
    pub ranges: Option<ByteVec>,
    /// Digests of records that the receiver may lack. Requires a response.
    #[n(6)]
    pub offer: Option<ByteVec>,
    /// Bitmap over the receiver's last offer, marking the records to send.
    #[n(7)]
    pub want: Option<ByteVec>,
    /// Bitmap over the digests listed in the receiver's last ranges, marking the records to send.
    #[n(8)]
    pub want_listed: Option<ByteVec>,
    /// Envelopes of the requested records.
    #[n(9)]
    pub records: Option<Vec<ByteVec>>,
    /// Set if the turn continues in the next frame.
    #[n(10)]
    pub more: Option<bool>,
}

impl Turn {
    /// Returns whether the sender expects a response.
    pub fn expects_response(&self) -> bool {
        let any = |bits: &Option<ByteVec>| bits.as_ref().is_some_and(|bits| bits.iter().any(|b| *b != 0));
        self.fingerprint.is_some()
            || self.ranges.is_some()
            || self.offer.is_some()
            || any(&self.want)
            || any(&self.want_listed)
    }
}
