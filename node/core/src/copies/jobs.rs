//! Spare copies of finished jobs. They keep a job's name taken and its results readable without its coordinators.

use super::blobs::Blobs;
use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::io::{BatchId, Write};
use crate::job::ticket::{JobSpec, Pack};
use crate::job::{KEPT_BATCHES_MAX, KEPT_JOBS_MAX};
use crate::protocol::spares::FinishedJob;
use orbweave_model::{Hash, NodeId, Wall, WorkloadName, wire};
use orbweave_state::record::Record;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of jobs whose outputs are being fetched.
const INCOMING_JOBS_MAX: usize = 16;

/// A job's name and identity.
pub(super) type JobId = (WorkloadName, Hash);

#[derive(Debug)]
pub(crate) struct SpareJob {
    pub job: FinishedJob,
    pub ticket: Record,
    pub spec: Arc<JobSpec>,
    outputs: Vec<Pack>,
    /// The batch of writes that stores the job, until it is durable.
    pending_batch: Option<BatchId>,
}

impl SpareJob {
    pub fn open(ctx: &Context, job: FinishedJob) -> Option<(JobId, Self)> {
        let (ticket, spec) = job.open(ctx.mesh, &*ctx.signature_verifier)?;
        let id = (ticket.id().key.parse().ok()?, spec.identity(&ticket.id().author));
        Some((id, Self { outputs: job.outputs().collect(), job, ticket, spec, pending_batch: None }))
    }

    fn write(&self, id: &JobId) -> Write {
        let value = wire::encode(&DatabaseEntry::FinishedJob(Box::new(self.job.clone())));
        Write::PutEntry { key: storage_key(id), value }
    }
}

fn storage_key((name, identity): &JobId) -> Vec<u8> {
    format!("{name} spare {identity}").into_bytes()
}

#[derive(Debug, Default)]
pub(super) struct SpareJobs {
    stored: BTreeMap<JobId, SpareJob>,
    /// The jobs whose outputs are being fetched, each with the node that sent it.
    incoming: BTreeMap<JobId, (SpareJob, NodeId)>,
    /// The outputs of dropped jobs, which are still shared with members.
    retired_outputs: Vec<Hash>,
    has_pending_writes: bool,
}

impl SpareJobs {
    /// Returns the jobs that are durable on this node.
    pub fn iter(&self) -> impl Iterator<Item = (&JobId, &SpareJob)> {
        self.stored.iter().filter(|(_, job)| job.pending_batch.is_none())
    }

    pub fn get(&self, id: &JobId) -> Option<&SpareJob> {
        self.stored.get(id).filter(|job| job.pending_batch.is_none())
    }

    /// Returns how many more jobs can be received now.
    pub fn free_capacity(&self) -> usize {
        INCOMING_JOBS_MAX.saturating_sub(self.incoming.len())
    }

    pub fn is_known(&self, id: &JobId) -> bool {
        self.stored.contains_key(id) || self.incoming.contains_key(id)
    }

    pub fn outputs(&self) -> impl Iterator<Item = Hash> {
        let all = self.stored.values().chain(self.incoming.values().map(|(job, _)| job));
        all.flat_map(|job| &job.outputs).map(|pack| pack.hash)
    }

    pub fn restore(&mut self, ctx: &mut Context, id: JobId, job: SpareJob) {
        job.outputs.iter().for_each(|pack| ctx.set_blob_shared(pack.hash, true));
        self.has_pending_writes |= job.pending_batch.is_some();
        self.stored.insert(id, job);
    }

    pub fn rewrite(&self, ctx: &mut Context) {
        self.stored.iter().for_each(|(id, job)| ctx.queue_uncounted_write(job.write(id)));
    }

    pub fn receive(&mut self, blobs: &mut Blobs, from: NodeId, id: JobId, job: SpareJob) {
        if self.free_capacity() > 0 && !self.is_known(&id) {
            job.outputs.iter().for_each(|pack| blobs.request_from(*pack, from));
            self.incoming.insert(id, (job, from));
        }
    }

    /// Gives up the jobs that need a blob whose fetch has failed. Their senders offer them again.
    pub fn on_fetch_failed(&mut self, hash: Hash) {
        self.incoming.retain(|_, (job, _)| job.outputs.iter().all(|pack| pack.hash != hash));
    }

    /// Persists the jobs whose outputs have arrived, and returns each with its sender.
    pub fn store_complete(&mut self, ctx: &mut Context, blobs: &Blobs) -> Vec<(NodeId, JobId)> {
        let is_complete =
            |job: &SpareJob| job.outputs.iter().all(|pack| blobs.is_stored(&pack.hash) == Some(true));
        let complete: Vec<_> = self.incoming.extract_if(.., |_, (job, _)| is_complete(job)).collect();
        let mut stored = Vec::new();
        for (id, (job, from)) in complete {
            while self.stored.len() >= KEPT_JOBS_MAX || self.batch_count() >= KEPT_BATCHES_MAX {
                let oldest =
                    self.stored.iter().min_by_key(|(_, job)| job.ticket.hlc()).map(|(id, _)| id.clone());
                self.remove(ctx, |id, _| Some(id) == oldest.as_ref());
            }
            ctx.queue_uncounted_write(job.write(&id));
            let pending_batch = Some(ctx.next_batch_id());
            self.restore(ctx, id.clone(), SpareJob { pending_batch, ..job });
            stored.push((from, id));
        }
        stored
    }

    fn batch_count(&self) -> usize {
        self.stored.values().map(|job| job.spec.lots() as usize).sum()
    }

    pub fn on_persisted(&mut self, batch: BatchId) {
        if self.has_pending_writes {
            self.stored
                .values_mut()
                .for_each(|job| _ = job.pending_batch.take_if(|pending| *pending <= batch));
            self.has_pending_writes = self.stored.values().any(|job| job.pending_batch.is_some());
        }
    }

    /// Drops the jobs whose deadline lies before `horizon`.
    pub fn expire(&mut self, ctx: &mut Context, horizon: Wall) {
        self.remove(ctx, |_, job| job.spec.deadline <= horizon);
    }

    fn remove(&mut self, ctx: &mut Context, is_removed: impl Fn(&JobId, &SpareJob) -> bool) {
        for (id, job) in self.stored.extract_if(.., |id, job| is_removed(id, job)) {
            ctx.queue_uncounted_write(Write::DropEntry { key: storage_key(&id) });
            self.retired_outputs.extend(job.outputs.iter().map(|pack| pack.hash));
        }
    }

    pub fn take_retired_outputs(&mut self) -> Vec<Hash> {
        std::mem::take(&mut self.retired_outputs)
    }
}
