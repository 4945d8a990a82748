//! Checks that slots do not move needlessly, that tables stay bounded, and that traffic stays within budget.
//!
//! - In a stable cluster, no slot moves from A to B and back to A within [`SLOT_MOVE_BACK_DELAY_MIN`].
//! - When one node leaves a stable cluster, others take over as many slots as it held, plus at most a quarter
//!   and [`EXTRA_SLOT_MOVES_MAX`], provided that updates reach all nodes immediately. Handovers to a node that
//!   joined earlier are not counted.
//! - No node republishes a record in a loop.
//! - A node's tables stay within the limits that it reports.
//! - In a stable mesh without adversaries, a node sends at most [`GROUND_NODE_BYTES_PER_S_MAX`], excluding
//!   workload messages. A dead voter is replaced minutes after the fault; that repair is not stable operation.
//!   Copying components can also outlast a fault, so each new copy allows its holders a few more offers.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::claim::Claim;
use orbweave_core::interface::{EventKind, Output};
use orbweave_core::io::Write;
use orbweave_model::Mono;
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Minimum time before a slot that moved may move back.
pub const SLOT_MOVE_BACK_DELAY_MIN: Duration = Duration::from_secs(60);
/// Slack in the limit on slot moves after a node's departure. The limit is 125 % of the slots that the node
/// held, plus this number.
pub const EXTRA_SLOT_MOVES_MAX: u32 = 2;
/// Maximum average send rate of a ground node, in bytes per second. The average is taken over one minute, or
/// over one second per node in the mesh if that is longer. A long window is needed because node records are
/// refreshed every fifteen minutes and spread by reconciliation, so a node's traffic varies from minute to
/// minute.
pub const GROUND_NODE_BYTES_PER_S_MAX: u64 = 2_000;
/// What each holder of a component may send in addition, to offer and confirm one new spare copy.
const BYTES_PER_SPARE_COPY_MAX: u64 = 500;
/// How long the cluster must have been free of faults before the limits on slot moves are checked.
const STABLE_TIME_MIN: Duration = Duration::from_secs(60);
/// Time after a node's departure during which slot moves are attributed to that departure.
const SLOT_MOVE_WINDOW_AFTER_DEPARTURE: Duration = Duration::from_secs(30);
/// Maximum time that nodes take to reconnect after a partition. Only then does each side learn which slots
/// the other side holds.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(75);
/// Minimum length of the window over which traffic is measured.
const TRAFFIC_WINDOW_MIN: Duration = Duration::from_secs(60);
/// How long traffic is not measured after the replacement of a dead voter has started.
const VOTER_REPLACEMENT_TIME: Duration = Duration::from_secs(30);
/// Maximum number of versions of one record that an honest node publishes within `RECORD_VERSIONS_WINDOW`.
const RECORD_VERSIONS_MAX: u32 = 1_000;
const RECORD_VERSIONS_WINDOW: Duration = Duration::from_secs(10);
/// Interval between checks that a node's in-memory tables are within their size limits. Each check covers one
/// node.
const TABLE_SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The host that holds a slot, and the time at which it claimed the slot.
type HolderAndClaimTime = (usize, Mono);

/// Checks limits on slot moves, table sizes and traffic. See the [module](self).
#[derive(Debug, Default)]
pub struct Churn {
    /// The last two holders of each slot.
    recent_holders: BTreeMap<(String, u32), [Option<HolderAndClaimTime>; 2]>,
    tracked_departure: Option<Departure>,
    /// How long the cluster had been stable at the previous event.
    previous_stable_duration: Duration,
    next_check_at: Mono,
    last_checked_host: usize,
    traffic_window: Option<TrafficWindow>,
    /// Dead voters whose replacement has started, by workload and host. Each restarts the measurement only
    /// once, so the next window includes a replacement that never ends.
    replaced_voters: BTreeSet<(String, usize)>,
    measure_traffic_from: Mono,
    /// The number of versions published since `counting_versions_since`, by host, record kind and key.
    record_versions: BTreeMap<(usize, RecordKind, String), u32>,
    counting_versions_since: Mono,
}

/// The departure of a node from a stable cluster.
#[derive(Debug)]
struct Departure {
    host_index: usize,
    left_at: Mono,
    slots_held: u32,
    slot_move_count: u32,
}

/// A traffic measurement window: its start, and each host's counts at that time.
#[derive(Debug)]
struct TrafficWindow {
    started_at: Mono,
    counts_at_start: Vec<TrafficCounts>,
}

/// A host's totals since the start of the run.
#[derive(Debug)]
struct TrafficCounts {
    bytes: u64,
    spare_bytes: u64,
    spare_copies: u64,
}

impl TrafficCounts {
    fn of(cluster: &Cluster, i: usize) -> Self {
        Self {
            bytes: cluster.bytes_sent_on_ground_links(i) - cluster.message_log.workload_bytes_sent(i),
            spare_bytes: cluster.hosts[i].spare_bytes_sent,
            spare_copies: cluster.hosts[i].spare_copies_made,
        }
    }

