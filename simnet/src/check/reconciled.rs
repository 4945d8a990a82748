//! Checks that after a successful reconciliation both nodes have all records that either had before.
//!
//! A session is successful when both sides have closed it. A record is then wrongly omitted if one side lacks
//! it although the other had it at the start and still has it. A record is exempt if the receiver may not
//! accept it: its author or the node whose certificate it renews is revoked, it is dated in the future, it is
//! about to expire, or it is the receiver's own record from an earlier incarnation.
//!
//! Sessions in which a record is rejected, sessions with a malicious host, sessions between zones and partial
//! sessions are not checked.

use super::knowledge::RecordSet;
use super::{Checker, Observed};
use crate::cluster::Cluster;
use crate::cluster::reader::{node_record_ttl, record_precedence};
use orbweave_core::io::SyncId;
use orbweave_core::report::StoreVersion;
use orbweave_core::{EventKind, Output};
use orbweave_model::{Hash, Mono, PublicKey, Wall, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::NODE_RECORD_LIFE;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Minimum interval between the starts of two checked sessions. Only one session is checked at a time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which both sides abort a session, possibly without completing it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Records that expire within this time may be omitted.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// Mask that extracts the initiator's session number from the responder's session number.
const SESSION_NUMBER_MASK: u64 = (1 << 40) - 1;

/// First bytes of a session that covers all records: a frame of kind 0. Other sessions cover only a subset.
const HELLO_PREFIX: [u8; 2] = [0x82, 0];

/// Checks that a reconciliation omits no record. See the [module](self).
#[derive(Debug, Default)]
pub struct Reconciled {
    watched: Option<Session>,
    next_sample_at: Mono,
    /// Cached record digests of each host, with the store version they were read at. Most sessions change
    /// nothing.
    digest_cache: BTreeMap<usize, (StoreVersion, DigestSet)>,
}

/// The digests of all records that a host has.
type DigestSet = Rc<BTreeSet<Hash>>;

/// A reconciliation session in progress. Arrays hold the initiator first, then the responder.
#[derive(Debug)]
struct Session {
    ends: [usize; 2],
    number: u64,
    started_at: Mono,
    /// The records that each side had when it entered the session.
    initial_digests: [Option<DigestSet>; 2],
    closed: [bool; 2],
    /// The earliest wall-clock time seen on each side. A record that it deferred as dated in the future may
    /// not appear so later.
    earliest_clocks: [Wall; 2],
    /// The latest wall-clock time seen on either side. Records that had expired by then were omitted.
    latest_clock: Wall,
}

impl Session {
    fn record_clock(&mut self, end: usize, wall: Wall) {
        self.earliest_clocks[end] = self.earliest_clocks[end].min(wall);
        self.latest_clock = self.latest_clock.max(wall);
    }
}

impl Checker for Reconciled {
    fn name(&self) -> &'static str {
        "reconciled"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Sync { id, bytes }) => {
                if bytes.starts_with(&HELLO_PREFIX) {
                    self.maybe_watch_session(cluster, host, *id);
                }
                if let Some((session, end)) = self.watched_session(cluster, host, *id) {
                    session.record_clock(end, cluster.corrected_wall_time(host));
                }
                if let Some((session, end)) = self.watched_session(cluster, host, *id)
                    && session.initial_digests[end].is_none()
                {
                    let digests = self.current_digests(cluster, host);
                    if let Some(session) = &mut self.watched {
                        session.initial_digests[end] = Some(digests);
                    }
                }
            }
            Observed::Output(Output::SyncClose { id }) => {
                if let Some((session, end)) = self.watched_session(cluster, host, *id) {
                    session.record_clock(end, cluster.corrected_wall_time(host));
                    session.closed[end] = true;
                }
            }
            Observed::Output(Output::Notify(event)) if event.kind == EventKind::RecordRefused => {
                self.watched.take_if(|session| session.ends.contains(&host));
            }
            Observed::Killed | Observed::Started | Observed::Frozen => {
                self.watched.take_if(|session| session.ends.contains(&host));
            }
            Observed::Settled => {
                self.watched.take_if(|session| cluster.time.since(session.started_at) > SESSION_TIMEOUT);
                if let Some(session) = self.watched.take_if(|session| session.closed == [true, true]) {
                    return self.check_session(cluster, &session);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Reconciled {
    /// Starts watching a new session, if the next sample is due.
    fn maybe_watch_session(&mut self, cluster: &Cluster, host: usize, id: SyncId) {
        let Some(peer) = cluster.resolve_peer(host, &id.peer).filter(|_| id.ours) else { return };
        let ends = [host, peer];
        let zone = |end: usize| &cluster.hosts[end].options.zone;
        let is_malicious = ends.into_iter().any(|end| cluster.is_controlled(end));
        if self.watched.is_some()
            || cluster.time < self.next_sample_at
            || is_malicious
            || zone(host) != zone(peer)
        {
            return;
        }
        self.next_sample_at = cluster.time + SAMPLE_INTERVAL;
        let (started_at, number) = (cluster.time, id.number & SESSION_NUMBER_MASK);
        let (clocks, latest) = ([Wall(u64::MAX); 2], Wall(0));
        self.watched = Some(Session {
            ends,
            number,
            started_at,
            initial_digests: [None, None],
            closed: [false, false],
            earliest_clocks: clocks,
            latest_clock: latest,
        });
    }

    /// Returns the watched session and the index of the host's end, if `id` identifies that session.
    fn watched_session(
        &mut self,
        cluster: &Cluster,
        host: usize,
        id: SyncId,
    ) -> Option<(&mut Session, usize)> {
        let session = self.watched.as_mut()?;
        let end = usize::from(!id.ours);
        let same = session.ends[end] == host
            && cluster.resolve_peer(host, &id.peer) == Some(session.ends[1 - end])
            && session.number == id.number & SESSION_NUMBER_MASK;
        same.then_some((session, end))
    }
}

impl Reconciled {
    fn check_session(&mut self, cluster: &Cluster, session: &Session) -> Result<(), String> {
        if session.ends.into_iter().any(|end| cluster.is_controlled(end)) {
            return Ok(());
        }
        let now = session.ends.map(|end| self.current_digests(cluster, end));
        for (sender, receiver) in [(0, 1), (1, 0)] {
            let Some(initial) = &session.initial_digests[sender] else { continue };
            let ends = (session.ends[sender], session.ends[receiver]);
            let clocks = (session.earliest_clocks[receiver], session.latest_clock);
            check_nothing_omitted(cluster, ends, clocks, initial, (&now[sender], &now[receiver]))?;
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
fn check_nothing_omitted(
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
        if left_out && would_accept(cluster, receiver, clocks, &record) {
            let (sender, receiver) = (&cluster.hosts[sender].name, &cluster.hosts[receiver].name);
            return Err(format!(
                "{receiver} lacks {record:?} after it reconciled with {sender}, which had it"
            ));
        }
    }
    Ok(())
}

/// Returns whether a host would accept a record, given these clock readings: it has no newer version, and no
/// rule excludes the record.
fn would_accept(cluster: &Cluster, i: usize, (clock, latest): (Wall, Wall), record: &Record) -> bool {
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
    let is_expiring = expires_at.is_some_and(|end| end <= latest.max(now) + EXPIRY_MARGIN);
    let early = record.hlc().wall > clock.min(now) + limit::CLOCK_AHEAD_MAX / 2;
    // The key of a certificate record names the node whose certificate is renewed.
    let renewed = id.key.parse::<PublicKey>().ok().filter(|_| id.kind == RecordKind::CERTIFICATE);
    let revoked = cluster.authority_at(i, RecordSet::WithPending).is_none_or(|authority| {
        authority.is_revoked(&id.author) || renewed.is_some_and(|node| authority.is_revoked(&node))
    });
    host.up().is_some() && id.author != host.id.into() && !(superseded || is_expiring || early || revoked)
}
