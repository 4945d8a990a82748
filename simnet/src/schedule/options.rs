//! Parameters for generating random schedules.

use super::validate::{DELAY_MAX_MS, DRIFT_PPM_MAX, HOSTS_MAX};
use super::{Kind, TIME_MAX_S};
use orbweave_model::limit;
use serde::{Deserialize, Serialize};

/// Maximum number of workloads in a generated run.
const WORKLOADS_MAX: u64 = 10_000;
/// Maximum number of jobs in a generated run.
const JOBS_MAX: u64 = 10_000;

/// Parameters for generating a random [`Schedule`](super::Schedule). A relative frequency (weight) of 0
/// disables that fault or command. Ranges are `(minimum, maximum)`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct FaultOptions {
    /// Duration of the fault phase, in seconds.
    pub faults_s: u64,
    /// Startup time before the first fault, in seconds.
    pub quiet_s: u64,
    /// Range from which each run picks its mean time between faults, in milliseconds.
    pub every_ms: (u64, u64),
    /// Probability that a run enables a given kind of fault, in parts per million.
    pub kind_on_ppm: u32,
    /// Range of the time until a fault is repaired, in milliseconds.
    pub lasts_ms: (u64, u64),

    /// Relative frequency of crashes, in which a host loses power and restarts with its disk intact.
    pub crash: u32,
    /// Relative frequency of lost writes, in which a host crashes just after its disk becomes slow.
    pub lost_writes: u32,
    /// Relative frequency of permanent host losses, in which a host with a new key replaces the lost host.
    pub lost_disk: u32,
    /// Relative frequency of slow disks, on which transactions have high latency.
    pub slow_disk: u32,
    /// Relative frequency of temporarily full disks. The node keeps running, but accepts nothing that it
    /// would have to persist.
    pub full_disk: u32,
    /// Relative frequency of wall clock jumps.
    pub clock_jump: u32,
    /// Relative frequency of restarts with the wall clock reset to 1970.
    pub epoch: u32,
    /// Relative frequency of temporary process freezes.
    pub freeze: u32,
    /// Relative frequency of graceful shutdowns, followed by a later restart.
    pub leave: u32,
    /// Relative frequency of flapping links, which fail and recover several times.
    pub flap: u32,
    /// Relative frequency of one-way cuts, which block traffic in one direction between two groups of hosts.
    pub one_way: u32,
    /// Relative frequency of partitions of the mesh into two parts.
    pub partition: u32,
    /// Relative frequency of faults in which hosts are disconnected one by one, and then reconnected in a
    /// different order.
    pub swizzle: u32,
    /// Relative frequency of partitions that isolate one site.
    pub site_cut: u32,
    /// Relative frequency of power failures of a whole site.
    pub site_power: u32,
    /// Relative frequency of simultaneous power failures of all gateways of a zone. Applies only to runs with
    /// zones.
    pub gateways_lost: u32,
    /// Relative frequency of periods of packet loss, duplication and reordering on all links.
    pub weather: u32,
    /// Relative frequency of periods in which components fail to start on a host.
    pub refusal: u32,
    /// Relative frequency of faults in which all running instances on a host fail.
    pub instance_fails: u32,
    /// Relative frequency of attacks by unauthenticated peers.
    pub stranger: u32,
    /// Relative frequency of attacks by malicious members with valid certificates.
    pub liar: u32,

    /// Maximum clock drift in either direction if drift is enabled, in parts per million.
    pub drift_ppm: u32,
    /// Whether gossip may be disabled for a whole run.
    pub gossip_off: bool,
    /// Whether some nodes may use the previous wire version.
    pub previous_version: bool,
    /// Whether some certificates may be in the second half of their lifetime.
    pub old_certificates: bool,
    /// Whether each site may be a separate zone. Such runs have at least two sites.
    pub zones: bool,
    /// Maximum forward jump of a wall clock, in milliseconds.
    pub jump_ahead_ms: u64,
    /// Maximum backward jump of a wall clock, in milliseconds.
    pub jump_back_ms: u64,
    /// Range of a slow disk's maximum transaction latency, in milliseconds.
    pub slow_disk_ms: (u64, u64),
    /// Range of the packet loss rate during a `weather` fault, in parts per million.
    pub loss_ppm: (u32, u32),
    /// Range of the datagram duplication rate during a `weather` fault, in parts per million.
    pub duplicate_ppm: (u32, u32),
    /// Range of the datagram reordering rate during a `weather` fault, in parts per million.
    pub reorder_ppm: (u32, u32),
    /// Range of the extra delay of reordered datagrams, in milliseconds.
    pub reorder_ms: (u64, u64),
    /// Maximum percentage of hosts that lose their disks.
    pub lost_disks_percent: u32,
    /// Range of the number of sites over which hosts are distributed.
    pub sites: (u32, u32),

    /// Probability that a run gives each host capacity for only one or two replicas, in parts per million.
    pub tight_ppm: u32,

    /// Probability that a run ends with a stability phase (a fault-free period, then one more node failure),
    /// in parts per million.
    pub calm_ppm: u32,

    /// Mean time between operator commands, in milliseconds.
    pub change_every_ms: u64,
    /// Maximum number of workloads.
    pub workloads: u32,
    /// Maximum number of replicas per workload.
    pub replicas: u32,
    /// Range of component sizes, in bytes.
    pub component_bytes: (u64, u64),
    /// Relative frequency of deploys, which create or restore a workload, or change its replicas, required
    /// labels or release.
    pub deploy: u32,
    /// Relative frequency of workload deletions.
    pub delete: u32,
    /// Relative frequency of node key revocations. A run has at most two.
    pub revoke_node: u32,
    /// Relative frequency of publisher key revocations. A run has at most one.
    pub revoke_publisher: u32,
    /// Relative frequency of commands that cordon, drain or reopen a node.
    pub cordon: u32,
    /// Relative frequency of commands that set or remove a namespace's quota.
    pub quota: u32,
    /// Maximum number of jobs in a run. Half of all generated runs have no jobs.
    pub jobs: u32,
}

