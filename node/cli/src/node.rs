//! Commands that create, configure and run the local node: `init`, `up`, `join` and `start`.

pub(crate) mod daemon;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod join_failure;
mod join_request;
mod log;
pub(crate) mod network;
mod options;
pub(crate) mod rekey;
pub(crate) mod repair;
pub(crate) mod settings;
mod signals;
pub(crate) mod start;
mod systemd;
pub mod up;
