//! Checks that after a successful reconciliation both nodes have all records that either had before.
//!
//! A session is successful when both sides have closed it. A record is then wrongly omitted if one side lacks
//! it although the other had it at the start and still has it. A record is exempt if the receiver may not
//! accept it: its author or the node whose certificate it renews is revoked, it is dated in the future, it is
//! about to expire, or it is the receiver's own record from an earlier incarnation.
//!
//! Sessions in which a record is rejected, sessions with a malicious host, sessions between zones and partial
//! sessions are not checked.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::cluster::record_reader::{node_record_ttl, record_precedence};
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{EventKind, Output};
use orbweave_core::io::SyncId;
use orbweave_core::report::StoreVersion;
use orbweave_model::{Hash, Mono, PublicKey, Wall, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::NODE_RECORD_LIFE;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Minimum interval between the starts of two reconciliation sessions that are sampled for checking. Only one
/// session is checked at a time.
const SESSION_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which both nodes abort a reconciliation session, even if it is incomplete.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time before a record's expiry during which a reconciliation is allowed to omit the record.
const RECORD_EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// Mask that extracts the initiator's session number from the responder's session number.
const SESSION_NUMBER_MASK: u64 = (1 << 40) - 1;

/// First bytes of a reconciliation session that covers all records: a frame of kind 0. Sessions that start
/// with other bytes cover only a subset of the records.
const FULL_SESSION_PREFIX: [u8; 2] = [0x82, 0];

/// Checks that a reconciliation omits no record. See the [module](self).
#[derive(Debug, Default)]
pub struct Reconciled {
    sampled_session: Option<SampledSession>,
    next_sample_at: Mono,
    /// Cached record digests of each host, with the store version at which they were read. They are cached
    /// because most sessions change nothing.
    digest_cache: BTreeMap<usize, (StoreVersion, DigestSet)>,
}

/// The digests of all records that a host has.
type DigestSet = Rc<BTreeSet<Hash>>;

/// A reconciliation session in progress. Arrays hold the initiator first, then the responder.
#[derive(Debug)]
struct SampledSession {
    host_indices: [usize; 2],
    session_number: u64,
    started_at: Mono,
    /// The records that each side had when it entered the session.
    initial_digests: [Option<DigestSet>; 2],
    is_end_closed: [bool; 2],
    /// The earliest wall-clock time seen on each side during the session. It is used to identify records that
    /// a node deferred because of a future timestamp, since that timestamp may have passed when the session
    /// is checked.
    earliest_wall_times: [Wall; 2],
    /// The latest wall-clock time seen on either side during the session. Records that had expired by this
    /// time may be missing from the exchange.
    latest_wall_time: Wall,
}

impl SampledSession {
    fn record_wall_time(&mut self, end: usize, wall: Wall) {
        self.earliest_wall_times[end] = self.earliest_wall_times[end].min(wall);
        self.latest_wall_time = self.latest_wall_time.max(wall);
    }
}

impl Checker for Reconciled {
    fn name(&self) -> &'static str {
        "reconciled"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Sync { id, bytes }) => {
                if bytes.starts_with(&FULL_SESSION_PREFIX) {
                    self.maybe_sample_session(cluster, host, *id);
                }
                if let Some((session, end)) = self.find_sampled_session(cluster, host, *id) {
                    session.record_wall_time(end, cluster.corrected_wall_time(host));
                }
                if let Some((session, end)) = self.find_sampled_session(cluster, host, *id)
                    && session.initial_digests[end].is_none()
                {
                    let digests = self.current_digests(cluster, host);
                    if let Some(session) = &mut self.sampled_session {
                        session.initial_digests[end] = Some(digests);
                    }
                }
            }
            Observed::Output(Output::SyncClose { id }) => {
                if let Some((session, end)) = self.find_sampled_session(cluster, host, *id) {
                    session.record_wall_time(end, cluster.corrected_wall_time(host));
                    session.is_end_closed[end] = true;
                }
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::RecordRefused => {
                self.sampled_session.take_if(|session| session.host_indices.contains(&host));
            }
            Observed::Killed | Observed::Started | Observed::Frozen => {
                self.sampled_session.take_if(|session| session.host_indices.contains(&host));
            }
            Observed::Settled => {
                self.sampled_session
                    .take_if(|session| cluster.time.since(session.started_at) > SESSION_TIMEOUT);
                if let Some(session) =
                    self.sampled_session.take_if(|session| session.is_end_closed == [true, true])
                {
                    return self.check_session(cluster, &session);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Reconciled {
    /// Selects a new reconciliation session for checking, if the next sample is due.
    fn maybe_sample_session(&mut self, cluster: &Cluster, host: usize, id: SyncId) {
        let Some(peer) = cluster.resolve_peer(host, &id.peer).filter(|_| id.ours) else { return };
        let ends = [host, peer];
        let zone = |end: usize| &cluster.hosts[end].options.zone;
        let is_malicious = ends.into_iter().any(|end| cluster.is_controlled(end));
        if self.sampled_session.is_some()
            || cluster.time < self.next_sample_at
            || is_malicious
            || zone(host) != zone(peer)
        {
            return;
        }
        self.next_sample_at = cluster.time + SESSION_SAMPLE_INTERVAL;
        let (started_at, number) = (cluster.time, id.number & SESSION_NUMBER_MASK);
        let (clocks, latest) = ([Wall(u64::MAX); 2], Wall(0));
        self.sampled_session = Some(SampledSession {
            host_indices: ends,
            session_number: number,
            started_at,
            initial_digests: [None, None],
            is_end_closed: [false, false],
            earliest_wall_times: clocks,
            latest_wall_time: latest,
        });
    }

    /// Returns the session that is being checked and the index of the host's end (0 for the initiator), if
    /// `id` identifies that session.
    fn find_sampled_session(
        &mut self,
        cluster: &Cluster,
        host: usize,
        id: SyncId,
    ) -> Option<(&mut SampledSession, usize)> {
        let session = self.sampled_session.as_mut()?;
        let end = usize::from(!id.ours);
        let same = session.host_indices[end] == host
            && cluster.resolve_peer(host, &id.peer) == Some(session.host_indices[1 - end])
            && session.session_number == id.number & SESSION_NUMBER_MASK;
        same.then_some((session, end))
    }
}

impl Reconciled {
    fn check_session(&mut self, cluster: &Cluster, session: &SampledSession) -> Result<(), String> {
        if session.host_indices.into_iter().any(|end| cluster.is_controlled(end)) {
            return Ok(());
        }
        let now = session.host_indices.map(|end| self.current_digests(cluster, end));
        for (sender, receiver) in [(0, 1), (1, 0)] {
            let Some(initial) = &session.initial_digests[sender] else { continue };
            let ends = (session.host_indices[sender], session.host_indices[receiver]);
            let clocks = (session.earliest_wall_times[receiver], session.latest_wall_time);
            check_receiver_has_all_records(cluster, ends, clocks, initial, (&now[sender], &now[receiver]))?;
        }
        Ok(())
    }

    fn current_digests(&mut self, cluster: &Cluster, i: usize) -> DigestSet {
        let Some(node) = cluster.hosts[i].up() else { return DigestSet::default() };
        let version = node.store_version();
        match self.digest_cache.get(&i) {
            Some((cached_version, digests)) if *cached_version == version => digests.clone(),
            _ => {
                let digests = DigestSet::new(node.digests().collect());
                self.digest_cache.insert(i, (version, digests.clone()));
                digests
            }
        }
    }
}

/// Checks that the receiver has every record that the sender had before the session and still has.
fn check_receiver_has_all_records(
    cluster: &Cluster,
    (sender, receiver): (usize, usize),
    clocks: (Wall, Wall),
    before: &DigestSet,
    (sender_now, receiver_now): (&DigestSet, &DigestSet),
) -> Result<(), String> {
    if before == receiver_now
        || before.iter().all(|digest| receiver_now.contains(digest) || !sender_now.contains(digest))
    {
        return Ok(());
    }
    let disk = &cluster.hosts[sender].disk;
    for record in disk.latest_records().into_iter().filter_map(|bytes| cluster.read(bytes)) {
        let digest = record.digest();
        let left_out =
            before.contains(&digest) && sender_now.contains(&digest) && !receiver_now.contains(&digest);
        if left_out && would_accept_record(cluster, receiver, clocks, &record) {
            let (sender, receiver) = (&cluster.hosts[sender].name, &cluster.hosts[receiver].name);
            return Err(format!(
                "{receiver} lacks {record:?} after reconciling with {sender}, which had the record"
            ));
        }
    }
    Ok(())
}

/// Returns whether host `i` would accept a record at the given clock readings: the host has no newer version,
/// and no rule excludes the record.
fn would_accept_record(cluster: &Cluster, i: usize, (clock, latest): (Wall, Wall), record: &Record) -> bool {
    let (id, host, now) = (record.id(), &cluster.hosts[i], cluster.corrected_wall_time(i));
    let newest = host.disk.newest(&wire::encode(id)).and_then(|bytes| cluster.read(bytes));
    let superseded = newest.is_some_and(|newest| record_precedence(&newest) >= record_precedence(record));
    // A claim expires together with its author's node record.
    let expires_at = match id.kind {
        RecordKind::WORKLOAD
        | RecordKind::TRUST
        | RecordKind::CERTIFICATE
        | RecordKind::CORDON
        | RecordKind::QUOTA
        | RecordKind::SECRET => None,
        RecordKind::CLAIM => {
            let node_records =
                host.disk.about(RecordKind::NODE, None).into_iter().filter_map(|b| cluster.read(b));
            let node_records = node_records.filter(|node| node.id().author == id.author);
            Some(node_records.map(|node| node.hlc().wall + node_record_ttl(&node)).max().unwrap_or_default())
        }
        RecordKind::NODE => Some(record.hlc().wall + node_record_ttl(record)),
        _ => Some(record.hlc().wall + NODE_RECORD_LIFE),
    };
    let is_expiring = expires_at.is_some_and(|end| end <= latest.max(now) + RECORD_EXPIRY_MARGIN);
    let early = record.hlc().wall > clock.min(now) + limit::CLOCK_AHEAD_MAX / 2;
    // The key of a certificate record names the node whose certificate is renewed.
    let renewed = id.key.parse::<PublicKey>().ok().filter(|_| id.kind == RecordKind::CERTIFICATE);
    let revoked = cluster.authority_on_host(i, RecordScope::DurableAndPending).is_none_or(|authority| {
        authority.is_revoked(&id.author) || renewed.is_some_and(|node| authority.is_revoked(&node))
    });
    host.up().is_some() && id.author != host.id.into() && !(superseded || is_expiring || early || revoked)
}
