//! Stores that the replicas of a workload share. Each key is a register of its own: any node that runs the
//! workload reads and writes it through most of the workload's [voters](crate::replica), without a leader
//! (CASPaxos, Rystsov 2018). All operations on one key are linearizable.
//!
//! # Contract
//!
//! | input | gives |
//! |---|---|
//! | [`Input::Store`](crate::Input::Store) | [`StoreEvent::Completed`] within the time that it names |
//! | messages of other nodes, [`Registers::on_persisted`], the timer | letters, by [`Registers::poll_letter`] |
//!
//! An operation becomes [tasks](commands), one a key. The tasks that wait for one register are done together
//! in one [round](round). Rounds [begin together](batching) while others are under way, and writes of a busy store
//! [go through one voter](forwarding). Messages to one node go together in one letter.
//!
//! `voters` decides which nodes vote, and `leases` hands over from one set to the next. A new voter, or one
//! that lost its memory, [copies](copying) the data before it takes part.

mod batching;
mod cleaning;
mod commands;
mod copying;
mod draft;
mod forwarding;
mod listing;
mod proposals;
mod proposing;
mod round;
pub(crate) mod view;
mod voting;

pub use voting::STORE_ENTRIES;

use crate::context::Context;
use crate::durability::StoreEvent;
use crate::durability::extension::Extension;
use crate::durability::roster::Usage;
use crate::exclusive::Change;
use crate::io::{BatchId, CommandId};
use crate::register::{Place, RegisterBody, RegisterMessage, StoreOperation, StoreOutcome, StoreRequest};
use crate::replica::plan::Copied;
use crate::replica::post::Post;
use crate::replica::{self, Digest, Replica};
use batching::Batching;
use commands::Commands;
use copying::{Copying, Sessions};
use draft::{Act, Work};
use forwarding::Coordinators;
use listing::Listing;
use orbweave_model::{Mono, NodeId, UploadId, Wall, WorkloadName};
use proposals::Proposals;
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use view::{Since, View};

/// Voters that do not answer are asked again after this.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Where some voter does not hold a deletion, nothing is forgotten for so long.
const CLEAN_AGAIN: Duration = Duration::from_secs(60);

/// What the driver, or a simulator, shall do about shared stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreOutput {
    /// The answer to an operation.
    Answered {
        /// Which.
        id: CommandId,
        /// What came of it, or why not, in words.
        result: Result<StoreOutcome, String>,
    },
}

/// The shared stores, as this node uses and keeps them.
#[derive(Debug)]
pub(crate) struct Registers {
    /// The time when this life of the node began.
    started: Wall,
    /// What this life of the node calls itself where it writes, and how often it wrote: its marks.
    writer: u64,
    marks: u64,
    commands: Commands,
    batching: Batching,
    coordinators: Coordinators,
    proposals: Proposals,
    listings: BTreeMap<u64, Listing>,
    /// What this node keeps.
    replicas: BTreeMap<WorkloadName, Replica>,
    copies: BTreeMap<WorkloadName, Copying>,
    copied: Vec<(WorkloadName, Copied)>,
    sessions: Sessions,
    /// The objects that no voter had during the last copy.
    lost: BTreeMap<WorkloadName, Vec<(replica::Key, UploadId)>>,
    /// Nodes that addressed a previous voter set.
    outdated: BTreeSet<(NodeId, WorkloadName)>,
    next_cleaning: Mono,
    /// Where the next look at each workload's registers begins.
    cleaned: BTreeMap<WorkloadName, replica::Key>,
    /// Registers without a value stay until then.
    forget_after: Mono,
    post: Post,
    outputs: VecDeque<StoreEvent>,
}

