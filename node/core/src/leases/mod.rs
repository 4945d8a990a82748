//! Exclusive work: each of its slots runs on one node at a time, by a [lease](holder) from most of its
//! [voters](voter). These may be [followed by others](succession).
//!
//! The way of a lease: the agent has a slot to run, the holder asks the voters, each writes its grant down,
//! and the [`Context`] sends it once it is durable. When most have granted, the agent starts the slot; it
//! stops it when the lease is over.
//!
//! Its data is in a replicated key-value store, one a slot, with a [replica](replica) on each voter.
//! The [holder](store) of the slot alone reads and writes it, under the ballot of its lease, and a write
//! is done when it is durable on most voters. A voter listens only to the node to which it granted the
//! slot last, and only under that ballot: a write of a holder that was frozen, and lost the slot
//! meanwhile, has no effect. A new holder first reads what most voters have and writes it back under its
//! own ballot. Writes go one after the other, each with all that was asked for meanwhile.

mod holder;
mod memory;
mod replica;
mod store;
mod stores;
mod succession;
pub(crate) mod view;
mod voter;

pub(crate) use holder::{NOT_LENT, OUT_OF_REACH};
pub(crate) use memory::Loss;
pub(crate) use stores::Tenure;
pub(crate) use succession::{VoterChangeError, sealed_for, succeeded};

use crate::context::Context;
use crate::exclusive::Exclusive;
use crate::vault::message::{VaultMessage, Words};
use memory::Memory;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use view::View;

type Slot = (WorkloadName, u32);
/// A holder's ballot, and which of its openings of a store.
type Opening = (u64, u64);
/// Of messages without one.
const NO_OPENING: Opening = (0, 0);

/// What the voters of a workload do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    /// They lend so many slots of exclusive work.
    Lend(u32),
    /// They keep the stores that its replicas share, since this time.
    Keep(Wall),
}

/// All that a node has to do with exclusive work, and with who votes on shared stores.
pub(crate) struct Leases {
    /// Workloads with voters: these, after all changes, and what they do.
    work: BTreeMap<WorkloadName, (Exclusive, Duty)>,
    /// Leases that this node has or seeks.
    held: BTreeMap<Slot, holder::Lease>,
    /// Requests for leases in this life.
    rounds: u64,
    /// Whether this life's generation is durable.
    is_born: bool,
    /// Workloads of which this node got a lease, until the node takes them.
    gained: BTreeSet<WorkloadName>,
    /// Leases that it granted as a voter.
    granted: BTreeMap<Slot, voter::Grant>,
    /// The set of voters with which it grants those of each workload.
    terms: BTreeMap<WorkloadName, succession::Term>,
    /// Workloads of which the voters are being changed, as far as that concerns this node.
    successions: BTreeMap<WorkloadName, succession::Succession>,
    memory: Memory,
    /// The data of slots that this node holds.
    stores: BTreeMap<Slot, store::Store>,
    /// How often this life of the node opened one.
    openings: u64,
    /// The data that it keeps as a voter.
    replicas: BTreeMap<Slot, replica::Replica>,
}

impl Leases {
    pub fn new(now: Mono, loss: Option<Loss>) -> Self {
        Self {
            work: BTreeMap::new(),
            held: BTreeMap::new(),
            rounds: 0,
            is_born: false,
            gained: BTreeSet::new(),
            granted: BTreeMap::new(),
            terms: BTreeMap::new(),
            successions: BTreeMap::new(),
            memory: Memory::new(now, loss),
            stores: BTreeMap::new(),
            openings: 0,
            replicas: BTreeMap::new(),
        }
    }

    /// Workloads of which a slot may run here from now on.
    pub fn take_gained(&mut self) -> BTreeSet<WorkloadName> {
        std::mem::take(&mut self.gained)
    }

    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        message: VaultMessage,
    ) {
        let VaultMessage { workload, slot, ballot, opening, words, change } = message;
        let (key, opening) = ((workload, slot), (ballot, opening));
        match words {
            Words::Open | Words::Replace(_) | Words::Change(..) => {
                self.on_holder_words(ctx, from, &key, opening, words);
            }
            Words::Opened(_) | Words::Durable(_) | Words::Behind | Words::Fenced => {
                self.on_replica_words(ctx, (change.unwrap_or_default(), from), &key, opening, words);
            }
            Words::Inherit => self.on_inherit(ctx, from, &key),
            Words::Inherited(copy) => self.on_inherited(ctx, view, from, &key, copy),
        }
    }
}

fn message(key: &Slot, opening: Opening, words: Words) -> VaultMessage {
    let ((workload, slot), (ballot, opening)) = (key.clone(), opening);
    VaultMessage { workload, slot, ballot, opening, words, change: None }
}

#[cfg(test)]
mod tests;
