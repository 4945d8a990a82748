//! Models object contents on the hosts' disks: downloads, and the sweep that repairs and deletes them.
//!
//! The sweep is more aggressive than the real one. A node deletes acknowledged uploads as soon as the core
//! reports that it holds no objects, without verifying that the voters have them.

use super::upload::size_of_upload;
use super::{CONTAINER, DataStep, Item, PendingOperation, upload_id, upload_number};
use crate::cluster::Cluster;
use orbweave_core::durability::{FetchOutcome, ObjectFetch};
use orbweave_core::object::{self, ObjectEntry, Verdict};
use orbweave_core::register::{KEYS_AT_ONCE_MAX, StoreOperation};
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// How often a voter compares its disk with the index.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// How long a replaced object stays readable.
const READ_TIME: Duration = Duration::from_secs(15);
/// Throughput of one transfer. The receiver's disk adds `DISK_TIME`.
const BYTES_PER_MS: u64 = 12_500;
const DISK_TIME: Duration = Duration::from_millis(3);

impl Cluster {
    /// Returns whether objects can be transferred between two hosts, which requires a working link.
    pub(crate) fn can_transfer(&self, i: usize, peer: usize) -> bool {
        i == peer || (self.connected(i, peer) && self.reachable(i, peer))
    }

    pub(super) fn transfer_time(&mut self, i: usize, peer: usize, bytes: u64) -> Duration {
        if i == peer {
            return DISK_TIME;
        }
        self.links.round_trip(self.time, i as u32, peer as u32)
            + Duration::from_millis(bytes / BYTES_PER_MS)
            + DISK_TIME
    }

    /// Returns a host from which `i` can read an upload, or else the reachable nodes that lack it.
    pub(super) fn find_upload_source(
        &self,
        i: usize,
        workload: &WorkloadName,
        upload: u64,
    ) -> Result<usize, Vec<NodeId>> {
        let peers = || (0..self.hosts.len()).filter(|peer| *peer != i && self.can_transfer(i, *peer));
        let source =
            [i].into_iter().chain(peers()).find(|host| self.hosts[*host].disk.has_object(workload, upload));
        source.ok_or_else(|| peers().map(|peer| self.hosts[peer].id).collect())
    }

    /// Starts downloading an object that the core needs on this host.
    pub(crate) fn fetch_object(&mut self, i: usize, fetch: &ObjectFetch) {
        self.download(i, &fetch.workload, upload_number(fetch.version.upload), Some(fetch.id));
    }

    fn download(&mut self, i: usize, workload: &WorkloadName, upload: u64, fetch: Option<u64>) {
        match (self.find_upload_source(i, workload, upload), fetch) {
            (Ok(source), _) => {
                let (took, from) = (
                    self.transfer_time(i, source, size_of_upload(upload)),
                    (source, self.hosts[source].life),
                );
                self.step_later(
                    i,
                    took,
                    DataStep::Downloaded { workload: workload.clone(), upload, from, fetch },
                );
            }
            (Err(absent_on), Some(id)) => {
                self.step_later(i, DISK_TIME, DataStep::Fetched(id, FetchOutcome::Failed { absent_on }));
            }
            (Err(_), None) => {}
        }
    }

    pub(super) fn on_downloaded(
        &mut self,
        i: usize,
        object: (WorkloadName, u64),
        (source, incarnation): (usize, u32),
        fetch: Option<u64>,
    ) {
        let has_arrived = self.hosts[source].life == incarnation && self.can_transfer(i, source);
        let host = &mut self.hosts[i];
        if has_arrived && source != i && !host.disk_full {
            host.disk.objects.insert(object.clone());
        }
        let is_stored = host.disk.objects.contains(&object);
        if let Some(id) = fetch {
            self.data
                .iter_mut()
                .for_each(|data| data.count(if is_stored { "fetches" } else { "failed-fetches" }));
            let outcome =
                if is_stored { FetchOutcome::Stored } else { FetchOutcome::Failed { absent_on: Vec::new() } };
            self.report_fetch(i, id, outcome);
        }
    }

