//! The admin API: HTTP under `/v1` on a Unix socket that only the node's owner can
//! open, and on loopback with a token where that was asked for.
//!
//! | | |
//! |---|---|
//! | `GET /v1/status` | [`types::Status`] |
//! | `GET /v1/doctor` | a list of [`finding::Finding`], the worst first; asks peers, and may take seconds |
//! | `GET /v1/nodes` | a list of [`types::NodeView`] |
//! | `GET /v1/paths` | the node's addresses and NAT, and the path to each peer with its reason |
//! | `GET /v1/quotas` | a list of [`types::QuotaView`]: every namespace that has a workload or a quota |
//! | `GET /v1/zones` | a list of [`types::ZoneView`], the node's own first |
//! | `GET /v1/workloads` | a list of [`types::WorkloadView`], deleted ones among them |
//! | `GET /v1/workloads/{name}` | [`types::Describe`] |
//! | `GET /v1/stopped` | an object with the reason for each workload that a revocation stopped |
//! | `GET /v1/stores` | the voters, copies, health and size of all stored data, as `orbweave store ls -o json` prints them |
//! | `GET /v1/stores/{name}` | the same for one workload or shared store |
//! | `GET /v1/instances` | a list of [`types::InstanceView`] |
//! | `GET /v1/messages` | a list of [`message::QueueView`]: what waits on this node |
//! | `GET /v1/jobs` | a list of [`job::JobView`] |
//! | `GET /v1/jobs/{name}` | [`job::JobView`] with all ends |
//! | `GET /v1/jobs/{name}/ticket` | the ticket's bytes, as its operator signed it |
//! | `GET /v1/jobs/{name}/outputs/{lot}` | the pack of what the lot's tasks left behind |
//! | `POST /v1/blobs` | a component's bytes; [`types::BlobResponse`] |
//! | `POST /v1/records` | an operator-signed record; answered once it is durable |
//! | `POST /v1/tickets` | [`types::TicketRequest`], [`types::TicketResponse`] |
//! | `POST /v1/calls` | [`types::CallRequest`], [`types::CallResponse`] |
//! | `GET /v1/logs?workload=&follow=` | a [`log::LogEntry`] a line |
//! | `GET /v1/events?follow=` | an [`event::Event`] a line |
//! | `GET /v1/live` | all of the above but quotas and jobs, as it changes: `{kind, id, value}` a line, without `value` when it is gone, and `{at}` after each look |
//! | `GET /v1/sky` | [`sky::Sky`]: places, orbits, passes |
//! | `GET /v1/links` | a list of [`sky::LinkView`] |
//! | `GET /v1/rollouts` | a list of [`types::WorkloadRollout`] |
//! | `POST /v1/dashboard` | [`dashboard::DashboardRequest`], [`dashboard::DashboardResponse`] |
//! | `POST /v1/shutdown` | the node goes down |
//! | `GET /metrics` | figures for Prometheus |
//!
//! An error is `{"error": …, "fix": …}` with a status of 400 or more.

mod access;
pub mod backend;
pub mod client;
mod codes;
pub mod dashboard;
#[doc(hidden)]
pub mod drain;
pub mod error;
pub mod event;
pub mod explanation;
pub mod finding;
pub mod handshake;
pub mod job;
pub mod line;
mod live;
pub mod log;
pub mod message;
mod metrics;
pub mod page;
#[doc(hidden)]
pub mod paths;
pub mod secret;
pub mod server;
pub mod sky;
#[doc(hidden)]
pub mod store_data;
mod streams;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod trust;
pub mod types;
pub mod uses;
#[doc(hidden)]
pub mod voters;
pub mod zone;

pub use backend::Backend;
pub use client::{Client, ClientError};
pub use error::ApiError;
pub use server::AdminServer;