impl Default for FaultOptions {
    fn default() -> Self {
        Self {
            faults_s: 600,
            quiet_s: 15,
            every_ms: (4_000, 30_000),
            kind_on_ppm: 500_000,
            lasts_ms: (500, 90_000),
            crash: 6,
            lost_writes: 2,
            lost_disk: 1,
            slow_disk: 2,
            full_disk: 1,
            clock_jump: 2,
            epoch: 1,
            freeze: 4,
            leave: 2,
            flap: 3,
            one_way: 3,
            partition: 3,
            swizzle: 2,
            site_cut: 2,
            site_power: 1,
            gateways_lost: 2,
            weather: 3,
            refusal: 2,
            instance_fails: 3,
            stranger: 2,
            liar: 4,
            drift_ppm: 100,
            gossip_off: true,
            previous_version: true,
            old_certificates: true,
            zones: true,
            jump_ahead_ms: 20_000,
            jump_back_ms: 3_600_000,
            slow_disk_ms: (50, 3_000),
            loss_ppm: (1_000, 150_000),
            duplicate_ppm: (0, 100_000),
            reorder_ppm: (0, 200_000),
            reorder_ms: (1, 200),
            lost_disks_percent: 20,
            sites: (1, 3),
            tight_ppm: 300_000,
            calm_ppm: 200_000,
            change_every_ms: 20_000,
            workloads: 6,
            replicas: 5,
            component_bytes: (1_000, 20_000_000),
            deploy: 12,
            delete: 2,
            revoke_node: 1,
            revoke_publisher: 1,
            cordon: 4,
            quota: 2,
            jobs: 5,
        }
    }
}

