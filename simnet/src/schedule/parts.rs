//! The parts of a schedule other than events: hosts, links, kills and expectations.

use super::Place;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A single host, or a group of hosts with the same settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Hosts {
    /// Name of a single host, or the name prefix of a group: `node` gives `node-0`, `node-1` and so on.
    pub name: String,
    /// Number of hosts. If unset, there is one host, whose name has no suffix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// The hosts' zone.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// Number of zones over which the hosts are distributed round-robin: `zone-0`, `zone-1` and so on.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub zones: u32,
    /// Index of the island to which the hosts belong. Islands are independent meshes within one run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub island: u32,
    /// Number of islands (independent meshes) over which the hosts are distributed round-robin, starting at
    /// `island`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub islands: u32,
    /// Index of the hosts' network site, which is also their row in the round-trip matrix. Links between
    /// sites may be slower. Use `spread` to give each host its own site.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub site: u32,
    /// Number of sites over which the hosts are distributed, starting at `site`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub spread: u32,
    /// Whether the hosts are ordinary ground hosts, ground stations or satellites.
    #[serde(default, skip_serializing_if = "is_default_place")]
    pub place: Place,
    /// Index of the group's first host in the list of stations or satellites.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub number: u32,
    /// The hosts' labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// CPU capacity per host, in thousandths of a core. Defaults to 8,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u32>,
    /// Average power budget per host, in milliwatts. Unlimited by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power_milliwatt: Option<u32>,
    /// Maximum number of instances per host. Defaults to 64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<u32>,
    /// Offset of the hosts' wall clocks, in milliseconds.
    #[serde(default, skip_serializing_if = "is_zero_signed")]
    pub skew_ms: i64,
    /// Drift of the hosts' clocks, in parts per million. Positive values run fast.
    #[serde(default, skip_serializing_if = "is_zero_ppm")]
    pub drift_ppm: i32,
    /// Whether the hosts use the previous wire version.
    #[serde(default, skip_serializing_if = "is_false")]
    pub previous_version: bool,
    /// Age of the hosts' 90-day certificates, in hours. Defaults to 24.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certified_hours_ago: Option<u32>,
    /// Whether the hosts stay off until an event starts them.
    #[serde(default, skip_serializing_if = "is_false")]
    pub spare: bool,
}

impl Hosts {
    /// Creates a single host with this name.
    pub fn one(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Returns the names of the hosts in this group.
    pub fn names(&self) -> Vec<String> {
        match self.count {
            None => vec![self.name.clone()],
            Some(count) => (0..count).map(|k| format!("{}-{k}", self.name)).collect(),
        }
    }

    /// Returns the zone of the `k`-th host, or an empty string if none is set.
    pub fn zone_of(&self, k: u32) -> String {
        k.checked_rem(self.zones).map_or_else(|| self.zone.clone(), |zone| format!("zone-{zone}"))
    }

    /// Returns the island (independent mesh) of the `k`-th host.
    pub fn island_of(&self, k: u32) -> u32 {
        self.island + k.checked_rem(self.islands).unwrap_or(0)
    }

    /// Returns the site of the `k`-th host.
    pub fn site_of(&self, k: u32) -> u32 {
        self.site + k.checked_rem(self.spread).unwrap_or(0)
    }
}

/// The class of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Medium {
    /// A local network.
    #[default]
    Lan,
    /// The internet.
    Wan,
    /// A satellite radio link.
    Orbit,
}

/// The settings of the network links in a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Net {
    /// The class of the links within a site.
    pub inside: Medium,
    /// The class of the links between sites.
    pub between: Medium,
    /// One-way delay between sites, in milliseconds. Ignored if `matrix` is set.
    pub between_ms: u64,
    /// Path of a file of measured round-trip times between sites, relative to the scenario file; see
    /// [`Net::read_matrix`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matrix: Option<String>,
    /// Range to which the matrix's round-trip times are clamped, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trip_limits_ms: Option<(u32, u32)>,
    /// The round-trip matrix in microseconds, row by row. Filled in by [`Net::read_matrix`].
    #[serde(skip)]
    pub round_trip_us: Vec<u32>,
    /// Rate of independent packet loss between sites, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss_ppm: Option<u32>,
    /// Whether records are broadcast by gossip.
    pub gossip: bool,
}

impl Default for Net {
    fn default() -> Self {
        Self {
            inside: Medium::Lan,
            between: Medium::Lan,
            between_ms: 0,
            matrix: None,
            round_trip_limits_ms: None,
            round_trip_us: Vec::new(),
            loss_ppm: None,
            gossip: true,
        }
    }
}

impl Net {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A series of host kills at regular intervals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Kills {
    /// Number of kills.
    pub count: u32,
    /// Time of the first kill, in milliseconds.
    pub from_ms: u64,
    /// Interval between kills, in milliseconds.
    pub every_ms: u64,
    /// Delay before a killed host restarts, in milliseconds.
    pub back_after_ms: u64,
}

impl Kills {
    /// Returns a time by which the last killed host has restarted, in milliseconds.
    pub fn end_ms(&self) -> u64 {
        let all = self.every_ms.saturating_mul(u64::from(self.count));
        self.from_ms.saturating_add(all).saturating_add(self.back_after_ms)
    }
}

/// A time window for which speed and traffic are reported separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Window {
    /// Start of the window, in milliseconds.
    pub from_ms: u64,
    /// End of the window, in milliseconds.
    pub to_ms: u64,
}