    /// Returns the bytes sent since `before` that count against the budget.
    fn charged_since(&self, before: &Self) -> u64 {
        let allowance = (self.spare_copies - before.spare_copies) * BYTES_PER_SPARE_COPY_MAX;
        self.bytes.saturating_sub(before.bytes + allowance.min(self.spare_bytes - before.spare_bytes))
    }
}

impl Checker for Churn {
    fn name(&self) -> &'static str {
        "churn"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let stable_for = std::mem::replace(&mut self.previous_stable_duration, cluster.calm_for());
        match event {
            Observed::Killed | Observed::Leaving => {
                let is_same_departure =
                    self.tracked_departure.as_ref().is_some_and(|departure| departure.host_index == host);
                if !is_same_departure {
                    self.tracked_departure = (stable_for >= STABLE_TIME_MIN
                        && cluster.is_honest()
                        && updates_spread_immediately(cluster))
                    .then(|| {
                        let share = cluster.hosts[host].instances.len() as u32;
                        Departure {
                            host_index: host,
                            left_at: cluster.time,
                            slots_held: share,
                            slot_move_count: 0,
                        }
                    });
                }
                Ok(())
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                self.check_written_claims(cluster, host, writes)
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::HandedOver => {
                // A node that joined earlier is receiving its share. The departure did not cause this move.
                if let Some(departure) =
                    self.tracked_departure.as_mut().filter(|departure| departure.host_index != host)
                {
                    departure.slot_move_count = departure.slot_move_count.saturating_sub(1);
                }
                Ok(())
            }
            Observed::Settled if cluster.time >= self.next_check_at => {
                self.next_check_at = cluster.time + TABLE_SIZE_CHECK_INTERVAL;
                self.last_checked_host = (self.last_checked_host + 1) % cluster.hosts.len();
                check_table_limits(cluster, self.last_checked_host)?;
                self.check_departure_moves(cluster)?;
                self.check_traffic_budget(cluster)
            }
            _ => Ok(()),
        }
    }
}

impl Churn {
    fn check_written_claims(
        &mut self,
        cluster: &Cluster,
        host: usize,
        writes: &[Write],
    ) -> Result<(), String> {
        for write in writes {
            let Write::PutRecord { value, .. } = write else { continue };
            let Some(record) = cluster.read(value) else { continue };
            if !cluster.is_author(host, &record) {
                continue;
            }
            self.count_record_version(cluster, host, record.id().kind, &record.id().key);
            if record.id().kind == RecordKind::ROSTER {
                self.track_voter_replacement(cluster, host, &record.id().key);
            }
            if record.id().kind != RecordKind::CLAIM {
                continue;
            }
            let Ok(claim) = Claim::decode(record.body()) else { continue };
            let before = cluster.latest_own_claim(host, &record.id().key).unwrap_or_default();
            for range in &claim.ranges {
                for slot in (range.slots.start..range.slots.end).filter(|slot| before.at(*slot).is_none()) {
                    self.check_new_claim(cluster, host, (record.id().key.clone(), slot))?;
                }
            }
        }
        Ok(())
    }

    /// Panics if a record is republished in a loop. A violation would not end the run, which takes hours.
    fn count_record_version(&mut self, cluster: &Cluster, host: usize, kind: RecordKind, key: &str) {
        if cluster.time.since(self.counting_versions_since) >= RECORD_VERSIONS_WINDOW {
            self.counting_versions_since = cluster.time;
            self.record_versions.clear();
        }
        let count = self.record_versions.entry((host, kind, key.to_owned())).or_default();
        *count += 1;
        assert!(
            *count <= RECORD_VERSIONS_MAX || cluster.is_controlled(host),
            "{} republishes {kind:?} {key} in a loop at {:?}",
            cluster.hosts[host].name,
            cluster.time
        );
    }

    fn track_voter_replacement(&mut self, cluster: &Cluster, host: usize, workload: &str) {
        let node = cluster.hosts[host].up().filter(|_| cluster.calm_for() >= STABLE_TIME_MIN);
        let report = node.and_then(|node| node.voter_group_report(&workload.parse().ok()?));
        let Some(change) = report.and_then(|report| report.voter_change) else { return };
        let leaving =
            change.previous_voters.iter().filter(|old| change.new_voters.iter().all(|new| new.node != **old));
        for dead in leaving.filter_map(|voter| cluster.host_of(voter)).filter(|i| !cluster.hosts[*i].is_up())
        {
            if self.replaced_voters.insert((workload.to_owned(), dead)) {
                self.measure_traffic_from = cluster.time + VOTER_REPLACEMENT_TIME;
            }
        }
    }

