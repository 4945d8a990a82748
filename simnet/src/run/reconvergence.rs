//! Measures the cost of reconverging after a partition heals.

use crate::check;
use crate::cluster::Cluster;
use crate::cluster::network::StreamId;
use crate::cluster::record_reader::record_precedence;
use crate::lookup::Lookup;
use orbweave_core::io::SyncId;
use orbweave_model::Hash;
use orbweave_state::record::{Record, RecordId};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between checks of whether both sides of a healed partition have the same records.
pub(super) const RECONVERGENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time and traffic needed to reconverge after a partition healed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Reunion {
    /// Time at which the partition healed, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// Number of records that were missing or outdated on at least one node.
    pub differing: u64,
    /// Total size in bytes of the records that were missing or outdated on at least one node.
    pub differing_bytes: u64,
    /// Time in milliseconds from the end of the partition until all nodes had the same records, or `None` if
    /// they did not converge.
    pub equal_after_ms: Option<u64>,
    /// Number of reconciliation sessions between the two sides of the partition, from the heal until
    /// convergence.
    pub sessions: u64,
    /// Total bytes of all reconciliation sessions between the two sides of the partition, in both directions.
    pub bytes: u64,
    /// Highest number of round trips in one reconciliation.
    pub round_trips: f64,
    /// Highest number of bytes in one reconciliation, in both directions.
    pub session_bytes: u64,
}

/// A reconvergence measurement in progress.
#[derive(Debug)]
pub(super) struct ReconvergenceTracker {
    hosts_on_one_side: BTreeSet<usize>,
    healed_at: Duration,
    initial_measurement: Reunion,
    sessions: BTreeMap<StreamId, SessionTraffic>,
}

#[derive(Debug, Default)]
struct SessionTraffic {
    last_sender: Option<usize>,
    half_round_trips: u32,
    bytes: u64,
}

impl ReconvergenceTracker {
    /// Starts a measurement just before the partition around `side` heals.
    pub fn start(cluster: &Cluster, side: BTreeSet<usize>) -> Self {
        let mut newest: BTreeMap<RecordId, Record> = BTreeMap::new();
        let mut differing: BTreeSet<RecordId> = BTreeSet::new();
        let mut views = Vec::new();
        for (_, host) in cluster.up() {
            let Some(node) = host.up() else { continue };
            let mut live: Lookup<Hash, ()> = Lookup::default();
            for digest in node.digests() {
                live.get_or_insert_with(digest, || ());
            }
            let all = host.disk.latest_records().into_iter().filter_map(|bytes| cluster.read(bytes));
            let view: BTreeMap<RecordId, Record> = all
                .filter(|record| live.get(&record.digest()).is_some())
                .map(|record| (record.id().clone(), record))
                .collect();
            for (id, record) in &view {
                match newest.get(id) {
                    Some(held) if record_precedence(held) >= record_precedence(record) => {}
                    _ => drop(newest.insert(id.clone(), record.clone())),
                }
            }
            views.push(view);
        }
        for (id, record) in &newest {
            let digest = record.digest();
            if views.iter().any(|view| view.get(id).is_none_or(|held| held.digest() != digest)) {
                differing.insert(id.clone());
            }
        }
        let bytes = |id: &RecordId| newest.get(id).map_or(0, |record| record.bytes().len() as u64);
        let reunion = Reunion {
            at_ms: cluster.time().as_millis() as u64,
            differing: differing.len() as u64,
            differing_bytes: differing.iter().map(bytes).sum(),
            equal_after_ms: None,
            sessions: 0,
            bytes: 0,
            round_trips: 0.0,
            session_bytes: 0,
        };
        Self {
            hosts_on_one_side: side,
            healed_at: cluster.time(),
            initial_measurement: reunion,
            sessions: BTreeMap::new(),
        }
    }

    /// Records a reconciliation frame sent by `host`.
    pub fn record_frame(&mut self, cluster: &Cluster, host: usize, id: SyncId, bytes: usize) {
        let Some(peer) = cluster.host_of(&id.peer) else { return };
        let Some(stream) = cluster.resolve_stream(host, id) else { return };
        // Ignore sessions that started before the partition healed.
        let is_measured = id.ours || self.sessions.contains_key(&stream);
        if self.hosts_on_one_side.contains(&host) == self.hosts_on_one_side.contains(&peer) || !is_measured {
            return;
        }
        let session = self.sessions.entry(stream).or_default();
        session.half_round_trips += u32::from(session.last_sender.replace(host) != Some(host));
        session.bytes += bytes as u64;
    }

    /// Returns the reconvergence time and traffic measured so far.
    pub fn measurement(&self) -> Reunion {
        let max_by =
            |metric: fn(&SessionTraffic) -> u64| self.sessions.values().map(metric).max().unwrap_or(0);
        Reunion {
            sessions: self.sessions.len() as u64,
            bytes: self.sessions.values().map(|session| session.bytes).sum(),
            // One flight of frames in each direction makes a round trip.
            round_trips: max_by(|session| u64::from(session.half_round_trips)) as f64 / 2.0,
            session_bytes: max_by(|session| session.bytes),
            ..self.initial_measurement.clone()
        }
    }

    /// Returns the final measurement, or `None` if the nodes have not converged yet.
    pub fn result_if_converged(&self, cluster: &Cluster) -> Option<Reunion> {
        check::converged(cluster).ok()?;
        let took = cluster.time().saturating_sub(self.healed_at);
        Some(Reunion { equal_after_ms: Some(took.as_millis() as u64), ..self.measurement() })
    }
}
