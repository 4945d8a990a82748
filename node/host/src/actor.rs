//! The task that owns the node.

use crate::clock::{Clock, MeshClock, wall_now};
use crate::executor::jobs::{JobContext, Lots};
use crate::executor::leases::{Leases, Running};
use crate::executor::messaging::Messages;
use crate::executor::{Executor, ReplicaContext};
use crate::inbox::{ActorHandle, Message, Publisher, Receivers, Report};
use crate::ingress::{Routes, Services};
use crate::journal::{EventLog, Fault};
use crate::peers;
use crate::peers::emulation::introduce_members;
use crate::peers::gate::NodeGate;
use crate::peers::network::{Network, is_reportable_refusal};
use crate::peers::sync::SyncStreams;
use crate::storage::{Progress, Refusal, Writer};
use crate::view;
use bytes::Bytes;
use orbweave_core::durability::{ObjectFetch, StoreError, StoreEvent};
use orbweave_core::event::{Event, EventKind};
use orbweave_core::io::{BatchId, CommandId, Output};
use orbweave_core::messages::MessageOutput;
use orbweave_core::register::StoreOutcome;
use orbweave_core::report::StoreVersion;
use orbweave_core::vault::Outcome;
use orbweave_core::{ExecutorEvent, Input, Node};
use orbweave_data::Driver;
use orbweave_model::uses::Uses;
use orbweave_model::{NodeId, Now, Wall};
use orbweave_net::{Net, NetEvent, PeerAddress, StreamKind};
use orbweave_providers::NodeProviders;
use orbweave_wasm::Runtime;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Inputs that are taken before a waiting timeout is looked at.
const BURST: usize = 64;
/// How often links are measured anew.
const MEASURE: Duration = Duration::from_secs(15);
/// What a node that leaves has for handing its work over.
const LEAVE: Duration = Duration::from_millis(2_500);

/// What the disk has for taking the last writes.
const LAST_WRITES: Duration = Duration::from_secs(10);

/// The parts to which the actor passes the outputs and the state of the core.
pub struct ActorContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub gate: Arc<NodeGate>,
    pub network: Arc<Network>,
    pub routes: Routes,
    pub services: Services,
    pub providers: NodeProviders,
    pub stores: Driver,
    pub events: EventLog,
    pub clock: MeshClock,
    /// Set while the database rejects writes.
    pub disk_fault: Fault,
}

/// Why the actor stopped without being asked to.
#[derive(Debug)]
pub enum ActorError {
    /// The database file was deleted or replaced.
    Disk,
    /// Another process has had this node's key since the given time.
    Twin(Wall),
}

/// The node and all that carries out its outputs.
pub struct Actor {
    node: Node,
    parts: ActorContext,
    writer: Writer,
    disk: watch::Receiver<Progress>,
    reported: u64,
    /// Why the disk takes no writes, as the node was told.
    refusal: Option<Refusal>,
    executor: Executor,
    lots: Lots,
    leases: Leases,
    streams: SyncStreams,
    commands: BTreeMap<CommandId, oneshot::Sender<Result<(), String>>>,
    /// Operations on data that wait for an answer.
    operations: BTreeMap<CommandId, oneshot::Sender<Result<Outcome, String>>>,
    /// The same on stores that replicas share.
    stores: BTreeMap<CommandId, oneshot::Sender<Result<StoreOutcome, StoreError>>>,
    /// Messages that are not durable yet.
    publishers: BTreeMap<CommandId, Publisher>,
    messages: Messages,
    command_count: u64,
    clock: Clock,
    routes_changed: bool,
    documents: usize,
    store_version: Option<StoreVersion>,
    leaving: Option<Instant>,
}

