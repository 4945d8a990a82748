//! The actor: the task that owns the sans-IO `Node`, feeds it inputs, and executes its outputs.

mod publishing;
mod websocket_routes;

use crate::clock::{MeshClock, MonotonicClock, wall_now};
use crate::executor::jobs::{BatchExecutor, JobContext};
use crate::executor::leases::{ExclusiveInstances, LeaseWatchdog};
use crate::executor::messaging::Messages;
use crate::executor::{Executor, ReplicaContext};
use crate::inbox::{ActorHandle, ActorReceivers, Message, Publisher};
use crate::ingress::{LocalReplicaRegistry, SharedRouteTable};
use crate::journal::{EventLog, SharedFailureReason};
use crate::peers;
use crate::peers::emulation::register_emulated_members;
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, is_reportable_refusal};
use crate::peers::sync::ReconciliationStreams;
use crate::policy::StartCheck;
use crate::storage::{Progress, Refusal, ValueReader, Writer};
use bytes::Bytes;
use orbweave_core::durability::{ObjectFetch, StoreError};
use orbweave_core::interface::{Event, EventKind, Input, Output};
use orbweave_core::io::{BatchId, CommandId};
use orbweave_core::register::StoreOutcome;
use orbweave_core::report::StoreVersion;
use orbweave_core::vault::Outcome;
use orbweave_core::{ExecutorEvent, Node};
use orbweave_data::StoreDriver;
use orbweave_model::uses::Uses;
use orbweave_model::{NodeId, Now, Wall, WorkloadName};
use orbweave_net::{Net, NetEvent, PeerAddress, StreamKind};
use orbweave_providers::NodeProviders;
use orbweave_wasm::Runtime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum number of inputs that the actor takes from each queue before it checks whether the node's timer is
/// due.
const INPUTS_PER_TIMER_CHECK_MAX: usize = 64;
/// Interval at which the round-trip times of links are sampled.
const RTT_SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum time for a node that has left to drain its replicas.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Maximum time to wait for the final disk writes at shutdown.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles to the subsystems to which the actor passes the core's outputs and state.
pub struct ActorContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub authorizer: Arc<NodeGate>,
    pub network: Arc<Network>,
    pub routes: SharedRouteTable,
    pub local_replicas: LocalReplicaRegistry,
    pub providers: NodeProviders,
    pub store_driver: StoreDriver,
    pub events: EventLog,
    pub clock: MeshClock,
    /// The shared cell that holds the error message while the node's database rejects writes.
    pub disk_fault: SharedFailureReason,
    pub spares: crate::spares::SpareTransfers,
}

/// The reason why the node's actor task stopped without a stop request.
#[derive(Debug)]
pub enum ActorError {
    /// The database file was deleted or replaced.
    DatabaseFileLost,
    /// Another process, which started at the given time, runs with this node's key.
    DuplicateIdentity(Wall),
}

/// The task that owns the sans-IO node, together with the subsystems that execute the node's outputs.
pub struct Actor {
    node: Node,
    context: ActorContext,
    database_writer: Writer,
    write_progress: watch::Receiver<Progress>,
    last_reported_write_batch: u64,
    /// The cause of the disk write failure that was last reported to the node, if any.
    last_reported_disk_failure: Option<Refusal>,
    replica_executor: Executor,
    batch_executor: BatchExecutor,
    lease_watchdog: LeaseWatchdog,
    reconciliation_streams: ReconciliationStreams,
    pending_commands: BTreeMap<CommandId, oneshot::Sender<Result<(), String>>>,
    /// The reply channels of pending operations on slot stores (the data of exclusive replicas), by command
    /// ID.
    pending_slot_store_operations: BTreeMap<CommandId, oneshot::Sender<Result<Outcome, String>>>,
    /// The reply channels of pending operations on shared stores, by command ID.
    pending_store_operations: BTreeMap<CommandId, oneshot::Sender<Result<StoreOutcome, StoreError>>>,
    /// The publishers that are waiting for their messages to become durable, by command ID.
    pending_publishers: BTreeMap<CommandId, Publisher>,
    guest_messaging: Messages,
    last_command_id: u64,
    clock: MonotonicClock,
    routes_changed: bool,
    changed_workloads: BTreeSet<WorkloadName>,
    websocket_routes: websocket_routes::WebSocketRoutes,
    trust_document_count: usize,
    last_seen_record_store_version: Option<StoreVersion>,
    is_stop_requested: bool,
    leave_deadline: Option<Instant>,
}

