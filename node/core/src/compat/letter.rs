//! The released enum of peer messages.

use crate::job::message::JobMessage;
use crate::messaging::custody::CustodyMessage;
use crate::protocol::register::RegisterMessage;
use crate::protocol::vault::message::VaultMessage;
use minicbor::{Decode, Encode};
use orbweave_model::limit;
use orbweave_model::wire::{self, WireError};

/// A message between nodes that may be longer than a datagram. An unknown variant from a newer version causes
/// a decoding error and has no other effect.
#[deprecated(note = "messages between nodes are internal: pass on the bytes of `interface::Output::Message`")]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Letter {
    /// A message about a job.
    #[n(0)]
    Job(#[n(0)] JobMessage),
    /// A message about the slot store of exclusive work.
    #[n(1)]
    Vault(#[n(0)] VaultMessage),
    /// A message of the custody protocol, which stores and forwards the messages that workloads publish.
    #[n(2)]
    Custody(#[n(0)] CustodyMessage),
    /// Messages of the protocol that replicates the key-value stores shared by a workload's replicas.
    #[n(3)]
    Registers(#[n(0)] Vec<RegisterMessage>),
}

impl From<JobMessage> for Letter {
    fn from(message: JobMessage) -> Self {
        Self::Job(message)
    }
}

impl From<VaultMessage> for Letter {
    fn from(message: VaultMessage) -> Self {
        Self::Vault(message)
    }
}

impl From<CustodyMessage> for Letter {
    fn from(message: CustodyMessage) -> Self {
        Self::Custody(message)
    }
}

impl Letter {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("a peer message", bytes, limit::LETTER_BYTES_MAX)
    }
}