impl Registers {
    /// Of a node that starts now.
    pub fn new(ctx: &mut Context) -> Self {
        Self {
            started: ctx.wall(),
            writer: ctx.rng.next_u64(),
            marks: 0,
            commands: Commands::default(),
            batching: Batching::default(),
            coordinators: Coordinators::default(),
            proposals: Proposals::default(),
            listings: BTreeMap::new(),
            replicas: BTreeMap::new(),
            copies: BTreeMap::new(),
            copied: Vec::new(),
            sessions: Sessions::default(),
            lost: BTreeMap::new(),
            outdated: BTreeSet::new(),
            next_cleaning: Mono(0),
            cleaned: BTreeMap::new(),
            forget_after: Mono(0),
            post: Post::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Starts an operation. The end of an upload comes with the nodes that have its bytes.
    pub fn operate(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        id: CommandId,
        (request, holders): (StoreRequest, Option<Vec<NodeId>>),
    ) {
        let StoreRequest { workload, store, operation, within } = request;
        let store = store_id(&store, view.others.since(&workload));
        let deadline = ctx.now.mono + within;
        if let StoreOperation::Keys(after) = operation {
            self.commands.begin_list(id, deadline);
            self.list(ctx, view, id, (workload, store, after.unwrap_or_default()));
        } else {
            for (key, task) in self.commands.begin(id, (operation, holders), deadline) {
                let register = (workload.clone(), (store.clone(), key));
                self.batching.add(ctx.now.mono, task.work == Work::Own(Act::Get), register.clone());
                self.proposals.add(register, task);
            }
        }
        self.settle(ctx, view);
    }

    /// A letter of another node.
    pub fn handle_messages(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        messages: Vec<RegisterMessage>,
    ) {
        for message in messages {
            self.handle_message(ctx, view, from, message);
        }
        self.settle(ctx, view);
    }

    fn handle_message(&mut self, ctx: &mut Context, view: &View<'_>, from: NodeId, message: RegisterMessage) {
        let RegisterMessage { round, body } = message;
        match body {
            RegisterBody::Read(_)
            | RegisterBody::Prepare(..)
            | RegisterBody::Accept(..)
            | RegisterBody::Forget(..)
            | RegisterBody::List(_)
            | RegisterBody::Copy(..) => self.on_request(ctx, view, from, round, body),
            RegisterBody::Held(..)
            | RegisterBody::Promised(..)
            | RegisterBody::Accepted
            | RegisterBody::Answered(_)
            | RegisterBody::Refused(_) => self.on_answer(ctx, view, from, round, body),
            RegisterBody::Forward(place, forwarded) => {
                self.on_forwarded(ctx, view, (from, round), (place, forwarded))
            }
            RegisterBody::Listed(keys, is_more) => self.on_listed(from, round, keys, is_more),
            RegisterBody::Copied(page, highest, is_more) => {
                self.on_copied(ctx, (from, round), (page, highest, is_more));
            }
        }
    }

    /// Begins what is ready, does what this node has to say to itself, and hands answers over.
    fn settle(&mut self, ctx: &mut Context, view: &View<'_>) {
        loop {
            if let Some(message) = self.post.next_own() {
                self.handle_message(ctx, view, ctx.me, message);
            } else if let Some((batch, registers)) = self.batching.take_ready(ctx.now.mono) {
                if !batch.0 {
                    self.coordinators.note_writes(ctx.now.mono, registers.iter());
                }
                registers.iter().for_each(|register| self.begin_round(ctx, view, register, Some(batch)));
            } else {
                break;
            }
        }
        for ((node, round), results) in self.commands.take_done() {
            let results = results.into_iter().map(|result| result.map_err(|error| error.to_string()));
            self.post.send(Some(node), round, RegisterBody::Answered(results.collect()));
        }
        let answers = self.commands.take_answers().into_iter();
        self.outputs.extend(answers.map(|(id, result)| StoreEvent::Completed { id, result }));
    }

    /// Asks again, gives up, and removes what is deleted, as far as that is due.
    pub fn advance(&mut self, ctx: &mut Context, view: &View<'_>) {
        self.commands.expire(ctx.now.mono);
        self.advance_rounds(ctx, view);
        self.advance_listings(ctx);
        self.advance_copies(ctx);
        self.clean(ctx, view);
        self.settle(ctx, view);
    }

    /// When something is due.
    pub fn due(&self) -> Option<Mono> {
        let listings = self.listings.values().map(Listing::due).min();
        let copies = self.copies.values().map(Copying::due).min();
        let cleaning = (!self.replicas.is_empty()).then_some(self.next_cleaning);
        let parts =
            [self.commands.due(), self.batching.due(), self.proposals.due(), listings, copies, cleaning];
        parts.into_iter().flatten().min()
    }

    /// A batch is durable, and so is what waited for it.
    pub fn on_persisted(&mut self, ctx: &mut Context, view: &View<'_>, batch: BatchId) {
        self.on_copies_persisted(ctx, batch);
        if self.post.on_persisted(batch) {
            self.settle(ctx, view);
        }
    }

    /// The next letter, with all that is to be told to one node.
    pub fn poll_letter(&mut self) -> Option<(NodeId, Vec<RegisterMessage>)> {
        self.post.poll_letter()
    }

    /// The next message about a copy.
    pub fn poll_copy(&mut self) -> Option<(NodeId, Extension)> {
        self.post.poll_copy()
    }

    /// The next thing for the driver to do.
    pub fn poll_event(&mut self) -> Option<StoreEvent> {
        self.outputs.pop_front()
    }

    /// The copies that have finished or caught up since the last call.
    pub fn take_copied(&mut self) -> Vec<(WorkloadName, Copied)> {
        std::mem::take(&mut self.copied)
    }

    /// The nodes that have addressed a previous voter set since the last call.
    pub fn take_outdated(&mut self) -> BTreeSet<(NodeId, WorkloadName)> {
        std::mem::take(&mut self.outdated)
    }

    /// The size of each of a workload's current stores here.
    pub fn usage(&self, workload: &WorkloadName, since: Wall) -> Vec<Usage> {
        let suffix = store_id("", Since::Time(since));
        let stores = self.replicas.get(workload).into_iter().flat_map(Replica::usage);
        let usage = |(store, keys, bytes): (&str, u64, u64)| {
            Some(Usage { store: store.strip_suffix(&suffix)?.to_owned(), keys, bytes })
        };
        stores.filter_map(usage).collect()
    }

    pub fn digest(&self, workload: &WorkloadName) -> Digest {
        self.replicas.get(workload).map(Replica::digest).unwrap_or_default()
    }

    /// The memory that all replicas take.
    pub fn memory(&self) -> u64 {
        self.replicas.values().map(Replica::memory).sum()
    }

    /// Whether this node has any data of a workload.
    pub fn has_data(&self, workload: &WorkloadName) -> bool {
        self.replicas.get(workload).is_some_and(|replica| replica.usage().next().is_some())
    }

    /// How many keys, and bytes, this node keeps for a workload.
    pub fn size(&self, workload: &WorkloadName) -> Option<(usize, u64)> {
        self.replicas.get(workload).map(Replica::size)
    }
}

/// A store as voters know it. One that was deleted for good, and made anew, is another one: a voter that was away
/// meanwhile may still hold the first.
fn store_id(store: &str, since: Since) -> String {
    if let Since::Time(since) = since { format!("{store}@{}", since.0) } else { store.to_owned() }
}

/// Whether a voter that knows this of a workload's stores has to do with one.
fn is_current(store: &str, since: Since) -> bool {
    match since {
        Since::Unknown => true,
        Since::Deleted => false,
        Since::Time(_) => store.ends_with(&store_id("", since)),
    }
}

/// A register: of whom, and which.
type Register = (WorkloadName, replica::Key);

fn place((workload, (store, key)): &Register, change: Change) -> Place {
    Place { workload: workload.clone(), change, store: store.clone(), key: key.clone() }
}

#[cfg(test)]
mod tests;