    pub(super) fn report_fetch(&mut self, i: usize, id: u64, outcome: FetchOutcome) {
        let now = self.hosts[i].now(self.time);
        if let Some(node) = self.hosts[i].node.as_mut() {
            node.object_fetched(now, id, outcome);
        }
        self.drain_outputs(i);
    }

    pub(super) fn sweep(&mut self, i: usize) {
        self.step_later(i, SWEEP_INTERVAL, DataStep::Sweep);
        let workloads: Vec<WorkloadName> =
            self.data.iter().flat_map(|data| data.stores.keys().cloned()).collect();
        for workload in workloads {
            let Some(node) = self.hosts[i].up() else { return };
            let Some(report) = node.container(&workload, CONTAINER) else { continue };
            if report.is_kept_here {
                self.repair(i, &workload);
            } else if !node.holds_objects(&workload)
                && let Some(data) = &self.data
            {
                let is_acknowledged =
                    |upload: &u64| data.objects.get(upload).is_some_and(|(_, acknowledged)| *acknowledged);
                self.hosts[i]
                    .disk
                    .objects
                    .retain(|(owner, upload)| *owner != workload || !is_acknowledged(upload));
            }
        }
    }

    /// Starts a repair by reading the index, if a repair is due.
    fn repair(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.data.as_mut() else { return };
        let next = data.next_repair.entry((i, workload.clone())).or_insert(self.time + REPAIR_INTERVAL);
        if self.time < *next {
            return;
        }
        *next = self.time + REPAIR_INTERVAL;
        let here = self.hosts[i].disk.objects.iter().filter(|(owner, _)| owner == workload);
        let uploads: Vec<u64> = here.map(|(_, upload)| *upload).collect();
        let mut items: BTreeSet<Item> =
            uploads.iter().filter_map(|upload| Some(data.objects.get(upload)?.0)).collect();
        let written = data.written_mut(workload);
        items.extend(written.acknowledged.range(Item::Object(0)..).map(|(item, _)| *item));
        items.extend(written.calls.keys());
        let items: Vec<Item> = items.into_iter().take(KEYS_AT_ONCE_MAX).collect();
        let get = StoreOperation::Get(items.iter().map(|item| item.name()).collect());
        self.send_store_request(
            i,
            (workload, object::index_of(CONTAINER)),
            get,
            Some(PendingOperation::Sweep { items, uploads }),
        );
    }

    /// Downloads the objects that a voter lacks, and discards the `uploads` that the index does not
    /// reference.
    pub(super) fn on_swept(
        &mut self,
        i: usize,
        workload: &WorkloadName,
        index: BTreeMap<Item, Option<Vec<u8>>>,
        uploads: &[u64],
    ) {
        let decode = |(item, value): (Item, Option<Vec<u8>>)| {
            Some((item, ObjectEntry::decode(value.as_deref()).ok()?))
        };
        let index: BTreeMap<Item, ObjectEntry> = index.into_iter().filter_map(decode).collect();
        if let Some(written) = self.data.as_mut().map(|data| data.written_mut(workload)) {
            // A write with an unknown outcome may take effect after the audit, which then reads the object again.
            let current = |item| Some(upload_number(index.get(item)?.current?.upload));
            let changed = written
                .last_uploads
                .iter()
                .filter(|(item, upload)| index.contains_key(item) && current(*item) != Some(**upload));
            written.unread.extend(changed.map(|(item, _)| *item));
        }
        for upload in
            index.values().filter_map(|entry| entry.current).map(|version| upload_number(version.upload))
        {
            if !self.hosts[i].disk.has_object(workload, upload) {
                self.download(i, workload, upload, None);
            }
        }
        for upload in uploads {
            let entry = self.data.as_ref().and_then(|data| index.get(&data.objects.get(upload)?.0));
            if entry.is_some_and(|entry| entry.verdict(upload_id(*upload), self.wall()) == Verdict::Unnamed) {
                self.step_later(i, READ_TIME, DataStep::Discard(workload.clone(), *upload));
            }
        }
    }
}
