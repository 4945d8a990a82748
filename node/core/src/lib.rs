//! One node of the mesh, sans-IO: trust, records, membership and scheduling
//! composed into a [`Node`] that a driver or a simulator feeds.
//!
//! The contract: call [`Node::handle`] with an input, or [`Node::handle_timeout`]
//! when [`Node::next_timeout`] is due; then drain [`Node::poll_output`] until it
//! gives nothing; then wait. Time and randomness come in as arguments, so the same
//! seed and inputs give the same outputs, byte for byte.
//!
//! A promise that others rely on (a claim, an accepted submission) is staged,
//! invisible to peers and to the node's own view, until the driver reports the
//! batch that holds it as [`Input::Persisted`].
//!
//! Inside, each part is a folder with a private state and tests of its own: `records` (which a node accepts),
//! `catalogue` (which of them hold), `sync` (how they travel), `links` (whom to dial), `partition` (who is absent),
//! `zones` (which slots are this zone's), `reconcile` (which workloads are evaluated, and when), `placer` (where
//! vacant slots go), `agent` (what this node holds and runs), `leases` (exclusive work, and who votes), `registers` (stores that replicas share),
//! `replica` (one voter's copy of them), `voters` (their replacement),
//! [`object`] (what containers hold),
//! [`migration`] (how a store changes its provider), [`secrets`], `jobs`, `worker` and [`messages`]. A part
//! gets the shared `context` and a narrow view of the rest; [`Node`] routes between them.
//!
//! ```
//! use orbweave_core::claim::{Claim, ClaimRange};
//! use orbweave_scheduler::rivals::Phase;
//!
//! let claim = Claim::of((0..1_000).map(|slot| ClaimRange::one(slot, 1, Phase::Running, 0, None)));
//! assert_eq!((claim.ranges.len(), claim.len()), (1, 1_000));
//! assert_eq!(Claim::decode(&claim.encode()).unwrap(), claim);
//! ```

mod agent;
mod catalogue;
mod common;
mod context;
mod cut_off;
mod disk;
#[doc(hidden)]
pub mod durability;
mod entries;
pub mod identity;
pub mod job;
mod jobs;
mod leases;
mod letters;
mod links;
pub mod messages;
mod messaging;
pub mod migration;
mod node;
pub mod object;
mod partition;
mod placer;
pub mod plan;
#[cfg(feature = "plants")]
mod plants;
mod protocol;
mod reconcile;
mod records;
mod registers;
mod replica;
pub mod report;
pub mod secrets;
pub mod sky;
mod sync;
#[cfg(test)]
mod testing;
mod timekeeping;
pub mod trouble;
mod voters;
pub mod why;
mod worker;
mod zones;

pub use agent::rollout;
pub use event::{Event, EventKind};
pub use io::{ExecutorEvent, Input, Output};
pub use links::{fleet, standing};
pub use node::{ContainerReport, Node, NodeConfig, Restored, RoundTrip, StartError};
pub use orbweave_state::sync::WireVersion;
pub use protocol::{
    allotment, claim, cordon, entry, event, exclusive, io, letter, link_plan, message, node_info, quota,
    register, summary, vault, voting, workload,
};
pub use registers::{STORE_ENTRIES, StoreOutput};
pub use workload::{Route, WorkloadSpec};
pub use zones::{gateway, zone};