impl Actor {
    /// Creates the actor and starts the thread that enforces lease expiry.
    pub fn new(
        node: Node,
        parts: ActorContext,
        (writer, disk): (Writer, watch::Receiver<Progress>),
        runtime: Arc<Runtime>,
        (replicas, jobs): (ReplicaContext, JobContext),
        clock: MonotonicClock,
    ) -> std::io::Result<Self> {
        let inbox = parts.actor.inbox().clone();
        let (running, services) = (ExclusiveInstances::default(), parts.local_replicas.clone());
        let messages = Messages::new(parts.actor.clone(), services.clone());
        let leased = running.clone();
        let end = move |instance| {
            services.unregister_replica(instance);
            leased.stop(instance)
        };
        let shared = (running.clone(), messages.clone());
        Ok(Self {
            node,
            database_writer: writer,
            lease_watchdog: LeaseWatchdog::spawn(clock, running.clone(), end)?,
            write_progress: disk,
            last_reported_write_batch: 0,
            last_reported_disk_failure: None,
            replica_executor: Executor::new(Arc::clone(&runtime), replicas, shared),
            batch_executor: BatchExecutor::new(runtime, jobs),
            reconciliation_streams: ReconciliationStreams::new(parts.net.clone(), inbox),
            pending_commands: BTreeMap::new(),
            pending_slot_store_operations: BTreeMap::new(),
            pending_store_operations: BTreeMap::new(),
            pending_publishers: BTreeMap::new(),
            guest_messaging: messages,
            last_command_id: 0,
            context: parts,
            clock,
            routes_changed: true,
            changed_workloads: BTreeSet::new(),
            websocket_routes: Default::default(),
            trust_document_count: 0,
            last_seen_record_store_version: None,
            is_stop_requested: false,
            leave_deadline: None,
        })
    }

    fn now(&self) -> Now {
        Now { mono: self.clock.now(), wall: wall_now() }
    }

