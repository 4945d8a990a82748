//! A message in transit on a link.

/// The delivery guarantee of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Care {
    /// Sent as a datagram, which may be lost, duplicated or reordered.
    Lossy,
    /// Sent on a stream, and delivered in order as long as the connection lasts. Packet loss adds
    /// retransmission delay, and a cut stalls delivery.
    Ordered,
}

/// A message in transit on an emulated link.
#[derive(Debug, Clone)]
pub struct Parcel<P> {
    /// Index of the sending endpoint.
    pub from: u32,
    /// Index of the receiving endpoint.
    pub to: u32,
    /// Delivery guarantee: datagram or stream.
    pub care: Care,
    /// Size of the payload, in bytes.
    pub bytes: u32,
    /// The message's contents.
    pub payload: P,
    /// Which connection it belongs to; see [`Links::reset`](crate::Links::reset).
    pub(crate) epoch: u32,
    /// Sequence number among the ordered messages in this direction.
    pub(crate) sequence: u32,
}

impl<P> Parcel<P> {
    /// A message that is about to be sent.
    pub fn new(from: u32, to: u32, care: Care, bytes: u32, payload: P) -> Self {
        Self { from, to, care, bytes, payload, epoch: 0, sequence: 0 }
    }
}
