//! The sans-IO state machine of one node: its inputs, its outputs, and the order in which its subsystems run.

mod absence;
mod agent;
mod attachment;
mod blobs;
mod capacity;
mod catalogue;
mod config;
mod coordinates;
mod holders;
mod incarnations;
mod jobs;
mod leases;
mod links;
mod messages;
mod objects;
mod placer;
mod reachability;
mod records;
mod refresh;
mod registers;
mod renewal;
mod restoring;
mod revoking;
mod secrets;
mod start;
mod submissions;
mod sync;
mod voters;
mod zones;

pub(crate) use config::PersistedNodeState;
pub use config::{NodeConfig, Restored, StartError};
pub use coordinates::RoundTrip;
pub use objects::ContainerReport;

use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::context::{AfterCommit, Context};
use crate::identity::Identity;
use crate::io::{BatchId, Input, Output, Write};
use crate::jobs::Jobs;
use crate::leases::Leases;
use crate::links::Links;
use crate::messages::Messages;
use crate::node_info::NodeInfo;
use crate::partition::PartitionDetector;
use crate::placer::{Placer, SETTLE_TIME};
use crate::reconcile::ReconcileQueue;
use crate::records::Records;
use crate::registers::Registers;
use crate::sync::Sync;
use crate::voters::{RemoteVoters, Voters};
use crate::worker::Worker;
use crate::zones::Zones;
use orbweave_model::wire;
use orbweave_model::{Mono, NodeId, Now};
use orbweave_state::membership::Membership;
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Authority, Certificate, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval of the periodic maintenance that runs even without any input.
const TICK: Duration = Duration::from_secs(1);
/// A wake-up that is this late means that the process was frozen.
const FREEZE_THRESHOLD: Duration = Duration::from_secs(3);

/// One node of the mesh. Feed it with [`Node::handle`] and [`Node::handle_timeout`],
/// then drain [`Node::poll_output`], then sleep until [`Node::next_timeout`].
pub struct Node {
    pub(crate) ctx: Context,
    pub(crate) admission_key: Option<SecretKey>,
    pub(crate) info: NodeInfo,
    pub(crate) wire_version: WireVersion,
    pub(crate) gossip_enabled: bool,

    pub(crate) authority: Authority,
    pub(crate) identity: Identity,
    pub(crate) records: Records,
    pub(crate) nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    pub(crate) certificates: BTreeMap<NodeId, Arc<Certificate>>,
    pub(crate) partition: PartitionDetector,

    pub(crate) membership: Membership,
    pub(crate) links: Links,
    pub(crate) zones: Zones,
    pub(crate) next_refresh: Mono,
    address_changes: reachability::AddressChanges,

    pub(crate) leaving: bool,
    pub(crate) catalogue: Catalogue,
    pub(crate) agent: Agent,
    pub(crate) sync: Sync,
    pub(crate) jobs: Jobs,
    pub(crate) leases: Leases,
    pub(crate) registers: Registers,
    voters: Voters,
    remote_voters: RemoteVoters,
    /// Known nodes that run an older release without support for rosters.
    legacy_nodes: BTreeSet<NodeId>,
    pub(crate) worker: Worker,
    pub(crate) messages: Messages,

    pub(crate) placer: Placer,
    pub(crate) queue: ReconcileQueue,
    pub(crate) next_tick: Mono,
    /// Until this time only membership has work to do, unless an input creates some.
    idle_until: Mono,
}

