//! The messages on a feed: the stream on which one node subscribes to the pushes that another has or relays.

use crate::frame;
use bytes::Bytes;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;

/// Maximum size of a pushed message, and of a client's whatever the service allows.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a [`FeedMessage`] without a push.
pub const SUBSCRIPTION_BYTES_MAX: usize = 1_024;

/// The kinds of [`FeedMessage`]. Others are ignored.
pub mod kind {
    pub const SUBSCRIBE: u8 = 1;
    pub const UNSUBSCRIBE: u8 = 2;
    /// The subscription is in effect up to the pushing nodes.
    pub const CONFIRM: u8 = 3;
    /// A subscriber gets it. A leaf also sends it towards its carrier, with its zone once it has been passed on.
    pub const PUSH: u8 = 4;
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct FeedMessage {
    #[n(0)]
    pub kind: u8,
    #[n(1)]
    pub workload: WorkloadName,
    /// The zone whose pushes are meant, or `None` for those of the serving node's own guests.
    #[n(2)]
    pub zone: Option<String>,
    /// The topic, or the channel of a push.
    #[n(3)]
    pub name: String,
    #[n(4)]
    pub push: Option<Push>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Push {
    /// Identifies the process in which the guest ran.
    #[n(0)]
    pub origin: u64,
    /// Increases with each push of the origin.
    #[n(1)]
    pub sequence: u64,
    /// The name of the event, as in WebSocket-over-HTTP.
    #[n(2)]
    pub event: String,
    #[n(3)]
    pub content: ByteVec,
}

impl FeedMessage {
    pub fn new(kind: u8, workload: &WorkloadName, zone: Option<&str>, name: &str) -> Self {
        Self {
            kind,
            workload: workload.clone(),
            zone: zone.map(str::to_owned),
            name: name.to_owned(),
            push: None,
        }
    }

    /// Returns whether the message can be kept and passed on.
    pub fn is_within_limits(&self) -> bool {
        let names = self.name.len() + self.zone.as_ref().map_or(0, String::len);
        names <= SUBSCRIPTION_BYTES_MAX / 2
            && self.push.as_ref().is_none_or(|push| push.content.len() <= MESSAGE_BYTES_MAX)
    }

    /// Returns the message with its length prefix.
    pub fn to_bytes(&self) -> Bytes {
        frame::head_bytes(self, usize::MAX).unwrap_or_default().into_boxed_slice().into()
    }
}
