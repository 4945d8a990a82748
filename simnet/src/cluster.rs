//! The simulated cluster: hosts, links and event queues, in virtual time.

mod admission;
pub(crate) mod adversary;
mod clones;
pub(crate) mod contact_setup;
mod contact_transfers;
mod control;
pub(crate) mod data;
mod database;
mod event;
mod exclusive_counters;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod observe;
pub(crate) mod outputs;
pub(crate) mod record_reader;
mod spares;
pub(crate) mod stability;
mod step;
mod stores;

use crate::Queue;
use crate::decision_timer::ProcessingTimer;
use crate::dice::Dice;
use crate::fault::Faults;
use crate::gossip::Gossip;
use crate::host::{Host, HostOptions};
use crate::interner::BytesInterner;
use crate::link::{Links, Meter, Parcel, Topology};
use crate::lookup::Lookup;
use crate::memo::Memo;
use crate::trace::OutputHasher;
use crate::transfer::{TransferCompletionTimer, Transfers};
use crate::world::World;
use adversary::Adversary;
use contact_setup::JobShape;
use contact_transfers::ContactTransfers;
use data::StorageClients;
use database::DatabaseClients;
use event::HostEvent;
use exclusive_counters::ExclusiveWorkCounters;
use messages::MessageLog;
use network::paths::PathNetwork;
use network::{Packet, StreamId, SyncStream};
use observe::{Checker, Violation};
use orbweave_core::durability::StoreError;
use orbweave_core::register::StoreOutcome;
use orbweave_model::{Hash, Mono, NodeId, Resources};
use record_reader::RecordCache;
use stability::Calm;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stores::SharedStoreHistory;

/// Groups hosts by island (independent mesh). Returns two lists: the host indices of each island, and the
/// island index of each host. Islands are ordered by their first host.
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

/// Span of virtual time for which one island (independent mesh) is simulated before the next, in runs with
/// several islands.
const ISLAND_TIME_SLICE: Duration = Duration::from_secs(5);
/// Interval at which [`Cluster::until`] evaluates its condition.
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Ids of independent random number streams, so that one use of randomness does not affect another.
pub(crate) mod rng_stream {
    pub const LINKS_RNG_STREAM: u64 = 1;
    pub const HOSTS: u64 = 2;
    pub const NODES_RNG_STREAM: u64 = 3;
    pub const GOSSIP_RNG_STREAM: u64 = 4;
    pub const PATHS_RNG_STREAM: u64 = 5;
}

/// An event in the simulator's queue.
#[derive(Debug)]
pub(crate) enum QueuedEvent {
    /// The expiry of a node's timer, with the host index. The event is ignored unless the host's timer is
    /// still armed for exactly this time.
    NodeTimer(u32),
    PacketArrival(Parcel<Packet>),
    /// A delayed event for one incarnation of a host.
    Host {
        host_index: u32,
        incarnation: u32,
        event: HostEvent,
    },
    AdversaryActionDue(usize),
    TransferCompletion(TransferCompletionTimer),
}

