//! Collects the outputs of a source job from the reports of its coordinators, for a job that reads them.

use crate::context::Context;
use crate::job::outcome::{Conclusion, JobReport, Receipt, concluded};
use crate::job::source::exceeds_input_limit;
use crate::job::ticket::{JobSpec, OUTPUTS_BYTES_MAX, Pack};
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between queries to the coordinators of the source job.
const SOURCE_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The outputs of a source job, which another job reads as its input. The leader of the reading job keeps
/// this state.
#[derive(Debug, Default)]
pub(crate) struct SourceJobOutputs {
    last_request_at: Option<Mono>,
    /// The latest report from each coordinator of the source job.
    reports_by_coordinator: BTreeMap<NodeId, JobReport>,
    /// For each finished batch of the source job, the batch's output or the reason why there is none.
    outputs_by_batch: BTreeMap<u32, Result<Pack, String>>,
    /// The worker that signed each output.
    writers_by_batch: BTreeMap<u32, NodeId>,
    /// The task count and batch size of the source job, once known.
    task_count_and_batch_size: Option<(u32, u32)>,
}

impl SourceJobOutputs {
    /// Returns the input of a batch of `spec`, or `None` if the source job has not written it yet.
    pub fn input_for_batch(&self, spec: &JobSpec, batch: u32) -> Option<Result<Vec<Pack>, String>> {
        match self.source_packs_for_batch(spec, batch) {
            Some(Ok(packs)) if exceeds_input_limit(&packs) => {
                let max = OUTPUTS_BYTES_MAX >> 30;
                Some(Err(format!(
                    "this job cannot read the output of its source job, because that output exceeds the \
                     input limit of {max} GiB"
                )))
            }
            packs => packs,
        }
    }

    /// Returns the worker that wrote the output of a batch of the source job.
    pub fn writer_of(&self, batch: u32) -> Option<NodeId> {
        self.writers_by_batch.get(&batch).copied()
    }

    fn source_packs_for_batch(&self, spec: &JobSpec, batch: u32) -> Option<Result<Vec<Pack>, String>> {
        let (tasks, size) = self.task_count_and_batch_size?;
        if spec.tasks == 1 {
            let all: Result<Vec<Pack>, String> = self.outputs_by_batch.values().cloned().collect();
            return (all.is_err() || self.outputs_by_batch.len() as u32 == tasks.div_ceil(size.max(1)))
                .then_some(all);
        }
        if (tasks, size) != (spec.tasks, spec.lot) {
            return Some(Err(format!(
                "this job must have the same number of tasks and the same batch size as the job whose \
                 output it reads: {tasks} tasks in batches of {size}"
            )));
        }
        self.outputs_by_batch.get(&batch).cloned().map(|pack| pack.map(|pack| vec![pack]))
    }

    /// Starts a query to the source job's coordinators, if one is due. Returns the first batch whose result is
    /// unknown.
    pub fn start_query(&mut self, now: Mono) -> Option<u32> {
        if self.last_request_at.is_some_and(|last_request| last_request + SOURCE_QUERY_INTERVAL > now) {
            return None;
        }
        self.last_request_at = Some(now);
        (0..).find(|batch| !self.outputs_by_batch.contains_key(batch))
    }

    /// Stores a coordinator's report on the source job.
    pub fn add_report(&mut self, ctx: &Context, (name, spec): (&WorkloadName, &JobSpec), report: JobReport) {
        self.task_count_and_batch_size = Some((spec.tasks, spec.lot));
        self.reports_by_coordinator.insert(report.steward, report);
        let reports: Vec<JobReport> = self.reports_by_coordinator.values().cloned().collect();
        for (batch, conclusion) in
            concluded(spec, &reports).into_iter().filter(|(batch, _)| *batch < spec.lots())
        {
            let is_new =
                self.outputs_by_batch.insert(batch, output_pack_of_conclusion(&conclusion)).is_none();
            if is_new
                && let Conclusion::Ran(receipt) = &conclusion
                && let Ok((writer, _)) = Receipt::open(receipt, ctx.mesh, name, &*ctx.signature_verifier)
            {
                self.writers_by_batch.insert(batch, writer);
            }
        }
    }
}

fn output_pack_of_conclusion(conclusion: &Conclusion) -> Result<Pack, String> {
    match conclusion {
        Conclusion::Ran(receipt) => match Receipt::decode_unverified(receipt) {
            Some(receipt) if receipt.failed == 0 => Ok(receipt.output),
            Some(receipt) => Err(format!(
                "this job's input is missing, because {} of the tasks that produce it failed in the source \
                 job",
                receipt.failed
            )),
            None => {
                Err("cannot read the job's input: the source job's record of its result is malformed"
                    .to_owned())
            }
        },
        Conclusion::Cancelled => Err("the source job was cancelled".to_owned()),
        Conclusion::GivenUp(why) | Conclusion::NotRun(why) => {
            Err(format!("the source job was abandoned: {why}"))
        }
    }
}
