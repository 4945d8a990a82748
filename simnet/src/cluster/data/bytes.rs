//! Models object contents on the hosts' disks: downloads, and the periodic sweep that fetches missing objects
//! and deletes unneeded ones.
//!
//! The sweep is more aggressive than the real one. A node deletes acknowledged uploads as soon as the core
//! reports that the node should hold no objects, without verifying that the voters have them.

use super::upload::size_of_upload;
use super::{CONTAINER_NAME, PendingOperation, StorageClientStep, StoredItem, upload_id, upload_number};
use crate::cluster::Cluster;
use orbweave_core::durability::{FetchOutcome, ObjectFetch};
use orbweave_core::interface::Input;
use orbweave_core::object::{self, ObjectEntry, Verdict};
use orbweave_core::register::{KEYS_AT_ONCE_MAX, StoreOperation};
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const OBJECT_SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a voter compares the objects on its disk with the container's index.
const OBJECT_REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// How long a replaced object stays readable.
const REPLACED_OBJECT_RETENTION: Duration = Duration::from_secs(15);
/// Throughput of one object transfer, in bytes per millisecond. The receiver's disk adds `DISK_LATENCY` to
/// each transfer.
const TRANSFER_BYTES_PER_MS: u64 = 12_500;
const DISK_LATENCY: Duration = Duration::from_millis(3);

impl Cluster {
    /// Returns whether objects can be transferred between two hosts, which requires a working link.
    pub(crate) fn can_transfer_objects(&self, i: usize, peer: usize) -> bool {
        i == peer || (self.connected(i, peer) && self.is_reachable(i, peer))
    }

    pub(super) fn object_transfer_time(&mut self, i: usize, peer: usize, bytes: u64) -> Duration {
        if i == peer {
            return DISK_LATENCY;
        }
        self.links.round_trip(self.time, i as u32, peer as u32)
            + Duration::from_millis(bytes / TRANSFER_BYTES_PER_MS)
            + DISK_LATENCY
    }

    /// Returns a host from which host `i` can read an upload. If there is none, the error lists the reachable
    /// nodes, all of which lack the upload.
    pub(super) fn find_upload_source(
        &self,
        i: usize,
        workload: &WorkloadName,
        upload: u64,
    ) -> Result<usize, Vec<NodeId>> {
        let peers = || (0..self.hosts.len()).filter(|peer| *peer != i && self.can_transfer_objects(i, *peer));
        let source =
            [i].into_iter().chain(peers()).find(|host| self.hosts[*host].disk.has_object(workload, upload));
        source.ok_or_else(|| peers().map(|peer| self.hosts[peer].id).collect())
    }

    /// Starts downloading an object to host `i`, as requested by the host's node.
    pub(crate) fn fetch_object(&mut self, i: usize, fetch: &ObjectFetch) {
        self.start_object_download(i, &fetch.workload, upload_number(fetch.version.upload), Some(fetch.id));
    }

    fn start_object_download(&mut self, i: usize, workload: &WorkloadName, upload: u64, fetch: Option<u64>) {
        match (self.find_upload_source(i, workload, upload), fetch) {
            (Ok(source), _) => {
                let (took, from) = (
                    self.object_transfer_time(i, source, size_of_upload(upload)),
                    (source, self.hosts[source].life),
                );
                self.schedule_storage_client_step(
                    i,
                    took,
                    StorageClientStep::DownloadFinished {
                        workload: workload.clone(),
                        upload_number: upload,
                        source_host_and_incarnation: from,
                        fetch_id: fetch,
                    },
                );
            }
            (Err(absent_on), Some(id)) => {
                self.schedule_storage_client_step(
                    i,
                    DISK_LATENCY,
                    StorageClientStep::ReportFetchOutcome(
                        id,
                        FetchOutcome::Failed { nodes_without_object: absent_on },
                    ),
                );
            }
            (Err(_), None) => {}
        }
    }

    pub(super) fn on_download_finished(
        &mut self,
        i: usize,
        object: (WorkloadName, u64),
        (source, incarnation): (usize, u32),
        fetch: Option<u64>,
    ) {
        let has_arrived = self.hosts[source].life == incarnation && self.can_transfer_objects(i, source);
        let host = &mut self.hosts[i];
        if has_arrived && source != i && !host.disk_full {
            host.disk.stored_uploads.insert(object.clone());
        }
        let is_stored = host.disk.stored_uploads.contains(&object);
        if let Some(id) = fetch {
            self.storage_clients.iter_mut().for_each(|data| {
                data.increment_counter(if is_stored { "fetches" } else { "failed-fetches" })
            });
            let outcome = if is_stored {
                FetchOutcome::Stored
            } else {
                FetchOutcome::Failed { nodes_without_object: Vec::new() }
            };
            self.report_object_fetch(i, id, outcome);
        }
    }

