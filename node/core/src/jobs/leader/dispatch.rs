//! Dispatches the batches of a job: to the leader's own node first, then to the less busy of two random
//! nodes. Nodes that hold a large input go before all others. A worker's window grows with each batch that it finishes, until it reports that it is busy.

use super::{DispatchedBatch, Leadership, REFUSED_DISPATCH_ROUNDS_MAX};
use crate::context::Context;
use crate::cordon::Service;
use crate::job::message::JobMessage;
use crate::job::outcome::Conclusion;
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::jobs::coordinator::JobCoordinator;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::membership::MemberState;
use rand::RngExt;

/// Size from which an input is worth running its batch on a node that has it.
const LARGE_INPUT_BYTES_MIN: u64 = 256 * 1024;

impl Leadership {
    /// Returns the nodes that hold a batch's input, if it is large: the worker that wrote it, and then the
    /// coordinators that store it.
    fn input_holders(&self, spec: &JobSpec, batch: u32) -> Vec<Vec<NodeId>> {
        let upstream =
            self.source_job_outputs.input_for_batch(spec, batch).and_then(Result::ok).unwrap_or_default();
        let bytes = spec.inputs.get(batch as usize).into_iter().chain(&upstream).map(|pack| pack.size);
        match &spec.source {
            _ if bytes.fold(0, u64::saturating_add) < LARGE_INPUT_BYTES_MIN => Vec::new(),
            Some(source) if upstream.len() == 1 => {
                vec![self.source_job_outputs.writer_of(batch).into_iter().collect(), source.stewards.clone()]
            }
            Some(source) => vec![source.stewards.clone()],
            None => vec![spec.stewards.clone()],
        }
    }
}

impl Jobs {
    /// Dispatches as many ready batches as the workers' windows allow.
    pub(in crate::jobs) fn dispatch_batches(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        name: &WorkloadName,
    ) {
        let (now, wall, me) = (ctx.now.mono, ctx.wall_time(), ctx.me);
        let Some(coordinator) = self.coordinated_jobs.get(name) else { return };
        let Some(leadership) = coordinator.leadership.as_ref().filter(|leadership| leadership.is_elected)
        else {
            return;
        };
        if coordinator.spec.cancelled {
            return self.cancel_batches(ctx, name);
        }
        let needs_scheduled =
            !leadership.batches_ready_to_dispatch.is_empty() && view.needs_scheduled_nodes(&coordinator.spec);
        let review_at = leadership.scheduled.review_at;
        self.leadership_mut(name)
            .into_iter()
            .for_each(|(lead, _)| lead.scheduled.needs_workers = needs_scheduled);
        if needs_scheduled {
            return self.plan_no_later_than(review_at.max(now));
        }
        let Some(coordinator) = self.coordinated_jobs.get(name) else { return };
        let Some(leadership) = &coordinator.leadership else { return };
        if coordinator.spec.deadline <= wall {
            // Batches that are already running may finish.
            for batch in leadership
                .batches_ready_to_dispatch
                .union(&leadership.batches_awaiting_input)
                .copied()
                .collect::<Vec<_>>()
            {
                self.abandon_batch(ctx, name, batch, "the job's deadline has passed");
            }
            return;
        }
        if leadership.batches_ready_to_dispatch.is_empty() {
            return;
        }
        let mut workers = self.eligible_workers(ctx, view, coordinator);
        if workers.is_empty() {
            let is_backing_off = |node: &NodeId| {
                leadership.refusing_workers_skipped_until.get(node).is_some_and(|until| *until > now)
            };
            workers = view.gateways_for_forwarding(&coordinator.spec);
            workers.retain(|node| !is_backing_off(node));
        }
        if workers.is_empty() {
            return self.handle_no_available_workers(ctx, name);
        }
        loop {
            let Some((leadership, spec)) = self.leadership_mut(name) else { return };
            leadership.is_refused_by_all_workers = false;
            let Some(batch) = leadership.batches_ready_to_dispatch.first().copied() else { return };
            let has_capacity = |worker: &NodeId| {
                leadership
                    .worker_windows
                    .get(worker)
                    .is_none_or(|w| w.batches_in_flight < w.batches_in_flight_max && w.paused_until <= now)
            };
            let mut ready: Vec<NodeId> = workers.iter().copied().filter(has_capacity).collect();
            if ready.is_empty() {
                return;
            }
            let holds_input = |tier: &Vec<NodeId>| ready.iter().any(|worker| tier.contains(worker));
            if let Some(holders) = leadership.input_holders(spec, batch).into_iter().find(holds_input) {
                ready.retain(|worker| holders.contains(worker));
            }
            let used = |worker: &NodeId| {
                leadership.worker_windows.get(worker).map_or(0, |window| window.batches_in_flight)
            };
            let loads: Vec<u32> = ready.iter().map(used).collect();
            let worker = if ready.contains(&me) {
                me
            } else {
                let mut draw = || ctx.rng.random_range(0..ready.len());
                let (one, other) = (draw(), draw());
                ready[if loads[other] < loads[one] { other } else { one }]
            };
            let Some((leadership, _)) = self.leadership_mut(name) else { return };
            leadership.batches_ready_to_dispatch.remove(&batch);
            leadership.worker_window_mut(worker).batches_in_flight += 1;
            self.send_batch(ctx, name, batch, worker);
        }
    }

