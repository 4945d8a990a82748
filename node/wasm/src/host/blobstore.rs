//! `wasi:blobstore` over the containers that the driver provides ([`Containers`]).
//!
//! [`Containers`]: crate::Containers

mod incoming;
mod outgoing;
mod wasi;

pub(crate) use wasi::add_to_linker;
