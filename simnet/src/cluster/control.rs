//! Operations that tests perform on a cluster: start, kill, freeze, cut, heal and submit.

use super::event::HostEvent;
use super::observe::Observed;
use super::{Cluster, QueuedEvent, rng_stream};
use crate::host::Host;
use crate::link::Weather;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::job::source::Source;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::lineage::{ChangeIntent, with_lineage};
use orbweave_core::workload::WorkloadOptions;
use orbweave_core::{ExecutorEvent, Node, NodeConfig, WorkloadSpec};
use orbweave_model::{Wall, WorkloadName};
use orbweave_state::membership::Timing;
use orbweave_trust::Release;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Number of peers that a host discovers when it starts. A real join ticket lists about as many peers.
const DISCOVERED_PEER_COUNT: usize = 3;

impl Cluster {
    /// Starts a stopped host and gives it the address of the first host in its zone.
    pub fn join(&mut self, i: usize) {
        self.start(i);
        if self.hosts[i].is_scheduled() {
            // Ground stations dial a satellite.
            return;
        }
        let (island, zone) =
            (self.first_ground_host(self.island_by_host[i], None), self.first_host_in_zone_of(i));
        for first in zone.into_iter().chain(island.filter(|_| zone == Some(i))) {
            self.introduce(i, first);
        }
        self.introduce_seed_peers(i);
    }

    /// Starts a stopped host from the state on its disk.
    pub fn start(&mut self, i: usize) {
        if self.hosts[i].node.is_some() {
            return;
        }
        let address = self.host_address(i);
        let (time, gossip) = (self.time, self.faults.gossip.is_some());
        let first = self.has_admission_key(i);
        // Peers distinguish the streams of one node id by incarnation.
        let duplicate_incarnation = self
            .other_host_with_same_key(i)
            .map_or(0, |duplicate_incarnation| self.hosts[duplicate_incarnation].life);
        let host = &mut self.hosts[i];
        host.life = host.life.max(duplicate_incarnation) + 1;
        let incarnation = u64::from(host.life);
        // The monotonic clock counts from the start of the process.
        (host.booted_at, host.timer_deadline) = (time, None);
        let config = NodeConfig {
            key: host.key.clone(),
            genesis: self.world.genesis.clone(),
            certificate: host.certificate.clone(),
            admission: first.then(|| self.world.admission_key()),
            seed: self.rng.child(rng_stream::NODES_RNG_STREAM).child(i as u64).child(incarnation).seed(),
            zone: host.options.zone.clone(),
            labels: host.options.labels.clone(),
            capacity: host.options.capacity,
            addresses: vec![address],
            denies: Vec::new(),
            plan: host.options.plan.clone(),
            version: "0.0.0".into(),
            speaks: host.options.wire_version(),
            gossip,
            timing: Timing::default(),
            check: self.signature_cache.clone(),
        };
        // Each incarnation has one of these limits, so that values are read from the disk often, sometimes or never.
        let cache_bytes = [Some(0), Some(16 << 10), None][usize::from(config.seed[0]) % 3];
        let (restored, now) = (host.disk.restored(), host.now(time));
        let node = Node::with_persisted_entries(config, restored, &mut std::iter::empty(), cache_bytes, now);
        host.node = Some(node.expect("the host's genesis document and certificate are valid"));
        self.load_contacts_file(i);
        self.report_files(i, first);
        self.open_endpoint(i);
        self.start_storage_client(i);
        self.start_database_client(i);
        self.observe(i, &Observed::Started);
        self.drain_outputs(i);
    }

    /// Cuts a host's power without warning.
    pub fn kill(&mut self, i: usize) {
        self.lose_power(i);
    }

    /// Cuts a host's power, and returns whether any write that was not yet durable was lost.
    pub(crate) fn lose_power(&mut self, i: usize) -> bool {
        let host = &mut self.hosts[i];
        let survive = host.rng.below(host.disk.pending() as u64 + 1);
        let survive = if host.disk_full { 0 } else { survive };
        let loses = survive < host.disk.pending() as u64;
        for _ in 0..survive {
            // The write completed, but the node was not notified.
            self.sync_disk(i);
        }
        self.observe(i, &Observed::Killed);
        let host = &mut self.hosts[i];
        host.node = None;
        host.frozen = false;
        host.disk.simulate_power_loss();
        host.instances.clear();
        host.lots.clear();
        host.shared_job_blobs.clear();
        host.transferring_blobs.clear();
        host.queued_inputs.clear();
        self.abort_transfers(i);
        self.drop_all_links(i);
        loses
    }

