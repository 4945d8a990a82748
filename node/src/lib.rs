//! The node and the command line as a library, shared by the `orbweave` binary, its benchmarks and its tests.
//!
//! [`driver`] connects the sans-IO node of `orbweave-core` to a clock, disk, network and executor.
//! [`ingress`] routes requests and calls. [`api`] is the admin API of a running node. [`cli`] implements the
//! command line, [`manifest`] parses manifests, and [`component`] reads components.
//!
//! ```
//! use orbweave_node::ingress::{HttpRoute, RouteEntry, RouteTable};
//! use std::time::Duration;
//!
//! let http = HttpRoute { host: Some("hello.mesh".into()), path: None, idempotent: true };
//! let entry = RouteEntry {
//!     name: "hello".parse().unwrap(),
//!     http: Some(http),
//!     deadline: Duration::from_secs(10),
//!     replicas: vec![],
//!     beyond: vec![],
//! };
//! let table = RouteTable::new([entry]);
//! assert!(table.find(Some("Hello.mesh:8080"), "/").is_some());
//! ```

pub use orbweave_cli::{self as cli, demo};
pub use orbweave_host::{api, doctor, driver, state_dir};
pub use orbweave_input::{component, exit_status, manifest};

/// HTTP ingress on every node, and calls between nodes.
pub mod ingress {
    pub use orbweave_host::front::{Front, call, call_encoded, serve, serve_front, serve_stream};
    pub use orbweave_ingress::*;
}
