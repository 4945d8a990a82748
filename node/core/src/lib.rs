//! The state machine of one mesh node. [`Node`] combines trust, records, membership and scheduling. It performs no
//! IO: a driver or the simulator supplies its inputs and carries out its outputs.
//!
//! # The driver's loop
//!
//! 1. Call [`Node::handle_input`] with an [`Input`](interface::Input), or [`Node::handle_timeout`] if a timer is due.
//! 2. Call [`Node::poll`] until it returns `None`, and carry out each [`Output`](interface::Output).
//! 3. Sleep until [`Node::next_timeout`] or the next input.
//!
//! # Guarantees
//!
//! - **Determinism.** Time and the random seed are arguments, so the same seed and inputs produce the same outputs,
//!   byte for byte.
//! - **Durability before visibility.** A claim or an accepted submission is hidden from peers, and from the node
//!   itself, until the driver reports its batch of writes with [`Input::Persisted`](interface::Input::Persisted).
//!
//! # Parts
//!
//! Each part is a directory with private state and its own tests. It receives the shared `context` and a narrow view
//! of the other parts. [`Node`] routes inputs and results between them.
//!
//! | Part | Responsibility |
//! |---|---|
//! | `records` | authorises and stores records |
//! | `catalogue` | derives the desired state from the records |
//! | `sync` | replicates records to peers |
//! | `links` | chooses the peers to dial |
//! | `partition` | detects network partitions |
//! | `zones` | elects gateways and assigns slots to zones |
//! | `uplinks` | attaches leaf zones to the gateways of hubs |
//! | `waves` | orders an update across sites |
//! | `reconcile` | queues workloads for evaluation |
//! | `placer` | offers vacant slots to nodes |
//! | `agent` | claims slots and runs their replicas on this node |
//! | `leases` | grants and holds the leases of exclusive work |
//! | `registers` | runs operations on shared stores |
//! | `replica` | holds one voter's copy of those stores |
//! | `copying` | copies those stores between voters |
//! | `voters` | replaces voters |
//! | `mirrors` | keeps read-only copies of those stores outside their home |
//! | `copies` | plans the copies of all data, keeps the spare ones, and decides whether a node can stop |
//! | [`object`] | describes the objects in containers |
//! | [`migration`] | moves a store to another provider |
//! | [`secrets`] | decides which nodes hold and receive secrets |
//! | `job_view` | checks job tickets, and finds the nodes that may run a job |
//! | `submitter` | sends a new job to its coordinators |
//! | `upstream` | collects the outputs that a job reads from another |
//! | `jobs` | coordinates jobs |
//! | `schedules` | starts one job for each tick of a schedule |
//! | `worker` | runs batches of a job's tasks |
//! | `contacts` | predicts passes, and chooses the satellite for a batch |
//! | `relay` | carries batches to and from satellites |
//! | `queues` | keeps messages on the disk, with a second copy in the zone |
//! | [`messages`] | routes publish-subscribe messages |
//!
//! # Example
//!
//! A claim stores consecutive slots as one range:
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
#[doc(hidden)]
pub mod audit;
#[doc(hidden)]
pub mod backup;
mod catalogue;
mod common;
mod compat;
#[doc(hidden)]
pub mod contacts;
mod context;
#[doc(hidden)]
pub mod copies;
mod copying;
mod cut_off;
#[cfg(feature = "plants")]
mod defects;
mod disk;
mod dispatch;
#[doc(hidden)]
pub mod durability;
mod entries;
mod fleet_records;
mod handover;
pub mod identity;
pub mod interface;
pub mod job;
mod job_view;
mod jobs;
mod leases;
pub mod link_plan;
mod links;
pub mod messages;
mod messaging;
pub mod migration;
mod mirrors;
mod node;
pub mod object;
mod outcomes;
mod partition;
mod placer;
pub mod plan;
mod progress;
mod protocol;
mod queues;
mod recipients;
mod reconcile;
mod records;
mod registers;
mod relay;
mod replica;
pub mod report;
mod scaling;
mod schedule;
#[doc(hidden)]
pub mod schedules;
#[doc(hidden)]
pub mod scope;
pub mod secrets;
#[doc(hidden)]
pub mod sites;
pub mod sky;
mod streams;
mod submitter;
pub mod summary;
mod sync;
#[cfg(test)]
mod testing;
mod timekeeping;
pub mod trouble;
mod update_plan;
mod uplinks;
mod upstream;
mod voters;
mod waves;
pub mod why;
mod worker;
mod zones;

pub use agent::rollout;
#[allow(deprecated)]
pub use compat::{
    event,
    event::{Event, EventKind},
    io::{Input, Output, StoreOutput},
    letter,
};
pub use io::ExecutorEvent;
pub use links::{fleet, standing};
#[doc(hidden)]
pub use node::{ContactProfileError, DataHistory, MirrorReport, OwnMirror, SiteReport, ZoneMembers};
pub use node::{ContainerReport, Node, NodeConfig, Restored, RoundTrip, StartError};
pub use orbweave_state::sync::WireVersion;
pub use protocol::stored_value::STORE_ENTRIES;
pub use protocol::{
    allotment, claim, cordon, entry, exclusive, io, message, node_info, quota, register, vault, voting,
    workload,
};
#[doc(hidden)]
pub use protocol::{claim_fields, lineage, peer_message};
pub use workload::{Route, WorkloadSpec};
pub use zones::{gateway, zone};

#[doc(hidden)]
pub use protocol::reports::ServingReport;
#[doc(hidden)]
pub use protocol::stored_value::StoredValue;
