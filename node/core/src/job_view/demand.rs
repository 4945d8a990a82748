//! Estimates what a batch needs on a node on scheduled links, and refuses jobs that cannot meet their deadline.

use crate::contacts::{BatchRef, Candidate, Contacts, Demand, HORIZON, Unfinished};
use crate::context::Context;
use crate::cordon::Service;
use crate::job::ticket::{JobOptions, JobSpec, Pack};
use crate::job_view::JobsView;
use crate::node_info::NodeInfo;
use crate::standing::Standing;
use orbweave_model::NodeId;
use orbweave_scheduler::zones::room;
use orbweave_state::record::Record;
use orbweave_trust::Release;
use std::sync::Arc;
use std::time::Duration;

/// The assumed running time of a task whose job states none, and whose component has not been measured. It is
/// low, so that no job is refused because of a guess.
const TASK_MS_DEFAULT: u64 = 1_000;
/// The assumed output size of such a task.
const TASK_OUTPUT_BYTES_DEFAULT: u64 = 4 * 1024;
/// Age from which a submitted ticket counts as a repetition. Its job may be running, so it is not refused.
const NEW_TICKET_AGE_MAX: Duration = Duration::from_secs(60);

/// Returns the expected needs of a batch, which reads `upstream_outputs` if its job has a source job.
pub(crate) fn estimate_demand(
    contacts: &Contacts,
    (ticket, spec, release): (&Record, &JobSpec, &Release),
    index: u32,
    upstream_outputs: &[Pack],
) -> Demand {
    let component = Pack { hash: release.statement().blake3, size: release.statement().size };
    let (options, measured) =
        (JobOptions::of(ticket).unwrap_or_default(), contacts.measured_cost(component.hash));
    let task_ms = options.expected_task_ms.or(measured.map(|cost| cost.task_ms)).unwrap_or(TASK_MS_DEFAULT);
    let task_bytes = options.expected_output_bytes.or(measured.map(|cost| cost.output_bytes));
    let tasks = spec.tasks_of(index).len() as u32;
    let inputs = spec.inputs.get(index as usize).into_iter().chain(upstream_outputs);
    Demand {
        component,
        input_bytes: inputs.map(|pack| pack.size).fold(0, u64::saturating_add),
        tasks,
        task_ms: task_ms.min(spec.task_ms),
        output_bytes: task_bytes.unwrap_or(TASK_OUTPUT_BYTES_DEFAULT).saturating_mul(tasks.into()),
        need: spec.need,
        requires: spec.requires.clone(),
    }
}

/// Returns a value of `--deadline` that is at least `ms`.
fn deadline_flag(ms: u64) -> String {
    match ms {
        0..600_000 => format!("{}s", ms.div_ceil(1_000)),
        600_000..36_000_000 => format!("{}m", ms.div_ceil(60_000)),
        _ => format!("{}h", ms.div_ceil(3_600_000)),
    }
}

