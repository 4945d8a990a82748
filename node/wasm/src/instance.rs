//! The state of a running instance, and the code that admits it and drives it to completion.

pub(crate) mod admission;
pub(crate) mod files;
pub(crate) mod handover;
pub(crate) mod lease;
pub(crate) mod leftovers;
pub(crate) mod memory;
pub(crate) mod outbound;
pub(crate) mod pool;
pub(crate) mod quotas;
pub(crate) mod run;
pub(crate) mod shared;
pub(crate) mod shedding;
pub(crate) mod sockets;
pub(crate) mod sql;
pub(crate) mod state;
mod survival;