impl Node {
    /// Handles one input. Drain [`Node::poll_output`] afterwards.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.advance_clock(now);
        // Most inputs are heartbeats or completions of writes that nothing waits for, and need no full pass.
        let needs_full_pass = match input {
            Input::Datagram { from, bytes } => self.on_datagram(from, &bytes),
            Input::Persisted { batch } => self.on_persisted(batch),
            Input::Letter { from, bytes } => self.on_peer_message(from, &bytes),
            Input::Store { id, request } => {
                self.start_store_operation(id, *request, None);
                false
            }
            input => {
                self.dispatch_input(input);
                true
            }
        };
        self.run_pending_work(needs_full_pass);
    }

    fn dispatch_input(&mut self, input: Input) {
        match input {
            Input::LinkUp { peer, rtt } => self.on_link_up(peer, rtt),
            Input::LinkDown { peer } => self.on_link_down(peer),
            Input::Rtt { peer, rtt } => self.on_rtt(peer, rtt),
            Input::Found { peer, addresses } => self.on_found(peer, addresses),
            Input::PeerTime { peer, wall } => self.on_peer_time(peer, wall),
            Input::Certified { certificate } => self.on_certified(&certificate),
            Input::Gossip { bytes } => self.on_gossip(&bytes),
            Input::Sync { id, bytes } => self.on_sync_frame(id, &bytes),
            Input::SyncClosed { id } => {
                if self.sync.on_closed(id) {
                    self.on_exchange_finished(id, false);
                }
            }
            Input::Blob { hash, outcome } => self.on_blob(hash, &outcome),
            Input::Executor { instance, event } => self.on_executor(instance, event),
            Input::Submit { id, bytes } => self.on_submit(id, &bytes),
            Input::Lot { job, lot, outcome } => {
                self.with_worker(|worker, ctx, view| worker.on_batch_ended(ctx, view, job, lot, outcome));
            }
            Input::Vault { id, workload, slot, operation } => {
                self.with_leases(|leases, ctx, view| {
                    leases.submit_operation(ctx, view, id, (workload, slot), operation)
                });
            }
            Input::Publish { id, publication } => {
                self.with_messages(|messages, ctx, view| messages.publish(ctx, view, id, &publication));
            }
            Input::Delivered { id, outcome } => self.messages.on_delivered(&mut self.ctx, id, outcome),
            Input::Disk { writes } => self.on_disk(writes),
            Input::Leave => self.on_leave(),
            Input::Datagram { .. } | Input::Persisted { .. } | Input::Letter { .. } | Input::Store { .. } => {
            }
        }
    }

    /// Runs the work that is due. It is safe to call this early or late.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance_clock(now);
        self.membership.handle_timeout(now.mono);
        self.zones.handle_timeout(now.mono);
        self.run_pending_work(false);
    }

    /// The next item of the first output queue. After `None`, drain [`Node::poll_message_output`] and then
    /// [`Node::poll_store_output`].
    pub fn poll_output(&mut self) -> Option<Output> {
        self.ctx.poll_output().or_else(|| self.poll_register_output())
    }

    /// Returns when [`Node::handle_timeout`] must next be called.
    pub fn next_timeout(&self) -> Mono {
        self.membership.next_timeout().map_or(self.idle_until, |at| at.min(self.idle_until))
    }

    /// Returns the earliest time at which a subsystem other than membership has work to do.
    fn next_work_at(&self) -> Mono {
        let zones_due = self.zones.next_timeout();
        let gossip_due = self.sync.next_gossip_due();
        let (lease, slot_store) =
            (self.leases.next_lease_deadline(&self.ctx), self.leases.next_store_retry());
        let deadlines = [
            self.placer.next_due(),
            self.queue.next_due(),
            Some(self.agent.next_deadline()),
            lease,
            slot_store,
            gossip_due,
            zones_due,
            self.messages.next_timeout(),
            self.registers.next_due(),
            self.voters.has_touched().then_some(self.ctx.now.mono),
            Some(self.sync.next_reconciliation()),
        ];
        deadlines.into_iter().flatten().fold(self.next_tick, Mono::min)
    }

    fn advance_clock(&mut self, now: Now) {
        let expected = self.ctx.wall() + now.mono.since(self.ctx.now.mono);
        self.ctx.clock.on_time_advanced(self.ctx.now, now);
        let frozen = now.mono > self.next_tick + FREEZE_THRESHOLD;
        if frozen {
            // After a freeze this node's view of its peers is stale, so reconcile immediately.
            self.sync.set_next_reconciliation(now.mono);
        }
        self.ctx.now = Now { mono: now.mono.max(self.ctx.now.mono), wall: now.wall };
        if frozen {
            self.placer.pause(self.ctx.now.mono, SETTLE_TIME);
            self.links.reset_fleet();
            self.partition.reset(now.mono);
            self.check_zone_majority();
        }
        self.handle_clock_jump(expected);
    }

    /// Forces a full pass over all subsystems, after a change that no input reports.
    pub(crate) fn request_full_pass(&mut self) {
        self.idle_until = self.ctx.now.mono;
    }

    /// Runs every subsystem that is due or affected, then emits the writes as one batch. The full pass is
    /// skipped if the input did not require it, membership is unchanged and no timer is due.
    ///
    /// Membership runs first, because all other subsystems depend on it. Zone assignments follow, then this
    /// node's slots, which depend on them, then vacant slots, some of which may have just been released.
    /// Writes come last, so that one pass produces one batch.
    fn run_pending_work(&mut self, needs_full_pass: bool) {
        let changed = self.drain_membership();
        if !changed && !needs_full_pass && !self.voters.has_touched() && self.ctx.now.mono < self.idle_until {
            return self.flush_registers();
        }
        self.zones.drain_membership(&mut self.ctx);
        let is_tick_due = self.ctx.now.mono >= self.next_tick;
        if is_tick_due {
            self.tick();
        }
        if self.placer.settle(&self.ctx) {
            self.enqueue_all();
        }
        self.with_agent(|agent, ctx, catalogue| agent.advance_prefetches(ctx.now.mono, catalogue));
        let should_decide = is_tick_due || !self.queue.is_empty();
        if self.with_zones(|zones, ctx, view| zones.review(ctx, view, should_decide)) || is_tick_due {
            self.tick_gateway();
        }
        if self.is_on_scheduled_links() {
            self.exchange_if_due();
        } else {
            self.with_sync(Sync::start_if_due);
            self.with_sync(Sync::start_remote_if_due);
        }
        for workload in self.queue.take_due(self.ctx.now.mono, &self.catalogue) {
            self.evaluate(&workload);
            self.zones.enqueue(&workload);
        }
        self.advance_zone_assignments();
        self.advance_slots();
        self.advance_leases();
        self.with_leases(Leases::advance_stores);
        self.with_leases(Leases::advance_successions);
        self.drain_loopback_messages();
        self.review_voters();
        self.with_messages(Messages::advance);
        self.with_registers(Registers::advance);
        self.place_vacant();
        self.rebalance();
        self.with_sync(Sync::send_due_gossip);
        self.drain_membership();
        self.zones.drain_membership(&mut self.ctx);
        self.flush();
        self.idle_until = self.next_work_at();
    }

    /// Runs the periodic maintenance of all subsystems.
    fn tick(&mut self) {
        self.next_tick =
            self.ctx.now.mono + if self.is_on_scheduled_links() { attachment::TICK } else { TICK };
        for id in self.sync.close_stale(&mut self.ctx) {
            self.on_exchange_finished(id, false);
        }
        self.publish_addresses();
        self.tick_records();
        self.tick_renewals();
        self.with_links(Links::dial);
        self.with_catalogue(Catalogue::tick_releases);
        self.with_links(Links::tick_fleet);
        self.tick_contracts();
        self.placer.expire_candidate_reports(self.ctx.now.mono);
        self.expire_zone_pending_peers();
        self.zones.tick(&self.ctx);
        self.queue.sweep(self.ctx.now.mono, &self.catalogue);
        self.tick_jobs();
        self.voters.tick(self.ctx.now.mono);
        self.link_remote_voters();
        let load = self.current_load();
        self.membership.set_load(wire::encode(&load));
    }

    /// Emits all staged writes as one batch, if there are any.
    fn flush(&mut self) {
        self.publish_claims();
        if self.ctx.own_entry_dirty {
            self.ctx.own_entry_dirty = false;
            let own = PersistedNodeState {
                generation: self.info.generation,
                hlc: self.ctx.hlc.last(),
                instances: self.agent.instances_started(),
                guard: None,
                loss: self.leases.loss(),
                incarnations: Some(self.identity.incarnations()).filter(|lives| !lives.is_empty()),
            };
            self.ctx.write(Write::PutSelf { value: wire::encode(&own) });
        }
        if self.ctx.has_writes() || self.records.has_staged() {
            let batch = self.ctx.commit();
            self.records.on_commit(batch);
            self.messages.on_commit(batch);
        }
    }

    /// Handles a write batch that became durable. Returns whether anything was waiting for it.
    fn on_persisted(&mut self, batch: BatchId) -> bool {
        // The first batch contains this incarnation's generation, which is therefore durable now.
        self.leases.on_generation_durable(&self.ctx);
        self.with_registers(|registers, ctx, view| registers.on_persisted(ctx, view, batch));
        let was_awaited = self.send_committed(batch) | self.messages.on_persisted(&mut self.ctx, batch);
        let Some(committed) = self.records.take_committed(batch) else { return was_awaited };
        committed.into_iter().for_each(|staged| self.make_visible(staged));
        true
    }

    pub(crate) fn run_after_commit(&mut self, action: AfterCommit) {
        match action {
            AfterCommit::Reply(id) => self.ctx.reply(id, Ok(())),
            AfterCommit::AcceptOffer { to, offer, workload, slot } => {
                self.accept_offer(to, offer, &(workload, slot));
            }
            AfterCommit::Claimed { workload, slots } => {
                self.with_agent(|agent, ctx, _| agent.on_claimed(ctx, &workload, slots));
            }
            AfterCommit::LeaseGranted { to, request } => {
                self.with_leases(|leases, ctx, _| leases.on_grant_persisted(ctx, to, &request));
            }
            AfterCommit::LeasesInherited { workload, votes } => {
                self.leases.on_takeover_persisted(&workload, &votes)
            }
        }
    }

    pub(crate) fn on_leave(&mut self) {
        self.leaving = true;
        let is_revoked = self.authority.is_revoked(&self.ctx.me.into());
        self.with_agent(|agent, ctx, catalogue| agent.leave(ctx, catalogue, is_revoked));
        self.membership.leave(self.ctx.now.mono);
        self.info.left = Some(true);
        self.publish_node_record();
        self.zones.leave(&mut self.ctx);
    }
}
