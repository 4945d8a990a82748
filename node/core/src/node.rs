//! One node: what goes in, what comes out, and the order in which its parts act.

mod absence;
mod agent;
mod attachment;
mod blobs;
mod catalogue;
mod config;
mod coordinates;
mod holders;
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
mod reminding;
mod renewal;
mod restoring;
mod revoking;
mod rooms;
mod secrets;
mod start;
mod submissions;
mod sync;
mod voters;
mod zones;

pub(crate) use config::Own;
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
use crate::placer::{Placer, SETTLE};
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

/// How often everything is looked at again, whether or not anything happened.
const TICK: Duration = Duration::from_secs(1);
/// A wake-up this much later than it was due means that the process was frozen.
const FROZEN: Duration = Duration::from_secs(3);

/// One node of the mesh. Feed it with [`Node::handle`] and [`Node::handle_timeout`],
/// then drain [`Node::poll_output`], then sleep until [`Node::next_timeout`].
pub struct Node {
    pub(crate) ctx: Context,
    pub(crate) admission: Option<SecretKey>,
    pub(crate) info: NodeInfo,
    pub(crate) speaks: WireVersion,
    pub(crate) gossip: bool,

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
    /// Known nodes whose release has no rosters.
    released: BTreeSet<NodeId>,
    pub(crate) worker: Worker,
    pub(crate) messages: Messages,

    pub(crate) placer: Placer,
    pub(crate) queue: ReconcileQueue,
    pub(crate) next_tick: Mono,
    /// Nothing but membership has anything to do before, unless an input brings it.
    idle_until: Mono,
}

