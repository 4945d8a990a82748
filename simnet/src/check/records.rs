//! Checks that the records on disks are authentic and are never lost or rolled back.
//!
//! - A record on another host's disk is signed by its author. If the author is an honest host, the record is
//!   byte for byte one that this host created. Any other author is a key of the mesh: an operator, admission
//!   or root key.
//! - A record never replaces a newer one, unless the newer one is dated in the future, and never replaces
//!   another author's record.
//! - No record is accepted that is more than 30 s ahead of the host's clock.
//! - A workload record (especially a deletion), a trust document or a certificate is dropped only if its
//!   author, or the node whose certificate it renews, was revoked.
//! - The records in a node's memory match the durable and pending records on its disk.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::cluster::record_reader::{disk_key, node_record_ttl, record_precedence};
use crate::disk::DISPLACED_KEY_PREFIX;
use crate::hooks::{Checker, Observed};
use crate::lookup::Lookup;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_model::{Hash, Mono, PublicKey, limit, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::{NODE_RECORD_LIFE, is_corrected};
use orbweave_trust::{Authority, Genesis, Roles};
use std::collections::BTreeSet;
use std::time::Duration;

/// Minimum interval between comparisons of a node's in-memory records with its disk. In addition, one node
/// input per compared record must pass before the next comparison, so that checking costs no more than
/// simulating.
const DISK_COMPARISON_INTERVAL: Duration = Duration::from_millis(250);
/// Record kinds that are kept as long as their author is trusted.
const PERMANENT_RECORD_KINDS: [RecordKind; 5] =
    [RecordKind::WORKLOAD, RecordKind::TRUST, RecordKind::CERTIFICATE, RecordKind::CORDON, RecordKind::QUOTA];

/// Checks that stored records are authentic and are never lost or rolled back. See the [module](self).
#[derive(Debug, Default)]
pub struct Records {
    /// Digests of the records that hosts created.
    authored_record_digests: Lookup<Hash, ()>,
    /// The host that is currently starting, if any.
    starting_host: Option<usize>,
    next_disk_comparison_at: Mono,
    last_compared_host: usize,
    /// Number of `Settled` events to skip before a host's memory is next compared with its disk.
    events_until_disk_comparison: usize,
}

impl Checker for Records {
    fn name(&self) -> &'static str {
        "records"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Persist { writes, .. }) => {
                for (n, write) in writes.iter().enumerate() {
                    match write {
                        Write::PutRecord { key, value } => {
                            self.check_record_write(cluster, host, key, value, &writes[..n])?;
                        }
                        Write::DropRecord { key } => check_record_drop(cluster, host, key, writes)?,
                        Write::PutSelf { .. }
                        | Write::PutRelease { .. }
                        | Write::PutEntry { .. }
                        | Write::DropEntry { .. } => {}
                    }
                }
                Ok(())
            }
            Observed::Started => {
                self.starting_host = Some(host);
                Ok(())
            }
            Observed::Settled if self.starting_host == Some(host) => {
                self.starting_host = None;
                check_memory_matches_disk(cluster, host)
            }
            Observed::Settled
                if self.events_until_disk_comparison > 0 || cluster.time < self.next_disk_comparison_at =>
            {
                self.events_until_disk_comparison = self.events_until_disk_comparison.saturating_sub(1);
                Ok(())
            }
            Observed::Settled => {
                self.next_disk_comparison_at = cluster.time + DISK_COMPARISON_INTERVAL;
                self.last_compared_host = (self.last_compared_host + 1) % cluster.hosts.len();
                let other = self.last_compared_host;
                self.events_until_disk_comparison =
                    cluster.hosts[other].up().map_or(0, orbweave_core::Node::record_count);
                check_memory_matches_disk(cluster, other)
                    .map_err(|why| format!("{}: {why}", cluster.hosts[other].name))
            }
            _ => Ok(()),
        }
    }
}

