//! The simulated cluster: hosts, links and event queues, in virtual time.

mod admission;
pub(crate) mod adversary;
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
pub(crate) mod stability;
mod step;
mod stores;

use crate::Queue;
use crate::decision_timer::DecisionTimer;
use crate::dice::Dice;
use crate::fault::Faults;
use crate::gossip::Gossip;
use crate::host::{Host, HostOptions};
use crate::interner::BytesInterner;
use crate::link::{Links, Meter, Parcel, Topology};
use crate::lookup::Lookup;
use crate::memo::Memo;
use crate::trace::Trace;
use crate::transfer::{CompletionTimer, Transfers};
use crate::world::World;
use adversary::Adversary;
use data::DataClients;
use effects::Effects;
use event::HostEvent;
use messages::MessageLog;
use network::paths::PathNetwork;
use network::{Packet, Stream, StreamId};
use observe::{Checker, Violation};
use orbweave_model::{Hash, Mono, NodeId};
use reader::RecordCache;
use stability::Calm;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stores::SharedStores;

/// Returns the hosts of each island, with islands in order of their first host, and the island of each host.
fn group_by_island(hosts: &[Host]) -> (Vec<Vec<usize>>, Vec<usize>) {
    let mut known = BTreeMap::new();
    let mut islands: Vec<Vec<usize>> = Vec::new();
    let assign_island = |(i, host): (usize, &Host)| {
        let next = islands.len();
        let island = *known.entry(host.options.island).or_insert(next);
        if island == next {
            islands.push(Vec::new());
        }
        islands[island].push(i);
        island
    };
    let island_of = hosts.iter().enumerate().map(assign_island).collect();
    (islands, island_of)
}

/// Virtual time for which one island runs before the next, if there are several.
const ISLAND_TIME_SLICE: Duration = Duration::from_secs(5);
/// Interval at which [`Cluster::until`] evaluates its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Ids of independent random number streams, so that one use of randomness does not affect another.
pub(crate) mod luck {
    pub const LINKS: u64 = 1;
    pub const HOSTS: u64 = 2;
    pub const NODES: u64 = 3;
    pub const GOSSIP: u64 = 4;
    pub const PATHS: u64 = 5;
}

/// An event in the simulator's queue.
#[derive(Debug)]
pub(crate) enum QueuedEvent {
    /// A node's timer. It is stale unless the host's timer is armed for exactly this time.
    Wake(u32),
    Arrival(Parcel<Packet>),
    /// A delayed event for one incarnation of a host.
    Host {
        host: u32,
        incarnation: u32,
        event: HostEvent,
    },
    Adversary(usize),
    Transfer(CompletionTimer),
}