impl Node {
    /// Takes one input. Drain [`Node::poll_output`] afterwards.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.wake(now);
        // Most inputs are heartbeats, or ends of writes for which nobody waits.
        let stirs = match input {
            Input::Datagram { from, bytes } => self.on_datagram(from, &bytes),
            Input::Persisted { batch } => self.on_persisted(batch),
            Input::Letter { from, bytes } => self.on_letter(from, &bytes),
            Input::Store { id, request } => {
                self.operate(id, *request, None);
                false
            }
            input => {
                self.act_on(input);
                true
            }
        };
        self.settle(stirs);
    }

    fn act_on(&mut self, input: Input) {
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
                    self.exchanged(id, false);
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
                    leases.operate(ctx, view, id, (workload, slot), operation)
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

    /// Acts on what is due. Early and late calls do no harm.
    pub fn handle_timeout(&mut self, now: Now) {
        self.wake(now);
        self.membership.handle_timeout(now.mono);
        self.zones.handle_timeout(now.mono);
        self.settle(false);
    }

    /// The next item of the first output queue. After `None`, drain [`Node::poll_message_output`] and then
    /// [`Node::poll_store_output`].
    pub fn poll_output(&mut self) -> Option<Output> {
        self.ctx.poll_output().or_else(|| self.poll_register_letter())
    }

    /// When [`Node::handle_timeout`] is due.
    pub fn next_timeout(&self) -> Mono {
        self.membership.next_timeout().map_or(self.idle_until, |at| at.min(self.idle_until))
    }

    /// When anything but membership is due.
    fn next_work(&self) -> Mono {
        let gate = self.zones.due();
        let rumours = self.sync.rumours_due();
        let (lease, vault) = (self.leases.due(&self.ctx), self.leases.store_due());
        let parts = [
            self.placer.next_due(),
            self.queue.next_due(),
            Some(self.agent.due()),
            lease,
            vault,
            rumours,
            gate,
            self.messages.due(),
            self.registers.due(),
            self.voters.has_touched().then_some(self.ctx.now.mono),
            Some(self.sync.next()),
        ];
        parts.into_iter().flatten().fold(self.next_tick, Mono::min)
    }

    fn wake(&mut self, now: Now) {
        let expected = self.ctx.wall() + now.mono.since(self.ctx.now.mono);
        self.ctx.clock.advanced(self.ctx.now, now);
        let frozen = now.mono > self.next_tick + FROZEN;
        if frozen {
            // Frozen, not late: what it believed of others is as old as its sleep.
            self.sync.set_next(now.mono);
        }
        self.ctx.now = Now { mono: now.mono.max(self.ctx.now.mono), wall: now.wall };
        if frozen {
            self.placer.pause(self.ctx.now.mono, SETTLE);
            self.links.reset_fleet();
            self.partition.reset(now.mono);
            self.look_for_most();
        }
        self.follow_clock(expected);
    }

    /// Something changed that no input tells of: every part looks.
    pub(crate) fn stir(&mut self) {
        self.idle_until = self.ctx.now.mono;
    }

    /// Runs every part that is due or touched, then hands writes over as one batch. Nothing
    /// is, if the input stirred none of them, no member came or went, and it is not time.
    ///
    /// The order: who is alive, since all others ask for that; then what zones hold; then what this node
    /// holds by that; then vacant slots, of which some may just have been given up; and writes last, so
    /// that all of a turn is one batch.
    fn settle(&mut self, stirred: bool) {
        let changed = self.drain_membership();
        if !changed && !stirred && !self.voters.has_touched() && self.ctx.now.mono < self.idle_until {
            return self.settle_registers();
        }
        self.zones.drain_membership(&mut self.ctx);
        let ticks = self.ctx.now.mono >= self.next_tick;
        if ticks {
            self.tick();
        }
        if self.placer.settle(&self.ctx) {
            self.enqueue_all();
        }
        self.with_agent(|agent, ctx, catalogue| agent.advance_prefetches(ctx.now.mono, catalogue));
        let decides = ticks || !self.queue.is_empty();
        if self.with_zones(|zones, ctx, view| zones.review(ctx, view, decides)) || ticks {
            self.tick_gateway();
        }
        if self.is_intermittent() {
            self.exchange_if_due();
        } else {
            self.with_sync(Sync::begin_if_due);
            self.with_sync(Sync::begin_remote_if_due);
        }
        for workload in self.queue.take_due(self.ctx.now.mono, &self.catalogue) {
            self.evaluate(&workload);
            self.zones.enqueue(&workload);
        }
        self.advance_allotments();
        self.advance_slots();
        self.advance_leases();
        self.with_leases(Leases::advance_stores);
        self.with_leases(Leases::advance_successions);
        self.read_own_letters();
        self.review_voters();
        self.with_messages(Messages::advance);
        self.with_registers(Registers::advance);
        self.place_vacant();
        self.rebalance();
        self.with_sync(Sync::tell_rumours);
        self.drain_membership();
        self.zones.drain_membership(&mut self.ctx);
        self.flush();
        self.idle_until = self.next_work();
    }

    /// What is looked at at each tick, whether or not anything happened.
    fn tick(&mut self) {
        self.next_tick = self.ctx.now.mono + if self.is_intermittent() { attachment::TICK } else { TICK };
        for id in self.sync.close_stale(&mut self.ctx) {
            self.exchanged(id, false);
        }
        self.publish_addresses();
        self.tick_records();
        self.tick_renewals();
        self.with_links(Links::dial);
        self.with_catalogue(Catalogue::tick_releases);
        self.with_links(Links::tick_fleet);
        self.tick_contracts();
        self.placer.expire_answers(self.ctx.now.mono);
        self.greet_strangers();
        self.zones.tick(&self.ctx);
        self.queue.sweep(self.ctx.now.mono, &self.catalogue);
        self.tick_jobs();
        self.voters.tick(self.ctx.now.mono);
        self.link_remote_voters();
        let load = self.load_now();
        self.membership.set_load(wire::encode(&load));
    }

    /// Hands over everything staged as one batch, if there is any.
    fn flush(&mut self) {
        self.publish_claims();
        if self.ctx.own_changed {
            self.ctx.own_changed = false;
            let own = Own {
                generation: self.info.generation,
                hlc: self.ctx.hlc.last(),
                instances: self.agent.instances(),
                guard: None,
                loss: self.leases.loss(),
                lives: Some(self.identity.lives()).filter(|lives| !lives.is_empty()),
            };
            self.ctx.write(Write::PutSelf { value: wire::encode(&own) });
        }
        if self.ctx.has_writes() || self.records.has_staged() {
            let batch = self.ctx.commit();
            self.records.on_commit(batch);
            self.messages.on_commit(batch);
        }
    }

    /// Whether anything waited for it.
    fn on_persisted(&mut self, batch: BatchId) -> bool {
        // This life's generation is on the disk: the first batch has it.
        self.leases.begin(&self.ctx);
        self.with_registers(|registers, ctx, view| registers.on_persisted(ctx, view, batch));
        let was_awaited = self.send_committed(batch) | self.messages.on_persisted(&mut self.ctx, batch);
        let Some(waited) = self.records.take_committed(batch) else { return was_awaited };
        waited.into_iter().for_each(|staged| self.make_visible(staged));
        true
    }

    pub(crate) fn keep(&mut self, promise: AfterCommit) {
        match promise {
            AfterCommit::Reply(id) => self.ctx.reply(id, Ok(())),
            AfterCommit::Answer { to, offer, workload, slot } => {
                self.accept_offer(to, offer, &(workload, slot));
            }
            AfterCommit::Claimed { workload, slots } => {
                self.with_agent(|agent, ctx, _| agent.on_claimed(ctx, &workload, slots));
            }
            AfterCommit::Lent { to, request } => {
                self.with_leases(|leases, ctx, _| leases.on_granted(ctx, to, &request));
            }
            AfterCommit::Followed { workload, votes } => self.leases.on_followed(&workload, &votes),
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