/// A condition and the time at which it must hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Expectation {
    /// Time of the check in milliseconds; it precedes any events at that time. If unset, the check runs at
    /// the end, after the recovery phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The condition that must hold.
    pub that: Expect,
}

/// A condition that a scenario can require.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Expect {
    /// Every slot of a workload runs on exactly one holder, and all nodes agree on the holders.
    Placed {
        /// The workload.
        workload: String,
        /// Expected number of slots.
        replicas: u32,
    },
    /// A workload has no running instances and no claims.
    Gone {
        /// The workload.
        workload: String,
    },
    /// The number of a workload's instances on running hosts is within a range, regardless of the nodes'
    /// views.
    Running {
        /// The workload.
        workload: String,
        /// Minimum number of instances.
        least: u32,
        /// Maximum number of instances.
        most: u32,
    },
    /// Every running node sees exactly the running nodes as members.
    MembersAgree,
    /// All running nodes hold the same records.
    Converged,
    /// The mesh converged within a time limit after healing.
    ConvergedWithin {
        /// The time limit, in milliseconds.
        ms: u64,
    },
    /// The slots of failed hosts ran again within these time limits.
    Recovered {
        /// Limit for the median, in milliseconds.
        p50_ms: u64,
        /// Limit for the 99th percentile, in milliseconds.
        p99_ms: u64,
    },
    /// The failure of each killed host was detected within these time limits by the highest-ranked placer of
    /// each of its slots. A placer is the node that refills a vacant slot.
    FirstPlacerKnew {
        /// Limit for the median, in milliseconds.
        p50_ms: u64,
        /// Limit for the 99th percentile, in milliseconds.
        p99_ms: u64,
    },
    /// 99 % of the nodes detected a killed host's failure within these time limits.
    NearlyAllKnew {
        /// Limit for the median, in milliseconds.
        p50_ms: u64,
        /// Limit for the 99th percentile, in milliseconds.
        p99_ms: u64,
    },
    /// After each partition that was healed by `join`, all nodes converged on the same records.
    Reunited {
        /// Time limit for convergence, in milliseconds.
        ms: u64,
        /// Maximum number of round trips per reconciliation between the two sides.
        round_trips: u32,
        /// Maximum percentage by which a reconciliation's traffic may exceed the size of the differing
        /// records.
        overhead_percent: u64,
    },
    /// At most `most` instances were started since a given time.
    StartedSince {
        /// Start of the period, in milliseconds since the start of the run.
        ms: u64,
        /// Maximum number of instance starts.
        most: usize,
    },
    /// At least `replicas` slots started within a time limit. The time is measured from the first submission
    /// of a workload with the given name prefix.
    FilledWithin {
        /// Name prefix of the workloads.
        workloads: String,
        /// Minimum number of started slots.
        replicas: u32,
        /// The time limit, in milliseconds.
        ms: u64,
    },
    /// The number of instances running on one host is within a range.
    Holds {
        /// The host.
        node: String,
        /// Minimum number of instances.
        least: usize,
        /// Maximum number of instances.
        most: usize,
    },
    /// A workload's instances received at least `least` messages, within these latency limits.
    Delivered {
        /// The workload.
        workload: String,
        /// Minimum number of distinct messages.
        least: usize,
        /// Limit for the median time from publication to delivery, in milliseconds.
        p50_ms: u64,
        /// Limit for the 99th percentile, in milliseconds.
        p99_ms: u64,
    },
    /// No running node was declared down.
    NoFalseDeath,
    /// Every running ground node sees a satellite in the given state.
    Seen {
        /// The satellite.
        node: String,
        /// The expected state.
        state: Sight,
    },
    /// During the measured window, ground nodes sent on average at most this many bytes per second each.
    LandBytes(u64),
    /// Traffic on satellite links has so far stayed within these limits.
    OrbitBytes {
        /// Maximum average bytes per satellite per second.
        averaged: u64,
        /// Maximum traffic in bytes per second of satellite contact time.
        in_contact: u64,
    },
}

/// The expected state of a member, as seen by another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sight {
    /// The member is alive.
    Alive,
    /// The member is out of contact as planned, between two scheduled contacts.
    Dark,
    /// The member is either alive or out of contact as planned (`Alive` or `Dark`).
    Well,
    /// The member missed a planned contact.
    Overdue,
    /// The member has been declared down.
    Dead,
    /// The member has missed a planned contact or has been declared down (`Overdue` or `Dead`).
    Missed,
}

fn is_default_place(place: &Place) -> bool {
    *place == Place::Land
}

fn is_zero(n: &u32) -> bool {
    *n == 0
}

fn is_zero_signed(n: &i64) -> bool {
    *n == 0
}

fn is_zero_ppm(n: &i32) -> bool {
    *n == 0
}

fn is_false(b: &bool) -> bool {
    !*b
}
