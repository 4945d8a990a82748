//! Uploads, as `orbweave-data` performs them: register, send to a quorum, commit, and follow a change of voters.

use super::{Answer, Item, Step, WITHIN, Waiting, upload_id};
use crate::cluster::Cluster;
use crate::history::Op;
use orbweave_core::durability::{StoreError, UploadQuorum};
use orbweave_core::object::ObjectChange;
use orbweave_core::register::StoreOperation;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName};
use std::time::Duration;

/// The pause before a commit is retried.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// An upload in progress.
#[derive(Debug)]
pub(super) struct Upload {
    workload: WorkloadName,
    item: Item,
    call: Option<usize>,
    quorum: UploadQuorum,
    /// The nodes on which it is durable.
    holders: Vec<NodeId>,
    /// Transfers in progress.
    sending: usize,
    /// It waits for transfers, and not for a commit.
    is_sending: bool,
    /// When it stops retrying its commit. None before the first attempt.
    deadline: Option<Mono>,
}

/// The size of an upload: from 1 KiB to 8 MiB.
pub(super) fn size_of_upload(number: u64) -> u64 {
    1_024 << (number % 14)
}

impl Cluster {
    fn upload(&mut self, number: u64) -> Option<&mut Upload> {
        self.data.as_mut()?.uploads.get_mut(&number)
    }

    pub(super) fn begin_upload(&mut self, i: usize, workload: &WorkloadName, item: Item, number: u64) {
        let quorum = self.hosts[i].up().and_then(|node| node.upload_quorum(workload));
        let Some((data, quorum)) = self.data.as_mut().zip(quorum) else { return };
        let upload = Upload {
            workload: workload.clone(),
            item,
            call: data.begin_call(workload, item, self.time, Op::Write(Some(number))),
            quorum,
            holders: Vec::new(),
            sending: 0,
            is_sending: false,
            deadline: None,
        };
        data.uploads.insert(number, upload);
        data.objects.insert(number, (item, false));
        let begin = StoreOperation::Change(vec![(item.name(), ObjectChange::Begin(upload_id(number)))]);
        self.request(i, (workload, item.store()), begin, Some(Waiting::Begin(number)));
    }

    pub(super) fn on_begun(&mut self, i: usize, number: u64, answer: Answer) {
        match answer {
            Ok(_) => self.send_upload(i, number),
            Err(error) => self.end_upload(i, number, &Err(StoreError::NotApplied(error.to_string()))),
        }
    }

    /// Sends the bytes to the nodes of the quorum that lack them.
    fn send_upload(&mut self, i: usize, number: u64) {
        let Some(upload) = self.upload(number) else { return };
        let targets: Vec<NodeId> =
            upload.quorum.targets().filter(|node| !upload.holders.contains(node)).collect();
        (upload.sending, upload.is_sending) = (upload.sending + targets.len(), true);
        let workload = upload.workload.clone();
        for to in targets.iter().filter_map(|node| self.host_of(node)).collect::<Vec<_>>() {
            let accepts = self.hosts[to].up().is_some_and(|node| node.holds_objects(&workload));
            let life = (accepts && self.can_transfer(i, to)).then_some(self.hosts[to].life);
            let took = self.transfer_time(i, to, if life.is_some() { size_of_upload(number) } else { 0 });
            self.step_later(i, took, Step::Sent { upload: number, to, life });
        }
    }

    pub(super) fn on_sent(&mut self, i: usize, number: u64, to: usize, life: Option<u32>) {
        let is_stored =
            life == Some(self.hosts[to].life) && self.can_transfer(i, to) && !self.hosts[to].disk_full;
        let (node, now) = (self.hosts[to].id, self.time);
        let Some(upload) = self.data.as_mut().and_then(|data| data.uploads.get_mut(&number)) else { return };
        upload.sending -= 1;
        if is_stored {
            self.hosts[to].disk.objects.insert((upload.workload.clone(), number));
            upload.holders.extend((!upload.holders.contains(&node)).then_some(node));
        }
        if !upload.is_sending {
            // Transfers to the slower nodes continue after the commit.
            return self.forget_upload(number);
        }
        if upload.quorum.is_met_by(&upload.holders) {
            (upload.is_sending, upload.deadline) = (false, Some(now + WITHIN));
            self.commit(i, number);
        } else if upload.sending == 0 {
            upload.is_sending = false;
            self.retry_commit(i, number, StoreError::NotApplied("no quorum stored the bytes".into()));
        }
    }

    pub(super) fn commit(&mut self, i: usize, number: u64) {
        let Some(Upload { workload, item, holders, .. }) = self.upload(number) else { return };
        let (workload, item, holders) = (workload.clone(), *item, holders.clone());
        let finish =
            ObjectChange::Finish(upload_id(number), size_of_upload(number), Hash::of(&number.to_be_bytes()));
        let finish = StoreOperation::Change(vec![(item.name(), finish)]);
        let (id, request) =
            self.prepare_request((&workload, item.store()), finish, Some(Waiting::Finish(number)));
        let now = self.hosts[i].now(self.time);
        if let Some(node) = self.hosts[i].node.as_mut() {
            node.finish_upload(now, id, request, holders);
        }
        self.drain(i);
    }

    pub(super) fn on_committed(&mut self, i: usize, number: u64, answer: Answer) {
        let Err(error @ StoreError::NotApplied(_)) = answer else {
            return self.end_upload(i, number, &answer);
        };
        let Some(upload) = self.data.as_mut().and_then(|data| data.uploads.get_mut(&number)) else { return };
        let quorum = self.hosts[i].up().and_then(|node| node.upload_quorum(&upload.workload));
        match quorum.filter(|quorum| !quorum.is_met_by(&upload.holders)) {
            Some(quorum) => {
                upload.quorum = quorum;
                self.data.iter_mut().for_each(|data| data.count("uploads-sent-again"));
                self.send_upload(i, number);
            }
            None => self.retry_commit(i, number, error),
        }
    }

    fn retry_commit(&mut self, i: usize, number: u64, error: StoreError) {
        let now = self.time;
        if self.upload(number).and_then(|upload| upload.deadline).is_some_and(|deadline| now < deadline) {
            self.step_later(i, RETRY_AFTER, Step::Commit(number));
        } else {
            self.end_upload(i, number, &Err(error));
        }
    }

    fn end_upload(&mut self, i: usize, number: u64, answer: &Answer) {
        let Some(Upload { workload, item, call, .. }) = self.upload(number) else { return };
        let (workload, item, call) = (workload.clone(), *item, *call);
        let Some(data) = self.data.as_mut() else { return };
        data.end_call((&workload, item, call), self.time, answer);
        data.objects.insert(number, (item, answer.is_ok()));
        if answer.is_ok() {
            self.acknowledge(i, &workload, item);
            self.forget_upload(number);
        } else {
            data.uploads.remove(&number);
            let abandon =
                StoreOperation::Change(vec![(item.name(), ObjectChange::Abandon(upload_id(number)))]);
            self.request(i, (&workload, item.store()), abandon, None);
        }
    }

    /// Drops the state of an upload that is acknowledged and has no transfer left.
    fn forget_upload(&mut self, number: u64) {
        if let Some(data) = self.data.as_mut()
            && data.objects.get(&number).is_some_and(|(_, is_acknowledged)| *is_acknowledged)
            && data.uploads.get(&number).is_some_and(|upload| upload.sending == 0)
        {
            data.uploads.remove(&number);
        }
    }
}
