//! The sans-IO state machine of one node: its inputs, its outputs, and the order in which its subsystems run.

mod absence;
mod access;
mod agent;
mod attachment;
mod audience;
mod backup;
mod blobs;
mod capacity;
mod catalogue;
mod claims;
mod config;
mod conflicts;
mod contact_plans;
mod coordinates;
mod copies;
mod data_history;
mod deviations;
mod drain;
mod exclusive_admission;
mod fleet_status;
mod holders;
mod importing;
mod incarnations;
mod integrity;
mod jobs;
mod known_zones;
mod leases;
mod links;
mod messages;
mod mirrors;
mod objects;
mod placer;
mod reachability;
mod records;
mod refresh;
mod registers;
mod relay;
mod renewal;
mod restoring;
mod revoking;
mod routes;
mod scaling;
mod schedules;
mod secrets;
mod sites;
mod start;
mod submissions;
mod sync;
mod tenant_limits;
mod uplinks;
mod value_cache;
mod voters;
mod waves;
mod websockets;
mod zones;

pub(crate) use config::PersistedNodeState;
pub use config::{NodeConfig, Restored, StartError};
pub use contact_plans::ContactProfileError;
pub use coordinates::RoundTrip;
pub use data_history::{DataHistory, OwnMirror};
pub use mirrors::MirrorReport;
pub use objects::ContainerReport;
pub use renewal::ZoneMembers;
pub use sites::SiteReport;
pub use uplinks::{HUBS_MAX, LEAVES_MAX, LEAVES_PER_GATEWAY_MAX, NO_RELAY_LABEL, UPLINK_LABEL, UplinkReport};
pub use waves::WavesReport;

use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::contacts::Contacts;
use crate::context::{AfterCommitAction, Context};
use crate::copies::{HeldKey, Spares};
use crate::identity::IdentityTracker;
use crate::interface::{Input, Output};
use crate::io::{BatchId, Write};
use crate::jobs::Jobs;
use crate::leases::Leases;
use crate::links::Links;
use crate::messages::{Messages, Outcome};
use crate::node_info::NodeInfo;
use crate::partition::PartitionDetector;
use crate::placer::{PLACEMENT_PAUSE_AFTER_FIRST_PEERS, Placer};
use crate::progress::ProgressTracker;
use crate::reconcile::ReconcileQueue;
use crate::records::Records;
use crate::registers::Registers;
use crate::relay::Relay;
use crate::schedules::Schedules;
use crate::sync::RecordSync;
use crate::voters::{RemoteVoterTracker, VoterManager};
use crate::worker::Worker;
use crate::zones::Zones;
use orbweave_model::{Mono, NodeId, Now, WorkloadName, wire};
use orbweave_state::membership::Membership;
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Authority, Certificate, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval of the periodic maintenance that runs even without any input.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Threshold for detecting that the process was suspended. A timer that fires later than this after its due
/// time indicates a suspension.
const SUSPENSION_DETECTION_THRESHOLD: Duration = Duration::from_secs(3);

/// One node of the mesh. Feed it with [`Node::handle_input`] and [`Node::handle_timeout`], then drain [`Node::poll`],
/// then sleep until [`Node::next_timeout`].
pub struct Node {
    pub(crate) ctx: Context,
    pub(crate) admission_key: Option<SecretKey>,
    pub(crate) own_node_info: NodeInfo,
    pub(crate) wire_version: WireVersion,
    pub(crate) gossip_enabled: bool,

    pub(crate) authority: Authority,
    pub(crate) identity_tracker: IdentityTracker,
    pub(crate) progress: ProgressTracker,
    pub(crate) records: Records,
    pub(crate) nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    pub(crate) certificates: BTreeMap<NodeId, Arc<Certificate>>,
    pub(crate) partition_detector: PartitionDetector,

