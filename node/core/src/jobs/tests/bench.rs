//! Test harness for the job subsystems of several nodes. Messages arrive immediately, blob fetches always
//! succeed, and batches finish when the test finishes them.

use crate::context::Context;
use crate::cordon::Service;
use crate::interface::Output;
use crate::io::{CommandId, LotOutput};
use crate::job::message::JobMessage;
use crate::job::outcome::{Conclusion, concluded};
use crate::job::ticket::{JobSpec, Pack};
use crate::job_view::{JobsView, MeshQueries};
use crate::jobs::Jobs;
use crate::node_info::NodeInfo;
use crate::peer_message::PeerMessage;
use crate::testing::{START_TIME, TestMesh, node_info};
use crate::worker::Worker;
use orbweave_model::{Hash, Labels, NodeId, Resources, Selector, WorkloadName};
use orbweave_state::membership::MemberState;
use orbweave_state::record::RecordKind;
use orbweave_trust::{RollbackGuard, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub const NEED: Resources = Resources {
    cpu_milli: 1_000,
    memory_bytes: 1,
    instances: 1,
    accelerator_milli: 0,
    power_milliwatt: None,
};

pub struct Member {
    pub jobs: Jobs,
    worker: Worker,
    pub ctx: Context,
    /// The batches running on this node.
    pub running: BTreeSet<u32>,
    pub replies: Vec<(CommandId, Result<(), String>)>,
}

/// The membership state that all nodes share.
#[derive(Default)]
pub struct Zone {
    pub unreachable: BTreeSet<NodeId>,
    pub cordoned: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
}

impl MeshQueries for Zone {
    fn jobs_max(&self, _: &str) -> Option<u64> {
        None
    }

    fn member_state(&self, node: NodeId) -> MemberState {
        if self.unreachable.contains(&node) { MemberState::Down } else { MemberState::Alive }
    }

    fn is_linked(&self, node: NodeId) -> bool {
        !self.unreachable.contains(&node)
    }

    fn scheduled_node_health(&self, _: NodeId) -> Option<crate::standing::Standing> {
        None
    }

    fn cordon_state(&self, node: NodeId) -> Service {
        if self.cordoned.contains(&node) { Service::Cordoned } else { Service::Open }
    }

    fn reported_free_capacity(&self, _: NodeId) -> Option<Resources> {
        None
    }

    fn local_free_capacity(&self, jobs: &Resources) -> Resources {
        NEED.times(2).minus(jobs)
    }

    fn local_output_hashes(&self) -> BTreeSet<Hash> {
        BTreeSet::new()
    }

    fn display_name(&self, node: NodeId) -> String {
        node.short()
    }

    fn is_in_other_zone(&self, _: NodeId) -> bool {
        false
    }

    fn has_remote_capacity(&self, _: &Selector, _: &Resources) -> bool {
        false
    }

    fn remote_gateways_with_capacity(&self, _: &Selector, _: &Resources) -> Vec<NodeId> {
        Vec::new()
    }
}

fn view<'a>(
    papers: &'a TestMesh,
    zone: &'a Zone,
    guard: &'a RollbackGuard,
    labels: &'a Labels,
) -> JobsView<'a> {
    JobsView {
        authority: &papers.authority,
        rollback_guard: guard,
        isolation: &crate::testing::NO_ISOLATION,
        labels,
        is_leaving: false,
        is_on_scheduled_links: false,
        database_loss_detected_at: None,
        nodes: &zone.nodes,
        gateways: &[],
        is_gateway: false,
        mesh_queries: zone,
    }
}

pub struct Bench {
    pub papers: TestMesh,
    pub members: Vec<Member>,
    pub zone: Zone,
}

impl Bench {
    pub fn new(count: u8) -> Self {
        let papers = TestMesh::new();
        let member = |number| Member {
            jobs: Jobs::default(),
            worker: Worker::default(),
            ctx: papers.context(number),
            running: BTreeSet::new(),
            replies: Vec::new(),
        };
        let members: Vec<Member> = (1..=count).map(member).collect();
        let info = Arc::new(NodeInfo { capacity: NEED.times(2), ..node_info("z") });
        let nodes = members.iter().map(|member| (member.ctx.me, Arc::clone(&info))).collect();
        Self { papers, members, zone: Zone { nodes, ..Zone::default() } }
    }

    pub fn id(&self, i: usize) -> NodeId {
        self.members[i].ctx.me
    }

    /// Returns a job of `batches` single-task batches, coordinated by the first three nodes.
    pub fn spec(&self, batches: u32) -> JobSpec {
        JobSpec {
            release: self.papers.release("program", START_TIME.wall).into(),
            args: Vec::new(),
            env: Vec::new(),
            tasks: batches,
            lot: 1,
            inputs: Vec::new(),
            requires: Selector::default(),
            need: NEED,
            task_ms: 1_000,
            deadline: START_TIME.wall + Duration::from_secs(24 * 3_600),
            retries: 0,
            stewards: self.members.iter().take(3).map(|member| member.ctx.me).collect(),
            cancelled: false,
            source: None,
        }
    }

    pub fn ticket(&self, by: &SecretKey, name: &str, spec: &JobSpec) -> Vec<u8> {
        self.papers.sign_record(by, RecordKind::JOB, name, spec.encode())
    }

    /// Calls `act` with the job state of node `i`.
    pub fn with_jobs<T>(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut Jobs, &mut Context, &JobsView<'_>) -> T,
    ) -> T {
        let Member { jobs, ctx, .. } = &mut self.members[i];
        act(jobs, ctx, &view(&self.papers, &self.zone, &RollbackGuard::new(), &Labels::default()))
    }

