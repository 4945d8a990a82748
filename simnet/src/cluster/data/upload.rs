//! Simulates object uploads as `orbweave-data` performs them: register the upload, send the bytes to a
//! quorum, commit, and resend if the voters have changed.

use super::{
    PendingOperation, STORAGE_OPERATION_TIMEOUT, StorageClientStep, StoreResult, StoredItem, upload_id,
};
use crate::cluster::Cluster;
use crate::history::RegisterOperation;
use orbweave_core::durability::{StoreError, UploadQuorum};
use orbweave_core::interface::Input;
use orbweave_core::object::ObjectChange;
use orbweave_core::register::StoreOperation;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use std::time::Duration;

/// The pause before a commit is retried.
const COMMIT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// An upload in progress.
#[derive(Debug)]
pub(super) struct Upload {
    workload: WorkloadName,
    item: StoredItem,
    history_index: Option<usize>,
    quorum: UploadQuorum,
    /// The nodes on which the upload is durable.
    durable_holders: Vec<NodeId>,
    /// Number of transfers in progress.
    active_transfer_count: usize,
    /// Whether the upload is currently sending its contents to other nodes, rather than waiting for its
    /// commit.
    is_sending_contents: bool,
    /// Deadline for retrying the commit. `None` before the first attempt.
    commit_deadline: Option<Mono>,
}

/// Returns the size in bytes of an upload, from 1 KiB to 8 MiB.
pub(super) fn size_of_upload(number: u64) -> u64 {
    1_024 << (number % 14)
}

impl Cluster {
    fn upload_mut(&mut self, number: u64) -> Option<&mut Upload> {
        self.storage_clients.as_mut()?.uploads_by_number.get_mut(&number)
    }

    pub(super) fn begin_upload(&mut self, i: usize, workload: &WorkloadName, item: StoredItem, number: u64) {
        let quorum = self.hosts[i].up().and_then(|node| node.upload_quorum(workload));
        let Some((data, quorum)) = self.storage_clients.as_mut().zip(quorum) else { return };
        let upload = Upload {
            workload: workload.clone(),
            item,
            history_index: data.record_call_start(
                workload,
                item,
                self.time,
                RegisterOperation::Write(Some(number)),
            ),
            quorum,
            durable_holders: Vec::new(),
            active_transfer_count: 0,
            is_sending_contents: false,
            commit_deadline: None,
        };
        data.uploads_by_number.insert(number, upload);
        data.object_by_upload.insert(number, (item, false));
        let begin = StoreOperation::Change(vec![(item.name(), ObjectChange::Begin(upload_id(number)))]);
        self.send_store_request(
            i,
            (workload, item.store_name()),
            begin,
            Some(PendingOperation::BeginUpload(number)),
        );
    }

    pub(super) fn on_upload_registered(&mut self, i: usize, number: u64, response: StoreResult) {
        match response {
            Ok(_) => self.send_upload(i, number),
            Err(error) => self.end_upload(i, number, &Err(StoreError::NotApplied(error.to_string()))),
        }
    }

    /// Sends an upload's contents to the nodes of its quorum that lack them.
    fn send_upload(&mut self, i: usize, number: u64) {
        let Some(upload) = self.upload_mut(number) else { return };
        let targets: Vec<NodeId> =
            upload.quorum.targets().filter(|node| !upload.durable_holders.contains(node)).collect();
        (upload.active_transfer_count, upload.is_sending_contents) =
            (upload.active_transfer_count + targets.len(), true);
        let workload = upload.workload.clone();
        for to in targets.iter().filter_map(|node| self.host_of(node)).collect::<Vec<_>>() {
            let accepts = self.hosts[to].up().is_some_and(|node| node.holds_objects(&workload));
            let incarnation = (accepts && self.can_transfer_objects(i, to)).then_some(self.hosts[to].life);
            let took = self.object_transfer_time(
                i,
                to,
                if incarnation.is_some() { size_of_upload(number) } else { 0 },
            );
            self.schedule_storage_client_step(
                i,
                took,
                StorageClientStep::UploadTransferFinished {
                    upload_number: number,
                    target_host: to,
                    target_incarnation: incarnation,
                },
            );
        }
    }