    pub(crate) membership: Membership,
    pub(crate) links: Links,
    pub(crate) zones: Zones,
    own_uplink: crate::uplinks::leaf::Leaf,
    carried_uplinks: crate::uplinks::hub::Hub,
    uplink_duties: uplinks::UplinkDuties,
    audience_index: audience::AudienceIndex,
    fleet: fleet_status::FleetIndex,
    wave_duties: waves::WaveDuties,
    deviation_fallbacks: deviations::DeviationFallbacks,
    pub(crate) next_record_refresh_at: Mono,
    address_change_limiter: reachability::AddressChangeLimiter,

    pub(crate) is_leaving: bool,
    /// The workloads whose replicas were still running here when the handover ended, each with the reason.
    not_handed_over: BTreeMap<WorkloadName, &'static str>,
    pub(crate) catalogue: Catalogue,
    displaced_version_push: conflicts::DisplacedVersionPush,
    exclusive_admission: exclusive_admission::ExclusiveAdmission,
    known_zones: known_zones::KnownZones,
    pub(crate) replica_agent: Agent,
    scaler: crate::scaling::Scaler,
    surplus_replicas: crate::handover::SurplusReplicas,
    pub(crate) record_sync: RecordSync,
    pub(crate) jobs: Jobs,
    pub(crate) leases: Leases,
    pub(crate) registers: Registers,
    pub(crate) mirrors: crate::mirrors::Mirrors,
    /// The limit on the values of both that are in memory. Without one, the driver never has to read a value.
    value_cache_bytes_max: Option<u64>,
    /// The stores of which this node's records may still report a mirror.
    published_mirrors: BTreeSet<WorkloadName>,
    /// The stores that satellites have asked this node for.
    satellite_demand_until: BTreeMap<WorkloadName, Mono>,
    site_duties: sites::SiteDuties,
    renewal_requests: renewal::RenewalRequests,
    voter_manager: VoterManager,
    remote_voters: RemoteVoterTracker,
    /// Known nodes that run an older release without support for rosters.
    nodes_without_roster_support: BTreeSet<NodeId>,
    pub(crate) job_worker: Worker,
    contacts: Contacts,
    own_contact_plan: contact_plans::OwnContactPlan,
    relay: Relay,
    schedules: Schedules,
    pub(crate) spares: Spares,
    held_keys: Vec<HeldKey>,
    pub(crate) messages: Messages,

    pub(crate) placer: Placer,
    pub(crate) reconcile_queue: ReconcileQueue,
    pub(crate) next_tick_at: Mono,
    /// The earliest time at which any subsystem except membership has scheduled work. A new input can create
    /// work sooner.
    subsystems_idle_until: Mono,
}

impl Node {
    /// Handles one input. Drain [`Node::poll`] afterwards.
    pub fn handle_input(&mut self, now: Now, input: Input) {
        self.advance_clock(now);
        let needs_full_pass = self.dispatch_input(input);
        self.run_pending_work(needs_full_pass);
    }