    /// Calls `act` with the worker of node `i`.
    pub fn with_worker<T>(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut Worker, &mut Context, &JobsView<'_>) -> T,
    ) -> T {
        let Member { worker, ctx, .. } = &mut self.members[i];
        act(worker, ctx, &view(&self.papers, &self.zone, &RollbackGuard::new(), &Labels::default()))
    }

    /// Routes a message to the jobs or the worker of node `i`, as a real node does.
    fn deliver(&mut self, from: NodeId, i: usize, message: JobMessage) {
        match message {
            JobMessage::Run(job, batch, ticket, input) => self.with_worker(i, |worker, ctx, view| {
                worker.on_run_request(ctx, view, from, (job, batch), ticket, input);
            }),
            JobMessage::Over(job, batch) => {
                self.with_worker(i, |worker, ctx, view| {
                    worker.on_batch_no_longer_needed(ctx, view, from, job, batch)
                });
            }
            JobMessage::Ran(job, batch, ran) => {
                self.with_jobs(i, |jobs, ctx, view| {
                    jobs.on_worker_response(ctx, view, from, (job, batch), ran)
                });
            }
            message => self.with_jobs(i, |jobs, ctx, view| jobs.handle_message(ctx, view, from, message)),
        }
    }

    /// Submits a job on node `i` as an operator, and processes all immediate effects.
    pub fn submit(&mut self, i: usize, name: &str, spec: &JobSpec) {
        let ticket = self.ticket(&self.papers.operator, name, spec);
        self.with_jobs(i, |jobs, ctx, view| jobs.submitter.submit(ctx, view, CommandId(0), &ticket));
        self.run_until_idle();
    }

    pub fn send_message(&mut self, from: usize, to: usize, message: JobMessage) {
        let from = self.id(from);
        self.deliver(from, to, message);
        self.run_until_idle();
    }

    /// Processes all messages, writes and fetches until none are left.
    pub fn run_until_idle(&mut self) {
        while (0..self.members.len()).any(|i| self.step(i)) {}
    }

    fn step(&mut self, i: usize) -> bool {
        let me = self.id(i);
        let ctx = &mut self.members[i].ctx;
        if let Some(PeerMessage::Job(message, _)) = ctx.next_loopback_message() {
            self.deliver(me, i, message);
            return true;
        }
        if ctx.has_pending_writes() {
            ctx.commit_batch();
        }
        let Some(output) = ctx.poll_output() else { return false };
        match output {
            Output::Persist { batch, .. } => {
                let Member { jobs, ctx, .. } = &mut self.members[i];
                for (to, outgoing) in ctx.take_messages_awaiting_batch(batch).unwrap_or_default() {
                    if let PeerMessage::Job(message, _) = &outgoing {
                        jobs.on_write_committed(ctx, message);
                    }
                    ctx.send(to, outgoing);
                }
            }
            Output::Message { to, bytes } => {
                let is_reachable =
                    !self.zone.unreachable.contains(&to) && !self.zone.unreachable.contains(&me);
                let to = self.members.iter().position(|member| member.ctx.me == to && is_reachable);
                if let (Some(to), Ok(PeerMessage::Job(message, _))) = (to, PeerMessage::decode(&bytes)) {
                    self.deliver(me, to, message);
                }
            }
            Output::Fetch { hash, .. } => {
                self.with_worker(i, |worker, ctx, view| worker.on_blob_fetch_finished(ctx, view, hash, true));
                self.with_jobs(i, |jobs, ctx, view| jobs.on_blob_fetched(ctx, view, hash, &Ok(())));
            }
            Output::RunBatch(run) => drop(self.members[i].running.insert(run.lot)),
            Output::StopBatch { lot: batch, .. } => drop(self.members[i].running.remove(&batch)),
            Output::Reply { id, result } => self.members[i].replies.push((id, result)),
            _ => {}
        }
        true
    }

    /// Advances time on all nodes, and ticks the reachable ones once per second.
    pub fn advance_secs(&mut self, seconds: u32) {
        for _ in 0..seconds {
            for i in 0..self.members.len() {
                let now = &mut self.members[i].ctx.now;
                (now.mono, now.wall) = (now.mono + Duration::from_secs(1), now.wall + Duration::from_secs(1));
                if !self.zone.unreachable.contains(&self.id(i)) {
                    self.with_jobs(i, Jobs::tick);
                    self.with_worker(i, Worker::tick);
                }
            }
            self.run_until_idle();
        }
    }

    /// Completes a batch that is running on node `i` successfully.
    pub fn finish_batch(&mut self, i: usize, name: &str, batch: u32) {
        assert!(self.members[i].running.remove(&batch), "batch {batch} is not running on node {i}");
        let output = Pack { hash: Hash::of(format!("{name} {batch}").as_bytes()), size: 10 };
        let (name, outcome) = (name.parse().unwrap(), Ok(LotOutput { output, failed: 0 }));
        self.with_worker(i, |worker, ctx, view| {
            worker.on_batch_execution_finished(ctx, view, name, batch, outcome)
        });
        self.run_until_idle();
    }

    /// Returns the node index and number of each running batch.
    pub fn running(&self) -> Vec<(usize, u32)> {
        let runs = self
            .members
            .iter()
            .enumerate()
            .flat_map(|(i, member)| member.running.iter().map(move |batch| (i, *batch)));
        runs.collect()
    }

    /// Returns the conclusions of a job that a majority of the coordinators reports.
    pub fn concluded(&self, name: &str, spec: &JobSpec) -> BTreeMap<u32, Conclusion> {
        let name: WorkloadName = name.parse().unwrap();
        let reports =
            self.members.iter().flat_map(|member| member.jobs.job_reports(&member.ctx, Some(&name)));
        concluded(spec, &reports.collect::<Vec<_>>())
    }
}
