//! The wire format of reconciliation frames. Version 1 has the first three frames and the first four keys of
//! the hello, and skips unknown keys. The last three frames belong to scoped sessions, which only nodes on
//! scheduled links and their hosts use.

use crate::record::Scope;
use crate::store::Mark;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, Wall};

/// One message of a reconciliation session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) enum Frame {
    #[n(0)]
    #[cbor(map)]
    Hello {
        #[n(0)]
        version: u16,
        #[n(1)]
        sender_time: Wall,
        #[n(2)]
        expiry_cutoff: Wall,
        /// The encoded key ranges to compare. In version 2, a single range over all records, with its
        /// fingerprint.
        #[n(3)]
        encoded_ranges: ByteVec,
        /// The position of the newest record in the sender's store.
        #[n(4)]
        sender_store_position: Option<Mark>,
        /// The position up to which the sender has already merged the receiver's records.
        #[n(5)]
        merged_position: Option<Mark>,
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
        sender_time: Wall,
        #[n(1)]
        encoded_ranges: ByteVec,
    },
    #[n(2)]
    #[cbor(map)]
    Records {
        #[n(0)]
        records: Vec<ByteVec>,
        #[n(1)]
        wanted_digests: Vec<Hash>,
        #[n(2)]
        is_last: bool,
    },
    #[n(3)]
    Turn(#[n(0)] Turn),
    /// A request for the list of records that a node on scheduled links holds. It is sent by the peer that is
    /// currently in contact with that node.
    #[n(4)]
    #[cbor(map)]
    ListRequest {
        #[n(0)]
        sender_time: Wall,
    },
    /// The list of records that a node on scheduled links holds.
    #[n(5)]
    #[cbor(map)]
    RecordList {
        #[n(0)]
        sender_time: Wall,
        #[n(1)]
        offered_digests: ByteVec,
    },
    #[n(6)]
    Transfer(#[n(0)] ScheduledLinkTransfer),
}

/// The records that one side sends when reconciling with a node on scheduled links. The other node, called
/// the host, also uses this payload to request the records that it lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct ScheduledLinkTransfer {
    /// The sender's corrected wall-clock time. Set only by the peer of the node on scheduled links.
    #[n(0)]
    pub sender_time: Option<Wall>,
    /// Record envelopes.
    #[n(1)]
    pub records: Vec<ByteVec>,
    /// Bitmap over the record list received from the node on scheduled links. A set bit requests that record.
    #[n(2)]
    pub wanted_records_bitmap: Option<ByteVec>,
}

/// One side's turn in a session: responses to the other side's last turn, and new requests. A turn without
/// requests ends the session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct Turn {
    /// The responder's corrected wall-clock time. Set only in the responder's first turn of the session.
    #[n(0)]
    pub responder_time: Option<Wall>,
    /// The position of the newest record in the responder's store. Only in the responder's first turn.
    #[n(1)]
    pub responder_store_position: Option<Mark>,
    /// The position up to which the responder has already merged the initiator's records. Set only in the
    /// responder's first turn, and only if the session starts by exchanging the records added since the
    /// previous session.
    #[n(2)]
    pub merged_position: Option<Mark>,
    /// Set if the total fingerprints match, which ends the session.
    #[n(3)]
    pub fingerprints_match: Option<bool>,
    /// The fingerprint of all the sender's current records, which the receiver is asked to compare with its
    /// own.
    #[n(4)]
    pub total_fingerprint: Option<ByteVec>,
    /// Encoded key ranges with their fingerprints or digests, which the receiver is asked to compare with its
    /// own.
    #[n(5)]
    pub encoded_ranges: Option<ByteVec>,
    /// Digests of records that the receiver may lack. Requires a response.
    #[n(6)]
    pub offered_digests: Option<ByteVec>,
    /// Bitmap over the receiver's last offer, marking the records to send.
    #[n(7)]
    pub requested_from_offer_bitmap: Option<ByteVec>,
    /// Bitmap over the digests listed in the receiver's last ranges, marking the records to send.
    #[n(8)]
    pub requested_from_range_lists_bitmap: Option<ByteVec>,
    /// Envelopes of the requested records.
    #[n(9)]
    pub records: Option<Vec<ByteVec>>,
    /// Set if the turn continues in the next frame.
    #[n(10)]
    pub has_more_frames: Option<bool>,
}

impl Turn {
    /// Returns whether the sender expects a response.
    pub fn expects_response(&self) -> bool {
        let any = |bits: &Option<ByteVec>| bits.as_ref().is_some_and(|bits| bits.iter().any(|b| *b != 0));
        self.total_fingerprint.is_some()
            || self.encoded_ranges.is_some()
            || self.offered_digests.is_some()
            || any(&self.requested_from_offer_bitmap)
            || any(&self.requested_from_range_lists_bitmap)
    }
}
