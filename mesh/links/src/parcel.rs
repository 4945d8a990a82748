//! A message in transit on a link.

/// How a message travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Care {
    /// As a datagram: it may be lost, doubled, overtaken.
    Lossy,
    /// On a stream: it arrives, in order, as long as the link lives. A loss costs the
    /// time of a retransmission, and a cut stalls it.
    Ordered,
}

/// A message on its way.
#[derive(Debug, Clone)]
pub struct Parcel<P> {
    /// Who sent it.
    pub from: u32,
    /// To whom.
    pub to: u32,
    /// How it travels.
    pub care: Care,
    /// Bytes of the payload.
    pub bytes: u32,
    /// What it carries.
    pub payload: P,
    /// Which connection it belongs to; see [`Links::reset`](crate::Links::reset).
    pub(crate) epoch: u32,
    /// Its place among the ordered ones of its direction.
    pub(crate) place: u32,
}

impl<P> Parcel<P> {
    /// A message that is about to be sent.
    pub fn new(from: u32, to: u32, care: Care, bytes: u32, payload: P) -> Self {
        Self { from, to, care, bytes, payload, epoch: 0, place: 0 }
    }
}
