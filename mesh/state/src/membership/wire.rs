//! The wire format of membership datagrams: a one-byte kind tag, followed by CBOR with integer keys. A SWIM
//! header is followed by a two-byte big-endian count and that many member updates.

use super::identity::SwimIdentity;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{WireError, decode_open, encode};
use orbweave_model::{NodeId, limit};

/// Maximum size of the load report that is piggybacked on heartbeats, probes and responses.
pub const LOAD_BYTES_MAX: usize = 64;

const SWIM_FRAME_TAG: u8 = 0;
const PROBE_FRAME_TAG: u8 = 1;
const ACK_FRAME_TAG: u8 = 2;
const UNRESPONSIVE_REPORT_FRAME_TAG: u8 = 3;
const DOWN_NOTICE_FRAME_TAG: u8 = 4;
const LEAVE_FRAME_TAG: u8 = 5;
const RETRACTION_FRAME_TAG: u8 = 6;

/// The reason why a peer's datagram was rejected. No state was changed, unless the variant notes otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// The datagram is empty.
    #[error("the membership datagram is empty")]
    Empty,
    /// The datagram's kind belongs to a newer version. The caller should ignore it.
    #[error("membership datagrams of kind {0} are not known to this version")]
    UnknownKind(u8),
    /// The datagram is too long, or is not the expected CBOR.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The datagram's sender or recipient does not match the link on which it arrived.
    #[error("a membership datagram from {from} names a different sender or recipient")]
    Forged {
        /// The sender, as authenticated by the link.
        from: NodeId,
    },
    /// The sender was revoked or evicted.
    #[error("rejected a membership datagram from node {from}, which was removed from this mesh")]
    Forgotten {
        /// The sender, as authenticated by the link.
        from: NodeId,
    },
    /// The zone already has the maximum number of live members.
    #[error("cannot add node {from}: a zone has at most {max} members", max = limit::MEMBERS_MAX)]
    Full {
        /// The sender, as authenticated by the link.
        from: NodeId,
    },
    /// SWIM rejected the datagram. The sender was still recorded as alive.
    #[error("SWIM refused a datagram from {from}: {why}")]
    Swim {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// SWIM's error message.
        why: String,
    },
}

/// A watcher's probe, a response to a probe, or a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct Probe {
    /// The sender's own generation.
    #[n(0)]
    pub sender_generation: u64,
    /// The number that identifies the probe. The response echoes it.
    #[n(1)]
    pub nonce: u32,
    /// The sender's load report, if one is due.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub load_report: Option<Vec<u8>>,
}

/// A watcher's report that a node is unresponsive, based only on the sender's own probes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct UnresponsiveReport {
    /// The sender's own generation.
    #[n(0)]
    pub sender_generation: u64,
    /// The unresponsive node.
    #[n(1)]
    pub unresponsive_node: SwimIdentity,
}

/// A notice that the sender considers the recipient to be down. The recipient must move to a new generation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct DownNotice {
    /// The sender's own generation.
    #[n(0)]
    pub sender_generation: u64,
    /// The recipient's generation that is considered down.
    #[n(1)]
    pub recipient_down_generation: u64,
    /// The highest known generation of the recipient, if it is higher than `recipient_down_generation`.
    #[n(2)]
    pub recipient_highest_generation: Option<u64>,
}

/// A notice that the sender is leaving deliberately.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(super) struct LeaveNotice {
    /// The sender's own generation.
    #[n(0)]
    pub sender_generation: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    Swim(&'a [u8]),
    Probe(Probe),
    Ack(Probe),
    UnresponsiveReport(UnresponsiveReport),
    DownNotice(DownNotice),
    Leave(LeaveNotice),
    /// A retraction of the sender's report that a node is unresponsive, because the node is responding again.
    ReportRetraction(UnresponsiveReport),
}

impl<'a> Frame<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, DatagramError> {
        let max = limit::DATAGRAM_BYTES_MAX;
        if bytes.len() > max {
            return Err(WireError::TooLong { what: "a membership datagram", len: bytes.len(), max }.into());
        }
        let Some((kind, body)) = bytes.split_first() else { return Err(DatagramError::Empty) };
        Ok(match *kind {
            SWIM_FRAME_TAG => Self::Swim(body),
            PROBE_FRAME_TAG => Self::Probe(decode_probe("a probe", body)?),
            ACK_FRAME_TAG => Self::Ack(decode_probe("a probe response", body)?),
            UNRESPONSIVE_REPORT_FRAME_TAG => Self::UnresponsiveReport(decode_open("a verdict", body, max)?),
            DOWN_NOTICE_FRAME_TAG => Self::DownNotice(decode_open("a down notice", body, max)?),
            LEAVE_FRAME_TAG => Self::Leave(decode_open("a leave notice", body, max)?),
            RETRACTION_FRAME_TAG => Self::ReportRetraction(decode_open("a retraction", body, max)?),
            other => return Err(DatagramError::UnknownKind(other)),
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, body) = match self {
            Self::Swim(body) => (SWIM_FRAME_TAG, body.to_vec()),
            Self::Probe(probe) => (PROBE_FRAME_TAG, encode(probe)),
            Self::Ack(probe) => (ACK_FRAME_TAG, encode(probe)),
            Self::UnresponsiveReport(verdict) => (UNRESPONSIVE_REPORT_FRAME_TAG, encode(verdict)),
            Self::DownNotice(notice) => (DOWN_NOTICE_FRAME_TAG, encode(notice)),
            Self::Leave(leave) => (LEAVE_FRAME_TAG, encode(leave)),
            Self::ReportRetraction(verdict) => (RETRACTION_FRAME_TAG, encode(verdict)),
        };
        let mut bytes = Vec::with_capacity(1 + body.len());
        bytes.push(kind);
        bytes.extend_from_slice(&body);
        bytes
    }
}

fn decode_probe(what: &'static str, body: &[u8]) -> Result<Probe, WireError> {
    let probe: Probe = decode_open(what, body, limit::DATAGRAM_BYTES_MAX)?;
    match &probe.load_report {
        Some(load) if load.len() > LOAD_BYTES_MAX => {
            Err(WireError::TooLong { what: "a load report", len: load.len(), max: LOAD_BYTES_MAX })
        }
        _ => Ok(probe),
    }
}
