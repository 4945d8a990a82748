//! Communication with other nodes: admission, addresses, and the streams that carry messages, reconciliation and
//! queries.

pub mod emulation;
pub mod gate;
pub mod messages;
pub mod network;
pub mod peer_limits;
pub mod query;
pub mod sync;
pub mod tickets;
