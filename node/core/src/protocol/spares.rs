//! The messages with which nodes keep spare copies of data that has no voters.

use crate::common::statement;
use crate::job::outcome::{Conclusion, LotReport, Receipt};
use crate::job::ticket::{JobSpec, Pack};
use crate::schedule::record::open_ticket;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, MeshId, NodeId, Signature, WorkloadName, wire};
use orbweave_state::record::{Opener, Record, RecordKind};
use std::sync::Arc;

/// Data that the driver keeps in files, and merges with that of other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Ledger {
    /// The audit log.
    #[n(0)]
    Audit,
    /// The join tickets.
    #[n(1)]
    Tickets,
}

/// Something that a node can hold a spare copy of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Item {
    /// A version of the sender's ledger.
    #[n(0)]
    Ledger(#[n(0)] Ledger, #[n(1)] u64),
    /// A component.
    #[n(1)]
    Component(#[n(0)] Hash),
    /// A finished job, by name and identity, with its outputs.
    #[n(2)]
    Job(#[n(0)] WorkloadName, #[n(1)] Hash),
}

/// A message about spare copies.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SpareMessage {
    /// The sender holds these items, and the receiver should too. It is repeated until they are confirmed.
    #[n(0)]
    Offer(#[n(0)] Vec<Item>),
    /// The sender has these offered items on its disk.
    #[n(1)]
    Held(#[n(0)] Vec<Item>),
    /// Requests an offered job.
    #[n(2)]
    RequestJob(#[n(0)] WorkloadName, #[n(1)] Hash),
    /// The response to `RequestJob`.
    #[n(3)]
    Job(#[n(0)] Box<FinishedJob>),
}

/// A transfer that the driver performs for a spare copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpareFetch {
    /// Stores a blob, unless it is stored already.
    Blob {
        /// The blob.
        blob: Pack,
        /// The nodes that may have it.
        providers: Arc<[NodeId]>,
    },
    /// Merges another node's ledger into this node's.
    Ledger {
        /// The kind of ledger.
        ledger: Ledger,
        /// The other node.
        source: NodeId,
        /// The version that the other node offered.
        version: u64,
    },
}

/// A job with the final result of every batch, signed by one of its coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct FinishedJob {
    /// The job's ticket.
    #[n(0)]
    pub ticket: ByteVec,
    /// The results, in the order of the batches.
    #[n(1)]
    pub batches: Vec<LotReport>,
    #[n(2)]
    coordinator: NodeId,
    #[n(3)]
    signature: Signature,
}

impl FinishedJob {
    pub(crate) fn new(
        ticket: &Record,
        batches: Vec<LotReport>,
        coordinator: NodeId,
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Self {
        let signature = sign(&Self::statement(ticket.bytes(), &batches));
        Self { ticket: ticket.bytes().to_vec().into(), batches, coordinator, signature }
    }

    fn statement(ticket: &[u8], batches: &[LotReport]) -> Vec<u8> {
        wire::encode(&("finished job", Hash::of(ticket), Hash::of(&wire::encode(&batches))))
    }

    /// Verifies the signatures, and that every batch has a result. Does not check the rights of the ticket's author.
    pub fn open(&self, mesh: MeshId, verifier: &(impl Opener + ?Sized)) -> Option<(Record, Arc<JobSpec>)> {
        let ticket = open_ticket(&self.ticket, mesh, verifier).ok()?;
        let spec = JobSpec::of(&ticket).ok().filter(|spec| spec.flaw().is_none())?;
        let statement = Self::statement(&self.ticket, &self.batches);
        let is_valid = ticket.id().kind == RecordKind::JOB
            && spec.stewards.contains(&self.coordinator)
            && self.batches.iter().map(|batch| batch.lot).eq(0..spec.lots())
            && statement::is_signed((mesh, verifier), &statement, (self.coordinator, &self.signature));
        is_valid.then_some((ticket, spec))
    }

    pub(crate) fn outputs(&self) -> impl Iterator<Item = Pack> {
        self.batches.iter().filter_map(|batch| match &batch.conclusion {
            Conclusion::Ran(receipt) => Some(Receipt::decode_unverified(receipt)?.output),
            _ => None,
        })
    }
}

/// A signing key in a node's state directory. Keys are never copied between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct HeldKey {
    /// The name of the key's file, such as `root.key`.
    #[n(0)]
    pub file: String,
    /// The first bytes of the public key.
    #[n(1)]
    pub fingerprint: u32,
    /// Whether a backup of the mesh contains the key.
    #[n(2)]
    pub is_backed_up: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_message::PeerMessage;

    #[test]
    fn the_encoding_is_stable() {
        let (name, hash) = ("nightly".parse::<WorkloadName>().unwrap(), Hash([1; 32]));
        let items = vec![
            Item::Ledger(Ledger::Audit, 2),
            Item::Ledger(Ledger::Tickets, 3),
            Item::Component(hash),
            Item::Job(name.clone(), hash),
        ];
        let job = FinishedJob {
            ticket: vec![4].into(),
            batches: vec![LotReport { lot: 0, ballot: 5, conclusion: Conclusion::Cancelled }],
            coordinator: NodeId([6; 32]),
            signature: Signature([7; 64]),
        };
        for (file, message) in [
            ("spare-offer", SpareMessage::Offer(items.clone())),
            ("spare-held", SpareMessage::Held(items)),
            ("spare-request-job", SpareMessage::RequestJob(name, hash)),
            ("spare-job", SpareMessage::Job(Box::new(job))),
        ] {
            let message = PeerMessage::Spares(message);
            assert_eq!(PeerMessage::decode(&orbweave_golden::pinned!(file, &message.encode())), Ok(message));
        }
        let key = HeldKey { file: "root.key".into(), fingerprint: 8, is_backed_up: true };
        assert_eq!(
            minicbor::decode::<HeldKey>(&orbweave_golden::pinned!("held-key", &wire::encode(&key))).unwrap(),
            key
        );
    }
}
