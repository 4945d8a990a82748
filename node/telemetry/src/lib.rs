//! Metrics, traces and access logs of a node. This crate is internal to Orbweave, and has no stable API.
//!
//! Requests only update counters and append to queues of limited size. Background tasks drain the queues, so a
//! slow collector or disk never delays a request. Text that a guest controls is redacted before it is kept.
//!
//! ```
//! use orbweave_telemetry::{Telemetry, Trigger};
//! use std::time::Duration;
//!
//! let telemetry = Telemetry::default();
//! let shop = telemetry.workload("shop");
//! shop.record_request(Trigger::Call, Duration::from_millis(3), Some("it trapped"));
//! shop.end_interval(1, 0);
//! assert_eq!(shop.report(false).received.failures, 1);
//! ```
#![doc(hidden)]

mod access_log;
mod config;
mod export;
mod guest;
pub mod health;
mod histogram;
pub mod metric;
mod otlp;
mod providers;
mod queue;
mod recent;
mod registry;
mod replica;
mod series;
mod sink;
mod span;
mod spool;
#[cfg(test)]
mod tests;
mod workload;

pub use access_log::AccessEntry;
pub use config::{Config, Endpoint, Flags, SampleRatio};
pub use export::{Contact, run_exports};
pub use guest::GuestExporter;
pub use histogram::Histogram;
pub use orbweave_wasm::{TraceContext, Traced};
pub use providers::Observed;
pub use queue::Signal;
pub use recent::{LIVE_SECONDS, Tally, WorkloadReport};
pub use registry::{JOBS, Telemetry};
pub use replica::{Invocation, ReplicaOutcomes, ReplicaTelemetry};
pub use sink::{Severity, Sink};
pub use span::{Span, SpanKind, method_label, read_traceparent, write_traceparent};
pub use spool::{Spool, SpoolHead};
pub use workload::{Trigger, WorkloadTelemetry};