impl JobsView<'_> {
    /// Returns the nodes on scheduled links that have a job's labels. As with services, a job must require a
    /// label to run on such a node.
    pub fn scheduled_nodes_with_labels(&self, spec: &JobSpec) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter().filter(|_| !spec.requires.is_empty() && !self.is_on_scheduled_links);
        nodes
            .filter(|(_, info)| info.is_scheduled() && spec.requires.matches(&info.labels))
            .map(|(node, _)| *node)
    }

    /// Returns whether only nodes on scheduled links can run a job. A ground node that is merely busy or
    /// suspect is worth waiting for, and so is another zone.
    pub fn needs_scheduled_nodes(&self, spec: &JobSpec) -> bool {
        let can_run = |(node, info): (&NodeId, &Arc<NodeInfo>)| {
            !info.is_scheduled()
                && spec.requires.matches(&info.labels)
                && room(&info.capacity, &spec.need) > 0
                && self.is_alive(*node)
                && self.mesh_queries.cordon_state(*node) == Service::Open
        };
        self.scheduled_nodes_with_labels(spec).next().is_some()
            && !self.nodes.iter().any(can_run)
            && !self.mesh_queries.has_remote_capacity(&spec.requires, &spec.need)
    }

    /// Returns the nodes on scheduled links that can be assigned a job's batches.
    pub fn scheduled_candidates(
        &self,
        contacts: &Contacts,
        spec: &JobSpec,
        release: &Release,
    ) -> Vec<Candidate> {
        let is_available = |node: &NodeId| {
            self.mesh_queries.scheduled_node_health(*node) == Some(Standing::Well)
                && self.mesh_queries.cordon_state(*node) == Service::Open
                && !contacts.is_outdated(*node)
        };
        let nodes = self.scheduled_nodes_with_labels(spec).filter(is_available);
        let nodes = nodes.filter_map(|node| Some((node, &**self.nodes.get(&node)?))).collect();
        let eligible = self.filter_eligible_workers(spec, release, nodes).into_iter();
        eligible.filter_map(|node| Some((node, self.nodes.get(&node)?.capacity))).collect()
    }

    /// Returns the reason why a new job cannot meet its deadline, if only nodes on scheduled links can run it.
    pub fn deadline_refusal(
        &self,
        ctx: &Context,
        contacts: &mut Contacts,
        bytes: &[u8],
    ) -> Result<Option<String>, Unfinished> {
        let now = ctx.wall_time();
        // Other defects are reported by the submission itself.
        let Ok((job, ticket, spec)) = self.verify_ticket(ctx, bytes) else { return Ok(None) };
        let is_new = !spec.cancelled && now < ticket.hlc().wall + NEW_TICKET_AGE_MAX;
        if !is_new || !self.needs_scheduled_nodes(&spec) {
            return Ok(None);
        }
        let Ok(release) = self.verify_release(ctx, &spec) else { return Ok(None) };
        if self.scheduled_nodes_with_labels(&spec).all(|node| contacts.is_outdated(node)) {
            return Ok(Some(format!(
                "the job {job} can run only on nodes on scheduled links, and those run an older release that takes \
                 no jobs from the ground: upgrade them"
            )));
        }
        if let Some(leader) = spec.stewards.first().filter(|leader| contacts.is_outdated(**leader)) {
            return Ok(Some(format!(
                "the job {job} can run only on nodes on scheduled links, but its coordinator {} runs an older release \
                 that cannot plan for them: upgrade that node, or omit --name",
                self.mesh_queries.display_name(*leader)
            )));
        }
        let candidates = self.scheduled_candidates(contacts, &spec, &release);
        let batch = BatchRef { job: job.clone(), index: 0, identity: spec.identity(&ticket.id().author) };
        if candidates.is_empty() || contacts.assignment(&batch).is_some() {
            return Ok(None);
        }
        let demand = estimate_demand(contacts, (&ticket, &spec, &release), 0, &[]);
        let why = match contacts.choose((&batch, spec.deadline, &demand), &candidates)? {
            Some(choice) if choice.itinerary.result_at <= spec.deadline => return Ok(None),
            // The job waits for a place in a queue, so its earliest result is not known.
            _ if candidates.iter().any(|(node, _)| contacts.has_full_queue(*node)) => return Ok(None),
            Some(choice) => format!(
                "the earliest possible is a {} from {}, which needs --deadline {} or more",
                self.describe_result(&choice.itinerary),
                self.mesh_queries.display_name(choice.worker),
                deadline_flag(choice.itinerary.result_at.0.saturating_sub(now.0)),
            ),
            None if spec.deadline > now + HORIZON => return Ok(None),
            None => "no known pass of a suitable node has the capacity for it; `orbweave contacts` lists the passes"
                .to_owned(),
        };
        Ok(Some(format!("the job {job} cannot meet its deadline of {} UTC: {why}", spec.deadline)))
    }
}
