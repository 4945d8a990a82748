//! The cluster: hosts, links, and queues of what happens next, in virtual time.

mod admission;
pub(crate) mod adversary;
pub(crate) mod calm;
mod clones;
mod control;
pub(crate) mod data;
mod effects;
mod event;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod observe;
pub(crate) mod outputs;
pub(crate) mod reader;
mod step;
mod stores;

use crate::Queue;
use crate::deciding::Deciding;
use crate::dice::Dice;
use crate::fault::Faults;
use crate::gossip::Gossip;
use crate::host::{Host, HostOptions};
use crate::link::{Links, Meter, Parcel, Topology};
use crate::lookup::Lookup;
use crate::memo::Memo;
use crate::shelf::Shelf;
use crate::trace::Trace;
use crate::transfer::{Ticket, Transfers};
use crate::world::World;
use adversary::Adversary;
use calm::Calm;
use data::Data;
use effects::Effects;
use event::Job;
use messages::Mail;
use network::paths::PathNetwork;
use network::{Packet, Stream, StreamId};
use observe::{Checker, Violation};
use orbweave_model::{Hash, Mono, NodeId};
use reader::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stores::SharedStores;

/// Hosts by island, in order of their first, and the island of each.
fn islands(hosts: &[Host]) -> (Vec<Vec<usize>>, Vec<usize>) {
    let mut known = BTreeMap::new();
    let mut islands: Vec<Vec<usize>> = Vec::new();
    let place = |(i, host): (usize, &Host)| {
        let next = islands.len();
        let island = *known.entry(host.options.island).or_insert(next);
        if island == next {
            islands.push(Vec::new());
        }
        islands[island].push(i);
        island
    };
    let island_of = hosts.iter().enumerate().map(place).collect();
    (islands, island_of)
}

/// An island's turn, while there are several.
const TURN: Duration = Duration::from_secs(5);
/// How often [`Cluster::until`] looks.
const LOOK: Duration = Duration::from_millis(50);

/// What dice are for: each use has its own, so that one does not change another.
pub(crate) mod luck {
    pub const LINKS: u64 = 1;
    pub const HOSTS: u64 = 2;
    pub const NODES: u64 = 3;
    pub const GOSSIP: u64 = 4;
    pub const PATHS: u64 = 5;
}

/// What the queue holds.
#[derive(Debug)]
pub(crate) enum Due {
    /// A node wants to be woken; stale unless its host is armed for this very time.
    Wake(u32),
    Arrival(Parcel<Packet>),
    /// Something of one life of a host.
    Job {
        host: u32,
        life: u32,
        job: Job,
    },
    Adversary(usize),
    Transfer(Ticket),
}

/// Many nodes, and everything around them.
pub struct Cluster {
    /// The mesh's papers.
    pub world: World,
    /// What goes wrong; may be changed between two runs, but for its link model.
    pub faults: Faults,
    /// The machines.
    pub hosts: Vec<Host>,
    pub(crate) time: Mono,
    pub(crate) dice: Dice,
    pub(crate) gossip_dice: Dice,
    pub(crate) check: Arc<Memo>,
    pub(crate) index: Lookup<NodeId, u32>,
    /// The last clone of each host that has any.
    pub(crate) clones: BTreeMap<usize, usize>,
    /// Hosts by island, and the island of each.
    pub(crate) islands: Vec<Vec<usize>>,
    pub(crate) island_of: Vec<usize>,
    pub(crate) links: Links<Packet>,
    /// Only in runs with paths.
    pub(crate) paths: Option<Box<PathNetwork>>,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    pub(crate) gossip: Gossip,
    pub(crate) shelf: Shelf,
    pub(crate) transfers: Transfers,
    /// Blobs that belong to jobs.
    pub(crate) of_jobs: BTreeSet<Hash>,
    pub(crate) effects: Effects,
    pub(crate) mail: Mail,
    pub(crate) stores: SharedStores,
    /// Only in runs with a `[data]` table.
    pub(crate) data: Option<Box<Data>>,
    /// What happens next, by island.
    pub(crate) queues: Vec<Queue<Due>>,
    pub(crate) events: u64,
    pub(crate) deciding: Deciding,
    pub(crate) commands: u64,
    pub(crate) trace: Trace,
    pub(crate) checkers: Vec<Box<dyn Checker>>,
    pub(crate) violations: Vec<Violation>,
    /// Whether nothing goes on after the first violation.
    pub(crate) until_broken: bool,
    pub(crate) reader: Reader,
    pub(crate) calm: Calm,
    pub(crate) adversaries: Vec<Option<Box<dyn Adversary>>>,
    /// Hosts that somebody hostile controls, or did.
    pub(crate) liars: BTreeSet<usize>,
    pub(crate) misdeeds: u64,
}

