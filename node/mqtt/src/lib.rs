//! Connects a mesh's topics to those of an MQTT broker, with MQTT 3.1.1 or 5.
//!
//! A [`Bridge`] holds a persistent session. It passes the broker's messages to its [`Host`] in order, and
//! acknowledges each only after the host has stored it. It keeps no state of its own, so any node can take the
//! session over. A message may therefore be repeated, but none with QoS 1 is lost.
//!
//! This crate is a part of the node, and its interface is not stable.
//!
//! ```
//! use orbweave_mqtt::{Bridge, Message, SendError};
//!
//! # #[tokio::main] async fn main() {
//! let bridge = Bridge::default();
//! let message = Message { topic: "valves/7".to_owned(), body: "open".into() };
//! // `Bridge::run` has not connected it, so the caller must keep the message.
//! assert_eq!(bridge.send([7; 32], message).await, Err(SendError::Unavailable));
//! # }
//! ```

mod bridge;
mod client;
mod host;
mod inbound;
mod outbound;
mod relay;
mod session;

#[doc(hidden)]
pub use bridge::Bridge;
#[doc(hidden)]
pub use host::{Host, Login, Message, Refusal, Report};
#[doc(hidden)]
pub use outbound::SendError;
