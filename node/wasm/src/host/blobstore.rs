//! Implements `wasi:blobstore` on top of the object containers that the node provides ([`Containers`]).
//!
//! [`Containers`]: crate::Containers

mod incoming;
mod outgoing;
mod wasi;

pub(crate) use wasi::add_to_linker;