/// A set of simulated nodes and their environment.
pub struct Cluster {
    /// The mesh's keys and trust documents.
    pub world: World,
    /// The fault settings. All but the link model may be changed between calls to [`Cluster::run`].
    pub faults: Faults,
    /// The simulated machines, by host index.
    pub hosts: Vec<Host>,
    pub(crate) time: Mono,
    pub(crate) rng: Dice,
    pub(crate) gossip_rng: Dice,
    pub(crate) signature_cache: Arc<Memo>,
    pub(crate) host_index_by_id: Lookup<NodeId, u32>,
    /// The index of the latest clone of each cloned host, by the index of the original.
    pub(crate) clone_by_original: BTreeMap<usize, usize>,
    /// The host indices of each island (independent mesh). `island_by_host` is the inverse mapping.
    pub(crate) hosts_by_island: Vec<Vec<usize>>,
    pub(crate) island_by_host: Vec<usize>,
    pub(crate) links: Links<Packet>,
    /// The model of NAT, relays and path selection, in runs with a `[paths]` table.
    pub(crate) path_network: Option<Box<PathNetwork>>,
    pub(crate) reconciliation_streams: BTreeMap<StreamId, SyncStream>,
    pub(crate) gossip: Gossip,
    pub(crate) bytes_interner: BytesInterner,
    pub(crate) blob_transfers: Transfers,
    pub(crate) contact_transfers: ContactTransfers,
    /// The running time and output size of jobs, by name, where they differ from the default.
    pub(crate) job_shapes: BTreeMap<String, JobShape>,
    /// Blobs that belong to jobs.
    pub(crate) job_blobs: BTreeSet<Hash>,
    /// The resources of one replica of each submitted workload generation.
    pub(crate) replica_needs: BTreeMap<(String, u64), Resources>,
    pub(crate) exclusive_work_counters: ExclusiveWorkCounters,
    pub(crate) message_log: MessageLog,
    pub(crate) store_history: SharedStoreHistory,
    /// The storage clients, in runs with a `[data]` table.
    pub(crate) storage_clients: Option<Box<StorageClients>>,
    /// The clients of the database, in runs that have deployed one.
    pub(crate) database_clients: Option<Box<DatabaseClients>>,
    /// The responses of stores, by command, in runs whose clients are outside the cluster.
    pub(crate) store_responses: Option<BTreeMap<u64, Result<StoreOutcome, StoreError>>>,
    /// If set, no other zone has an admission key.
    pub(crate) admitting_zone: Option<String>,
    /// The queue of future events of each island.
    pub(crate) event_queues: Vec<Queue<QueuedEvent>>,
    pub(crate) event_count: u64,
    pub(crate) processing_timer: ProcessingTimer,
    pub(crate) last_command_id: u64,
    pub(crate) output_trace: OutputHasher,
    /// How often each kind of input was passed to a node.
    pub(crate) input_counts: Vec<(&'static str, u64)>,
    pub(crate) checkers: Vec<Box<dyn Checker>>,
    pub(crate) violations: Vec<Violation>,
    /// Whether the simulation stops at the first violation.
    pub(crate) stop_on_violation: bool,
    pub(crate) record_cache: RecordCache,
    pub(crate) last_fault_times: Calm,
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
        let mut links = Links::new(dice.child(rng_stream::LINKS_RNG_STREAM).roll(), topology);
        links.weather = faults.weather;
        let make = |(i, options): (usize, HostOptions)| {
            let name = options.name.clone().unwrap_or_else(|| format!("node-{i}"));
            let (key, certificate) = (world.node_key(&name), world.certificate(&name, options.certified_ago));
            Host::new(name, key, certificate, dice.child(rng_stream::HOSTS).child(i as u64), options)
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
            rng: dice,
            gossip_rng: dice.child(rng_stream::GOSSIP_RNG_STREAM),
            signature_cache: Arc::default(),
            host_index_by_id: index,
            clone_by_original: BTreeMap::new(),
            hosts_by_island: islands,
            island_by_host: island_of,
            links,
            path_network: None,
            reconciliation_streams: BTreeMap::new(),
            bytes_interner: BytesInterner::default(),
            blob_transfers: Transfers::default(),
            contact_transfers: ContactTransfers::default(),
            job_shapes: BTreeMap::new(),
            job_blobs: BTreeSet::new(),
            replica_needs: BTreeMap::new(),
            exclusive_work_counters: ExclusiveWorkCounters::default(),
            message_log: MessageLog::default(),
            store_history: SharedStoreHistory::default(),
            storage_clients: None,
            database_clients: None,
            store_responses: None,
            admitting_zone: None,
            event_queues: queues,
            event_count: 0,
            processing_timer: ProcessingTimer::default(),
            last_command_id: 0,
            output_trace: OutputHasher::default(),
            input_counts: Vec::new(),
            checkers: Vec::new(),
            violations: Vec::new(),
            stop_on_violation: false,
            record_cache: RecordCache::default(),
            last_fault_times: Calm::default(),
            adversaries: Vec::new(),
            malicious_hosts: BTreeSet::new(),
            adversary_action_count: 0,
        }
    }

    /// Replaces the default checkers with `checkers`.
    pub fn with_checkers(mut self, checkers: Vec<Box<dyn Checker>>) -> Self {
        self.checkers = checkers;
        self
    }

    /// Adds a checker.
    pub fn add_checker(&mut self, checker: Box<dyn Checker>) {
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
        self.output_trace.hash()
    }

    /// Returns the number of events processed so far, such as message arrivals, timers and completed writes.
    pub fn events(&self) -> u64 {
        self.event_count
    }

    /// Returns the number of outputs that nodes have emitted so far.
    pub fn outputs(&self) -> u64 {
        self.output_trace.output_count()
    }

    /// Returns the peak number of queued events.
    pub fn queued_max(&self) -> usize {
        self.event_queues.iter().map(Queue::capacity).sum()
    }

    /// Returns the traffic meter, which counts the bytes that each host has sent.
    pub fn meter(&self) -> &Meter {
        &self.links.meter
    }

    /// Returns the index of the host with this id. If the host has been cloned, returns the original.
    pub fn host_of(&self, id: &NodeId) -> Option<usize> {
        self.host_index_by_id.get(id).map(|i| *i as usize)
    }

    /// Advances virtual time by `duration`.
    pub fn run(&mut self, duration: Duration) {
        self.run_until(self.time + duration);
    }

    /// Advances virtual time to `end`. Islands (separate meshes) are independent, so they are simulated one
    /// after another in slices of virtual time. This keeps each island's state in the CPU cache.
    pub fn run_until(&mut self, end: Mono) {
        loop {
            let start = self.time;
            let until = if self.islands() == 1 { end } else { end.min(start + ISLAND_TIME_SLICE) };
            for island in 0..self.islands() {
                self.time = start;
                while !self.should_stop() && self.process_next_event(island, until) {}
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
            self.run(CONDITION_POLL_INTERVAL);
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
        let all = self
            .hosts
            .iter()
            .flat_map(|h| h.recent_events.iter().map(move |(at, event)| (*at, &h.name, event)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(at, ..)| *at);
        let tail = all.iter().skip(all.len().saturating_sub(lines));
        let line = |(at, name, e): &(Mono, &String, &orbweave_core::interface::Event)| {
            let cause = e.cause.as_deref().unwrap_or_default();
            let ms = at.0 / 1_000_000;
            format!("{:5}.{:03} {name} {:?}: {} {cause}\n", ms / 1_000, ms % 1_000, e.kind, e.text)
        };
        tail.map(line).collect()
    }
}
