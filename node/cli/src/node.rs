//! Commands that create, configure and run the local node: `init`, `up` and `join`.

pub(crate) mod daemon;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod join_failure;
pub(crate) mod network;
mod options;
pub(crate) mod rekey;
pub(crate) mod repair;
pub(crate) mod settings;
pub mod up;
