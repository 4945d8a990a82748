//! The admin API: HTTP under `/v1`, served on a Unix socket that only the node's owner can open, and
//! optionally on a loopback address with a bearer token.
//!
//! This crate has the request and response types, the [`Client`], and the [`Backend`] trait that the server
//! in `orbweave-host` calls. The section "The admin API" of `docs/reference/CLI.md` lists the routes.
//!
//! An error is `{"error": …, "fix": …}` with a status of 400 or more.

#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod activity;
pub mod backend;
#[doc(hidden)]
pub mod certificate;
pub mod client;
mod compat;
#[doc(hidden)]
pub mod conflicts;
#[doc(hidden)]
pub mod contacts;
pub mod dashboard;
#[doc(hidden)]
pub mod databases;
#[doc(hidden)]
pub mod drain;
pub mod error;
pub mod event;
pub mod explanation;
mod failure;
pub mod finding;
#[doc(hidden)]
pub mod fleet;
pub mod handshake;
mod instance;
pub mod job;
pub mod line;
pub mod log;
pub mod message;
mod node;
#[doc(hidden)]
pub mod paths;
#[doc(hidden)]
pub mod plugin;
#[doc(hidden)]
pub mod schedule;
pub mod secret;
#[doc(hidden)]
pub mod shutdown;
#[doc(hidden)]
pub mod site_file;
#[doc(hidden)]
pub mod sites;
pub mod sky;
#[doc(hidden)]
pub mod sql;
#[doc(hidden)]
pub mod store_data;
#[doc(hidden)]
pub mod ticket;
#[doc(hidden)]
pub mod trust;
pub mod types;
#[doc(hidden)]
pub mod uplink;
pub mod uses;
#[doc(hidden)]
pub mod version;
#[doc(hidden)]
pub mod voters;
pub mod zone;
#[doc(hidden)]
pub mod zone_reports;

pub use backend::Backend;
pub use client::{Client, ClientError};
pub use error::ApiError;