    /// Passes an input to its part. Returns whether all parts must run. Most inputs are heartbeats, operations on
    /// stores or messages, or completions of writes that nothing waits for, and need no such pass.
    fn dispatch_input(&mut self, input: Input) -> bool {
        match input {
            Input::Datagram { from, bytes } => return self.on_datagram(from, &bytes),
            Input::Persisted { batch } => return self.on_persisted(batch),
            Input::Message { from, bytes } => return self.on_peer_message(from, &bytes),
            Input::Store { id, request } => {
                self.start_store_operation(id, *request, None);
                return false;
            }
            Input::FinishUpload { id, request, holders } => {
                self.start_store_operation(id, *request, Some(holders));
                return false;
            }
            Input::ObjectFetched { id, outcome } => {
                if self.mirrors.on_object_fetched(&mut self.ctx, id, &outcome) {
                    return true;
                }
                self.with_registers(|registers, ctx, _| {
                    registers.copier().on_object_fetched(ctx, id, &outcome)
                });
                return false;
            }
            Input::SpareFetched { fetch, is_stored } => self.on_spare_fetched(fetch, is_stored),
            Input::LedgerChanged { ledger } => self.spares.on_ledger_changed(ledger),
            Input::Keys { keys } => self.set_held_keys(keys),
            Input::Served { reports } => return self.on_serving_reports(&reports),
            Input::Addresses { addresses } => return self.set_addresses(addresses),
            Input::PeerSeenIndirectly { peer } => return self.on_peer_seen_indirectly(peer),
            Input::RewriteState => {
                self.rewrite_persisted_state();
                return false;
            }
            Input::ValuesRead { id, contents } => return self.on_values_read(id, contents),
            Input::ValuesLost { values } => self.on_values_lost(&values),
            Input::Discovered { peer, addresses } => self.on_peer_discovered(peer, addresses),
            Input::TransferEnded { hash, outcome } => {
                self.relay.on_transfer_ended(&mut self.ctx, hash, &outcome)
            }
            Input::ContactProfile { id, profile, written_at } => {
                let result = self.set_contact_profile(*profile, written_at);
                self.ctx.reply(id, result.map_err(|error| error.to_string()));
            }
            Input::LinkUp { peer, rtt } => self.on_link_up(peer, rtt),
            Input::LinkDown { peer } => self.on_link_down(peer),
            Input::Rtt { peer, rtt } => self.on_rtt(peer, rtt),
            Input::Found { peer, addresses } => self.on_peer_addresses_configured(peer, addresses),
            Input::PeerTime { peer, wall } => self.on_peer_time(peer, wall),
            Input::Certified { certificate } => self.on_renewal_response(&certificate),
            Input::Gossip { bytes } => self.on_gossip(&bytes),
            Input::Sync { id, bytes } => self.on_sync_frame(id, &bytes),
            Input::SyncFrameStarted { id, length } => {
                self.record_sync.allow_for_transfer(&self.ctx, id, length);
                return false;
            }
            Input::SlowTransfer { peer, direction, id, has_ended } => {
                self.registers.on_slow_transfer(self.ctx.now.mono, (peer, direction, id), has_ended);
                return false;
            }
            Input::SyncClosed { id } => {
                if self.record_sync.on_stream_closed(&self.ctx, id) {
                    self.on_record_exchange_finished(id, false);
                }
            }
            Input::Blob { hash, outcome } => {
                // Instances start now, and their turn in a rollout depends on the slots of other zones.
                if self.zones.expedite_leader_selection() {
                    self.run_pending_work(true);
                }
                self.on_blob_fetched(hash, &outcome);
            }
            Input::Executor { instance, event } => self.on_executor_event(instance, event),
            Input::Submit { id, bytes } => self.on_submit(id, &bytes),
            Input::BatchFinished { job, lot, outcome } => {
                self.with_worker(|worker, ctx, view| {
                    worker.on_batch_execution_finished(ctx, view, job, lot, outcome)
                });
            }
            Input::SlotStore { id, workload, slot, operation } => {
                self.with_leases(|leases, ctx, view| {
                    leases.submit_operation(ctx, view, id, (workload, slot), operation)
                });
            }
            Input::Publish { id, publication } => return self.publish_messages(id, vec![*publication]),
            Input::PublishAll { id, publications } => return self.publish_messages(id, publications),
            Input::Delivered { id, outcome } => {
                return self.on_delivered(id, outcome.map_or_else(Outcome::Rejected, |()| Outcome::Handled));
            }
            Input::DeliveryPostponed { id } => return self.on_delivered(id, Outcome::Postponed),
            Input::EntriesRead { id, entries } => {
                return self.change_messages(|messages, _, _| messages.on_entries_read(id, entries));
            }
            Input::QueueCommand { id, command } => {
                return self
                    .change_messages(|messages, ctx, view| messages.run_command(ctx, view, id, command));
            }
            Input::Disk { writes } => self.on_disk_status(writes),
            Input::FailingPlugins { workloads } => {
                self.with_agent(|agent, _, _| agent.set_workloads_with_failing_plugin(workloads));
            }
            Input::UplinkUsed { usage } => self.set_uplink_usage(usage),
            Input::Downloading { hash, percent } => self.set_download_percent(hash, Some(percent)),
            Input::ImportRecords { id, records } => self.import_records(id, records),
            Input::Stop => self.on_stop(),
            Input::Leave => self.on_leave(),
        }
        true
    }