impl FaultOptions {
    /// Validates the options. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let ranges = [
            ("every-ms", (self.every_ms.0, self.every_ms.1)),
            ("lasts-ms", self.lasts_ms),
            ("slow-disk-ms", self.slow_disk_ms),
            ("reorder-ms", self.reorder_ms),
            ("component-bytes", self.component_bytes),
            ("sites", (u64::from(self.sites.0), u64::from(self.sites.1))),
            ("loss-ppm", (u64::from(self.loss_ppm.0), u64::from(self.loss_ppm.1))),
            ("duplicate-ppm", (u64::from(self.duplicate_ppm.0), u64::from(self.duplicate_ppm.1))),
            ("reorder-ppm", (u64::from(self.reorder_ppm.0), u64::from(self.reorder_ppm.1))),
        ];
        if let Some((name, (min, max))) = ranges.into_iter().find(|(_, (min, max))| min > max) {
            return Err(format!("{name}: the range from {min} to {max} is empty"));
        }
        let probabilities = [
            ("kind-on-ppm", self.kind_on_ppm),
            ("tight-ppm", self.tight_ppm),
            ("calm-ppm", self.calm_ppm),
            ("loss-ppm", self.loss_ppm.1),
            ("duplicate-ppm", self.duplicate_ppm.1),
            ("reorder-ppm", self.reorder_ppm.1),
        ];
        if let Some((name, ppm)) = probabilities.into_iter().find(|(_, ppm)| *ppm > 1_000_000) {
            return Err(format!("{name}: {ppm} exceeds the maximum of 1000000"));
        }
        let max = [
            ("every-ms", self.every_ms.1, DELAY_MAX_MS),
            ("lasts-ms", self.lasts_ms.1, TIME_MAX_S * 1_000),
            ("slow-disk-ms", self.slow_disk_ms.1, DELAY_MAX_MS),
            ("reorder-ms", self.reorder_ms.1, DELAY_MAX_MS),
            ("jump-ahead-ms", self.jump_ahead_ms, TIME_MAX_S * 1_000),
            ("jump-back-ms", self.jump_back_ms, TIME_MAX_S * 1_000),
            ("drift-ppm", u64::from(self.drift_ppm), u64::from(DRIFT_PPM_MAX)),
            ("lost-disks-percent", u64::from(self.lost_disks_percent), 100),
            ("sites", u64::from(self.sites.1), u64::from(HOSTS_MAX)),
            ("change-every-ms", self.change_every_ms, TIME_MAX_S * 1_000),
            ("workloads", u64::from(self.workloads), WORKLOADS_MAX),
            ("replicas", u64::from(self.replicas), u64::from(limit::REPLICAS_MAX)),
            ("jobs", u64::from(self.jobs), JOBS_MAX),
            ("component-bytes", self.component_bytes.1, limit::COMPONENT_BYTES_MAX),
        ];
        if let Some((name, value, max)) = max.into_iter().find(|(_, value, max)| value > max) {
            return Err(format!("{name}: {value} exceeds the maximum of {max}"));
        }
        let min = [
            ("every-ms", self.every_ms.0),
            ("change-every-ms", self.change_every_ms),
            ("faults-s", self.faults_s),
            ("sites", u64::from(self.sites.0)),
        ];
        if let Some((name, _)) = min.into_iter().find(|(_, min)| *min == 0) {
            return Err(format!("{name}: must be at least 1"));
        }
        if self.faults_s > TIME_MAX_S || self.quiet_s >= self.faults_s {
            return Err(format!(
                "faults-s: must be at most {TIME_MAX_S} and greater than quiet-s, the time at which faults \
                 start"
            ));
        }
        Ok(())
    }

    /// Returns the relative frequency of a kind of fault; 0 means disabled.
    pub fn weight(&self, kind: Kind) -> u32 {
        match kind {
            Kind::Crash => self.crash,
            Kind::LostWrites => self.lost_writes,
            // Partial data loss and cloning share the weight of disk loss.
            Kind::LostDisk | Kind::LostStore | Kind::OldBackup | Kind::Clone => self.lost_disk,
            Kind::SlowDisk => self.slow_disk,
            Kind::FullDisk => self.full_disk,
            Kind::ClockJump => self.clock_jump,
            Kind::ClockAhead => self.clock_jump.div_ceil(2),
            Kind::Epoch => self.epoch,
            Kind::Freeze => self.freeze,
            Kind::Leave => self.leave,
            Kind::Flap => self.flap,
            Kind::OneWay => self.one_way,
            Kind::Partition => self.partition,
            Kind::Swizzle => self.swizzle,
            Kind::SiteCut => self.site_cut,
            Kind::SitePower => self.site_power,
            Kind::GatewaysLost => self.gateways_lost,
            Kind::Weather => self.weather,
            Kind::Refusal => self.refusal,
            Kind::InstanceFails => self.instance_fails,
            Kind::Stranger => self.stranger,
            Kind::Liar => self.liar,
            Kind::Drift => self.drift_ppm,
            Kind::GossipOff => u32::from(self.gossip_off),
            Kind::PreviousVersion => u32::from(self.previous_version),
            Kind::OldCertificates => u32::from(self.old_certificates),
            Kind::Zones => u32::from(self.zones),
        }
    }
}
