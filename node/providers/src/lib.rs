//! Implements the external resources that workloads may use: HTTP requests, sockets, key-value stores
//! and object containers.
//!
//! A manifest grants access by name ([`Uses`]). Names alone are not trusted: after a name is resolved, each
//! address is checked against the [`Policy`], and only a checked address is connected to. A manifest
//! therefore cannot reach this machine or a metadata service unless the node's operator allows it, and a host
//! name alone cannot reach a private network.
//!
//! ```
//! use orbweave_model::uses::Uses;
//! use orbweave_providers::{NodeProviders, Options};
//!
//! # #[tokio::main] async fn main() {
//! let node = NodeProviders::new(Options::default());
//! let mut uses = Uses::default();
//! uses.http = vec!["api.example.com".parse().unwrap()];
//! // For `HostBindings::providers`. A later grant also applies to running instances.
//! let providers = node.grant("shop", &uses);
//! assert!(providers.http.is_some());
//! # }
//! ```

mod blobs;
mod broker;
mod connect;
mod grant;
mod health;
mod http;
mod login;
mod mesh_routes;
mod mesh_stores;
mod network;
mod plugins;
mod policy;
mod postgres;
mod proxy;
mod resolve;
mod runtime_context;
mod secrets;
mod share;
mod stores;
mod swap;
mod tls;
mod trial;

pub use blobs::UploadPartReader as Parts;
#[doc(hidden)]
pub use broker::{BrokerDialer, BrokerStream};
pub use connect::{Connect, SystemConnector};
#[doc(hidden)]
pub use grant::server_client::ServerClient;
pub use grant::{NodeProviders, Options};
#[doc(hidden)]
pub use health::Outage;
#[doc(hidden)]
pub use hyper_util::client::proxy::matcher::Matcher as ProxySettings;
#[doc(hidden)]
pub use mesh_routes::MeshRoutes;
#[doc(hidden)]
pub use mesh_routes::PUSH_HOST;
pub use mesh_stores::MeshStores;
#[doc(hidden)]
pub use plugins::PluginHealth;
pub use policy::Policy;
pub use resolve::{Resolve, SystemResolver};
pub use secrets::Secrets;
pub use stores::Cursors;
pub use swap::Peers;

#[doc(no_inline)]
pub use orbweave_model::uses::Uses;

/// Hard limits, which no configuration can raise.
pub mod limit {
    use std::time::Duration;

    /// Maximum number of concurrent DNS lookups on a node. Each blocks a thread until the system resolver
    /// returns.
    pub const LOOKUPS_MAX: usize = 16;
    /// Maximum number of concurrent DNS lookups per workload.
    pub const LOOKUPS_EACH_MAX: usize = 2;
    /// Maximum total number of outbound connections on a node, including idle connections and guests' own
    /// sockets. Each uses a file descriptor, and a process usually has 1,024 of those.
    pub const CONNECTIONS_MAX: usize = 512;
    /// Maximum number of connections per workload.
    pub const CONNECTIONS_EACH_MAX: usize = 64;
    /// Time after which an idle HTTP connection is closed.
    pub const HTTP_IDLE: Duration = Duration::from_secs(60);
    /// Maximum wait for an idle HTTP connection to become ready for reuse. After that it is discarded.
    pub const HTTP_REUSE: Duration = Duration::from_secs(1);
    /// Maximum size of an HTTP request or response body. Bodies are streamed, so this limits the data
    /// transferred, not memory.
    pub const HTTP_BODY_BYTES_MAX: u64 = 1 << 30;
    /// Maximum size of an HTTP response's status line and headers.
    pub const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
    /// Maximum number of resolved IP addresses that are remembered per workload.
    pub const ADDRESSES_MAX: usize = 1_024;
    /// Maximum length of a store key.
    pub const KEY_BYTES_MAX: usize = 1_024;
    /// Maximum total size of the values in one response from a store.
    pub const ANSWER_BYTES_MAX: usize = 16 << 20;
    /// Maximum total size of the keys and values in all in-memory stores of one workload.
    pub const MEMORY_BYTES_MAX: usize = 16 << 20;
    /// Maximum total size of the in-memory stores of all workloads.
    pub const MEMORY_BYTES_ALL_MAX: usize = 256 << 20;
    /// Maximum number of keys in one page of a listing.
    pub const KEYS_LISTED_MAX: usize = 1_000;
    /// Maximum number of threads that do blocking IO on one directory, across all workloads.
    pub const FOLDER_THREADS_MAX: usize = 16;
    /// Size of each read or write on a file of a directory-backed object container.
    pub const FILE_CHUNK_BYTES: usize = 256 * 1024;
    /// Maximum number of file names that one step of a directory listing returns.
    pub const FILES_LISTED_AT_ONCE: usize = 1_000;
    /// Maximum number of subdirectories that may be waiting to be visited while listing a directory-backed
    /// container.
    pub const FOLDERS_LISTED_MAX: usize = 100_000;
    /// Size of each part of a multipart upload, which is buffered in memory. S3 servers require at least
    /// 5 MiB.
    pub const PART_BYTES: usize = 8 << 20;
    /// Maximum number of upload parts buffered in memory across all workloads.
    pub const PARTS_MAX: usize = 32;
    /// Maximum number of upload parts buffered in memory per workload.
    pub const PARTS_EACH_MAX: usize = 8;
    /// Maximum number of bytes requested from a bucket in one range request.
    pub const BUCKET_RANGE_BYTES: u64 = 64 << 20;
    /// Timeout for a bucket's response, unless the caller's deadline is earlier.
    pub const BUCKET_ANSWER: Duration = Duration::from_secs(60);
    /// Maximum length of a bucket server's error message that is passed to a guest.
    pub const BUCKET_ERROR_CHARS_MAX: usize = 300;
    /// Maximum number of retries of a bucket request after a busy server or a broken connection.
    pub const BUCKET_RETRIES_MAX: usize = 2;
    /// Timeout for connecting to a store, unless the caller's deadline is earlier.
    pub const STORE_CONNECT: Duration = Duration::from_secs(5);
    /// Delay before reconnecting to a key-value store's server that was unreachable.
    pub const STORE_REST: Duration = Duration::from_secs(1);
    /// Maximum size of a secret's file.
    pub const SECRET_BYTES_MAX: u64 = 4 * 1024;
    /// Minimum interval between two log messages about a workload's denied access.
    pub const TOLD_AGAIN: Duration = Duration::from_secs(1);
}