    pub(super) fn on_upload_transfer_finished(
        &mut self,
        i: usize,
        number: u64,
        to: usize,
        incarnation: Option<u32>,
    ) {
        let is_stored = incarnation == Some(self.hosts[to].life)
            && self.can_transfer_objects(i, to)
            && !self.hosts[to].disk_full;
        let (node, now) = (self.hosts[to].id, self.time);
        let Some(upload) =
            self.storage_clients.as_mut().and_then(|data| data.uploads_by_number.get_mut(&number))
        else {
            return;
        };
        upload.active_transfer_count -= 1;
        if is_stored {
            self.hosts[to].disk.stored_uploads.insert((upload.workload.clone(), number));
            upload.durable_holders.extend((!upload.durable_holders.contains(&node)).then_some(node));
        }
        if !upload.is_sending_contents {
            // Transfers to the slower nodes continue after the commit.
            return self.remove_upload_if_finished(number);
        }
        if upload.quorum.is_met_by(&upload.durable_holders) {
            (upload.is_sending_contents, upload.commit_deadline) =
                (false, Some(now + STORAGE_OPERATION_TIMEOUT));
            self.commit_upload(i, number);
        } else if upload.active_transfer_count == 0 {
            upload.is_sending_contents = false;
            self.retry_commit(i, number, StoreError::NotApplied("no quorum stored the bytes".into()));
        }
    }

    pub(super) fn commit_upload(&mut self, i: usize, number: u64) {
        let Some(Upload { workload, item, durable_holders: holders, .. }) = self.upload_mut(number) else {
            return;
        };
        let (workload, item, holders) = (workload.clone(), *item, holders.clone());
        let finish =
            ObjectChange::Finish(upload_id(number), size_of_upload(number), Hash::of(&number.to_be_bytes()));
        let finish = StoreOperation::Change(vec![(item.name(), finish)]);
        let (id, request) = self.prepare_store_request(
            (&workload, item.store_name()),
            finish,
            Some(PendingOperation::FinishUpload(number)),
        );
        self.pass_input(i, Input::FinishUpload { id, request: Box::new(request), holders });
        self.drain_outputs(i);
    }

    pub(super) fn on_commit_response(&mut self, i: usize, number: u64, response: StoreResult) {
        let Err(error @ StoreError::NotApplied(_)) = response else {
            return self.end_upload(i, number, &response);
        };
        let Some(upload) =
            self.storage_clients.as_mut().and_then(|data| data.uploads_by_number.get_mut(&number))
        else {
            return;
        };
        let quorum = self.hosts[i].up().and_then(|node| node.upload_quorum(&upload.workload));
        match quorum.filter(|quorum| !quorum.is_met_by(&upload.durable_holders)) {
            Some(quorum) => {
                upload.quorum = quorum;
                self.storage_clients.iter_mut().for_each(|data| data.increment_counter("uploads-sent-again"));
                self.send_upload(i, number);
            }
            None => self.retry_commit(i, number, error),
        }
    }

    fn retry_commit(&mut self, i: usize, number: u64, error: StoreError) {
        let now = self.time;
        if self
            .upload_mut(number)
            .and_then(|upload| upload.commit_deadline)
            .is_some_and(|deadline| now < deadline)
        {
            self.schedule_storage_client_step(i, COMMIT_RETRY_DELAY, StorageClientStep::CommitUpload(number));
        } else {
            self.end_upload(i, number, &Err(error));
        }
    }

    fn end_upload(&mut self, i: usize, number: u64, response: &StoreResult) {
        let Some(Upload { workload, item, history_index: call, .. }) = self.upload_mut(number) else {
            return;
        };
        let (workload, item, call) = (workload.clone(), *item, *call);
        let Some(data) = self.storage_clients.as_mut() else { return };
        data.record_call_end((&workload, item, call), self.time, response);
        data.object_by_upload.insert(number, (item, response.is_ok()));
        if response.is_ok() {
            self.record_acknowledged_write(i, &workload, item);
            self.remove_upload_if_finished(number);
        } else {
            data.uploads_by_number.remove(&number);
            let abandon =
                StoreOperation::Change(vec![(item.name(), ObjectChange::Abandon(upload_id(number)))]);
            self.send_store_request(i, (&workload, item.store_name()), abandon, None);
        }
    }

    /// Drops the state of an upload if it has been acknowledged and all its transfers have finished.
    fn remove_upload_if_finished(&mut self, number: u64) {
        if let Some(data) = self.storage_clients.as_mut()
            && data.object_by_upload.get(&number).is_some_and(|(_, is_acknowledged)| *is_acknowledged)
            && data.uploads_by_number.get(&number).is_some_and(|upload| upload.active_transfer_count == 0)
        {
            data.uploads_by_number.remove(&number);
        }
    }
}
