//! The host functions that guests import, with one module per interface, and the linker that contains them.

pub(crate) mod bindings;
pub(crate) mod blobstore;
pub(crate) mod config;
pub(crate) mod engines;
pub(crate) mod filesystem;
pub(crate) mod keyvalue;
pub(crate) mod linker;
pub(crate) mod links;
pub(crate) mod logging;
pub(crate) mod messaging;
mod otel;
pub(crate) mod relative_requests;
pub(crate) mod response_body;
pub(crate) mod sockets;
mod sql;
pub(crate) mod stubs;