    fn check_new_claim(&mut self, cluster: &Cluster, host: usize, slot: (String, u32)) -> Result<(), String> {
        let now = cluster.time;
        if let Some(departure) =
            self.tracked_departure.as_mut().filter(|departure| departure.host_index != host)
        {
            departure.slot_move_count += 1;
        }
        let holders = self.recent_holders.entry(slot.clone()).or_default();
        let [first, second] = *holders;
        if second.is_some_and(|(holder, _)| holder == host) {
            return Ok(());
        }
        *holders = [second, Some((host, now))];
        let (Some((a, _)), Some((b, since))) = (first, second) else { return Ok(()) };
        // The fault that moved the slot off A happened before B claimed it.
        let is_stable = cluster.calm_for() >= now.since(since) + SLOT_MOVE_WINDOW_AFTER_DEPARTURE
            && cluster.time_since_link_fault() >= RECONNECT_TIME_MAX;
        let should_check = is_stable && cluster.is_honest() && !either_is_revoked(cluster, a, b);
        if a == host && should_check && now.since(since) < SLOT_MOVE_BACK_DELAY_MIN {
            let (name, n) = slot;
            let (a, b) = (&cluster.hosts[a].name, &cluster.hosts[b].name);
            return Err(format!("{name}/{n} moved from {a} to {b} and back in {:?}", now.since(since)));
        }
        Ok(())
    }

    /// Checks that the number of slots that moved after a node's departure is not much larger than the number
    /// of slots that the node held.
    fn check_departure_moves(&mut self, cluster: &Cluster) -> Result<(), String> {
        let has_settled = |departure: &mut Departure| {
            cluster.time.since(departure.left_at) >= SLOT_MOVE_WINDOW_AFTER_DEPARTURE
        };
        let Some(Departure { host_index: host, left_at: at, slots_held: share, slot_move_count: moves }) =
            self.tracked_departure.take_if(has_settled)
        else {
            return Ok(());
        };
        let allowed = share + share / 4 + EXTRA_SLOT_MOVES_MAX;
        if cluster.calm_for() >= cluster.time.since(at) && moves > allowed {
            let name = &cluster.hosts[host].name;
            return Err(format!(
                "too many slots moved: {name} held {share} slots when it left, but {moves} moved"
            ));
        }
        Ok(())
    }

    fn check_traffic_budget(&mut self, cluster: &Cluster) -> Result<(), String> {
        let now = cluster.time;
        // The budget is for direct links: a relay also carries the traffic of others. The clients of a
        // database keep reading all of it.
        if cluster.calm_for() < STABLE_TIME_MIN * 2
            || !cluster.is_honest()
            || cluster.path_network.is_some()
            || cluster.database_clients.is_some()
            || now < self.measure_traffic_from
        {
            self.traffic_window = None;
            return Ok(());
        }
        // Each node refreshes its record every fifteen minutes and forwards those of all others, so
        // per-minute traffic is uneven in a large zone.
        let period = TRAFFIC_WINDOW_MIN.max(Duration::from_secs(cluster.hosts.len() as u64));
        let due = |window: &mut TrafficWindow| now.since(window.started_at) >= period;
        let last = self.traffic_window.take_if(due);
        if self.traffic_window.is_none() {
            self.traffic_window = Some(TrafficWindow {
                started_at: now,
                counts_at_start: (0..cluster.hosts.len()).map(|i| TrafficCounts::of(cluster, i)).collect(),
            });
        }
        let Some(TrafficWindow { started_at: since, counts_at_start: before }) = last else {
            return Ok(());
        };
        let millis = now.since(since).as_millis().max(1) as u64;
        for (i, before) in before.into_iter().enumerate() {
            let rate = TrafficCounts::of(cluster, i).charged_since(&before) * 1_000 / millis;
            if rate > GROUND_NODE_BYTES_PER_S_MAX {
                return Err(format!(
                    "{} exceeds its traffic budget: {rate} bytes per second",
                    cluster.hosts[i].name
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether record updates reach every node immediately. This is false if gossip is off and some nodes
/// run the previous version. Such nodes receive updates only by reconciliation, and may meanwhile offer slots
/// that are already taken.
fn updates_spread_immediately(cluster: &Cluster) -> bool {
    cluster.faults.gossip.is_some() || cluster.hosts.iter().all(|host| !host.options.previous_version)
}

/// Returns whether either host considers the other revoked. In that case they place slots independently.
fn either_is_revoked(cluster: &Cluster, a: usize, b: usize) -> bool {
    let sees_revoked = |one: usize, other: usize| {
        let authority = cluster.authority_on_host(one, RecordScope::DurableAndPending);
        authority.is_some_and(|authority| authority.is_revoked(&cluster.hosts[other].id.into()))
    };
    sees_revoked(a, b) || sees_revoked(b, a)
}

fn check_table_limits(cluster: &Cluster, i: usize) -> Result<(), String> {
    let Some(node) = cluster.hosts[i].up() else { return Ok(()) };
    match node.tables().into_iter().find(|table| table.entries > table.bound) {
        None => Ok(()),
        Some(table) => {
            let name = &cluster.hosts[i].name;
            Err(format!("{name} has {} {}, but the limit is {}", table.entries, table.name, table.bound))
        }
    }
}