    /// Starts a stopped host and gives it the addresses of some running hosts. This simulates discovery by
    /// join tickets and mDNS.
    pub fn boot(&mut self, i: usize) {
        self.start(i);
        self.discover(i);
        self.introduce_seed_peers(i);
    }

    /// Gives a host the addresses of a few running hosts.
    pub fn discover(&mut self, i: usize) {
        if self.hosts[i].is_scheduled() {
            return;
        }
        let others = self.on_land_in(self.island_by_host[i]).map(|(k, _)| k).filter(|k| *k != i);
        let mut others: Vec<usize> = others.collect();
        self.hosts[i].rng.shuffle(&mut others);
        let is_near = |other: &&usize| self.hosts[**other].options.zone == self.hosts[i].options.zone;
        let near: Vec<usize> = others.iter().filter(is_near).copied().take(DISCOVERED_PEER_COUNT).collect();
        let far = others.iter().find(|other| !is_near(other)).copied();
        for other in near.into_iter().chain(far) {
            self.introduce(i, other);
        }
    }

    /// Kills a host as [`Cluster::kill`] does, runs the cluster for `after`, and starts the host again.
    pub fn restart(&mut self, i: usize, after: Duration) {
        self.kill(i);
        self.run(after);
        self.start(i);
    }

    /// Suspends a host, like SIGSTOP. It loses no state and makes no progress.
    pub fn freeze(&mut self, i: usize) {
        self.hosts[i].frozen = true;
        self.observe(i, &Observed::Frozen);
    }

    /// Resumes a frozen host and delivers the inputs that arrived in the meantime.
    pub fn thaw(&mut self, i: usize) {
        self.hosts[i].frozen = false;
        self.observe(i, &Observed::Thawed);
        while let Some(input) = self.hosts[i].queued_inputs.pop_front() {
            self.send_input(i, input);
        }
        self.report_addresses_to_node(i);
        self.arm_endpoint_timer(i);
        self.arm_node_timer(i);
    }

    /// Blocks traffic from one host to another, in that direction only. Cuts are reference-counted: each call
    /// must be undone by its own call to [`Cluster::mend`].
    pub fn cut(&mut self, from: usize, to: usize) {
        let before = self.links.is_cut(from as u32, to as u32);
        self.links.cut(from as u32, to as u32);
        self.invalidate_link_graph();
        if before {
            return;
        }
        for (i, peer) in [(from, to as u32), (to, from as u32)] {
            if let Some(&incarnation) = self.hosts[i].links.get(&peer) {
                self.schedule_host_event(
                    i,
                    self.faults.notice_after,
                    HostEvent::LinkTimeout { peer_index: peer, peer_incarnation: incarnation },
                );
            }
        }
    }

    /// Undoes one call to [`Cluster::cut`] for this direction. Traffic resumes when the last cut is removed.
    pub fn mend(&mut self, from: usize, to: usize) {
        let queue = &mut self.event_queues[self.island_by_host[to]];
        let again = |at, parcel| queue.put(at, QueuedEvent::PacketArrival(parcel));
        self.links.mend(self.time, from as u32, to as u32, again);
    }

    /// Cuts every link between the hosts in `side` and all other hosts.
    pub fn partition(&mut self, side: &[usize]) {
        for a in 0..self.hosts.len() {
            for b in 0..self.hosts.len() {
                if side.contains(&a) != side.contains(&b) {
                    self.cut(a, b);
                }
            }
        }
    }

    /// Removes all link cuts and partitions, so that traffic flows between all hosts again.
    pub fn heal(&mut self) {
        let (queues, island_of) = (&mut self.event_queues, &self.island_by_host);
        self.links.mend_all(self.time, |at, parcel| {
            queues[island_of[parcel.to as usize]].put(at, QueuedEvent::PacketArrival(parcel));
        });
    }

    /// Sets the packet loss, duplication and reordering that apply to every link in addition to the link's
    /// own model.
    pub fn set_weather(&mut self, weather: Weather) {
        self.faults.weather = weather;
        self.links.weather = weather;
    }