    /// Proposes `Cancelled` as the result of all remaining batches of a cancelled job, and stops those that
    /// are running.
    fn cancel_batches(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        let running = leadership.dispatched_batches.clone();
        let batches = (0..spec.lots()).filter(|batch| !leadership.proposals_by_batch.contains_key(batch));
        for batch in batches.collect::<Vec<_>>() {
            self.propose_conclusion(ctx, name, batch, Conclusion::Cancelled);
            if let Some(run) = running.get(&batch) {
                ctx.send(run.worker, JobMessage::Over(name.clone(), batch));
            }
        }
    }

    /// Handles a job that no node can run at the moment. Abandons the job's batches once all eligible nodes
    /// have refused it repeatedly. A job that reads another job's output is instead retried until its
    /// deadline.
    fn handle_no_available_workers(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let now = ctx.now.mono;
        let Some((leadership, spec)) = self.leadership_mut(name) else { return };
        leadership.refusing_workers_skipped_until.retain(|_, until| *until > now);
        if leadership.refusing_workers_skipped_until.is_empty() {
            leadership.wait_reason =
                Some("no live node in service meets the job's label and resource requirements".to_owned());
            return;
        }
        if !leadership.dispatched_batches.is_empty()
            || std::mem::replace(&mut leadership.is_refused_by_all_workers, true)
        {
            return;
        }
        leadership.refused_dispatch_round_count += 1;
        if leadership.refused_dispatch_round_count >= REFUSED_DISPATCH_ROUNDS_MAX && spec.source.is_none() {
            let why = leadership.wait_reason.clone().unwrap_or_default();
            for batch in leadership.batches_ready_to_dispatch.clone() {
                self.abandon_batch(ctx, name, batch, &why);
            }
        }
    }

    pub(super) fn send_batch(&mut self, ctx: &mut Context, name: &WorkloadName, batch: u32, worker: NodeId) {
        let now = ctx.now.mono;
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let Some(leadership) = &mut coordinator.leadership else { return };
        leadership.ever_dispatched_batches.insert(batch);
        let run = leadership.dispatched_batches.entry(batch).or_insert(DispatchedBatch {
            worker,
            dispatched_at: now,
            last_request_at: now,
            worker_last_seen: now,
        });
        (run.worker, run.last_request_at) = (worker, now);
        let ticket =
            leadership.workers_with_ticket.insert(worker).then(|| coordinator.ticket.bytes().to_vec().into());
        let input =
            leadership.source_job_outputs.input_for_batch(&coordinator.spec, batch).and_then(Result::ok);
        ctx.send(worker, JobMessage::Run(name.clone(), batch, ticket, input));
    }

    /// Returns the nodes that could run a job, regardless of their current load.
    fn eligible_workers(
        &self,
        ctx: &Context,
        view: &JobsView<'_>,
        coordinator: &JobCoordinator,
    ) -> Vec<NodeId> {
        let Some(leadership) = &coordinator.leadership else { return Vec::new() };
        let is_available = |node: &NodeId| {
            view.mesh_queries.member_state(*node) == MemberState::Alive
                && view.mesh_queries.cordon_state(*node) == Service::Open
                && leadership
                    .refusing_workers_skipped_until
                    .get(node)
                    .is_none_or(|until| *until <= ctx.now.mono)
        };
        let all = view.nodes.iter().filter(|(node, _)| is_available(node));
        let Some(release) = &coordinator.release else { return Vec::new() };
        view.filter_eligible_workers(
            &coordinator.spec,
            release,
            all.map(|(node, info)| (*node, &**info)).collect(),
        )
    }
}
