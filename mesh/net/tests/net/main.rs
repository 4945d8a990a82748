//! The promises of the crate, by subject, between real endpoints on loopback.

mod blobs;
mod common;
mod discovery;
mod emulated;
mod links;
mod paths;
mod reach;
