//! Connects the job coordinator and the worker to the rest of the node, and dispatches job messages to them.

use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::contacts::Contacts;
use crate::context::Context;
use crate::copies::Spares;
use crate::cordon::Service;
use crate::job::message::{JobMessage, Ran};
use crate::job::outcome::JobReport;
use crate::job::ticket::JobSpec;
use crate::job_view::{JobsView, MeshQueries};
use crate::jobs::Jobs;
use crate::links::Links;
use crate::node::Node;
use crate::node::links::{node_display_name, reported_load};
use crate::node_info::NodeInfo;
use crate::relay::Relay;
use crate::schedule::record::open_ticket;
use crate::schedules::Schedules;
use crate::standing::Standing;
use crate::worker::Worker;
use crate::zones::Zones;
use orbweave_model::{Hash, Mono, NodeId, Resources, Selector, Wall, WorkloadName};
use orbweave_state::membership::{MemberState, Membership};
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Certificate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The subsystems that share the view of jobs.
pub(super) struct JobSubsystems<'a> {
    pub jobs: &'a mut Jobs,
    pub worker: &'a mut Worker,
    pub contacts: &'a mut Contacts,
    pub relay: &'a mut Relay,
    pub schedules: &'a mut Schedules,
}

/// Borrows the fields of a node that jobs read. Unlike a method, this leaves the other fields free to change.
macro_rules! state_for_jobs {
    ($node:expr) => {
        NodeStateForJobs {
            now: $node.ctx.now.mono,
            is_disk_writable: $node.ctx.disk.is_writable(),
            is_leaving: $node.is_leaving,
            state_lost_at: $node.leases.loss_detected_at(),
            own_node_info: &$node.own_node_info,
            authority: &$node.authority,
            nodes: &$node.nodes,
            replica_agent: &$node.replica_agent,
            membership: &$node.membership,
            catalogue: &$node.catalogue,
            certificates: &$node.certificates,
            links: &$node.links,
            spares: &$node.spares,
            zones: &$node.zones,
            store: $node.records.store(),
            job_worker: None,
        }
    };
}

