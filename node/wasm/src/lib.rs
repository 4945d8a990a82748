//! Runs verified components on wasmtime, with a fresh instance for each call and with resource limits.
//!
//! The only accepted input is an [`orbweave_trust::Component`], which can be obtained only through
//! verification. [`Runtime::load`] compiles it in a resource-limited child process, or loads it from a cache
//! that is authenticated with a keyed MAC. [`Runtime::start`] checks its imports against what the host
//! grants, and links it. The resulting [`Service`] handles HTTP requests and calls to exported functions,
//! each in its own instance, which is dropped after the call unless the workload opts in to reuse.
//!
//! Guests are isolated. A trap, an infinite loop or excessive memory use fails only the guest's own call,
//! with a [`CallError`]. A call that uses up its first time slice continues at low priority, with CPU time
//! shared equally among services. See [`RuntimeConfig`] for the limits and `docs/develop/RUNTIME.md` for the
//! rationale.
//!
//! ```no_run
//! use orbweave_wasm::{InstanceLimits, Runtime, RuntimeConfig};
//! use std::{sync::Arc, time::Duration};
//!
//! # async fn example(component: &orbweave_trust::Component) -> Result<(), Box<dyn std::error::Error>> {
//! let runtime = Runtime::new(RuntimeConfig {
//!     cache_dir: "/var/lib/orbweave/cache".into(),
//!     mac_key: [7; 32],
//!     compiler: "/proc/self/exe".into(),
//!     compile_memory_bytes: 1 << 30,
//!     compile_time: Duration::from_secs(60),
//!     instances_max: 256,
//! })?;
//! let loaded = runtime.load(component).await?;
//! let limits = InstanceLimits { memory_bytes: 64 << 20, call_time: Duration::from_secs(5), concurrent: 16 };
//! let service = runtime.start(&loaded, limits, Vec::new(), Arc::new(|line| println!("{}", line.text)))?;
//! let greeting = service.call("greet", "\"world\"", Duration::from_secs(1)).await?;
//! # Ok(()) }
//! ```

mod cache;
pub mod codec;
mod compile;
mod component;
mod config;
mod cpu;
mod error;
mod files;
mod host;
mod instance;
mod providers;
mod runtime;
mod service;
mod stdio;
mod trace;

pub use compile::child::{COMPILE_ARGUMENT, compile_child_main};
#[doc(hidden)]
pub use compile::engine::SOURCE_LINES_VARIABLE;
pub use compile::loaded::Loaded;
#[doc(hidden)]
pub use compile::pool_size::instances_that_fit;
#[doc(hidden)]
pub use compile::project::PROJECT_VARIABLE;
pub use component::exports::{
    Exports, FunctionId, FunctionInfo, is_http_handler, is_message_handler, is_program,
};
pub use component::imports::{Lacking, UnmetImport, unmet_imports};
pub use component::outline::ImportsError;
pub use config::{InstanceLimits, RuntimeConfig, limit};
pub use error::{CallError, LoadError, RuntimeError, StartError};
pub use files::{AssetsError, FileSpace, Files, Mounts, pack_files};
#[doc(hidden)]
pub use files::{MIGRATIONS_DIR, OWN_MOUNTS_FILE, bundled_migrations, own_mounts};
#[doc(hidden)]
pub use files::{SiteSettings, StaticSite, TaskFiles};
pub use host::bindings::{HostBindings, Surroundings};
#[doc(hidden)]
pub use host::links::ImportedFunction;
pub use host::links::{Answer, Answered, Link};
#[doc(hidden)]
pub use host::relative_requests::SELF_HOST;
pub use providers::blobstore::{Chunks, Container, Containers, Names, Object, ObjectInfo};
pub use providers::config::Config;
pub use providers::data::Data;
#[doc(hidden)]
pub use providers::http::CallingInstance;
pub use providers::http::{HttpBody, HttpClient, HttpError, HttpFailure, Timeouts};
pub use providers::keyvalue::{KeyPage, Store, Stores};
pub use providers::messaging::{Message, Messaging, MessagingError, Urgency};
pub use providers::network::{LookupError, Network, SocketPlace};
#[doc(hidden)]
pub use providers::reuse::{ReusePolicy, ReuseSettings};
pub use providers::{Later, Providers};
#[doc(hidden)]
pub use providers::{otel, usage::ResourceUsage};
pub use runtime::Runtime;
pub use service::Service;
pub use service::http::{Body, BodyError};
pub use service::program::{Ended, Stdio};
pub use stdio::log::{LogChunk, LogChunkSink, LogLine, LogSink, LogStream};
pub use stdio::output::{Input, Output, OutputError, Written};
pub use stdio::streams::Program;
#[doc(hidden)]
pub use trace::{TraceContext, Traced, current_caller};

/// The start of the error of a failed call to a linked workload or a plugin.
#[doc(hidden)]
pub const LINK_FAILURE_PREFIX: &str = "the call to ";
