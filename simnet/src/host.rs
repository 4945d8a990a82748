//! A simulated host: a machine with clocks, a disk and an executor, and the node that runs on it.

use crate::clock::ClockModel;
use crate::dice::Dice;
use crate::disk::Disk;
use crate::peer_links::PeerLinks;
use orbweave_core::Node;
use orbweave_core::contacts::LinkCapacity;
use orbweave_core::interface::{Event, Input};
use orbweave_core::link_plan::LinkPlan;
use orbweave_model::{Hash, InstanceId, Labels, Mono, NodeId, Now, Resources, WorkloadName};
use orbweave_trust::SecretKey;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Minimum and maximum number of node events that each host keeps for diagnosing a failure. The actual number
/// is `EVENTS_KEPT_TOTAL` divided by the number of hosts, clamped to this range.
const EVENTS_KEPT_PER_HOST_RANGE: (usize, usize) = (16, 400);
const EVENTS_KEPT_TOTAL: usize = 40_000;

/// The configuration of a host.
#[derive(Debug, Clone)]
pub struct HostOptions {
    /// The host's name. Defaults to `node-` followed by its index.
    pub name: Option<String>,
    /// The host's labels.
    pub labels: Labels,
    /// The host's resource capacity.
    pub capacity: Resources,
    /// The skew and drift of the host's clocks.
    pub clock: ClockModel,
    /// The host's zone. At startup, each host is given the address of its zone's first host. The first host
    /// of each zone is given the address of the first host of the mesh.
    pub zone: String,
    /// The host's island: an independent mesh with no connection to the others.
    pub island: u32,
    /// Whether components fail to start on the host.
    pub broken: bool,
    /// Age of the host's 90-day certificate at the start of the run.
    pub certified_ago: Duration,
    /// The host's orbit, or its position on the ground.
    pub plan: Option<LinkPlan>,
    /// Whether the host uses the previous version of the wire protocol.
    pub previous_version: bool,
}

impl Default for HostOptions {
    fn default() -> Self {
        let capacity = Resources {
            cpu_milli: 8_000,
            memory_bytes: 8 << 30,
            instances: 64,
            accelerator_milli: 0,
            power_milliwatt: None,
        };
        Self {
            name: None,
            labels: Labels::default(),
            capacity,
            clock: ClockModel::default(),
            zone: "zone".into(),
            island: 0,
            broken: false,
            certified_ago: Duration::from_secs(24 * 3_600),
            plan: None,
            previous_version: false,
        }
    }
}

/// An instance in a host's simulated executor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The instance's workload.
    pub workload: WorkloadName,
    /// The instance's slot.
    pub slot: u32,
    /// Hash of the component that the instance was started from.
    pub component: Hash,
    /// Sequence number of the component's release.
    pub sequence: u64,
    /// The environment variables that the instance was started with.
    pub env: Vec<(String, String)>,
    /// Whether the instance has finished starting and is serving.
    pub running: bool,
    /// Whether the instance is exclusive work, which periodically increments a counter.
    pub exclusive: bool,
    /// When the executor received the request to start the instance.
    pub since: Mono,
}