impl Node {
    /// Calls `act` on the job coordinator, with a view of the rest of the node.
    pub(crate) fn with_jobs<T>(
        &mut self,
        act: impl FnOnce(&mut Jobs, &mut Context, &JobsView<'_>) -> T,
    ) -> T {
        let (JobSubsystems { jobs, worker, .. }, ctx, refs) = self.borrow_job_subsystems();
        let refs = NodeStateForJobs { job_worker: Some(worker), ..refs };
        act(jobs, ctx, &refs.view())
    }

    /// Calls `act` on the worker, with a view of the rest of the node.
    pub(crate) fn with_worker<T>(
        &mut self,
        act: impl FnOnce(&mut Worker, &mut Context, &JobsView<'_>) -> T,
    ) -> T {
        let (JobSubsystems { worker, .. }, ctx, refs) = self.borrow_job_subsystems();
        act(worker, ctx, &refs.view())
    }

    pub(super) fn state_for_jobs(&self) -> NodeStateForJobs<'_> {
        state_for_jobs!(self)
    }

    pub(super) fn borrow_job_subsystems(
        &mut self,
    ) -> (JobSubsystems<'_>, &mut Context, NodeStateForJobs<'_>) {
        let refs = state_for_jobs!(self);
        let subsystems = JobSubsystems {
            jobs: &mut self.jobs,
            worker: &mut self.job_worker,
            contacts: &mut self.contacts,
            relay: &mut self.relay,
            schedules: &mut self.schedules,
        };
        (subsystems, &mut self.ctx, refs)
    }

    pub(crate) fn on_job_message(&mut self, from: NodeId, message: JobMessage) {
        if matches!(&message, JobMessage::Take(ticket) if self.refuse_tick(from, ticket) || self.refuse_finished_job(from, ticket))
        {
            return;
        }
        match message {
            JobMessage::Forgot => self.resend_job_tickets(from),
            JobMessage::Run(job, batch, Some(ticket), _) if self.is_withdrawn_tick(&ticket) => {
                let why = "the job's schedule was changed or removed before its tick".to_owned();
                self.ctx.send(from, JobMessage::Ran(job, batch, Ran::Unable(why)));
            }
            JobMessage::Run(job, batch, ticket, input) => self.with_worker(|worker, ctx, view| {
                worker.on_run_request(ctx, view, from, (job, batch), ticket, input);
            }),
            JobMessage::Over(job, batch) => {
                self.with_worker(|worker, ctx, view| {
                    worker.on_batch_no_longer_needed(ctx, view, from, job, batch)
                });
            }
            JobMessage::Ran(job, batch, ran) => {
                let (is_coordinator, key) = (self.jobs.is_coordinator_of(&job), (job, batch));
                if from == self.ctx.me && self.relay.on_worker_response(&mut self.ctx, &key, &ran) {
                    return;
                }
                let was_forwarded = self.with_worker(|worker, ctx, view| {
                    worker.on_batch_response(ctx, view, from, &key, &ran, is_coordinator)
                });
                if !was_forwarded {
                    self.with_jobs(|jobs, ctx, view| jobs.on_worker_response(ctx, view, from, key, ran));
                }
            }
            message => self.with_jobs(|jobs, ctx, view| jobs.handle_message(ctx, view, from, message)),
        }
    }

    /// Refuses to coordinate a job if this node has a spare copy of another job with its name. Returns whether it did.
    fn refuse_finished_job(&mut self, from: NodeId, ticket: &[u8]) -> bool {
        let opened = self
            .spares
            .jobs()
            .next()
            .and_then(|_| open_ticket(ticket, self.ctx.mesh, &*self.ctx.signature_verifier).ok());
        let Some((Ok(spec), ticket)) = opened.map(|ticket| (JobSpec::of(&ticket), ticket)) else {
            return false;
        };
        let is_other = |(name, identity): &&(WorkloadName, Hash)| {
            name.as_str() == ticket.id().key
                && *identity != spec.identity(&ticket.id().author)
                && !self.jobs.is_coordinator_of(name)
        };
        let Some((name, _)) = self.spares.jobs().map(|(id, _)| id).find(is_other).cloned() else {
            return false;
        };
        let why = format!(
            "a job named {name} has already finished, and is not run again: see `orbweave job get {name}`"
        );
        self.ctx.send(from, JobMessage::Taken(name, ticket.digest(), Some(why)));
        true
    }

    /// Resends job tickets (signed job specifications) to a peer that lost its database. Covers the jobs that
    /// both this node and the peer coordinate.
    fn resend_job_tickets(&mut self, from: NodeId) {
        for ticket in self.jobs.tickets_to_resend_to(from) {
            // Rate-limit peers that repeat the request.
            if !self.record_sync.charge_peer_rate_limit(&self.ctx, from, ticket.len()) {
                return;
            }
            self.ctx.send(from, JobMessage::Held(ticket));
        }
    }

    /// Passes the result of a blob fetch to the worker and the job coordinator.
    pub(crate) fn on_job_blob_fetched(&mut self, hash: Hash, outcome: &Result<(), String>) {
        if outcome.is_ok() {
            self.schedules.on_blob_fetched(hash);
        }
        self.relay.on_blob_fetched(&self.ctx, hash, outcome.is_ok());
        self.with_worker(|worker, ctx, view| worker.on_blob_fetch_finished(ctx, view, hash, outcome.is_ok()));
        self.with_jobs(|jobs, ctx, view| jobs.on_blob_fetched(ctx, view, hash, outcome));
    }

    /// Runs the periodic work of the job coordinator and the worker. Called once a second.
    pub(crate) fn tick_jobs(&mut self) {
        self.with_jobs(Jobs::tick);
        self.with_worker(Worker::tick);
    }

    /// Returns the folder whose objects are the input of a job that this node runs, as `NAME` or `NAME/PREFIX`.
    #[doc(hidden)]
    pub fn job_input_folder(&self, job: &WorkloadName) -> Option<String> {
        self.job_worker.input_folder(job)
    }

    /// Returns job reports from this node's persisted state. If `name` is given, reports on that job;
    /// otherwise reports on the newest jobs that this node coordinates.
    pub fn jobs(&self, name: Option<&WorkloadName>) -> Vec<JobReport> {
        self.jobs.job_reports(&self.ctx, name)
    }
}

pub(super) struct NodeStateForJobs<'a> {
    now: Mono,
    /// Whether the disk accepts writes.
    is_disk_writable: bool,
    is_leaving: bool,
    state_lost_at: Option<Wall>,
    own_node_info: &'a NodeInfo,
    authority: &'a Authority,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    replica_agent: &'a Agent,
    membership: &'a Membership,
    catalogue: &'a Catalogue,
    certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    links: &'a Links,
    spares: &'a Spares,
    zones: &'a Zones,
    pub store: &'a Store,
    /// The job worker, or `None` if these references are passed to the worker itself.
    job_worker: Option<&'a Worker>,
}

