//! Gives up on batches that were meant for nodes on scheduled links.

use crate::contacts::Contacts;
use crate::context::Context;
use crate::job_view::JOB_RETENTION;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::standing::Standing;
use orbweave_model::{NodeId, WorkloadName};

const DEADLINE_PASSED: &str = "the job's deadline has passed";
const NO_RESULT: &str = "no result arrived within 12 hours after the job's deadline";

impl JobsView<'_> {
    /// Returns whether a node is lost, or is no longer on scheduled links.
    pub(super) fn is_lost(&self, worker: NodeId) -> bool {
        self.mesh_queries.scheduled_node_health(worker).is_none_or(|health| health == Standing::Lost)
    }
}

impl Jobs {
    /// Takes back the batches of lost workers, and abandons those whose time is up.
    pub(super) fn drop_hopeless_assignments(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        contacts: &mut Contacts,
        name: &WorkloadName,
    ) {
        let now = ctx.wall_time();
        let Some(job) = self.coordinated_jobs.get_mut(name) else { return };
        let (is_past_deadline, is_too_late) =
            (now >= job.spec.deadline, now >= job.spec.deadline + JOB_RETENTION / 2);
        // A node that was running when the job was submitted has been told of every assignment.
        let knows_all_assignments = now - ctx.now.mono.since(ctx.started_at) <= job.ticket.hlc().wall;
        let mut abandoned = Vec::new();
        if let Some(leadership) = job.leadership.as_ref().filter(|_| is_past_deadline) {
            let may_be_on_board = |index: u32| {
                let known = contacts.assignment(&job.batch_ref(name, index));
                !is_too_late && known.map_or(!knows_all_assignments, |known| !view.is_lost(known.worker))
            };
            let ready = leadership.batches_ready_to_dispatch.iter().filter(|index| !may_be_on_board(**index));
            abandoned.extend(
                ready.chain(&leadership.batches_awaiting_input).map(|index| (*index, DEADLINE_PASSED)),
            );
        }
        let Some(leadership) = &mut job.leadership else { return };
        let open = leadership
            .scheduled
            .by_index
            .iter()
            .filter(|(index, _)| !leadership.proposals_by_batch.contains_key(index));
        let open: Vec<_> =
            open.map(|(index, batch)| (*index, batch.assignment.worker, batch.assignment.stage)).collect();
        for (index, worker, stage) in open {
            // A batch that is on board may have started in the dark.
            if is_past_deadline && stage.rank() == 0 {
                abandoned.push((index, DEADLINE_PASSED));
            } else if is_too_late {
                abandoned.push((index, NO_RESULT));
            } else if view.is_lost(worker) {
                leadership.end_assignment(ctx, view, contacts, index);
                if leadership.requeue_batch(index, true) {
                    abandoned.push((index, "several workers were lost while they had the batch"));
                }
            }
        }
        abandoned.into_iter().for_each(|(index, why)| self.abandon_batch(ctx, name, index, why));
    }
}
