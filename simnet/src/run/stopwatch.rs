//! Measures simulation speed and traffic, for the whole run and for a time window.

use super::report::Bytes;
use super::satellites::ContactTimes;
use crate::cluster::Cluster;
use crate::link::Class;
use orbweave_model::Mono;
use serde::Serialize;
use std::time::Duration;

/// Speed and traffic during a part of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Measurement {
    /// Simulated duration, in seconds.
    pub virtual_s: f64,
    /// Real duration in seconds, according to the clock given to the run.
    pub wall_s: f64,
    /// Ratio of simulated time to real time.
    pub speed: f64,
    /// Number of simulator events processed, such as message arrivals, timers and completed writes.
    pub events: u64,
    /// Traffic in bytes per node per second. Satellite traffic is averaged over the satellites, and other
    /// traffic over the remaining nodes. For a measurement window, only nodes that were up at its start are
    /// counted.
    pub bytes_per_node_s: Bytes,
}

/// A snapshot of the run's counters and of the real clock.
#[derive(Debug, Clone, Copy)]
struct CounterSnapshot {
    virtual_time: Duration,
    wall_s: f64,
    event_count: u64,
    ground_link_bytes: u64,
    satellite_link_bytes: u64,
    /// Contact time of all satellites combined.
    total_contact_time: Duration,
    /// Number of hosts that are up, including satellites.
    running_host_count: usize,
    satellite_count: usize,
}

pub(super) struct Stopwatch {
    clock: super::WallClock,
    start_wall_s: f64,
    snapshots: Vec<CounterSnapshot>,
}

impl Stopwatch {
    pub fn new(clock: super::WallClock) -> Self {
        Self { start_wall_s: clock(), clock, snapshots: Vec::new() }
    }

    pub fn record_snapshot(&mut self, cluster: &Cluster, contact_times: &ContactTimes) {
        self.snapshots.push(self.snapshot(cluster, contact_times));
    }

    /// Returns the measurement for the whole run so far.
    pub fn measure_whole_run(&self, cluster: &Cluster, contact_times: &ContactTimes) -> Measurement {
        let start = CounterSnapshot {
            virtual_time: Duration::ZERO,
            wall_s: self.start_wall_s,
            event_count: 0,
            ground_link_bytes: 0,
            satellite_link_bytes: 0,
            total_contact_time: Duration::ZERO,
            running_host_count: cluster.hosts.len(),
            satellite_count: cluster.hosts.iter().filter(|host| host.is_scheduled()).count(),
        };
        start.measure_until(&self.snapshot(cluster, contact_times))
    }

    /// Returns the measurement between the first two snapshots, if both were taken.
    pub fn measure_window(&self) -> Option<Measurement> {
        let [from, to] = self.snapshots.first_chunk()?;
        Some(from.measure_until(to))
    }

    fn snapshot(&self, cluster: &Cluster, contact_times: &ContactTimes) -> CounterSnapshot {
        let sent = |class: Class| -> u64 {
            (0..cluster.hosts.len()).map(|i| cluster.meter().of(i as u32, class).bytes).sum()
        };
        CounterSnapshot {
            virtual_time: cluster.time(),
            wall_s: (self.clock)(),
            event_count: cluster.events(),
            ground_link_bytes: sent(Class::Lan) + sent(Class::Wan),
            satellite_link_bytes: sent(Class::Orbit),
            total_contact_time: contact_times.total_contact_time(Mono(0) + cluster.time()),
            running_host_count: cluster.up().count(),
            satellite_count: cluster.up().filter(|(_, host)| host.is_scheduled()).count(),
        }
    }
}

impl CounterSnapshot {
    fn measure_until(&self, end: &Self) -> Measurement {
        let virtual_s = end.virtual_time.saturating_sub(self.virtual_time).as_secs_f64();
        let wall_s = end.wall_s - self.wall_s;
        let per_node_s =
            |bytes: u64, nodes: usize| (bytes as f64 / virtual_s.max(1.0) / nodes.max(1) as f64) as u64;
        let orbit = end.satellite_link_bytes - self.satellite_link_bytes;
        let contact = end.total_contact_time.saturating_sub(self.total_contact_time).as_secs();
        // Hosts may have radio links even if there are no satellites.
        let radio_hosts =
            if self.satellite_count > 0 { self.satellite_count } else { self.running_host_count };
        let round = |x: f64, parts: f64| (x * parts).round() / parts;
        Measurement {
            virtual_s,
            wall_s: round(wall_s, 1_000.0),
            speed: if wall_s > 0.0 { round(virtual_s / wall_s, 100.0) } else { 0.0 },
            events: end.event_count - self.event_count,
            bytes_per_node_s: Bytes {
                land: per_node_s(
                    end.ground_link_bytes - self.ground_link_bytes,
                    self.running_host_count - self.satellite_count,
                ),
                orbit: per_node_s(orbit, radio_hosts),
                orbit_in_contact: orbit.checked_div(contact).unwrap_or(0),
            },
        }
    }
}