/// A machine and its node.
pub struct Host {
    /// The host's name.
    pub name: String,
    /// The node's id.
    pub id: NodeId,
    /// The node's secret key.
    pub key: SecretKey,
    /// The host's configuration.
    pub options: HostOptions,
    /// The node, or `None` while the machine is off.
    pub node: Option<Node>,
    /// The host's disk, which persists across restarts.
    pub disk: Disk,
    /// The node's incarnation, which increases with each start.
    pub life: u32,
    /// Whether the host is suspended. It then makes no progress, and its inputs are queued.
    pub frozen: bool,
    /// The instances in the host's executor.
    pub instances: BTreeMap<InstanceId, Instance>,
    /// Time, workload and slot of every instance start, across all incarnations.
    pub started: Vec<(Mono, WorkloadName, u32)>,
    /// The bytes that other hosts have sent it over wide-area links.
    pub(crate) received_wan_bytes: u64,
    /// The job batches that the executor is running, with their start times.
    pub lots: BTreeMap<(WorkloadName, u32), Mono>,
    /// Responses to commands, by command id.
    pub replies: BTreeMap<u64, Result<(), String>>,
    /// The most recent events, with their virtual times.
    pub recent_events: VecDeque<(Mono, Event)>,
    /// Like [`Host::recent_events`], without the kinds that the released type lacks.
    #[deprecated(note = "use `recent_events`")]
    #[expect(deprecated, reason = "a released field")]
    pub events: VecDeque<(Mono, orbweave_core::Event)>,
    /// The node's current certificate.
    pub certificate: Vec<u8>,
    /// Maximum transaction latency while the disk is slow, or `None` at normal speed.
    pub slow_disk: Option<Duration>,
    /// Whether the disk is full and rejects writes.
    pub disk_full: bool,
    /// The disk contents at the time of the last backup.
    pub backup: Option<Disk>,
    pub(crate) rng: Dice,
    pub(crate) booted_at: Mono,
    /// Deadline of the current wake-up timer. Timers with other deadlines are stale.
    pub(crate) timer_deadline: Option<Mono>,
    /// Time of the last wake-up, and the number of wake-ups at that instant.
    pub(crate) last_wakeup_time_and_count: (Mono, u32),
    /// When the wall clock was last set.
    pub(crate) clock_set_at: Mono,
    /// The peers to which the host has a link, with their incarnations.
    pub(crate) links: PeerLinks,
    pub(crate) stored_blobs: BTreeSet<Hash>,
    /// The number of spare copies that were made, on any host, of the blobs that this host holds.
    pub(crate) spare_copies_made: u64,
    /// The bytes that the host sent over ground links to offer and confirm spare copies.
    pub(crate) spare_bytes_sent: u64,
    /// The length of the stored prefix of each incomplete blob. Like complete blobs, these survive restarts.
    pub(crate) partial_blobs: BTreeMap<Hash, u64>,
    /// The blobs that a resumable transfer is fetching.
    pub(crate) transferring_blobs: BTreeSet<Hash>,
    /// The capacity that the host's contacts file states.
    pub(crate) link_capacity: Option<LinkCapacity>,
    /// Job blobs that the node allows peers to fetch.
    pub(crate) shared_job_blobs: BTreeSet<Hash>,
    /// Hashes of the components that have been compiled.
    pub(crate) compiled_components: BTreeSet<Hash>,
    pub(crate) queued_inputs: VecDeque<Input>,
    pub(crate) submitted_records_by_command: BTreeMap<u64, Vec<u8>>,
}

impl Host {
    pub(crate) fn new(
        name: String,
        key: SecretKey,
        certificate: Vec<u8>,
        dice: Dice,
        options: HostOptions,
    ) -> Self {
        Self {
            id: key.node_id(),
            name,
            key,
            options,
            node: None,
            disk: Disk::default(),
            life: 0,
            frozen: false,
            instances: BTreeMap::new(),
            started: Vec::new(),
            received_wan_bytes: 0,
            lots: BTreeMap::new(),
            replies: BTreeMap::new(),
            recent_events: VecDeque::new(),
            #[expect(deprecated, reason = "a released field")]
            events: VecDeque::new(),
            certificate,
            slow_disk: None,
            disk_full: false,
            backup: None,
            rng: dice,
            booted_at: Mono(0),
            timer_deadline: None,
            last_wakeup_time_and_count: (Mono(0), 0),
            clock_set_at: Mono(0),
            links: PeerLinks::default(),
            stored_blobs: BTreeSet::new(),
            spare_copies_made: 0,
            spare_bytes_sent: 0,
            partial_blobs: BTreeMap::new(),
            transferring_blobs: BTreeSet::new(),
            link_capacity: None,
            shared_job_blobs: BTreeSet::new(),
            compiled_components: BTreeSet::new(),
            queued_inputs: VecDeque::new(),
            submitted_records_by_command: BTreeMap::new(),
        }
    }

    /// Returns whether the host is on scheduled links.
    pub fn is_scheduled(&self) -> bool {
        self.options.plan.as_ref().is_some_and(LinkPlan::is_scheduled)
    }

    /// Returns whether the node is running and not frozen.
    pub fn is_up(&self) -> bool {
        self.node.is_some() && !self.frozen
    }

    /// Returns the node if it is running and not frozen.
    pub fn up(&self) -> Option<&Node> {
        self.node.as_ref().filter(|_| !self.frozen)
    }

    /// Returns the record that was submitted with this command id.
    pub fn submission(&self, id: u64) -> Option<&[u8]> {
        self.submitted_records_by_command.get(&id).map(Vec::as_slice)
    }

    /// Returns the host's monotonic and wall-clock readings at the true time `time`.
    pub(crate) fn now(&self, time: Mono) -> Now {
        self.options.clock.now(self.booted_at, time)
    }

    /// Returns the true time of the node's next timeout.
    pub(crate) fn next_wakeup_at(&self) -> Option<Mono> {
        self.up().map(|node| self.options.clock.true_time_at(self.booted_at, node.next_timeout()))
    }

    pub(crate) fn record_event(&mut self, time: Mono, event: Event, hosts: usize) {
        let kept = (EVENTS_KEPT_TOTAL / hosts.max(1))
            .clamp(EVENTS_KEPT_PER_HOST_RANGE.0, EVENTS_KEPT_PER_HOST_RANGE.1);
        if self.recent_events.len() >= kept {
            self.recent_events.pop_front();
        }
        self.record_released_event(time, &event, kept);
        self.recent_events.push_back((time, event));
    }
}
