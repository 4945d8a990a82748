//! Path selection beneath QUIC: direct, hole-punched, through a TCP tunnel, or relayed by members.
//!
//! [`Paths`] is a sans-IO state machine. A driver passes every packet through it, drains
//! [`Paths::poll_output`] after each call, and calls [`Paths::handle_timeout`] at [`Paths::next_timeout`].
//! The crate is internal to Orbweave and has no stable API.
//!
//! QUIC identifies a connection by one remote address, its *home*: the UDP address or the
//! [tunnel](tunnel_address) on which the handshake ran, or the [peer's placeholder address](peer_address) if
//! the handshake was relayed. While the home path works, packets are sent unchanged and nothing is probed. On
//! any other path they are wrapped in [frames](frame), which each hop authenticates.
//!
//! | When the driver | it calls |
//! |---|---|
//! | sends QUIC packets | [`Paths::route`], then [`Paths::seal_frame`] for each packet if they need frames |
//! | receives a datagram | [`Paths::handle_frame`] if [`is_frame`], otherwise [`Paths::handle_plain_quic_packets`] |
//! | dials, and gets no quick response | [`Paths::start_relay_search`]; after [`Output::Dial`] it dials [`peer_placeholder_address`] |
//! | completes a handshake | [`Paths::handle_handshake`] |
//! | admits or loses a link | [`Paths::handle_link_up`], [`Paths::handle_link_lost`], or [`Paths::handle_link_down`] if the loss is final |
//!
//! ```
//! use orbweave_model::{Mono, NodeId};
//! use orbweave_paths::{Config, LinkInfo, Paths, Route};
//! use orbweave_trust::SecretKey;
//!
//! let node_key = SecretKey::from_bytes([1; 32]);
//! let mut paths = Paths::new(Config { node_key, boot_id: 1, rng_seed: [0; 32], relay_bytes_per_s: None });
//! let address = "192.0.2.7:8081".parse().expect("an address");
//! let rtt = std::time::Duration::from_millis(20);
//! let link = LinkInfo {
//!     peer: NodeId([2; 32]),
//!     boot_id: 7,
//!     handshake_address: address,
//!     rtt,
//!     is_incoming: false,
//!     frame_session: None,
//! };
//! paths.handle_link_up(Mono(0), link);
//! assert_eq!(paths.route(Mono(0), address, 1, false), Route::Unframed);
//! ```

#![doc(hidden)]

mod address;
mod bucket;
pub mod frame;
pub mod message;
mod paths;
mod peer;
mod session;

pub use address::{is_placeholder, is_tunnel, peer_placeholder_address, tunnel_placeholder_address};
pub use frame::is_frame;
pub use paths::observed::NatType;
pub use paths::relay::FrameAction;
pub use paths::report::{PathCounters, PathKind, PeerPath, Reason};
pub use paths::{Config, FrameSessionInfo, Hop, LinkInfo, Output, Paths, Route};
