//! HTTP ingress on every node, and calls between nodes.
//!
//! Any node answers for any service: it finds the workload by host name or path
//! ([`table`]), draws the better of two live replicas (`orbweave_scheduler::balance`),
//! and asks it in process or over a stream to its node ([`frame`]). A route that
//! declares `idempotent: true` has its bodies held and its requests repeated elsewhere
//! within their deadline: when a replica dies or refuses, when its node leaves the
//! routes, and once when it is merely slow.
//!
//! A client's connection comes in by [`listener`] and `connection`, in HTTP/1 or HTTP/2, with
//! TLS or without; `arrival` checks its requests and writes into them who asks.

mod arrival;
mod attempt;
pub mod body;
pub mod certificate;
mod connection;
mod dispatch;
mod failure;
mod forwarded;
pub mod frame;
mod host;
mod http2;
pub mod invoke;
pub mod listener;
mod lost;
pub mod mesh;
mod node;
pub mod proxies;
mod server;
pub mod serving;
mod slow;
pub mod table;
mod target;
#[cfg(test)]
mod tests;
pub mod tls;
mod traffic;
mod upload;
mod validity;
mod way;

pub use failure::{CallFailure, without_backtrace};
pub use server::{ATTEMPTS_HEADER, REPLICA_HEADER};
pub use table::{Conflict, HttpRoute, Replica, RouteEntry, RouteTable};
pub use traffic::{Traffic, TrafficEvent, in_flight_key};