impl NodeStateForJobs<'_> {
    pub fn zone(&self) -> &str {
        &self.own_node_info.zone
    }

    pub fn is_zone_alive(&self, zone: &str) -> bool {
        self.zones
            .summaries()
            .any(|(node, summary)| summary.zone == zone && self.zones.is_recognized_leader(node))
    }

    pub fn view(&self) -> JobsView<'_> {
        JobsView {
            authority: self.authority,
            isolation: self.catalogue.isolation(),
            rollback_guard: self.catalogue.rollback_guard(),
            labels: &self.own_node_info.labels,
            is_leaving: self.is_leaving,
            is_on_scheduled_links: self.own_node_info.is_scheduled(),
            database_loss_detected_at: self.state_lost_at,
            nodes: self.nodes,
            gateways: self.zones.ranked_gateways(),
            is_gateway: self.zones.is_gateway(),
            mesh_queries: self,
        }
    }
}

impl MeshQueries for NodeStateForJobs<'_> {
    fn jobs_max(&self, namespace: &str) -> Option<u64> {
        self.catalogue.data_bounds(namespace).jobs
    }

    fn member_state(&self, node: NodeId) -> MemberState {
        // A job needs a link to its workers. Treat an unreachable worker as down, so that its batches run
        // elsewhere.
        if self.membership.is_alive_but_unreachable(node) {
            MemberState::Down
        } else {
            self.membership.state(node)
        }
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.links.is_linked(node)
    }

    fn scheduled_node_health(&self, node: NodeId) -> Option<Standing> {
        self.links.scheduled_node_health(node)
    }

    fn cordon_state(&self, node: NodeId) -> Service {
        self.catalogue.cordon_state(node)
    }

    fn reported_free_capacity(&self, node: NodeId) -> Option<Resources> {
        reported_load(self.membership, node, self.now).map(|load| load.free)
    }

    fn local_free_capacity(&self, jobs: &Resources) -> Resources {
        self.replica_agent.free_capacity(&self.own_node_info.capacity, *jobs, self.is_disk_writable)
    }

    fn local_output_hashes(&self) -> BTreeSet<Hash> {
        self.job_worker.into_iter().flat_map(Worker::output_hashes).chain(self.spares.job_outputs()).collect()
    }

    fn display_name(&self, node: NodeId) -> String {
        node_display_name(self.certificates, node)
    }

    fn is_in_other_zone(&self, node: NodeId) -> bool {
        self.links.is_in_other_zone(node)
    }

    fn has_remote_capacity(&self, requires: &Selector, need: &Resources) -> bool {
        !self.zones.zones_with_capacity(&self.own_node_info.zone, requires, need).is_empty()
    }

    fn remote_gateways_with_capacity(&self, requires: &Selector, need: &Resources) -> Vec<NodeId> {
        let zones = self.zones.zones_with_capacity(&self.own_node_info.zone, requires, need);
        let is_in_zones = |node: &NodeId| self.zones.zone_of(*node).is_some_and(|zone| zones.contains(zone));
        self.links.linked_remote_peers().filter(is_in_zones).collect()
    }
}