/// A set of simulated nodes and their environment.
pub struct Cluster {
    /// The mesh's keys and trust documents.
    pub world: World,
    /// The fault settings. All but the link model may be changed between calls to [`Cluster::run`].
    pub faults: Faults,
    /// The machines.
    pub hosts: Vec<Host>,
    pub(crate) time: Mono,
    pub(crate) dice: Dice,
    pub(crate) gossip_dice: Dice,
    pub(crate) signature_cache: Arc<Memo>,
    pub(crate) host_index: Lookup<NodeId, u32>,
    /// The latest clone of each host that has been cloned.
    pub(crate) clones: BTreeMap<usize, usize>,
    /// The hosts of each island. `island_of` is the inverse mapping.
    pub(crate) islands: Vec<Vec<usize>>,
    pub(crate) island_of: Vec<usize>,
    pub(crate) links: Links<Packet>,
    /// The path selection model, in runs with a `[paths]` table.
    pub(crate) paths: Option<Box<PathNetwork>>,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    pub(crate) gossip: Gossip,
    pub(crate) shelf: BytesInterner,
    pub(crate) transfers: Transfers,
    /// Blobs that belong to jobs.
    pub(crate) job_blobs: BTreeSet<Hash>,
    pub(crate) effects: Effects,
    pub(crate) message_log: MessageLog,
    pub(crate) stores: SharedStores,
    /// The storage clients, in runs with a `[data]` table.
    pub(crate) data: Option<Box<DataClients>>,
    /// The queue of future events of each island.
    pub(crate) queues: Vec<Queue<QueuedEvent>>,
    pub(crate) events: u64,
    pub(crate) decision_timer: DecisionTimer,
    pub(crate) last_command_id: u64,
    pub(crate) trace: Trace,
    pub(crate) checkers: Vec<Box<dyn Checker>>,
    pub(crate) violations: Vec<Violation>,
    /// Whether the simulation stops at the first violation.
    pub(crate) stop_on_violation: bool,
    pub(crate) record_cache: RecordCache,
    pub(crate) stability: Calm,
    pub(crate) adversaries: Vec<Option<Box<dyn Adversary>>>,
    /// Hosts that an adversary controls or has controlled.
    pub(crate) malicious_hosts: BTreeSet<usize>,
    pub(crate) adversary_action_count: u64,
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
        let (islands, island_of) = group_by_island(&hosts);
        let queues = islands.iter().map(|_| Queue::default()).collect();
        Self {
            world,
            faults,
            gossip: Gossip::new(hosts.len()),
            hosts,
            time: Mono(0),
            dice,
            gossip_dice: dice.child(luck::GOSSIP),
            signature_cache: Arc::default(),
            host_index: index,
            clones: BTreeMap::new(),
            islands,
            island_of,
            links,
            paths: None,
            streams: BTreeMap::new(),
            shelf: BytesInterner::default(),
            transfers: Transfers::default(),
            job_blobs: BTreeSet::new(),
            effects: Effects::default(),
            message_log: MessageLog::default(),
            stores: SharedStores::default(),
            data: None,
            queues,
            events: 0,
            decision_timer: DecisionTimer::default(),
            last_command_id: 0,
            trace: Trace::default(),
            checkers: Vec::new(),
            violations: Vec::new(),
            stop_on_violation: false,
            record_cache: RecordCache::default(),
            stability: Calm::default(),
            adversaries: Vec::new(),
            malicious_hosts: BTreeSet::new(),
            adversary_action_count: 0,
        }
    }

    /// Replaces the default checkers with `checkers`.
    pub fn watched_by(mut self, checkers: Vec<Box<dyn Checker>>) -> Self {
        self.checkers = checkers;
        self
    }

    /// Adds a checker.
    pub fn watched_also_by(&mut self, checker: Box<dyn Checker>) {
        self.checkers.push(checker);
    }

    /// Returns the virtual time since the start of the run.
    pub fn time(&self) -> Duration {
        self.time.since(Mono(0))
    }

    /// Returns the invariant violations found so far.
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns a hash of all outputs so far, including their times and nodes.
    pub fn trace(&self) -> Hash {
        self.trace.hash()
    }

    /// Returns the number of events processed so far, such as message arrivals, timers and completed writes.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the number of outputs that nodes have emitted so far.
    pub fn outputs(&self) -> u64 {
        self.trace.outputs()
    }

    /// Returns the peak number of queued events.
    pub fn queued_max(&self) -> usize {
        self.queues.iter().map(Queue::capacity).sum()
    }

    /// Returns the counters of bytes sent, by host index.
    pub fn meter(&self) -> &Meter {
        &self.links.meter
    }

    /// Returns the index of the host with this id. If the host has been cloned, returns the original.
    pub fn host_of(&self, id: &NodeId) -> Option<usize> {
        self.host_index.get(id).map(|i| *i as usize)
    }

    /// Advances virtual time by `duration`.
    pub fn run(&mut self, duration: Duration) {
        self.run_until(self.time + duration);
    }

    /// Advances virtual time to `end`. Islands are independent, so each runs for a slice of virtual time in
    /// turn, which keeps its working set in the CPU cache.
    pub fn run_until(&mut self, end: Mono) {
        loop {
            let start = self.time;
            let until = if self.islands() == 1 { end } else { end.min(start + ISLAND_TIME_SLICE) };
            for island in 0..self.islands() {
                self.time = start;
                while !self.should_stop() && self.step(island, until) {}
            }
            self.time = start.max(until);
            if self.time >= end {
                return;
            }
        }
    }

    fn should_stop(&self) -> bool {
        self.stop_on_violation && !self.violations.is_empty()
    }

    /// Returns the index of the host with this name.
    pub fn host_named(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    /// Runs until `condition` is true and returns the elapsed virtual time, or `None` after `limit`.
    pub fn until(&mut self, limit: Duration, mut condition: impl FnMut(&Self) -> bool) -> Option<Duration> {
        let start = self.time;
        loop {
            if condition(self) {
                return Some(self.time.since(start));
            }
            if self.time.since(start) >= limit {
                return None;
            }
            self.run(POLL_INTERVAL);
        }
    }

    /// Like [`Cluster::until`], but panics on timeout with the check's error and the nodes' latest events.
    pub fn expect(&mut self, limit: Duration, check: impl Fn(&Self) -> Result<(), String>) -> Duration {
        match self.until(limit, |cluster| check(cluster).is_ok()) {
            Some(took) => took,
            None => {
                let why = check(self).err().unwrap_or_default();
                panic!("timed out after {limit:?}: {why}\n{}", self.story(60))
            }
        }
    }

    /// Formats the last `lines` events of all nodes in chronological order.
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