impl Actor {
    /// Puts the parts together.
    pub fn new(
        node: Node,
        parts: ActorContext,
        (writer, disk): (Writer, watch::Receiver<Progress>),
        runtime: Arc<Runtime>,
        (replicas, jobs): (ReplicaContext, JobContext),
        clock: Clock,
    ) -> std::io::Result<Self> {
        let inbox = parts.actor.inbox().clone();
        let (running, services) = (Running::default(), parts.services.clone());
        let messages = Messages::new(parts.actor.clone(), services.clone());
        let lent = running.clone();
        let end = move |instance| {
            services.remove_service(instance);
            lent.end(instance)
        };
        let given = (running.clone(), messages.clone());
        Ok(Self {
            node,
            writer,
            leases: Leases::watch(clock, running.clone(), end)?,
            disk,
            reported: 0,
            refusal: None,
            executor: Executor::new(Arc::clone(&runtime), replicas, given),
            lots: Lots::new(runtime, jobs),
            streams: SyncStreams::new(parts.net.clone(), inbox),
            commands: BTreeMap::new(),
            operations: BTreeMap::new(),
            stores: BTreeMap::new(),
            publishers: BTreeMap::new(),
            messages,
            command_count: 0,
            parts,
            clock,
            routes_changed: true,
            documents: 0,
            store_version: None,
            leaving: None,
        })
    }

    fn now(&self) -> Now {
        Now { mono: self.clock.now(), wall: wall_now() }
    }

