//! Jobs and the worker: which message is for which, and what both see of the rest of the node.

use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::cordon::Service;
use crate::job::message::JobMessage;
use crate::job::outcome::JobReport;
use crate::jobs::Jobs;
use crate::jobs::view::{Others, View};
use crate::links::Links;
use crate::node::Node;
use crate::node::links::{load_of, name_of};
use crate::node_info::NodeInfo;
use crate::worker::Worker;
use crate::zones::Zones;
use orbweave_model::{Hash, Mono, NodeId, Resources, Selector, Wall, WorkloadName};
use orbweave_state::membership::{MemberState, Membership};
use orbweave_trust::{Authority, Certificate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Node {
    /// Has jobs do something, with a view of the rest of the node.
    pub(crate) fn with_jobs<T>(&mut self, act: impl FnOnce(&mut Jobs, &mut Context, &View<'_>) -> T) -> T {
        let (jobs, worker, ctx, rest) = self.split_for_jobs();
        let rest = Rest { worker: Some(worker), ..rest };
        act(jobs, ctx, &rest.view())
    }

    /// The same for the worker.
    pub(crate) fn with_worker<T>(
        &mut self,
        act: impl FnOnce(&mut Worker, &mut Context, &View<'_>) -> T,
    ) -> T {
        let (_, worker, ctx, rest) = self.split_for_jobs();
        act(worker, ctx, &rest.view())
    }

    fn split_for_jobs(&mut self) -> (&mut Jobs, &mut Worker, &mut Context, Rest<'_>) {
        let rest = Rest {
            now: self.ctx.now.mono,
            writes: self.ctx.disk.writes(),
            is_leaving: self.leaving,
            lost_at: self.leases.lost_at(),
            info: &self.info,
            authority: &self.authority,
            nodes: &self.nodes,
            agent: &self.agent,
            membership: &self.membership,
            catalogue: &self.catalogue,
            certificates: &self.certificates,
            links: &self.links,
            zones: &self.zones,
            worker: None,
        };
        (&mut self.jobs, &mut self.worker, &mut self.ctx, rest)
    }

    pub(crate) fn on_job_message(&mut self, from: NodeId, message: JobMessage) {
        match message {
            JobMessage::Forgot => self.remind_of_jobs(from),
            JobMessage::Run(job, batch, ticket, input) => self.with_worker(|worker, ctx, view| {
                worker.on_run(ctx, view, from, (job, batch), ticket, input);
            }),
            JobMessage::Over(job, batch) => {
                self.with_worker(|worker, ctx, view| worker.on_batch_over(ctx, view, from, job, batch));
            }
            JobMessage::Ran(job, batch, ran) => {
                let (is_steward, key) = (self.jobs.stewards(&job), (job, batch));
                let was_forwarded = self.with_worker(|worker, ctx, view| {
                    worker.on_answer(ctx, view, from, &key, &ran, is_steward)
                });
                if !was_forwarded {
                    self.with_jobs(|jobs, ctx, view| jobs.on_ran(ctx, view, from, key, ran));
                }
            }
            message => self.with_jobs(|jobs, ctx, view| jobs.handle_message(ctx, view, from, message)),
        }
    }

    /// A peer forgot which jobs it looks after.
    fn remind_of_jobs(&mut self, from: NodeId) {
        for ticket in self.jobs.tickets_shared_with(from) {
            // A peer that asks again and again is served at a bounded rate.
            if !self.sync.allow(&self.ctx, from, ticket.len()) {
                return;
            }
            self.ctx.send(from, JobMessage::Held(ticket));
        }
    }

    /// A blob is here, or could not be had.
    pub(crate) fn on_job_blob(&mut self, hash: Hash, outcome: &Result<(), String>) {
        self.with_worker(|worker, ctx, view| worker.on_blob(ctx, view, hash, outcome.is_ok()));
        self.with_jobs(|jobs, ctx, view| jobs.on_blob(ctx, view, hash, outcome));
    }

    /// Once a second.
    pub(crate) fn tick_jobs(&mut self) {
        self.with_jobs(Jobs::tick);
        self.with_worker(Worker::tick);
    }

    /// What this node has on its disk of a job, or of the newest that it looks after.
    pub fn jobs(&self, name: Option<&WorkloadName>) -> Vec<JobReport> {
        self.jobs.reports(&self.ctx, name)
    }
}

struct Rest<'a> {
    now: Mono,
    /// Whether the disk takes writes.
    writes: bool,
    is_leaving: bool,
    lost_at: Option<Wall>,
    info: &'a NodeInfo,
    authority: &'a Authority,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    agent: &'a Agent,
    membership: &'a Membership,
    catalogue: &'a Catalogue,
    certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    links: &'a Links,
    zones: &'a Zones,
    /// Where it is not the worker that looks.
    worker: Option<&'a Worker>,
}

impl Rest<'_> {
    fn view(&self) -> View<'_> {
        View {
            authority: self.authority,
            guard: self.catalogue.guard(),
            labels: &self.info.labels,
            is_leaving: self.is_leaving,
            lost_at: self.lost_at,
            nodes: self.nodes,
            gateways: self.zones.ranks(),
            is_gateway: self.zones.is_gateway(),
            others: self,
        }
    }
}

impl Others for Rest<'_> {
    fn state(&self, node: NodeId) -> MemberState {
        // A job needs a link to its workers: its batches run elsewhere.
        if self.membership.is_unreachable(node) { MemberState::Down } else { self.membership.state(node) }
    }

    fn service(&self, node: NodeId) -> Service {
        self.catalogue.service(node)
    }

    fn free_at(&self, node: NodeId) -> Option<Resources> {
        load_of(self.membership, node, self.now).map(|load| load.free)
    }

    fn free_here(&self, jobs: &Resources) -> Resources {
        self.agent.free(&self.info.capacity, *jobs, self.writes)
    }

    fn outputs_here(&self) -> BTreeSet<Hash> {
        self.worker.into_iter().flat_map(Worker::outputs).collect()
    }

    fn name(&self, node: NodeId) -> String {
        name_of(self.certificates, node)
    }

    fn is_remote(&self, node: NodeId) -> bool {
        self.links.is_remote(node)
    }

    fn has_remote_room(&self, requires: &Selector, need: &Resources) -> bool {
        !self.zones.with_room(&self.info.zone, requires, need).is_empty()
    }

    fn remote_gateways(&self, requires: &Selector, need: &Resources) -> Vec<NodeId> {
        let zones = self.zones.with_room(&self.info.zone, requires, need);
        let is_there = |node: &NodeId| self.zones.zone_of(*node).is_some_and(|zone| zones.contains(zone));
        self.links.linked_remote().filter(is_there).collect()
    }
}
