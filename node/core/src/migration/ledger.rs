//! The ledger: the shared value through which the nodes of a migration coordinate.

use super::Writers;
use minicbor::{Decode, Encode};
use orbweave_model::NodeId;
use orbweave_model::wire::{self, WireError};

/// Prefix of the store keys that hold migration ledgers. These keys are neither copied by a migration nor
/// included in key listings.
pub const LEDGER_PREFIX: &str = "orbweave-migration/";
/// Name of the internal store that holds the migration ledgers of `mesh` stores. This store never fills up,
/// and its entries never expire.
pub const LEDGERS: &str = ".ledgers";
const LEDGER_BYTES_MAX: usize = 512 * 1024;

/// The shared state of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Ledger {
    /// The ledger's version number. It is incremented on every change, so that a delayed compare-and-swap
    /// based on an older ledger always fails.
    #[n(0)]
    pub version: u64,
    /// The current phase of the migration.
    #[n(1)]
    pub phase: Phase,
    /// Number of times that the migration has entered the `Frozen` phase, in which operations are paused.
    #[n(2)]
    pub freezes: u32,
    /// The nodes that take part in the migration. The first of them copies all keys.
    #[n(3)]
    pub members: Vec<Member>,
    /// The progress of the node that copies all keys.
    #[n(4)]
    pub progress: Progress,
    /// The reason the migration was cancelled, if it was.
    #[n(5)]
    pub why: Option<String>,
}

/// The phase of a migration. See the [module documentation](super).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Phase {
    /// The nodes that run the workload are joining the migration by adding themselves to the ledger.
    #[n(0)]
    #[default]
    Gathering,
    /// Keys are being copied to the new provider.
    #[n(1)]
    Copying,
    /// Operations are paused while the last writes are copied.
    #[n(2)]
    Frozen,
    /// The migration was cancelled. The old provider remains authoritative.
    #[n(3)]
    Cancelled,
    /// The migration completed. The new provider is authoritative.
    #[n(4)]
    Moved,
}

/// A node that takes part in a migration.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Member {
    /// The node's ID.
    #[n(0)]
    pub node: NodeId,
    /// A random incarnation number that the node chooses when it joins the migration. It changes when the
    /// node restarts.
    #[n(1)]
    pub life: u64,
    /// The node's name.
    #[n(2)]
    pub name: String,
    /// The node's zone.
    #[n(3)]
    pub zone: String,
    /// Whether the node has completed its part of the current phase.
    #[n(4)]
    pub is_ready: bool,
}

/// The progress of the node that copies all keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Progress {
    /// Number of keys copied from the old store.
    #[n(0)]
    pub keys: u64,
    /// Total size of the copied values, in bytes.
    #[n(1)]
    pub bytes: u64,
    /// Number of batches of keys listed or deleted so far. An increase shows that the copying node is alive.
    #[n(2)]
    pub batches: u64,
}

/// A node's status report on a migration, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    /// The ID of the migration, or 0 if the node knows of none.
    #[n(0)]
    pub id: u64,
    /// Whether the node has tested the old and new providers and can use them.
    #[n(1)]
    pub is_checked: bool,
    /// The migration's phase, according to the ledger that the node read most recently.
    #[n(2)]
    pub phase: Option<Phase>,
    /// The copy progress, according to the ledger that the node read most recently.
    #[n(3)]
    pub progress: Progress,
    /// A description of the problem, if any: a failed provider check, an unusable migration ledger, or the
    /// reason for a cancellation.
    #[n(4)]
    pub why: Option<String>,
    /// The longest time for which the node paused operations, in milliseconds.
    #[n(5)]
    pub paused_ms: u64,
}

impl Phase {
    /// Returns whether the migration has completed or was cancelled.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Moved | Self::Cancelled)
    }
}

impl Ledger {
    /// Returns the key of a migration's ledger.
    pub fn key(migration: u64) -> String {
        format!("{LEDGER_PREFIX}{migration:016x}")
    }

    /// Encodes the ledger as a store value.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a ledger from a store value.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("the ledger of a migration", bytes, LEDGER_BYTES_MAX)
    }

    pub(super) fn are_all_members_ready(&self) -> bool {
        self.members.iter().all(|member| member.is_ready)
    }

    pub(super) fn enter_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.members.iter_mut().for_each(|member| member.is_ready = false);
    }

    /// Returns the names of the writers that have not joined.
    pub(super) fn absent_writers(&self, writers: &Writers) -> Vec<String> {
        let nodes =
            writers.nodes.iter().filter(|(node, _)| self.members.iter().all(|member| member.node != **node));
        let zones =
            writers.zones.iter().filter(|zone| self.members.iter().all(|member| member.zone != **zone));
        nodes.map(|(_, name)| name.clone()).chain(zones.map(|zone| format!("the zone {zone}"))).collect()
    }

    /// Formats the names of the nodes that the migration is waiting for. These are the nodes in `absent` or,
    /// if that list is empty, the members that are not ready.
    pub(super) fn format_awaited_nodes(&self, mut absent: Vec<String>) -> String {
        if absent.is_empty() {
            absent.extend(
                self.members.iter().filter(|member| !member.is_ready).map(|member| member.name.clone()),
            );
        }
        absent.join(", ")
    }
}