impl Cluster {
    /// Creates a cluster that has no checkers and whose hosts are all stopped.
    pub(crate) fn without_checkers(
        topology: impl Topology + 'static,
        hosts: Vec<HostOptions>,
        seed: u64,
        faults: Faults,
    ) -> Self {
        let world = World::new(seed);
        let dice = Dice::new(seed);
        let mut links = Links::new(dice.child(luck::LINKS).roll(), topology);
        links.weather = faults.weather;
        let make = |(i, options): (usize, HostOptions)| {
            let name = options.name.clone().unwrap_or_else(|| format!("node-{i}"));
            let (key, certificate) = (world.node_key(&name), world.certificate(&name, options.certified_ago));
            Host::new(name, key, certificate, dice.child(luck::HOSTS).child(i as u64), options)
        };
        let hosts: Vec<Host> = hosts.into_iter().enumerate().map(make).collect();
        let mut index = Lookup::default();
        for (i, host) in (0..).zip(&hosts) {
            index.get_or_insert_with(host.id, || i);
        }
        let (islands, island_of) = islands(&hosts);
        let queues = islands.iter().map(|_| Queue::default()).collect();
        Self {
            world,
            faults,
            gossip: Gossip::new(hosts.len()),
            hosts,
            time: Mono(0),
            dice,
            gossip_dice: dice.child(luck::GOSSIP),
            check: Arc::default(),
            index,
            clones: BTreeMap::new(),
            islands,
            island_of,
            links,
            paths: None,
            streams: BTreeMap::new(),
            shelf: Shelf::default(),
            transfers: Transfers::default(),
            of_jobs: BTreeSet::new(),
            effects: Effects::default(),
            mail: Mail::default(),
            stores: SharedStores::default(),
            data: None,
            queues,
            events: 0,
            deciding: Deciding::default(),
            commands: 0,
            trace: Trace::default(),
            checkers: Vec::new(),
            violations: Vec::new(),
            until_broken: false,
            reader: Reader::default(),
            calm: Calm::default(),
            adversaries: Vec::new(),
            liars: BTreeSet::new(),
            misdeeds: 0,
        }
    }

    /// Watches with these checkers from now on, in the place of those that always watch.
    pub fn watched_by(mut self, checkers: Vec<Box<dyn Checker>>) -> Self {
        self.checkers = checkers;
        self
    }

    /// Watches with this checker too from now on.
    pub fn watched_also_by(&mut self, checker: Box<dyn Checker>) {
        self.checkers.push(checker);
    }

    /// Virtual time since the beginning.
    pub fn time(&self) -> Duration {
        self.time.since(Mono(0))
    }

    /// What was broken that must hold at every moment.
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// A hash of every output so far, with its time and node.
    pub fn trace(&self) -> Hash {
        self.trace.hash()
    }

    /// What happened so far: messages that arrived, timers, ends of writes and the like.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// What nodes put out so far.
    pub fn outputs(&self) -> u64 {
        self.trace.outputs()
    }

    /// The most events that ever waited at once.
    pub fn queued_max(&self) -> usize {
        self.queues.iter().map(Queue::capacity).sum()
    }

    /// Bytes that hosts sent, by their number.
    pub fn meter(&self) -> &Meter {
        &self.links.meter
    }

    /// The number of the host with this id; of several the original.
    pub fn host_of(&self, id: &NodeId) -> Option<usize> {
        self.index.get(id).map(|i| *i as usize)
    }

    /// Lets this much time pass.
    pub fn run(&mut self, duration: Duration) {
        self.run_until(self.time + duration);
    }

    /// Lets time pass until then. Islands have nothing to do with one another: each has its
    /// turn for a while of virtual time, so that what it works on stays in the processor's
    /// cache.
    pub fn run_until(&mut self, end: Mono) {
        loop {
            let begin = self.time;
            let until = if self.islands() == 1 { end } else { end.min(begin + TURN) };
            for island in 0..self.islands() {
                self.time = begin;
                while !self.is_over() && self.step(island, until) {}
            }
            self.time = begin.max(until);
            if self.time >= end {
                return;
            }
        }
    }

    fn is_over(&self) -> bool {
        self.until_broken && !self.violations.is_empty()
    }

    /// The number of the host with this name.
    pub fn host_named(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    /// Runs until this holds, at most for `limit`; says how long it took.
    pub fn until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> Option<Duration> {
        let begin = self.time;
        loop {
            if holds(self) {
                return Some(self.time.since(begin));
            }
            if self.time.since(begin) >= limit {
                return None;
            }
            self.run(LOOK);
        }
    }

    /// As [`Cluster::until`]; panics with what is wrong and what the nodes said last.
    pub fn expect(&mut self, limit: Duration, check: impl Fn(&Self) -> Result<(), String>) -> Duration {
        match self.until(limit, |cluster| check(cluster).is_ok()) {
            Some(took) => took,
            None => {
                let why = check(self).err().unwrap_or_default();
                panic!("not within {limit:?}: {why}\n{}", self.story(60))
            }
        }
    }

    /// The last events of all nodes, in order of time.
    pub fn story(&self, lines: usize) -> String {
        let all =
            self.hosts.iter().flat_map(|h| h.events.iter().map(move |(at, event)| (*at, &h.name, event)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(at, ..)| *at);
        let tail = all.iter().skip(all.len().saturating_sub(lines));
        let line = |(at, name, e): &(Mono, &String, &orbweave_core::Event)| {
            let cause = e.cause.as_deref().unwrap_or_default();
            let ms = at.0 / 1_000_000;
            format!("{:5}.{:03} {name} {:?}: {} {cause}\n", ms / 1_000, ms % 1_000, e.kind, e.text)
        };
        tail.map(line).collect()
    }
}
