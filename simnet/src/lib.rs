//! A deterministic simulator that runs many nodes in virtual time, from one seed, on one thread.
//!
//! A [`Cluster`] holds the same [`orbweave_core::Node`]s that run in production, and simulates their
//! environment: clocks, links, disks and executors. Time jumps from event to event, so an hour of five nodes
//! takes only a moment. The same seed produces the same outputs, byte for byte, which [`Cluster::trace`]
//! condenses into one hash.
//!
//! [`Faults`] configures all injected faults. Safety invariants are checked from outside the nodes during the
//! run ([`Cluster::violations`]). Conditions that must hold once the faults have stopped are in [`check`].
//!
//! ```
//! use orbweave_simnet::{Cluster, Faults, check};
//! use std::time::Duration;
//!
//! let mut cluster = Cluster::of(3, 1, Faults::default());
//! cluster.run(Duration::from_secs(5));
//! let spec = cluster.spec("hello", 2);
//! cluster.submit(0, "hello", &spec);
//! cluster.expect(Duration::from_secs(20), |c| check::placed(c, "hello", 2));
//! assert!(cluster.violations().is_empty());
//! ```

pub mod adversary;
mod cbor;
pub mod check;
mod clock;
mod cluster;
mod compat;
mod decision_timer;
mod disk;
pub mod emulate;
mod executor;
mod fault;
#[doc(hidden)]
pub mod fleet;
mod gossip;
mod history;
pub mod hooks;
mod host;
mod interner;
mod memo;
mod peer_links;
#[cfg(feature = "plants")]
pub mod plants;
pub mod plot;
pub mod run;
#[doc(hidden)]
pub mod scaling;
pub mod schedule;
mod setup;
pub mod shrink;
#[doc(hidden)]
pub mod sites;
mod trace;
mod transfer;
mod world;

use orbweave_links::lookup;

pub use clock::ClockModel;
pub use cluster::Cluster;
#[doc(hidden)]
pub use cluster::contact_setup::JobShape;
pub use disk::{Disk, DiskModel};
pub use executor::ExecutorModel;
pub use fault::Faults;
pub use gossip::GossipModel;
pub use host::{Host, HostOptions, Instance};
pub use memo::Memo;
pub use orbweave_links::{self as link, Queue, dice};
pub use run::{Report, Run, RunOptions};
pub use schedule::{FaultOptions, Schedule};
pub use world::{BEGIN, World};
