//! What workloads may use of the world outside the mesh, carried out: HTTP requests, TCP connections, key-value
//! stores and containers of objects.
//!
//! A manifest grants it by name ([`Uses`]). Names alone are not believed: every address is checked again
//! after a name was resolved ([`Policy`]), and the address that was checked is the one that is connected
//! to. So nothing in a manifest leads to this machine or to a metadata service unless the node's operator
//! allows it, and no name alone leads into a private network.
//!
//! ```
//! use orbweave_model::uses::Uses;
//! use orbweave_providers::{NodeProviders, Options};
//!
//! # #[tokio::main] async fn main() {
//! let node = NodeProviders::new(Options::default());
//! let mut uses = Uses::default();
//! uses.http = vec!["api.example.com".parse().unwrap()];
//! // For `HostBindings::providers`. A later grant holds for what runs already.
//! let providers = node.grant("shop", &uses);
//! assert!(providers.http.is_some());
//! # }
//! ```

mod blobs;
mod connect;
mod entered;
mod grant;
mod health;
mod http;
mod login;
mod mesh_stores;
mod network;
mod policy;
mod resolve;
mod secrets;
mod share;
mod stores;
mod swap;
mod tls;
mod trial;

pub use blobs::PartSplitter as Parts;
pub use connect::{Connect, SystemConnector};
pub use grant::{NodeProviders, Options};
#[doc(hidden)]
pub use health::Outage;
pub use mesh_stores::MeshStores;
pub use policy::Policy;
pub use resolve::{Resolve, SystemResolver};
pub use secrets::Secrets;
pub use stores::Cursors;
pub use swap::Peers;

#[doc(no_inline)]
pub use orbweave_model::uses::Uses;

/// Bounds that no configuration raises.
pub mod limit {
    use std::time::Duration;

    /// Names that are looked up at once: each takes a thread until the system's resolver gives up.
    pub const LOOKUPS_MAX: usize = 16;
    /// Names that one workload looks up at once.
    pub const LOOKUPS_EACH_MAX: usize = 2;
    /// Connections of all workloads of a node, idle ones and guests' own sockets too. Each takes an open file,
    /// of which a process usually has 1,024.
    pub const CONNECTIONS_MAX: usize = 512;
    /// The same of one workload.
    pub const CONNECTIONS_EACH_MAX: usize = 64;
    /// An idle connection is closed after this.
    pub const HTTP_IDLE: Duration = Duration::from_secs(60);
    /// An idle connection that is not ready after this is not used again.
    pub const HTTP_REUSE: Duration = Duration::from_secs(1);
    /// The body of a request or a response. It streams: this bounds what one exchange may move.
    pub const HTTP_BODY_BYTES_MAX: u64 = 1 << 30;
    /// The head of a response.
    pub const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
    /// Addresses that a workload may have looked up and not forgotten.
    pub const ADDRESSES_MAX: usize = 1_024;
    /// A key.
    pub const KEY_BYTES_MAX: usize = 1_024;
    /// The values that one answer of a store holds, together.
    pub const ANSWER_BYTES_MAX: usize = 16 << 20;
    /// Keys and values of one workload in the node's memory, in all its stores.
    pub const MEMORY_BYTES_MAX: usize = 16 << 20;
    /// The same of all workloads together.
    pub const MEMORY_BYTES_ALL_MAX: usize = 256 << 20;
    /// Keys that one answer lists.
    pub const KEYS_LISTED_MAX: usize = 1_000;
    /// Threads that wait for the disk of one folder, of all workloads.
    pub const FOLDER_THREADS_MAX: usize = 16;
    /// What is read or written of a file at once.
    pub const FILE_CHUNK_BYTES: usize = 256 * 1024;
    /// Files that are listed at once.
    pub const FILES_LISTED_AT_ONCE: usize = 1_000;
    /// Folders that a list of files has still to look into.
    pub const FOLDERS_LISTED_MAX: usize = 100_000;
    /// The part of an object that is in memory while it is sent to a bucket. Servers want at least 5 MiB.
    pub const PART_BYTES: usize = 8 << 20;
    /// Such parts of all workloads.
    pub const PARTS_MAX: usize = 32;
    /// Such parts of one workload.
    pub const PARTS_EACH_MAX: usize = 8;
    /// What is asked of a bucket by one request.
    pub const BUCKET_RANGE_BYTES: u64 = 64 << 20;
    /// What a request to a bucket may wait, for callers who have as much time.
    pub const BUCKET_ANSWER: Duration = Duration::from_secs(60);
    /// What a guest is told of a server's error.
    pub const BUCKET_ERROR_CHARS_MAX: usize = 300;
    /// Requests to a bucket that are repeated because the server was busy or a connection broke.
    pub const BUCKET_RETRIES_MAX: usize = 2;
    /// What connecting to a store may take, for callers who have as much time.
    pub const STORE_CONNECT: Duration = Duration::from_secs(5);
    /// A store that could not be reached is not tried again for this long.
    pub const STORE_REST: Duration = Duration::from_secs(1);
    /// The file of a secret.
    pub const SECRET_BYTES_MAX: u64 = 4 * 1024;
    /// The node's log is told at most once in this time why a workload was refused something.
    pub const TOLD_AGAIN: Duration = Duration::from_secs(1);
}