    pub(super) fn report_object_fetch(&mut self, i: usize, id: u64, outcome: FetchOutcome) {
        self.pass_input(i, Input::ObjectFetched { id, outcome });
        self.drain_outputs(i);
    }

    pub(super) fn repair_or_discard_objects(&mut self, i: usize) {
        self.schedule_storage_client_step(i, OBJECT_SWEEP_INTERVAL, StorageClientStep::SweepObjects);
        let workloads: Vec<WorkloadName> =
            self.storage_clients.iter().flat_map(|data| data.written_by_workload.keys().cloned()).collect();
        for workload in workloads {
            let Some(node) = self.hosts[i].up() else { return };
            let Some(report) = node.container(&workload, CONTAINER_NAME) else { continue };
            if report.is_kept_here {
                self.start_object_repair(i, &workload);
            } else if !node.holds_objects(&workload)
                && let Some(data) = &self.storage_clients
            {
                let is_acknowledged = |upload: &u64| {
                    data.object_by_upload.get(upload).is_some_and(|(_, acknowledged)| *acknowledged)
                };
                self.hosts[i]
                    .disk
                    .stored_uploads
                    .retain(|(owner, upload)| *owner != workload || !is_acknowledged(upload));
            }
        }
    }

    /// Starts a repair of a workload's objects on host `i` by reading the container's index, if a repair is
    /// due.
    fn start_object_repair(&mut self, i: usize, workload: &WorkloadName) {
        let Some(data) = self.storage_clients.as_mut() else { return };
        let next =
            data.next_repair_at.entry((i, workload.clone())).or_insert(self.time + OBJECT_REPAIR_INTERVAL);
        if self.time < *next {
            return;
        }
        *next = self.time + OBJECT_REPAIR_INTERVAL;
        let here = self.hosts[i].disk.stored_uploads.iter().filter(|(owner, _)| owner == workload);
        let uploads: Vec<u64> = here.map(|(_, upload)| *upload).collect();
        let mut items: BTreeSet<StoredItem> =
            uploads.iter().filter_map(|upload| Some(data.object_by_upload.get(upload)?.0)).collect();
        let written = data.written_data_mut(workload);
        items.extend(
            written.acknowledged_items.range(StoredItem::WriteOnceObject(0)..).map(|(item, _)| *item),
        );
        items.extend(written.calls_by_object.keys());
        let items: Vec<StoredItem> = items.into_iter().take(KEYS_AT_ONCE_MAX).collect();
        let get = StoreOperation::Get(items.iter().map(|item| item.name()).collect());
        self.send_store_request(
            i,
            (workload, object::index_of(CONTAINER_NAME)),
            get,
            Some(PendingOperation::ReadIndexForRepair { items, upload_numbers: uploads }),
        );
    }

    /// Downloads the objects that a voter lacks, and discards the `uploads` that the index does not
    /// reference.
    pub(super) fn repair_objects_from_index(
        &mut self,
        i: usize,
        workload: &WorkloadName,
        index: BTreeMap<StoredItem, Option<Vec<u8>>>,
        uploads: &[u64],
    ) {
        let decode = |(item, value): (StoredItem, Option<Vec<u8>>)| {
            Some((item, ObjectEntry::decode(value.as_deref()).ok()?))
        };
        let index: BTreeMap<StoredItem, ObjectEntry> = index.into_iter().filter_map(decode).collect();
        if let Some(written) = self.storage_clients.as_mut().map(|data| data.written_data_mut(workload)) {
            // A write with an unknown outcome may take effect after the audit, which then reads the object again.
            let current = |item| Some(upload_number(index.get(item)?.current?.upload));
            let changed = written
                .uploads_read_in_audit
                .iter()
                .filter(|(item, upload)| index.contains_key(item) && current(*item) != Some(**upload));
            written.unaudited_items.extend(changed.map(|(item, _)| *item));
        }
        for upload in
            index.values().filter_map(|entry| entry.current).map(|version| upload_number(version.upload))
        {
            if !self.hosts[i].disk.has_object(workload, upload) {
                self.start_object_download(i, workload, upload, None);
            }
        }
        for upload in uploads {
            let entry = self
                .storage_clients
                .as_ref()
                .and_then(|data| index.get(&data.object_by_upload.get(upload)?.0));
            if entry.is_some_and(|entry| entry.verdict(upload_id(*upload), self.wall()) == Verdict::Unnamed) {
                self.schedule_storage_client_step(
                    i,
                    REPLACED_OBJECT_RETENTION,
                    StorageClientStep::DiscardUpload(workload.clone(), *upload),
                );
            }
        }
    }
}
