//! Checks the copies of stored data on the hosts' disks, in runs with a `[data]` table.
//!
//! When a voter's record of joining a voter set becomes durable, its disk must hold every key and object that
//! an earlier set acknowledged. At the end of the run, all voters must be alive and hold all the data, and
//! there must be three voters if enough hosts exist.

use crate::cluster::Cluster;
use crate::cluster::data::{StoredItem, WrittenData};
use crate::hooks::{Checker, Observed};
use crate::host::Host;
use orbweave_core::cordon::Service;
use orbweave_core::durability::TARGET_COPY_COUNT;
use orbweave_core::entry::{DatabaseEntry, StoreEntry};
use orbweave_core::exclusive::{Change, Exclusive};
use orbweave_core::object::ObjectEntry;
use orbweave_core::voting::Votes;
use orbweave_model::{WorkloadName, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};

/// Checks that a new voter has every acknowledged key and object. See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct VoterHandoverChecker {
    /// The last voter set that each host joined, per workload.
    joined_voter_sets: BTreeMap<(usize, WorkloadName), Change>,
}

impl Checker for VoterHandoverChecker {
    fn name(&self) -> &'static str {
        "handover"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, i: usize, event: &Observed<'_>) -> Result<(), String> {
        let (Some(data), Observed::Durable { records, .. }) = (&cluster.storage_clients, event) else {
            return Ok(());
        };
        let host = &cluster.hosts[i];
        for (name, set) in
            records.iter().filter_map(|bytes| parse_joined_voter_set(host, &cluster.read(bytes)?))
        {
            if let Some(written) = data.written_by_workload.get(&name)
                && self.joined_voter_sets.insert((i, name.clone()), set) != Some(set)
                && set != Change::default()
                // On a slow disk the record may outlast the set, and a replaced voter deletes its objects.
                && cluster.newest_voters(&name).is_none_or(|voters| {
                    voters.change() <= set || voters.lenders().contains(&host.id)
                })
            {
                let earlier =
                    written.acknowledged_items.iter().filter(|(_, set_number)| **set_number < set.number());
                check_disk_has_items(host, &name, earlier.map(|(item, _)| *item), false).map_err(|why| {
                    format!("the node joined voter set {} of {name}, but {why}", set.number())
                })?;
            }
        }
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        cluster.storage_clients.as_ref().map_or(Ok(()), |data| {
            data.check_contested_data_read().and_then(|()| data.check_objects_linearizable())
        })
    }
}

/// Returns the workload and the voter set that `host` joined according to `record`. Returns `None` unless
/// `record` is a vote record written by `host`.
fn parse_joined_voter_set(host: &Host, record: &Record) -> Option<(WorkloadName, Change)> {
    let id = Some(record.id()).filter(|id| id.kind == RecordKind::VOTE && id.author == host.id.into())?;
    Some((id.key.parse().ok()?, Votes::decode(record.body()).ok()?.change.unwrap_or_default()))
}

/// Returns the store name and key of each of a workload's registers that has a value on a host's disk.
fn stored_registers(host: &Host, workload: &WorkloadName, must_be_sound: bool) -> BTreeSet<(String, String)> {
    let register = |bytes| match wire::decode_open("an entry", bytes, 2 * limit::LETTER_BYTES_MAX).ok()? {
        DatabaseEntry::Store(StoreEntry::Register(entry)) if entry.workload == *workload => {
            let value = entry.content.value?;
            let is_unfinished =
                ObjectEntry::decode(Some(&value)).is_ok_and(|object| object.current.is_none());
            // The suffix distinguishes incarnations of a store.
            let store = entry.store.split('@').next()?.to_owned();
            let is_wrong = entry.key.starts_with("once-") && value[..] != *entry.key.as_bytes();
            (!(is_unfinished || (is_wrong && must_be_sound))).then_some((store, entry.key))
        }
        _ => None,
    };
    host.disk.durable_entry_values().filter_map(register).collect()
}

/// Checks that a host's disk has all `items`, including the contents of objects.
fn check_disk_has_items(
    host: &Host,
    workload: &WorkloadName,
    items: impl Iterator<Item = StoredItem>,
    must_be_sound: bool,
) -> Result<(), String> {
    let registers = stored_registers(host, workload, must_be_sound);
    for item in items {
        if !registers.contains(&(item.store_name(), item.name())) {
            return Err(format!("lacks the key {}", item.name()));
        }
        if matches!(item, StoredItem::WriteOnceObject(upload) if !host.disk.has_object(workload, upload)) {
            return Err(format!("lacks the bytes of {}", item.name()));
        }
    }
    Ok(())
}

impl Cluster {
    /// Returns the workloads listed in the scenario's `[data]` table.
    pub(crate) fn storage_test_workloads(&self) -> impl Iterator<Item = &WorkloadName> {
        self.storage_clients
            .iter()
            .flat_map(|data| data.written_by_workload.keys().chain(&data.exclusive_workloads))
    }

