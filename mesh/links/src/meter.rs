//! Counts the bytes sent on the wire, including protocol overhead.
//!
//! As in production, a payload is carried in QUIC over UDP over IPv4:
//!
//! | bytes | overhead | source |
//! |---|---|---|
//! | 20 | IPv4 header | RFC 791 |
//! | 8 | UDP header | RFC 768 |
//! | 1 + 8 + 2 | QUIC short header: flags, connection ID, packet number | RFC 9000 §17.3.1; quinn's IDs have 8 bytes |
//! | 16 | AEAD tag | RFC 9001 §5.3 |
//! | 3 | DATAGRAM frame: type and length | RFC 9221 §4 |
//! | 9 | STREAM frame: type, stream, offset, length | RFC 9000 §19.8 |
//! | 5 | ACK frame, sent in its own packet for every second packet received | RFC 9000 §13.2.2, §19.3 |

use crate::{Care, Class, Parcel};

/// Size of the QUIC packets into which a long message is split.
pub(crate) const QUIC_PACKET_BYTES: u64 = 1_200;
/// Number of link [`Class`]es.
pub const CLASSES: usize = 3;

/// Constants for the protocol overhead on the wire, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overhead;

impl Overhead {
    /// Overhead of every packet: the IP, UDP and QUIC headers and the AEAD tag.
    pub const PACKET: u64 = 20 + 8 + 11 + 16;
    /// Overhead of a packet that carries a datagram.
    pub const DATAGRAM: u64 = Self::PACKET + 3;
    /// Overhead of a packet that carries stream data.
    pub const STREAM: u64 = Self::PACKET + 9;
    /// Size of a packet that carries only an acknowledgement.
    pub const ACK: u64 = Self::PACKET + 5;
    /// Size of a padded Initial packet (RFC 9000 §14.1), including IP and UDP headers.
    pub const INITIAL: u64 = QUIC_PACKET_BYTES + 28;
    /// Number of Initial packets sent to an unresponsive peer: one immediately, and two at the probe timeout
    /// after 1 s (RFC 9002 §6.2.4). The dial times out before the next probe.
    pub const INITIALS: u64 = 3;
    /// Bytes that each endpoint sends to open a connection: a QUIC Initial packet, the handshake with raw
    /// public keys, and the certificate exchange. This is an estimate from RFC 9000 and the size of
    /// Orbweave's certificates.
    pub const HANDSHAKE: u64 = Self::INITIAL + 700 + 500;
    /// Bytes of stream data that fit in a 1,200-byte packet.
    pub const STREAM_PAYLOAD: u64 = QUIC_PACKET_BYTES - (Self::STREAM - 28);
}

/// The traffic that one endpoint has sent over links of one class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sent {
    /// Bytes sent, including all overhead and the acknowledgements for received packets.
    pub bytes: u64,
    /// Number of packets sent.
    pub packets: u64,
}

/// Traffic counters by endpoint and link class.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    sent_by_endpoint: Vec<[Sent; CLASSES]>,
}

impl Meter {
    /// Adds a message to its sender's traffic counters, and adds half an acknowledgement per packet to its
    /// receiver's, because every second packet is acknowledged. Returns the message's size on the wire, in
    /// bytes.
    pub(crate) fn count_message<P>(&mut self, class: Class, parcel: &Parcel<P>) -> u64 {
        let bytes = u64::from(parcel.bytes);
        let (packets, on_wire) = match parcel.care {
            Care::Lossy => (1, bytes + Overhead::DATAGRAM),
            Care::Ordered => {
                let packets = bytes.div_ceil(Overhead::STREAM_PAYLOAD).max(1);
                (packets, bytes + packets * Overhead::STREAM)
            }
        };
        let sender = self.counters_mut(parcel.from, class);
        sender.bytes += on_wire;
        sender.packets += packets;
        self.counters_mut(parcel.to, class).bytes += packets * Overhead::ACK / 2;
        on_wire
    }

    /// Counts a connection handshake for both endpoints.
    pub fn count_handshake(&mut self, class: Class, a: u32, b: u32) {
        for endpoint in [a, b] {
            let sent = self.counters_mut(endpoint, class);
            sent.bytes += Overhead::HANDSHAKE;
            sent.packets += 4;
        }
    }

    /// Adds the packets of an unanswered connection attempt to the endpoint's traffic counters.
    pub fn count_unanswered(&mut self, class: Class, endpoint: u32) {
        let sent = self.counters_mut(endpoint, class);
        sent.bytes += Overhead::INITIAL * Overhead::INITIALS;
        sent.packets += Overhead::INITIALS;
    }

    /// Counts retransmitted stream packets.
    pub(crate) fn count_retransmissions(&mut self, class: Class, endpoint: u32, packets: u64) {
        let sent = self.counters_mut(endpoint, class);
        sent.bytes += packets * (QUIC_PACKET_BYTES + 28);
        sent.packets += packets;
    }

    /// Returns the total traffic that an endpoint has sent over links of one class.
    pub fn of(&self, endpoint: u32, class: Class) -> Sent {
        self.sent_by_endpoint.get(endpoint as usize).map_or(Sent::default(), |sent| sent[class as usize])
    }

    /// Returns the total bytes that an endpoint has sent over links of all classes.
    pub fn total(&self, endpoint: u32) -> u64 {
        self.sent_by_endpoint
            .get(endpoint as usize)
            .map_or(0, |sent| sent.iter().map(|sent| sent.bytes).sum())
    }

    fn counters_mut(&mut self, endpoint: u32, class: Class) -> &mut Sent {
        let endpoint = endpoint as usize;
        if self.sent_by_endpoint.len() <= endpoint {
            self.sent_by_endpoint.resize(endpoint + 1, Default::default());
        }
        &mut self.sent_by_endpoint[endpoint][class as usize]
    }
}