    /// Makes a host's running instances of a workload fail, or those of all workloads if `workload` is
    /// `None`.
    pub fn fail_instances<'a>(&mut self, i: usize, workload: impl Into<Option<&'a str>>) {
        self.disturb();
        let workload = workload.into();
        let is_selected =
            |x: &crate::Instance| x.running && workload.is_none_or(|w| w == x.workload.as_str());
        let all = self.hosts[i].instances.iter();
        let mine: Vec<_> = all.filter(|(_, x)| is_selected(x)).map(|(id, _)| *id).collect();
        for instance in mine {
            self.hosts[i].instances.remove(&instance);
            let event = ExecutorEvent::Failed { reason: "the instance exited unexpectedly".into() };
            self.send_input(i, Input::Executor { instance, event });
        }
    }

    /// Gives host `i` the address of host `other`.
    pub fn introduce(&mut self, i: usize, other: usize) {
        if i != other {
            let (peer, address) = (self.hosts[other].id, self.host_address(other));
            self.learn_address(i, other, address);
            self.send_input(i, Input::Found { peer, addresses: vec![address] });
        }
    }

    /// Returns a workload specification that can run on any node.
    pub fn spec(&self, name: &str, replicas: u32) -> WorkloadSpec {
        self.world.spec(name, replicas)
    }

    /// Submits a workload to a host and stores its component there. Returns the command id under which the
    /// response appears in [`Host::replies`].
    pub fn submit(&mut self, i: usize, name: &str, spec: &WorkloadSpec) -> u64 {
        self.submit_with(i, name, spec, &WorkloadOptions::default())
    }

    /// Like [`Cluster::submit`], with additional workload options.
    pub fn submit_with(
        &mut self,
        i: usize,
        name: &str,
        spec: &WorkloadSpec,
        options: &WorkloadOptions,
    ) -> u64 {
        let spec = self.with_origin(i, name, spec);
        let record = self.world.record_with(name, &spec, options, self.wall());
        self.submit_record(i, record)
    }

    /// Like [`Cluster::submit_with`], but as the current CLI does: the version names those that host `i` has.
    #[doc(hidden)]
    pub fn submit_change(
        &mut self,
        i: usize,
        name: &WorkloadName,
        (spec, options): (&WorkloadSpec, &WorkloadOptions),
        intent: ChangeIntent,
    ) -> u64 {
        let node = self.hosts[i].node.as_ref();
        let others = node.and_then(|node| node.conflicts().remove(name)).unwrap_or_default();
        let generation =
            others.iter().fold(spec.generation, |next, other| next.max(other.spec.generation + 1));
        let lineage = node.and_then(|node| node.lineage_for(name, &spec.encode_with(options), intent).ok());
        let body = self
            .with_origin(i, name.as_str(), &WorkloadSpec { generation, ..spec.clone() })
            .encode_with(options);
        let body = lineage.and_then(|lineage| with_lineage(&body, &lineage)).unwrap_or(body);
        let record = self.world.sign_workload(name.as_str(), body, self.wall());
        self.submit_record(i, record)
    }

    /// Replaces a running host's database with the state in its memory, as after damage was found in it.
    pub(crate) fn rewrite_disk_from_memory(&mut self, i: usize) {
        if self.pass_input(i, Input::RewriteState) {
            self.drain_outputs(i);
        }
    }

    /// Stores a workload's component on host `i`, and returns the specification with that host as its origin.
    fn with_origin(&mut self, i: usize, name: &str, spec: &WorkloadSpec) -> WorkloadSpec {
        let mut spec = spec.clone();
        spec.origin = Some(self.hosts[i].id);
        if let Ok(release) = Release::read(&spec.release, &*self.signature_cache) {
            self.hosts[i].stored_blobs.insert(release.blake3);
        }
        self.replica_needs.insert((name.to_owned(), spec.generation), spec.need);
        spec
    }

    /// Returns a job specification with `tasks` tasks in batches of `batch_size`, and the given hosts as its
    /// coordinators.
    pub fn job(&self, tasks: u32, batch_size: u32, coordinators: &[usize]) -> JobSpec {
        self.world.job(tasks, batch_size, coordinators.iter().map(|&i| self.hosts[i].id).collect())
    }

    /// Returns a reference to the output of the job `name`, for use as the input of another job.
    pub fn source(&self, name: &str, spec: &JobSpec) -> Option<Source> {
        self.world.source(name, spec)
    }

    /// Submits a job to a host and stores its component there. Returns the command id.
    pub fn submit_job(&mut self, i: usize, name: &str, spec: &JobSpec) -> u64 {
        if let Ok(release) = Release::read(&spec.release, &*self.signature_cache) {
            self.hosts[i].stored_blobs.insert(release.blake3);
        }
        let ticket = self.world.job_ticket(name, spec, self.wall());
        self.submit_record(i, ticket)
    }

    /// Stores a blob on a host, as an upload does.
    #[doc(hidden)]
    pub fn store_blob(&mut self, i: usize, hash: orbweave_model::Hash) {
        self.hosts[i].stored_blobs.insert(hash);
    }

    /// Submits a signed record to a host. Returns the command id.
    pub fn submit_record(&mut self, i: usize, record: Vec<u8>) -> u64 {
        self.last_command_id += 1;
        self.observe(i, &Observed::Submitted { command: self.last_command_id, record: &record });
        self.hosts[i].submitted_records_by_command.insert(self.last_command_id, record.clone());
        self.send_input(i, Input::Submit { id: CommandId(self.last_command_id), bytes: record });
        self.last_command_id
    }

    /// Writes a record directly to a host's disk, as if a node of another version had stored it.
    pub fn plant(&mut self, i: usize, record: &[u8]) {
        if let Some(read) = self.read(record) {
            self.hosts[i].disk.insert_durable_record(orbweave_model::wire::encode(read.id()), record.into());
        }
    }

    /// Returns the true wall-clock time.
    pub fn wall(&self) -> Wall {
        crate::world::BEGIN + self.time()
    }

    /// Returns the hosts that are running and not frozen.
    pub fn up(&self) -> impl Iterator<Item = (usize, &Host)> {
        self.hosts.iter().enumerate().filter(|(_, host)| host.is_up())
    }

    /// Returns whether a host is on scheduled links.
    pub fn is_satellite(&self, i: usize) -> bool {
        self.hosts[i].is_scheduled()
    }

    /// Returns the number of islands. An island is an independent mesh with no connection to the others.
    pub fn islands(&self) -> usize {
        self.hosts_by_island.len()
    }

    /// Returns the hosts of an island (independent mesh) that are running and not frozen.
    pub fn up_in(&self, island: usize) -> impl Iterator<Item = (usize, &Host)> {
        let hosts = self.hosts_by_island[island].iter().map(|i| (*i, &self.hosts[*i]));
        hosts.filter(|(_, host)| host.is_up())
    }

    /// Returns the ground hosts (not satellites) of an island (independent mesh) that are running and not
    /// frozen.
    pub fn on_land_in(&self, island: usize) -> impl Iterator<Item = (usize, &Host)> {
        self.up_in(island).filter(|(_, host)| !host.is_scheduled())
    }

    /// Returns the names of the zones in an island (independent mesh).
    pub fn zones_in(&self, island: usize) -> BTreeSet<&str> {
        self.hosts_by_island[island].iter().map(|i| self.hosts[*i].options.zone.as_str()).collect()
    }

    /// Returns the ground hosts (not satellites) in one zone of an island that are running and not frozen.
    pub fn on_land_of<'a>(&'a self, island: usize, zone: &'a str) -> impl Iterator<Item = (usize, &'a Host)> {
        self.on_land_in(island).filter(move |(_, host)| host.options.zone == zone)
    }

    /// Returns the first ground host (not a satellite) of an island (independent mesh), or of `zone` within
    /// the island.
    fn first_ground_host(&self, island: usize, zone: Option<&str>) -> Option<usize> {
        let first = |i: &usize| {
            let host = &self.hosts[*i];
            !host.is_scheduled() && zone.is_none_or(|zone| host.options.zone == zone)
        };
        self.hosts_by_island[island].iter().copied().find(first)
    }

    /// Returns the first ground host in the zone of host `i`.
    pub(crate) fn first_host_in_zone_of(&self, i: usize) -> Option<usize> {
        self.first_ground_host(self.island_by_host[i], Some(&self.hosts[i].options.zone))
    }

    pub(crate) fn host_address(&self, i: usize) -> SocketAddr {
        let [high, low] = u16::try_from(i).unwrap_or_default().to_be_bytes();
        self.local_address(i).unwrap_or(SocketAddr::from(([10, 0, high, low], 8081)))
    }
}