    /// Returns the newest voter set of a workload on any running node.
    pub(crate) fn newest_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        let known = self.hosts.iter().filter_map(|host| host.node.as_ref()?.current_voters(workload));
        known.max_by_key(|voters| voters.change())
    }

    /// Returns the number of the last voter set that can have acknowledged a write to a node that knows `known`.
    /// A forwarded write runs in the set that its voter knows, once a majority has joined that.
    pub(crate) fn latest_serving_set(&self, workload: &WorkloadName, known: &Exclusive) -> u64 {
        let Some(newest) = self.newest_voters(workload).filter(|newest| newest.change() > known.change())
        else {
            return known.change().number();
        };
        let hosts = newest.lenders().iter().filter_map(|voter| self.host_of(voter)).map(|i| &self.hosts[i]);
        let joined = hosts.filter(|host| self.joined_voter_set_on_disk(host, workload) == newest.change());
        let is_serving = joined.count() > newest.lenders().len() / 2;
        known.change().number().max(newest.change().number().saturating_sub(u64::from(!is_serving)))
    }

    /// Returns the newest voter set that a host has joined, according to its disk.
    fn joined_voter_set_on_disk(&self, host: &Host, workload: &WorkloadName) -> Change {
        let records = host.disk.durable_about(RecordKind::VOTE, Some(workload.as_str()));
        let joined = records.into_iter().find_map(|bytes| parse_joined_voter_set(host, &self.read(bytes)?));
        joined.map(|(_, set)| set).unwrap_or_default()
    }

    /// Returns the host indices of a workload's voters. Fails if a voter has not yet joined the newest known
    /// voter set, or if any host has joined a later set.
    pub(crate) fn voter_hosts_if_converged(&self, workload: &WorkloadName) -> Result<Vec<usize>, String> {
        let voters =
            self.newest_voters(workload).ok_or_else(|| format!("no node knows the voters of {workload}"))?;
        let is_voter = |host: &Host| voters.lenders().contains(&host.id);
        for host in &self.hosts {
            let (joined, set) = (self.joined_voter_set_on_disk(host, workload), voters.change());
            if joined.number() > set.number() || (is_voter(host) && joined != set) {
                let (name, joined, set) = (&host.name, joined.number(), set.number());
                return Err(format!(
                    "{name} is in voter set {joined} of {workload}, but the newest is {set}"
                ));
            }
        }
        Ok((0..self.hosts.len()).filter(|i| is_voter(&self.hosts[*i])).collect())
    }
}

/// Checks that every workload's data is fully replicated on live voters, and that the simulated clients have
/// read all data back.
pub(crate) fn check_data_fully_replicated(cluster: &Cluster) -> Result<(), String> {
    let Some(data) = &cluster.storage_clients else { return Ok(()) };
    for workload in cluster.storage_test_workloads() {
        let newest = cluster.newest_voters(workload);
        let is_voter = |host: &&Host| newest.is_some_and(|voters| voters.lenders().contains(&host.id));
        let voters: Vec<&Host> = cluster.hosts.iter().filter(is_voter).collect();
        let is_open = |host: &Host| host.up().is_some_and(|node| node.service(host.id) == Service::Open);
        if let Some(absent) = voters.iter().find(|host| !is_open(host)) {
            return Err(format!("{} is stopped or drained, but is still a voter of {workload}", absent.name));
        }
        cluster.voter_hosts_if_converged(workload)?;
        let is_behind = |(_, host): &(usize, &Host)| {
            host.up().is_some_and(|node| node.current_voters(workload) != newest)
        };
        if let Some((_, host)) = cluster.up().find(is_behind) {
            return Err(format!("{} does not know the newest voters of {workload}", host.name));
        }
        if let Some((_, host)) = cluster
            .up()
            .find(|(_, host)| host.up().is_some_and(|node| node.conflicts().contains_key(workload)))
        {
            return Err(format!("{} reports concurrent changes to {workload}", host.name));
        }
        let written = data.written_by_workload.get(workload);
        let may_vote =
            |host: &Host| written.is_some() || voters.iter().all(|v| v.options.zone == host.options.zone);
        let eligible = cluster.hosts.iter().filter(|host| is_open(host) && may_vote(host)).count();
        if voters.len() < TARGET_COPY_COUNT && eligible >= TARGET_COPY_COUNT {
            return Err(format!(
                "{workload} has too few voters: {}, although {eligible} hosts are eligible",
                voters.len()
            ));
        }
        if let Some(written) = written {
            data.check_audit_complete()?;
            for voter in voters {
                check_has_all_data(voter, workload, written)
                    .map_err(|why| format!("{} {why} of {workload}", voter.name))?;
            }
        }
    }
    Ok(())
}

/// Checks that a host's disk has every write-once item and the last version of each reused object.
fn check_has_all_data(host: &Host, workload: &WorkloadName, written: &WrittenData) -> Result<(), String> {
    check_disk_has_items(host, workload, written.acknowledged_items.keys().copied(), true)?;
    let missing =
        written.uploads_read_in_audit.iter().find(|(_, upload)| !host.disk.has_object(workload, **upload));
    missing.map_or(Ok(()), |(item, _)| Err(format!("lacks the bytes of {}", item.name())))
}
