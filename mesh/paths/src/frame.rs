//! The frame that carries QUIC packets and probes from one hop to the next.
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | [kind](Kind); the two top bits are clear, which never happens in a QUIC packet |
//! | 1 | number of relays traversed; the top bit is set if one of them does not relay data |
//! | 8, 8 | [short ids](ShortId) of source and destination |
//! | 4 | the low bits of this hop's frame counter |
//! | any | payload |
//! | 10 | keyed BLAKE3 of all the above and the full counter, under this hop's key |
//!
//! The overhead is 32 bytes, so that QUIC's smallest packet (1,200 bytes) fits IPv6's smallest MTU.

pub use crate::address::ShortId;

pub(crate) const REPLAY_COUNTER_OFFSET: usize = 18;
pub(crate) const HEADER_BYTES: usize = 22;
pub(crate) const MAC_BYTES: usize = 10;
/// Number of bytes that a frame adds to its payload.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + MAC_BYTES;
/// Maximum number of relays on one path.
pub const HOPS_MAX: u8 = 15;
const PROBE_ONLY_FLAG: u8 = 0x80;

/// Returns whether a datagram is a path frame rather than a plain QUIC packet. A path frame wraps a probe or
/// a rerouted QUIC packet.
pub fn is_frame(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0xc0 == 0)
}

/// The type of a frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A QUIC packet of a connection that was established through a relay. The connection's remote address is
    /// a placeholder.
    RelayedQuic = 1,
    /// A QUIC packet of a connection that has switched to a different network path since its handshake.
    ReroutedQuic = 2,
    /// A path probe or its response: an encoded [`Message`](crate::message::Message).
    PathProbe = 3,
}

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The type of the payload.
    pub kind: Kind,
    /// Number of relays traversed so far.
    pub relays_traversed: u8,
    /// Whether one of the relays traversed forwards only probes, not data.
    pub is_probe_only: bool,
    /// The node that created the frame.
    pub source: ShortId,
    /// The frame's final recipient.
    pub destination: ShortId,
}

impl Header {
    /// Splits a frame into header and payload, without authenticating it.
    pub fn parse(frame: &[u8]) -> Option<(Self, &[u8])> {
        let (&[kind, flags], rest) = frame.split_first_chunk()?;
        let (source, rest) = rest.split_first_chunk()?;
        let (destination, rest) = rest.split_first_chunk()?;
        let (_counter, rest) = rest.split_first_chunk::<4>()?;
        let (payload, _mac) = rest.split_last_chunk::<MAC_BYTES>()?;
        let kind = [Kind::RelayedQuic, Kind::ReroutedQuic, Kind::PathProbe]
            .into_iter()
            .find(|k| *k as u8 == kind)?;
        let header = Self {
            kind,
            relays_traversed: flags & HOPS_MAX,
            is_probe_only: flags & PROBE_ONLY_FLAG != 0,
            source: ShortId(u64::from_be_bytes(*source)),
            destination: ShortId(u64::from_be_bytes(*destination)),
        };
        Some((header, payload))
    }

    /// Appends the header to `out`, up to but excluding the frame's replay counter.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[
            self.kind as u8,
            self.relays_traversed | if self.is_probe_only { PROBE_ONLY_FLAG } else { 0 },
        ]);
        out.extend_from_slice(&self.source.0.to_be_bytes());
        out.extend_from_slice(&self.destination.0.to_be_bytes());
    }
}