    /// Runs until a stop is requested and the node has had time to leave. Returns an error if the node
    /// stopped on its own.
    pub async fn run(
        mut self,
        ActorReceivers { mut inbox, mut reports }: ActorReceivers,
        mut events: mpsc::Receiver<NetEvent>,
    ) -> Result<(), ActorError> {
        let mut result = Ok(());
        self.execute_node_outputs().await;
        let mut measure = tokio::time::interval(RTT_SAMPLE_INTERVAL);
        measure.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let mut deadline =
                tokio::time::Instant::now() + self.clock.duration_until(self.node.next_timeout());
            if self.is_stop_requested && self.node.has_left() {
                let end = *self.leave_deadline.get_or_insert_with(|| {
                    for (name, why) in self.node.not_handed_over() {
                        tracing::warn!("a replica of {name} stops without a replacement: {why}");
                    }
                    Instant::now() + DRAIN_TIMEOUT
                });
                if Instant::now() >= end || self.node.holds_nothing() {
                    break;
                }
                deadline = deadline.min(tokio::time::Instant::from_std(end));
            }
            tokio::select! {
                message = inbox.recv() => {
                    let Some(message) = message else { break };
                    self.handle_message(message);
                }
                Some(input) = reports.recv() => self.handle_input(input),
                event = events.recv() => {
                    let Some(event) = event else { break };
                    self.on_net_event(event);
                }
                changed = self.write_progress.changed() => {
                    if changed.is_err() {
                        result = Err(ActorError::DatabaseFileLost);
                        break;
                    }
                }
                () = tokio::time::sleep_until(deadline) => {}
                _ = measure.tick() => self.sample_rtts(),
            }
            // The node must know of all durable batches before it writes its state again.
            let needs_full_state = self.database_writer.take_full_state_request();
            self.report_write_progress_to_node();
            if needs_full_state {
                self.handle_input(Input::RewriteState);
            }
            // Handle queued inputs before timeouts, because an unread response would look like an
            // unresponsive peer. The burst limit prevents a flood from starving timeouts.
            for _ in 0..INPUTS_PER_TIMER_CHECK_MAX {
                let Ok(event) = events.try_recv() else { break };
                self.on_net_event(event);
            }
            for _ in 0..INPUTS_PER_TIMER_CHECK_MAX {
                let Ok(message) = inbox.try_recv() else { break };
                self.handle_message(message);
            }
            for _ in 0..INPUTS_PER_TIMER_CHECK_MAX {
                let Ok(input) = reports.try_recv() else { break };
                self.handle_input(input);
            }
            let now = self.now();
            if now.mono >= self.node.next_timeout() {
                self.node.handle_timeout(now);
            }
            self.execute_node_outputs().await;
            if let Some(started_at) = self.node.twin() {
                result = Err(ActorError::DuplicateIdentity(started_at));
                break;
            }
        }
        self.batch_executor.stop_all();
        self.replica_executor.shut_down().await;
        // Writes that a hung disk has not completed by then were never acknowledged.
        if tokio::time::timeout(FINAL_WRITE_TIMEOUT, self.database_writer.finish()).await.is_err() {
            tracing::error!(
                "the disk is not responding at shutdown: writes that were not yet acknowledged may be lost"
            );
        }
        self.context.actor.mark_stopped();
        result
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Input(input) => self.handle_input(input),
            Message::Command(input, reply) => {
                self.last_command_id += 1;
                let id = CommandId(self.last_command_id);
                self.pending_commands.insert(id, reply);
                self.handle_input(input(id));
            }
            Message::Data(workload, slot, operation, reply) => {
                self.last_command_id += 1;
                let id = CommandId(self.last_command_id);
                self.pending_slot_store_operations.insert(id, reply);
                self.handle_input(Input::SlotStore { id, workload, slot, operation });
            }
            Message::Store(operation, reply) => {
                if let Err(error) = operation.check(&self.node) {
                    return drop(reply.send(Err(error)));
                }
                self.last_command_id += 1;
                let id = CommandId(self.last_command_id);
                self.pending_store_operations.insert(id, reply);
                let orbweave_data::Operation { request, upload_holders: holders, .. } = *operation;
                let request = Box::new(request);
                self.handle_input(match holders {
                    Some(holders) => Input::FinishUpload { id, request, holders },
                    None => Input::Store { id, request },
                });
            }
            Message::Publish(publications, publisher) => {
                self.last_command_id += 1;
                let id = CommandId(self.last_command_id);
                self.pending_publishers.insert(id, publisher);
                self.handle_input(Input::PublishAll { id, publications });
            }
            Message::Reader(reply) => drop(reply.send(self.database_writer.value_reader())),
            Message::Ask(query) => query(&self.node),
            Message::Stop => {
                self.is_stop_requested = true;
                self.handle_input(Input::Stop);
            }
        }
    }

    /// Reports disk failures and newly durable write batches to the node. Batches have consecutive numbers
    /// and are written in order.
    fn report_write_progress_to_node(&mut self) {
        let Progress { durable: BatchId(durable), refusal } = self.write_progress.borrow_and_update().clone();
        if refusal != self.last_reported_disk_failure {
            self.last_reported_disk_failure = refusal;
            self.context
                .disk_fault
                .set(self.last_reported_disk_failure.as_ref().map(|refusal| refusal.why.clone()));
            self.handle_input(Input::Disk { writes: self.last_reported_disk_failure.is_none() });
        }
        let values = self.database_writer.take_lost_values();
        if !values.is_empty() {
            self.handle_input(Input::ValuesLost { values });
        }
        while self.last_reported_write_batch < durable {
            self.last_reported_write_batch += 1;
            self.handle_input(Input::Persisted { batch: BatchId(self.last_reported_write_batch) });
        }
    }

    fn handle_input(&mut self, input: Input) {
        self.node.handle_input(self.now(), input);
    }

    /// Records an event. Adds the cause to a `DiskFailed` event, because the core does not have the disk's
    /// error message.
    fn record_event(&self, mut event: Event) {
        if let (EventKind::DiskFailed, Some(refusal)) = (event.kind, &self.last_reported_disk_failure) {
            event = event.because(&*refusal.why);
        }
        self.context.events.record_core_event(event);
    }

    fn on_net_event(&mut self, event: NetEvent) {
        let input = match event {
            NetEvent::LinkUp { peer, rtt, .. } => Input::LinkUp { peer, rtt },
            NetEvent::LinkDown { peer } => Input::LinkDown { peer },
            NetEvent::Datagram { peer, bytes } => {
                peers::messages::count_datagram(&self.context.net, peer, &bytes);
                Input::Datagram { from: peer, bytes: bytes.to_vec() }
            }
            NetEvent::Gossip { bytes } => Input::Gossip { bytes: bytes.to_vec() },
            NetEvent::Found { peer } => Input::Discovered { peer: peer.node, addresses: peer.addresses },
            NetEvent::Refused { peer, reason } => return self.on_peer_refused(peer, reason),
            NetEvent::Stream { peer, kind: StreamKind::Sync, send, recv } => {
                return self.reconciliation_streams.accept(peer, send, recv);
            }
            // The authorizer dispatches all other stream kinds as they arrive.
            NetEvent::Stream { mut send, .. } => return send.reset(0),
        };
        self.handle_input(input);
    }

    fn on_peer_refused(&self, peer: Option<NodeId>, reason: String) {
        let is_expected = peer.is_some_and(|peer| {
            self.context.network.is_configured_peer(peer)
                || self.context.authorizer.has_peer_authenticated(peer)
                || self.node.known().any(|member| member == peer)
        });
        if is_reportable_refusal(&reason, is_expected) {
            self.context.events.record_peer_refused(peer, reason);
        } else {
            tracing::debug!(%reason, "no link to a node that is not a member");
        }
    }

    fn request_certificate_renewal(&self, peer: NodeId, addresses: Vec<SocketAddr>) {
        let (gate, inbox) = (Arc::clone(&self.context.authorizer), self.context.actor.inbox().clone());
        tokio::spawn(async move {
            match gate.ask_renewal(peer, &addresses).await {
                Ok(certificate) => {
                    let _ = inbox.send(Message::Input(Input::Certified { certificate })).await;
                }
                Err(why) => {
                    tracing::info!("node {} did not renew this node's certificate: {why}", peer.short())
                }
            }
        });
    }

    fn fetch_object(&self, fetch: ObjectFetch) {
        let (actor, stores) = (self.context.actor.clone(), self.context.store_driver.clone());
        tokio::spawn(async move {
            let (id, outcome) = (fetch.id, stores.fetch_object(fetch).await);
            let _ = actor.report_sender().send(Input::ObjectFetched { id, outcome }).await;
        });
    }

    /// Reads from the database in the background, and passes the result to the node.
    fn read_database(&self, read: impl FnOnce(ValueReader) -> Input + Send + 'static) {
        let (reader, reports) =
            (self.database_writer.value_reader(), self.context.actor.report_sender().clone());
        tokio::spawn(async move {
            if let Ok(input) = tokio::task::spawn_blocking(move || read(reader)).await {
                let _ = reports.send(input).await;
            }
        });
    }

    fn sample_rtts(&mut self) {
        register_emulated_members(&self.node, &self.context.net);
        for peer in self.context.net.peers() {
            if let Some(rtt) = self.context.net.rtt(peer) {
                self.handle_input(Input::Rtt { peer, rtt });
            }
        }
        self.routes_changed = true;
    }

    /// Executes all pending outputs of the node.
    async fn execute_node_outputs(&mut self) {
        // Handle leases before any potentially slow work.
        for instance in self.lease_watchdog.take_stopped_instances() {
            let event = ExecutorEvent::Failed {
                reason: "the replica's lease expired before the node could stop the replica".into(),
            };
            self.handle_input(Input::Executor { instance, event });
        }
        self.lease_watchdog.set_deadlines(self.node.lent_until());
        // Update the authorizer first, so that a revoked peer cannot reconnect while it is being evicted.
        let documents =
            self.node.authority().documents().count() + self.node.authority().access().documents().len();
        if documents != self.trust_document_count {
            self.trust_document_count = documents;
            self.context.authorizer.set_authority(self.node.authority().clone());
        }
        let store_version = Some(self.node.store_version());
        if std::mem::replace(&mut self.last_seen_record_store_version, store_version) != store_version {
            self.context.network.on_records_changed();
        }
        let now = self.now();
        self.context.clock.set_corrected_wall_time(self.node.corrected(now.wall));
        self.context.clock.set_wall_time_reported_to_peers(self.node.told(now.wall));
        while let Some(output) = self.node.poll() {
            #[deny(clippy::wildcard_enum_match_arm)]
            match output {
                Output::Datagram { to, bytes } => {
                    peers::messages::count_datagram(&self.context.net, to, &bytes);
                    self.context.net.send_datagram(to, Bytes::from(bytes));
                }
                Output::Message { to, bytes } => {
                    peers::messages::send(&self.context.net, self.context.actor.inbox(), to, bytes)
                }
                Output::RunBatch(mut lot) => {
                    lot.uses = self.node.granted_job_resources(&lot.job, Uses::clone(&lot.uses));
                    let input_folder = self.node.job_input_folder(&lot.job);
                    let check = StartCheck::of_batch(&self.node, &lot);
                    self.batch_executor.run(*lot, input_folder, check);
                }
                Output::StopBatch { job, lot } => self.batch_executor.stop(job, lot),
                Output::SlotStoreResult { id, result } => {
                    if let Some(reply) = self.pending_slot_store_operations.remove(&id) {
                        let _ = reply.send(result);
                    }
                }
                Output::Share { hash, with_members } => self.context.authorizer.share(hash, with_members),
                Output::Publish { bytes } => self.context.net.publish(Bytes::from(bytes)),
                Output::Sync { id, bytes } => self.reconciliation_streams.send(id, bytes),
                Output::SyncClose { id } => self.reconciliation_streams.close(id),
                Output::Renewed { certificate } => self.context.authorizer.renew(certificate),
                Output::Dial { peer, addresses } if self.node.is_scheduled(peer) => {
                    self.context.net.dial_udp_only(PeerAddress { node: peer, addresses });
                }
                Output::Dial { peer, addresses } => {
                    self.context.net.dial(PeerAddress { node: peer, addresses });
                }
                Output::AskRenewal { peer, addresses } => self.request_certificate_renewal(peer, addresses),
                Output::Evict { peer } => self.context.net.evict(peer),
                Output::Disconnect { peer } => self.context.net.hang_up(peer),
                Output::Fetch { hash, size, providers } => {
                    self.replica_executor.fetch_component_in_background(hash, size, providers)
                }
                Output::Prepare { release } => self.replica_executor.precompile_component(release),
                Output::Start(start) => {
                    let uses =
                        Arc::new(self.node.granted_external_resources(&start.workload).unwrap_or_default());
                    let check = StartCheck::of_replica(&self.node, &start);
                    self.replica_executor.start(*start, uses, check);
                }
                Output::Stop { instance } => {
                    self.changed_workloads.extend(self.replica_executor.stop(instance))
                }
                Output::Persist { batch, writes } => self.database_writer.write(batch, writes),
                Output::Reply { id, result } => {
                    if let Some(reply) = self.pending_commands.remove(&id) {
                        let _ = reply.send(result);
                    } else if let Err(error) = result {
                        tracing::warn!("the node refused a part of its configuration: {error}");
                    }
                }
                Output::Notify(event) => self.record_event(*event),
                Output::RoutesChanged => self.routes_changed = true,
                Output::WorkloadChanged(name) => drop(self.changed_workloads.insert(name)),
                Output::Published { id, result } => {
                    if let Some(publisher) = self.pending_publishers.remove(&id) {
                        publisher.answer(result);
                    }
                }
                Output::Deliver(delivery) => self.guest_messaging.deliver(*delivery),
                Output::StoreResult { id, result } => {
                    if let Some(reply) = self.pending_store_operations.remove(&id) {
                        let _ = reply.send(result);
                    }
                }
                Output::FetchObject(fetch) => self.fetch_object(*fetch),
                Output::FetchSpare(fetch) => self.context.spares.start(fetch),
                Output::Transfer(transfer) => self.batch_executor.transfer(transfer),
                Output::Audit(record) => {
                    self.context.spares.audit.append(self.node.authority(), vec![record])
                }
                Output::FullState { batch, kept_values } => {
                    self.database_writer.expect_full_state_in(batch, kept_values)
                }
                Output::ReadValues { id, values } => {
                    self.read_database(move |reader| Input::ValuesRead { id, contents: reader.read(&values) })
                }
                Output::ReadEntries { id, keys, bytes_max } => self.read_database(move |reader| {
                    Input::EntriesRead { id, entries: reader.read_entries(&keys, bytes_max) }
                }),
                // The lint above fails if the core has a variant that is missing here.
                _ => {}
            }
        }
        self.publish_changes();
    }
}