impl Records {
    fn check_record_write(
        &mut self,
        cluster: &Cluster,
        host: usize,
        key: &[u8],
        value: &[u8],
        before: &[Write],
    ) -> Result<(), String> {
        if cluster.is_controlled(host) {
            return Ok(());
        }
        let record = cluster.read(value).ok_or("the node stored a record without a valid signature")?;
        if wire::encode(record.id()) != key && !key.starts_with(DISPLACED_KEY_PREFIX) {
            return Err(format!("{record:?} replaces another author's record"));
        }
        self.check_authentic(cluster, host, &record)?;
        if !cluster.is_author(host, &record) {
            let latest = cluster.corrected_wall_time(host) + limit::CLOCK_AHEAD_MAX;
            if record.hlc().wall > latest {
                let ahead = record.hlc().wall.0 - latest.0;
                return Err(format!(
                    "{record:?} is dated in the future and was accepted {ahead} ms too early"
                ));
            }
        }
        let same = |write: &Write| match write {
            Write::PutRecord { key: other, value } if other == key => Some(Some(value.clone())),
            Write::DropRecord { key: other } if other == key => Some(None),
            _ => None,
        };
        let held = match before.iter().rev().find_map(same) {
            Some(in_batch) => in_batch,
            None => cluster.hosts[host].disk.newest(key).map(<[u8]>::to_vec),
        };
        match held.and_then(|bytes| cluster.read(&bytes)) {
            // A record dated by a clock that ran ahead is superseded by its author's later records.
            Some(held) if is_corrected(held.hlc(), record.hlc(), cluster.wall() + limit::CLOCK_AHEAD_MAX) => {
                Ok(())
            }
            // A node's own record replaces its previous one, regardless of timestamps.
            Some(_) if cluster.is_author(host, &record) => Ok(()),
            Some(held) if record_precedence(&held) > record_precedence(&record) => {
                Err(format!("{record:?} replaces the newer {held:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a record was really created by its author.
    fn check_authentic(&mut self, cluster: &Cluster, host: usize, record: &Record) -> Result<(), String> {
        let digest = record.digest();
        match cluster.author_of(record) {
            _ if cluster.is_author(host, record) => {
                self.authored_record_digests.get_or_insert_with(digest, || ());
            }
            Some(author) if cluster.is_controlled(author) => {}
            Some(author) => {
                let is_preloaded = || {
                    let key = wire::encode(record.id());
                    cluster.hosts[author].disk.record(&key).is_some_and(|held| held == &record.bytes()[..])
                };
                if self.authored_record_digests.get(&digest).is_none() && !is_preloaded() {
                    return Err(format!("{record:?} was not created by its author"));
                }
            }
            None if cluster.is_authorized_key(&record.id().author) => {}
            None => return Err(format!("{record:?} is signed by an unauthorized key")),
        }
        Ok(())
    }
}

/// Checks that a record of a permanent kind is dropped only because of a revocation.
fn check_record_drop(cluster: &Cluster, host: usize, key: &[u8], writes: &[Write]) -> Result<(), String> {
    if cluster.is_controlled(host) || key.starts_with(DISPLACED_KEY_PREFIX) {
        return Ok(());
    }
    let held = cluster.hosts[host].disk.newest(key).and_then(|bytes| cluster.read(bytes));
    let Some(record) = held.filter(|record| PERMANENT_RECORD_KINDS.contains(&record.id().kind)) else {
        return Ok(());
    };
    let authority = cluster.authority_on_host(host, RecordScope::DurableAndPending);
    let mut revoked = authority.is_some_and(|authority| is_revoked(&authority, record.id()));
    // The revocation itself may be in the same batch.
    revoked |= writes.iter().any(|write| match write {
        Write::PutRecord { value, .. } => {
            cluster.read(value).is_some_and(|record| record.id().kind == RecordKind::TRUST)
        }
        _ => false,
    });
    if revoked { Ok(()) } else { Err(format!("{record:?} was dropped too early, without a revocation")) }
}

/// Returns whether a record's author, or the node whose certificate it renews, is revoked.
fn is_revoked(authority: &Authority, id: &RecordId) -> bool {
    let is_subject_revoked = id.key.parse().is_ok_and(|key| authority.is_revoked(&key));
    authority.is_revoked(&id.author) || (id.kind == RecordKind::CERTIFICATE && is_subject_revoked)
}

/// Checks that the records in a node's memory match the durable and pending records on its disk.
fn check_memory_matches_disk(cluster: &Cluster, i: usize) -> Result<(), String> {
    let host = &cluster.hosts[i];
    let Some(node) = host.up().filter(|_| !cluster.is_controlled(i)) else { return Ok(()) };
    if host.clock_set_at > Mono(0) && host.last_wakeup_time_and_count.0 <= host.clock_set_at {
        // The node has not read its clock since the clock was set.
        return Ok(());
    }
    let in_memory: BTreeSet<Hash> = node.digests().collect();
    let (authority, now) =
        (cluster.authority_on_host(i, RecordScope::DurableAndPending), cluster.corrected_wall_time(i));
    let mut written = BTreeSet::new();
    for bytes in host.disk.latest_records() {
        let Some(record) = cluster.read(bytes) else { continue };
        written.insert(record.digest());
        let RecordId { kind, key, author } = record.id();
        // The node's own newest record may still be staged, in which case it uses the previous one.
        let own = *author == host.id.into();
        let staged = own || host.disk.record(&disk_key(*kind, key, *author)) != Some(bytes);
        let ttl = if *kind == RecordKind::NODE { node_record_ttl(&record) } else { NODE_RECORD_LIFE };
        // A clock that ran ahead until peers corrected it may have expired records slightly early.
        let is_live =
            PERMANENT_RECORD_KINDS.contains(kind) || record.hlc().wall + ttl > now + limit::CLOCK_AHEAD_MAX;
        let trusted = authority.as_ref().is_some_and(|a| !is_revoked(a, record.id()));
        if !staged && is_live && trusted && !in_memory.contains(&record.digest()) {
            return Err(format!("{record:?} is on the node's disk, but not in its memory"));
        }
    }
    match in_memory.difference(&written).next() {
        // A backlog means that the node has not yet received disk completions from while it was frozen.
        Some(_) if host.disk.pending() > 0 || !host.queued_inputs.is_empty() => Ok(()),
        Some(digest) => {
            let record = node.records().find(|record| record.digest() == *digest);
            Err(format!("the node has {record:?} in memory, but not on its disk"))
        }
        None => Ok(()),
    }
}

impl Cluster {
    /// Returns whether `key` is an operator, admission or root key. These keys may author records although
    /// they belong to no host.
    fn is_authorized_key(&self, key: &PublicKey) -> bool {
        let entitled = |roles: Roles| roles.contains(Roles::OPERATE) || roles.contains(Roles::ADMIT);
        Genesis::verify(&self.world.genesis, None, &*self.signature_cache).is_ok_and(|(_, genesis)| {
            genesis.roots.contains(key) || genesis.grants.iter().any(|g| g.key == *key && entitled(g.roles))
        })
    }
}
