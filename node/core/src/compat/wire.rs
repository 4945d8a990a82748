//! The released enums of datagrams and database entries.

use crate::entry::StoreEntry;
use crate::job;
use crate::message::{Answer, LeaseAnswer, LeaseRequest, Offer};
use crate::messaging::custody::CustodyEntry;
use crate::protocol::vault;
use minicbor::{Decode, Encode};
use orbweave_model::limit;
use orbweave_model::wire::{self, WireError};

/// A datagram between nodes. An unknown variant from a newer version causes a decoding error and has no other
/// effect.
#[deprecated(note = "datagrams are internal: pass on the bytes of `interface::Output::Datagram`")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Message<'b> {
    #[n(0)]
    Membership(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    #[n(1)]
    Offer(#[n(0)] Offer),
    #[n(2)]
    Answer(#[n(0)] Answer),
    #[n(3)]
    Record(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    #[n(4)]
    Rumour(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    #[n(5)]
    Ask(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    #[n(6)]
    Between(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
    #[n(7)]
    LeaseRequest(#[n(0)] LeaseRequest),
    #[n(8)]
    LeaseAnswer(#[n(0)] LeaseAnswer),
    #[n(9)]
    Registers(#[cbor(b(0), with = "minicbor::bytes")] &'b [u8]),
}

impl<'b> Message<'b> {
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    pub fn decode(bytes: &'b [u8]) -> Result<Self, WireError> {
        wire::decode_open("a datagram", bytes, limit::DATAGRAM_BYTES_MAX)
    }
}

/// An entry in a node's local database.
#[deprecated(note = "entries are internal: store the bytes of `io::Write::PutEntry`")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Entry {
    #[n(0)]
    Job(#[n(0)] job::Kept),
    #[n(1)]
    Vault(#[n(0)] vault::VaultEntry),
    #[n(2)]
    Message(#[n(0)] CustodyEntry),
    #[n(3)]
    Store(#[n(0)] StoreEntry),
}
