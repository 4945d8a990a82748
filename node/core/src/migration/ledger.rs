//! The value by which the nodes of a migration agree.

use super::Writers;
use minicbor::{Decode, Encode};
use orbweave_model::NodeId;
use orbweave_model::wire::{self, WireError};

/// What the keys of ledgers begin with. They are neither copied nor listed.
pub const LEDGER_PREFIX: &str = "orbweave-migration/";
/// Stores of the mesh have their ledgers in this one, which is never full and lets nothing expire.
pub const LEDGERS: &str = ".ledgers";
const BYTES_MAX: usize = 512 * 1024;

/// How far a migration is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Ledger {
    /// Counts up with each change, so that a late compare-and-swap never matches.
    #[n(0)]
    pub version: u64,
    /// Its phase.
    #[n(1)]
    pub phase: Phase,
    /// How often it was frozen.
    #[n(2)]
    pub freezes: u32,
    /// The nodes that take part, the copier first.
    #[n(3)]
    pub members: Vec<Member>,
    /// What the copier has done.
    #[n(4)]
    pub progress: Progress,
    /// Why it was cancelled.
    #[n(5)]
    pub why: Option<String>,
}

/// See the [module](super).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Phase {
    /// Nodes join.
    #[n(0)]
    #[default]
    Gathering,
    /// Keys are copied.
    #[n(1)]
    Copying,
    /// Operations wait.
    #[n(2)]
    Frozen,
    /// The old provider holds.
    #[n(3)]
    Cancelled,
    /// The new provider holds.
    #[n(4)]
    Moved,
}

/// A node that takes part.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Member {
    /// The node.
    #[n(0)]
    pub node: NodeId,
    /// Drawn when it joined: another after a restart.
    #[n(1)]
    pub life: u64,
    /// Its name.
    #[n(2)]
    pub name: String,
    /// Its zone.
    #[n(3)]
    pub zone: String,
    /// Whether it has done its part of this phase.
    #[n(4)]
    pub is_ready: bool,
}

/// What the copier has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Progress {
    /// Keys of the old store that it copied.
    #[n(0)]
    pub keys: u64,
    /// Their values.
    #[n(1)]
    pub bytes: u64,
    /// Batches that it listed or deleted: the sign that it lives.
    #[n(2)]
    pub batches: u64,
}

/// What a node tells an operator of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    /// The migration; 0 if the node knows of none.
    #[n(0)]
    pub id: u64,
    /// Whether it has tried the providers, and can use them.
    #[n(1)]
    pub is_checked: bool,
    /// By the last ledger that it read.
    #[n(2)]
    pub phase: Option<Phase>,
    /// The same.
    #[n(3)]
    pub progress: Progress,
    /// Why the check failed, the ledger cannot be used, or the migration was cancelled.
    #[n(4)]
    pub why: Option<String>,
    /// The longest time for which it held operations back.
    #[n(5)]
    pub paused_ms: u64,
}

impl Phase {
    /// Whether the migration is over.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Moved | Self::Cancelled)
    }
}

impl Ledger {
    /// The key of a migration's ledger.
    pub fn key(migration: u64) -> String {
        format!("{LEDGER_PREFIX}{migration:016x}")
    }

    /// Its value.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Reads its value.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode_open("the ledger of a migration", bytes, BYTES_MAX)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.members.iter().all(|member| member.is_ready)
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.members.iter_mut().for_each(|member| member.is_ready = false);
    }

    /// The writers that have not joined, by name.
    pub(super) fn absent(&self, writers: &Writers) -> Vec<String> {
        let nodes =
            writers.nodes.iter().filter(|(node, _)| self.members.iter().all(|member| member.node != **node));
        let zones =
            writers.zones.iter().filter(|zone| self.members.iter().all(|member| member.zone != **zone));
        nodes.map(|(_, name)| name.clone()).chain(zones.map(|zone| format!("the zone {zone}"))).collect()
    }

    /// For whom the others wait, in words.
    pub(super) fn late(&self, mut absent: Vec<String>) -> String {
        if absent.is_empty() {
            absent.extend(
                self.members.iter().filter(|member| !member.is_ready).map(|member| member.name.clone()),
            );
        }
        absent.join(", ")
    }
}