    /// Runs the work that is due. It is safe to call this early or late.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance_clock(now);
        self.membership.handle_timeout(now.mono);
        self.zones.handle_timeout(now.mono);
        self.run_pending_work(false);
    }

    /// Returns the next output, in the order in which the node produced them.
    pub fn poll(&mut self) -> Option<Output> {
        self.poll_matching(|_| true)
    }

    pub(crate) fn poll_matching(&mut self, matches: impl Fn(&Output) -> bool) -> Option<Output> {
        // Messages about stores are encoded last, so that all those for one peer share a packet.
        let mut output = self.ctx.take_output(&matches).or_else(|| {
            self.send_next_register_message();
            self.ctx.take_output(&matches)
        })?;
        if let Output::Deliver(delivery) = &mut output {
            delivery.translate_topics(self.catalogue.isolation());
        }
        Some(output)
    }

    /// Returns when [`Node::handle_timeout`] must next be called.
    pub fn next_timeout(&self) -> Mono {
        self.membership
            .next_timeout()
            .map_or(self.subsystems_idle_until, |at| at.min(self.subsystems_idle_until))
    }

    /// Returns the earliest time at which a subsystem other than membership has work to do.
    fn next_work_at(&self) -> Mono {
        let zones_due = self.zones.next_timeout();
        let gossip_due = self.record_sync.next_gossip_due();
        let (lease, slot_store) =
            (self.leases.next_lease_deadline(&self.ctx), self.leases.next_store_retry());
        let deadlines = [
            self.placer.next_due(),
            self.reconcile_queue.next_due(),
            self.replica_agent.next_deadline(),
            lease,
            slot_store,
            gossip_due,
            zones_due,
            self.messages.next_timeout(),
            self.registers.next_due(),
            self.mirrors.next_due(),
            self.jobs.next_planning_at(),
            self.relay.next_due(),
            self.voter_manager.has_groups_to_review().then_some(self.ctx.now.mono),
            Some(self.record_sync.next_reconciliation_at()),
        ];
        deadlines.into_iter().flatten().fold(self.next_tick_at, Mono::min)
    }

    fn advance_clock(&mut self, now: Now) {
        let expected = self.ctx.wall_time() + now.mono.since(self.ctx.now.mono);
        self.ctx.clock.on_time_advanced(self.ctx.now, now);
        let frozen = now.mono > self.next_tick_at + SUSPENSION_DETECTION_THRESHOLD;
        if frozen {
            // After a freeze this node's view of its peers is stale, so reconcile immediately.
            self.record_sync.set_next_reconciliation_at(now.mono);
        }
        self.ctx.now = Now { mono: now.mono.max(self.ctx.now.mono), wall: now.wall };
        if frozen {
            self.placer.pause(self.ctx.now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
            self.links.skip_unobserved_fleet_time();
            self.partition_detector.reset_after_suspension(now.mono);
            self.check_zone_majority();
        }
        self.handle_clock_jump(expected);
    }

    /// Forces all subsystems to run at the next opportunity. Call this after a state change that was not
    /// caused by an input.
    pub(crate) fn schedule_all_subsystems(&mut self) {
        self.subsystems_idle_until = self.ctx.now.mono;
    }

    /// Runs the subsystems that have work to do, then emits their disk writes as one batch. Most subsystems
    /// are skipped if `needs_full_pass` is false, membership and voters are unchanged, and no timer is due.
    ///
    /// Membership runs first, because all other subsystems depend on it. Zone assignments follow, then this
    /// node's slots, which depend on them, then vacant slots, some of which may have just been released.
    /// Writes come last, so that one pass produces one batch.
    fn run_pending_work(&mut self, needs_full_pass: bool) {
        let changed = self.process_membership_outputs();
        if !changed
            && !needs_full_pass
            && !self.voter_manager.has_groups_to_review()
            && self.ctx.now.mono < self.subsystems_idle_until
        {
            return self.flush_shared_store_writes();
        }
        self.zones.process_gateway_membership_outputs(&mut self.ctx);
        let is_tick_due = self.ctx.now.mono >= self.next_tick_at;
        if is_tick_due {
            self.tick();
        }
        if self.placer.resume_if_due(&self.ctx) {
            self.enqueue_all_workloads();
        }
        self.with_agent(|agent, ctx, catalogue| agent.retry_due_prefetches(ctx.now.mono, catalogue));
        let should_decide = is_tick_due || !self.reconcile_queue.is_empty();
        if self.with_zones(|zones, ctx, view| zones.reselect_leaders_if_needed(ctx, view, should_decide))
            || is_tick_due
        {
            self.tick_gateway();
        }
        if self.is_on_scheduled_links() {
            self.exchange_records_if_due();
        } else {
            self.with_sync(RecordSync::reconcile_in_zone_if_due);
            self.with_sync(RecordSync::reconcile_across_zones_if_due);
        }
        for workload in self.reconcile_queue.take_due(self.ctx.now.mono, &self.catalogue) {
            self.evaluate_workload(&workload);
            self.zones.enqueue_assignment_review(&workload);
        }
        self.leave_after_handover();
        self.advance_zone_assignments();
        self.advance_slots();
        self.advance_leases();
        self.with_leases(Leases::advance_slot_stores);
        self.with_leases(Leases::advance_voter_handovers);
        self.drain_loopback_messages();
        self.mirrors.advance(&mut self.ctx);
        self.advance_scheduled_jobs();
        self.publish_contact_plan_if_changed();
        self.advance_changed_voter_groups();
        self.with_messages(Messages::advance);
        self.with_registers(Registers::advance);
        self.place_vacant_slots();
        self.rebalance();
        self.with_sync(RecordSync::send_due_gossip);
        self.process_membership_outputs();
        self.zones.process_gateway_membership_outputs(&mut self.ctx);
        self.flush_writes();
        self.subsystems_idle_until = self.next_work_at();
    }

    /// Runs the periodic maintenance of all subsystems.
    fn tick(&mut self) {
        self.next_tick_at = self.ctx.now.mono
            + if self.is_on_scheduled_links() {
                attachment::SCHEDULED_LINK_NODE_TICK_INTERVAL
            } else {
                TICK_INTERVAL
            };
        for id in self.record_sync.close_timed_out_sessions(&mut self.ctx) {
            self.on_record_exchange_finished(id, false);
        }
        self.publish_addresses();
        self.tick_records();
        self.renew_due_certificates();
        self.request_overdue_renewal();
        self.note_zones_in_reach();
        self.dial_absent_zones();
        self.tick_uplinks();
        self.with_links(Links::dial_unlinked_peers);
        self.with_catalogue(Catalogue::recheck_refused_releases);
        self.with_links(Links::tick_fleet);
        self.reevaluate_expired_absences();
        self.placer.expire_candidate_reports(self.ctx.now.mono);
        for node in self.placer.take_overdue_members(self.ctx.now.mono) {
            self.enqueue_workloads_claimed_by(node);
        }
        self.request_overdue_node_records();
        self.zones.tick(&self.ctx);
        self.reconcile_queue.enqueue_periodic_chunk_if_due(self.ctx.now.mono, &self.catalogue);
        self.reconcile_queue.enqueue_many(self.replica_agent.workloads_with_pending_moves().cloned());
        self.reconcile_queue.enqueue_many(self.surplus_replicas.workloads().cloned());
        self.with_agent(Agent::prune);
        self.tick_scaling();
        self.tick_jobs();
        self.tick_spares();
        self.tick_schedules();
        self.contacts.expire(self.ctx.wall_time());
        self.voter_manager.tick(self.ctx.now.mono);
        self.tick_sites();
        self.tick_waves();
        self.publish_zone_status_if_due();
        self.maintain_links_to_remote_voters();
        self.tick_integrity();
        self.trim_value_cache();
        self.tick_displaced_versions();
        self.tick_exclusive_admission();
        self.tick_slot_replicas();
        let load = self.current_load();
        self.membership.set_load(wire::encode(&load));
    }

    /// Emits all staged writes as one batch, if there are any.
    fn flush_writes(&mut self) {
        self.publish_claims();
        if self.ctx.is_node_state_entry_dirty {
            self.ctx.is_node_state_entry_dirty = false;
            let own = PersistedNodeState {
                node_generation: self.own_node_info.generation,
                hlc: self.ctx.hlc.last(),
                started_instance_count: self.replica_agent.started_instance_count(),
                legacy_rollback_guard: None,
                state_loss: self.leases.state_loss(),
                returned_stores: self.leases.returned_stores(),
                recent_incarnation_numbers: Some(self.identity_tracker.incarnation_numbers())
                    .filter(|lives| !lives.is_empty()),
            };
            self.ctx.queue_write(Write::PutSelf { value: wire::encode(&own) });
        }
        if self.ctx.advances_progress && self.wire_version == WireVersion::Current {
            self.progress.advance(&mut self.ctx);
        }
        self.ctx.advances_progress = false;
        if self.ctx.has_pending_writes() || self.records.has_staged_records() {
            let batch = self.ctx.commit_batch();
            self.records.assign_staged_to_batch(batch);
        }
    }

    /// Handles a write batch that became durable. Returns whether anything was waiting for it.
    fn on_persisted(&mut self, batch: BatchId) -> bool {
        // The first batch contains this incarnation's generation, which is therefore durable now.
        self.leases.on_node_generation_durable(&self.ctx);
        self.progress.on_persisted(&mut self.ctx, batch);
        self.spares.on_persisted(batch);
        self.ctx.value_reads.durable_batch = batch;
        self.trim_value_cache_if_due();
        self.with_registers(|registers, ctx, view| registers.on_persisted(ctx, view, batch));
        if self.messages.on_persisted(batch) {
            self.change_messages(|_, _, _| {});
        }
        let was_awaited =
            self.send_messages_awaiting_batch(batch) | self.mirrors.on_persisted(&mut self.ctx, batch);
        let Some(committed) = self.records.take_persisted_batch(batch) else { return was_awaited };
        committed.into_iter().for_each(|staged| self.apply_durable_record(staged));
        true
    }

    pub(crate) fn run_post_commit_action(&mut self, action: AfterCommitAction) {
        match action {
            AfterCommitAction::ReplyToCommand(id) => self.ctx.reply(id, Ok(())),
            AfterCommitAction::AcceptOffer { placer: to, offer_id: offer, workload, slot } => {
                self.accept_offer(to, offer, &(workload, slot));
            }
            AfterCommitAction::StartClaimedSlots { workload, slots } => {
                self.with_agent(|agent, ctx, _| agent.on_claim_durable(ctx, &workload, slots));
            }
            AfterCommitAction::SendLeaseGrant { requester: to, request } => {
                self.with_leases(|leases, ctx, _| leases.on_grant_persisted(ctx, to, &request));
            }
            AfterCommitAction::StartGrantingInheritedLeases { workload, votes } => {
                self.leases.on_takeover_persisted(&workload, &votes)
            }
        }
    }

    pub(crate) fn on_leave(&mut self) {
        self.is_leaving = true;
        self.messages.tick_now(&self.ctx);
        self.progress.save_peer_marks(&mut self.ctx, true);
        let is_revoked = self.authority.is_revoked(&self.ctx.me.into());
        self.with_agent(|agent, ctx, catalogue| agent.drain_all_slots(ctx, catalogue, is_revoked));
        self.membership.leave(self.ctx.now.mono);
        self.own_node_info.left = Some(true);
        self.publish_node_record();
        self.zones.leave_gateway_membership(&mut self.ctx);
    }
}
