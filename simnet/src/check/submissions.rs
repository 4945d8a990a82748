//! Checks that submitted records still exist at the end of a run. Checking that nodes have the same records
//! is not enough, because that also holds if every node lost a record.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use orbweave_core::WorkloadSpec;
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::{Release, RollbackGuard};
use std::collections::BTreeMap;

/// Checks that the last submitted version of each record is stored in the mesh (island) to which it was
/// submitted, unless a node rejected the record for a reason that still applies. `submissions` maps each
/// record id to the receiving host and the command id.
pub fn known(cluster: &Cluster, submissions: &BTreeMap<RecordId, (usize, u64)>) -> Result<(), String> {
    for (id, (host, command)) in submissions {
        let receiver = &cluster.hosts[*host];
        let Some(record) = receiver.submission(*command).and_then(|bytes| cluster.read(bytes)) else {
            continue;
        };
        match receiver.replies.get(command) {
            None => {
                return Err(format!("{} has not responded to the submission of {record:?}", receiver.name));
            }
            Some(Err(_)) if has_invalid_release(cluster, *host, &record) => continue,
            Some(Err(why)) => return Err(format!("{} rejected {record:?}: {why}", receiver.name)),
            Some(Ok(())) => {}
        }
        let mut island_hosts = cluster.on_land_in(cluster.island_by_host[*host]);
        let Some((first, node)) = island_hosts.find_map(|(_, host)| Some((host, host.up()?))) else {
            continue;
        };
        let held = node.records().find(|held| held.id() == id);
        if held.is_none_or(|held| held.digest() != record.digest()) {
            return Err(format!(
                "{} holds {held:?}, but the last submitted version is {record:?}",
                first.name
            ));
        }
    }
    Ok(())
}

/// Returns the host and command id of each submission that was rejected for a reason that no longer applies,
/// and would succeed if repeated.
pub fn refused(cluster: &Cluster, submissions: &BTreeMap<RecordId, (usize, u64)>) -> Vec<(usize, u64)> {
    let is_refused = |(host, command): &(usize, u64)| {
        let receiver = &cluster.hosts[*host];
        let record = || receiver.submission(*command).and_then(|bytes| cluster.read(bytes));
        matches!(receiver.replies.get(command), Some(Err(_)))
            && record().is_some_and(|record| !has_invalid_release(cluster, *host, &record))
    };
    submissions.values().copied().filter(is_refused).collect()
}

/// Returns whether a record is a workload whose release fails verification.
fn has_invalid_release(cluster: &Cluster, host: usize, record: &Record) -> bool {
    let Ok(spec) = WorkloadSpec::decode(record.body()) else { return false };
    let Some(authority) = cluster.authority_on_host(host, RecordScope::DurableAndPending) else {
        return false;
    };
    let (guard, now) = (RollbackGuard::new(), cluster.corrected_wall_time(host));
    record.id().kind == RecordKind::WORKLOAD
        && Release::verify(&spec.release, &authority, &guard, now, &*cluster.signature_cache).is_err()
}