    /// Runs until it was told to stop and the node had the time to leave.
    /// An error is why it ended by itself.
    pub async fn run(
        mut self,
        Receivers { mut inbox, mut reports }: Receivers,
        mut events: mpsc::Receiver<NetEvent>,
    ) -> Result<(), ActorError> {
        let mut ended = Ok(());
        self.drain().await;
        let mut measure = tokio::time::interval(MEASURE);
        measure.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let mut deadline = tokio::time::Instant::now() + self.clock.until(self.node.next_timeout());
            if let Some(end) = self.leaving {
                if Instant::now() >= end || self.node.holds_nothing() {
                    break;
                }
                deadline = deadline.min(tokio::time::Instant::from_std(end));
            }
            tokio::select! {
                message = inbox.recv() => {
                    let Some(message) = message else { break };
                    self.take(message);
                }
                Some(report) = reports.recv() => self.on_report(report),
                event = events.recv() => {
                    let Some(event) = event else { break };
                    self.on_net(event);
                }
                changed = self.disk.changed() => {
                    if changed.is_err() {
                        ended = Err(ActorError::Disk);
                        break;
                    }
                }
                () = tokio::time::sleep_until(deadline) => {}
                _ = measure.tick() => self.measure(),
            }
            self.report_disk();
            // What has arrived comes before what is due: an answer that waits unread
            // would look like silence. But a flood cannot starve a timeout.
            for _ in 0..BURST {
                let Ok(event) = events.try_recv() else { break };
                self.on_net(event);
            }
            for _ in 0..BURST {
                let Ok(message) = inbox.try_recv() else { break };
                self.take(message);
            }
            for _ in 0..BURST {
                let Ok(report) = reports.try_recv() else { break };
                self.on_report(report);
            }
            let now = self.now();
            if now.mono >= self.node.next_timeout() {
                self.node.handle_timeout(now);
            }
            self.drain().await;
            if let Some(began) = self.node.twin() {
                ended = Err(ActorError::Twin(began));
                break;
            }
        }
        self.lots.stop_all();
        self.executor.finish().await;
        // What a disk that hangs has not taken by then was never acknowledged.
        if tokio::time::timeout(LAST_WRITES, self.writer.finish()).await.is_err() {
            tracing::error!("the disk does not answer: what was not acknowledged is not written");
        }
        self.parts.actor.mark_stopped();
        ended
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Input(input) => self.input(input),
            Message::Submit(bytes, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.commands.insert(id, answer);
                self.input(Input::Submit { id, bytes });
            }
            Message::Data(workload, slot, operation, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.operations.insert(id, answer);
                self.input(Input::Vault { id, workload, slot, operation });
            }
            Message::Store(operation, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.stores.insert(id, answer);
                let orbweave_data::Operation { request, holders } = *operation;
                match holders {
                    Some(holders) => self.node.finish_upload(self.now(), id, request, holders),
                    None => self.input(Input::Store { id, request: Box::new(request) }),
                }
            }
            Message::Publish(publication, publisher) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.publishers.insert(id, publisher);
                self.input(Input::Publish { id, publication });
            }
            Message::Ask(question) => question(&self.node),
            Message::Stop => {
                if self.leaving.is_none() {
                    self.leaving = Some(Instant::now() + LEAVE);
                    self.input(Input::Leave);
                }
            }
        }
    }

    fn on_report(&mut self, report: Report) {
        match report {
            Report::ObjectFetched(id, outcome) => self.node.object_fetched(self.now(), id, outcome),
            Report::Addresses(addresses) => self.node.set_addresses(self.now(), addresses),
            Report::HeardIndirectly(peer) => self.node.heard_indirectly(self.now(), peer),
        }
    }

    /// Batches have consecutive numbers and are written in order.
    fn report_disk(&mut self) {
        let Progress { durable: BatchId(durable), refusal } = self.disk.borrow_and_update().clone();
        if refusal != self.refusal {
            self.refusal = refusal;
            self.parts.disk_fault.set(self.refusal.as_ref().map(|refusal| refusal.why.clone()));
            self.input(Input::Disk { writes: self.refusal.is_none() });
        }
        while self.reported < durable {
            self.reported += 1;
            self.input(Input::Persisted { batch: BatchId(self.reported) });
        }
    }

    fn input(&mut self, input: Input) {
        self.node.handle(self.now(), input);
    }

    /// Only the driver knows what is wrong with the disk.
    fn record(&self, mut event: Event) {
        if let (EventKind::DiskFailed, Some(refusal)) = (event.kind, &self.refusal) {
            event = event.because(&*refusal.why);
        }
        self.parts.events.record(event);
    }

    fn on_net(&mut self, event: NetEvent) {
        let input = match event {
            NetEvent::LinkUp { peer, rtt, .. } => Input::LinkUp { peer, rtt },
            NetEvent::LinkDown { peer } => Input::LinkDown { peer },
            NetEvent::Datagram { peer, bytes } => Input::Datagram { from: peer, bytes: bytes.to_vec() },
            NetEvent::Gossip { bytes } => Input::Gossip { bytes: bytes.to_vec() },
            NetEvent::Found { peer } => return self.node.discovered(self.now(), peer.node, peer.addresses),
            NetEvent::Refused { peer, reason } => return self.on_refused(peer, reason),
            NetEvent::Stream { peer, kind: StreamKind::Sync, send, recv } => {
                return self.streams.accept(peer, send, recv);
            }
            // The gate takes the others as they arrive.
            NetEvent::Stream { mut send, .. } => return send.reset(0),
        };
        self.input(input);
    }

    fn on_refused(&self, peer: Option<NodeId>, reason: String) {
        let is_expected = peer.is_some_and(|peer| {
            self.parts.network.is_configured(peer)
                || self.parts.gate.was_admitted(peer)
                || self.node.known().any(|member| member == peer)
        });
        if is_reportable_refusal(&reason, is_expected) {
            self.parts.events.peer_refused(peer, reason);
        } else {
            tracing::debug!(%reason, "no link to a node that is not a member");
        }
    }

    fn ask_renewal(&self, peer: NodeId, addresses: Vec<SocketAddr>) {
        let (gate, inbox) = (Arc::clone(&self.parts.gate), self.parts.actor.inbox().clone());
        tokio::spawn(async move {
            match gate.ask_renewal(peer, &addresses).await {
                Ok(certificate) => {
                    let _ = inbox.send(Message::Input(Input::Certified { certificate })).await;
                }
                Err(why) => tracing::info!("node {} does not renew our certificate: {why}", peer.short()),
            }
        });
    }

    fn fetch_object(&self, fetch: ObjectFetch) {
        let (actor, stores) = (self.parts.actor.clone(), self.parts.stores.clone());
        tokio::spawn(async move {
            let (id, outcome) = (fetch.id, stores.fetch(fetch).await);
            let _ = actor.reports().send(Report::ObjectFetched(id, outcome)).await;
        });
    }

    fn measure(&mut self) {
        introduce_members(&self.node, &self.parts.net);
        for peer in self.parts.net.peers() {
            if let Some(rtt) = self.parts.net.rtt(peer) {
                self.input(Input::Rtt { peer, rtt });
            }
        }
        self.routes_changed = true;
    }

    /// What a workload may use. One that was deleted keeps what it had until its last instance here has ended.
    fn uses_of(&self, name: &str) -> Option<Uses> {
        let workload = name.parse().ok()?;
        let ends = || {
            let is_deleted = self.node.workload(&workload).is_some_and(|report| report.spec.deleted);
            is_deleted && self.parts.services.local_service(&workload).is_some()
        };
        match self.node.granted_uses(&workload) {
            None if ends() => self.parts.providers.uses(name),
            uses => uses,
        }
    }

    /// Carries out all that the node decided.
    async fn drain(&mut self) {
        // Before anything that may take long.
        for instance in self.leases.ended() {
            let event = ExecutorEvent::Failed { reason: "its lease was over before the node looked".into() };
            self.input(Input::Executor { instance, event });
        }
        self.leases.set(self.node.lent_until());
        // The gate first: whom a revocation cuts off must not slip back in meanwhile.
        let documents = self.node.authority().documents().count();
        if documents != self.documents {
            self.documents = documents;
            self.parts.gate.set_authority(self.node.authority().clone());
        }
        let store_version = Some(self.node.store_version());
        if std::mem::replace(&mut self.store_version, store_version) != store_version {
            self.parts.network.on_records_changed();
        }
        let now = self.now();
        self.parts.clock.set_corrected_wall(self.node.corrected(now.wall));
        self.parts.clock.set_told_wall(self.node.told(now.wall));
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Datagram { to, bytes } => {
                    self.parts.net.send_datagram(to, Bytes::from(bytes));
                }
                Output::Letter { to, bytes } => peers::messages::send(&self.parts.net, to, bytes),
                Output::RunLot(lot) => self.lots.run(*lot),
                Output::StopLot { job, lot } => self.lots.stop(job, lot),
                Output::Vault { id, result } => {
                    if let Some(answer) = self.operations.remove(&id) {
                        let _ = answer.send(result);
                    }
                }
                Output::Share { hash, with_members } => self.parts.gate.share(hash, with_members),
                Output::Publish { bytes } => self.parts.net.publish(Bytes::from(bytes)),
                Output::Sync { id, bytes } => self.streams.send(id, bytes),
                Output::SyncClose { id } => self.streams.close(id),
                Output::Renewed { certificate } => self.parts.gate.renew(certificate),
                Output::Dial { peer, addresses } if self.node.is_scheduled(peer) => {
                    self.parts.net.dial_scheduled(PeerAddress { node: peer, addresses });
                }
                Output::Dial { peer, addresses } => {
                    self.parts.net.dial(PeerAddress { node: peer, addresses });
                }
                Output::AskRenewal { peer, addresses } => self.ask_renewal(peer, addresses),
                Output::Evict { peer } => self.parts.net.evict(peer),
                Output::Fetch { hash, size, providers } => self.executor.fetch(hash, size, providers),
                Output::Prepare { release } => self.executor.prepare(release),
                Output::Start(start) => {
                    let uses = Arc::new(self.node.granted_uses(&start.workload).unwrap_or_default());
                    self.executor.start(*start, uses);
                }
                Output::Stop { instance } => {
                    self.executor.stop(instance);
                    self.routes_changed = true;
                }
                Output::Persist { batch, writes } => self.writer.write(batch, writes),
                Output::Reply { id, result } => {
                    if let Some(answer) = self.commands.remove(&id) {
                        let _ = answer.send(result);
                    }
                }
                Output::Notify(event) => self.record(*event),
                Output::RoutesChanged => self.routes_changed = true,
            }
        }
        while let Some(output) = self.node.poll_message_output() {
            match output {
                MessageOutput::Published { id, result } => {
                    if let Some(publisher) = self.publishers.remove(&id) {
                        publisher.answer(result);
                    }
                }
                MessageOutput::Deliver(delivery) => self.messages.deliver(*delivery),
                // It is of this version, and has no others.
                _ => {}
            }
        }
        while let Some(event) = self.node.poll_store_event() {
            match event {
                StoreEvent::Completed { id, result } => {
                    if let Some(answer) = self.stores.remove(&id) {
                        let _ = answer.send(result);
                    }
                }
                StoreEvent::FetchObject(fetch) => self.fetch_object(*fetch),
            }
        }
        if std::mem::take(&mut self.routes_changed) {
            self.parts.gate.set_components(self.node.components());
            self.parts.routes.set(view::route_table(&self.node));
            self.parts.providers.review(|name| self.uses_of(name));
        }
    }
}
