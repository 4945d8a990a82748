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
    /// Epoch of the connection on which this message was sent. [`Links::reset`](crate::Links::reset) starts a
    /// new epoch, which discards the ordered messages of the previous epoch.
    pub(crate) connection_epoch: u32,
    /// Sequence number among the ordered messages in this direction.
    pub(crate) sequence_number: u32,
}

impl<P> Parcel<P> {
    /// Creates a message to be sent from endpoint `from` to endpoint `to`.
    pub fn new(from: u32, to: u32, care: Care, bytes: u32, payload: P) -> Self {
        Self { from, to, care, bytes, payload, connection_epoch: 0, sequence_number: 0 }
    }
}
