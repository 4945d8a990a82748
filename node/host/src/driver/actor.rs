//! The task that owns the node.

use super::DriverError;
use super::clock::Clock;
use super::emulation::introduce_members;
use super::executor::Executor;
use super::handle::NodeHandle;
use super::jobs::Lots;
use super::leases::{Leases, Running};
use super::letters;
use super::messaging::{Messages, Publisher};
use super::network::is_reportable_refusal;
use super::storage::{Progress, Refusal, Writer};
use super::streams::SyncStreams;
use super::view;
use bytes::Bytes;
use orbweave_core::durability::{FetchOutcome, ObjectFetch, StoreError, StoreEvent};
use orbweave_core::event::{Event, EventKind};
use orbweave_core::io::{BatchId, CommandId, Output, SyncId};
use orbweave_core::messages::{MessageOutput, Publication};
use orbweave_core::register::StoreOutcome;
use orbweave_core::report::StoreVersion;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_core::{ExecutorEvent, Input, Node};
use orbweave_model::uses::Uses;
use orbweave_model::{NodeId, Now, Wall, WorkloadName};
use orbweave_net::{NetEvent, PeerAddress, StreamKind};
use orbweave_wasm::Runtime;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, oneshot, watch};

/// Inputs that are taken before a waiting timeout is looked at.
const BURST: usize = 64;
/// How often links are measured anew.
const MEASURE: Duration = Duration::from_secs(15);
/// What a node that leaves has for handing its work over.
const LEAVE: Duration = Duration::from_millis(2_500);

/// What the disk has for taking the last writes.
const LAST_WRITES: Duration = Duration::from_secs(10);

/// A question about the node, answered between two inputs.
pub type Question = Box<dyn FnOnce(&Node) + Send>;

/// What reaches the node's task.
pub enum ActorInput {
    /// An input.
    Input(Input),
    /// A record that a person hands in, and where the answer goes.
    Submit(Vec<u8>, oneshot::Sender<Result<(), String>>),
    /// An instance asks something of the data of its slot, and where the answer goes.
    Data(WorkloadName, u32, Operation, oneshot::Sender<Result<Outcome, String>>),
    /// An instance asks something of a store that replicas share, and where the answer goes.
    Store(Box<orbweave_store::Operation>, oneshot::Sender<Result<StoreOutcome, StoreError>>),
    /// The result of a [`StoreEvent::FetchObject`].
    ObjectFetched(u64, FetchOutcome),
    /// An instance publishes a message, and waits for what comes of it.
    Publish(Box<Publication>, Publisher),
    /// This node's addresses changed.
    Addresses(Vec<String>),
    /// Another member still hears this peer.
    HeardIndirectly(NodeId),
    /// A question.
    Ask(Question),
    /// The node shall leave and the task end.
    Stop,
}

/// The wall clock of the operating system.
pub fn wall_now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The node and all that carries out its outputs.
pub struct Actor {
    node: Node,
    handle: NodeHandle,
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
        handle: NodeHandle,
        (writer, disk): (Writer, watch::Receiver<Progress>),
        runtime: Arc<Runtime>,
        clock: Clock,
    ) -> std::io::Result<Self> {
        let inbox = handle.inbox().clone();
        let (running, services, messages) = (Running::default(), handle.clone(), Messages::new());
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
            executor: Executor::new(Arc::clone(&runtime), handle.clone(), given),
            lots: Lots::new(runtime, handle.clone()),
            streams: SyncStreams::new(handle.net().clone(), inbox),
            commands: BTreeMap::new(),
            operations: BTreeMap::new(),
            stores: BTreeMap::new(),
            publishers: BTreeMap::new(),
            messages,
            command_count: 0,
            handle,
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
        mut inbox: mpsc::Receiver<ActorInput>,
        mut events: mpsc::Receiver<NetEvent>,
    ) -> Result<(), DriverError> {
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
                event = events.recv() => {
                    let Some(event) = event else { break };
                    self.on_net(event);
                }
                changed = self.disk.changed() => {
                    if changed.is_err() {
                        ended = Err(DriverError::Disk);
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
            let now = self.now();
            if now.mono >= self.node.next_timeout() {
                self.node.handle_timeout(now);
            }
            self.drain().await;
            if let Some(began) = self.node.twin() {
                ended = Err(DriverError::Twin(began));
                break;
            }
        }
        self.lots.stop_all();
        self.executor.finish().await;
        // What a disk that hangs has not taken by then was never acknowledged.
        if tokio::time::timeout(LAST_WRITES, self.writer.finish()).await.is_err() {
            tracing::error!("the disk does not answer: what was not acknowledged is not written");
        }
        self.handle.mark_stopped();
        ended
    }

    fn take(&mut self, message: ActorInput) {
        match message {
            ActorInput::Input(input) => self.input(input),
            ActorInput::Submit(bytes, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.commands.insert(id, answer);
                self.input(Input::Submit { id, bytes });
            }
            ActorInput::Data(workload, slot, operation, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.operations.insert(id, answer);
                self.input(Input::Vault { id, workload, slot, operation });
            }
            ActorInput::Store(operation, answer) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.stores.insert(id, answer);
                let orbweave_store::Operation { request, holders } = *operation;
                match holders {
                    Some(holders) => self.node.finish_upload(self.now(), id, request, holders),
                    None => self.input(Input::Store { id, request: Box::new(request) }),
                }
            }
            ActorInput::ObjectFetched(id, outcome) => self.node.object_fetched(self.now(), id, outcome),
            ActorInput::Publish(publication, publisher) => {
                self.command_count += 1;
                let id = CommandId(self.command_count);
                self.publishers.insert(id, publisher);
                self.input(Input::Publish { id, publication });
            }
            ActorInput::Addresses(addresses) => self.node.set_addresses(self.now(), addresses),
            ActorInput::HeardIndirectly(peer) => self.node.heard_indirectly(self.now(), peer),
            ActorInput::Ask(question) => question(&self.node),
            ActorInput::Stop => {
                if self.leaving.is_none() {
                    self.leaving = Some(Instant::now() + LEAVE);
                    self.input(Input::Leave);
                }
            }
        }
    }

    /// Batches have consecutive numbers and are written in order.
    fn report_disk(&mut self) {
        let Progress { durable: BatchId(durable), refusal } = self.disk.borrow_and_update().clone();
        if refusal != self.refusal {
            self.refusal = refusal;
            self.handle.set_disk_refusal(self.refusal.as_ref().map(|refusal| refusal.why.clone()));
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
        self.handle.record(event);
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
            self.handle.network().is_configured(peer)
                || self.handle.gate().was_admitted(peer)
                || self.node.known().any(|member| member == peer)
        });
        if is_reportable_refusal(&reason, is_expected) {
            self.handle.peer_refused(peer, reason);
        } else {
            tracing::debug!(%reason, "no link to a node that is not a member");
        }
    }

    fn ask_renewal(&self, peer: NodeId, addresses: Vec<SocketAddr>) {
        let (gate, inbox) = (Arc::clone(self.handle.gate()), self.handle.inbox().clone());
        tokio::spawn(async move {
            match gate.ask_renewal(peer, &addresses).await {
                Ok(certificate) => {
                    let _ = inbox.send(ActorInput::Input(Input::Certified { certificate })).await;
                }
                Err(why) => tracing::info!("node {} does not renew our certificate: {why}", peer.short()),
            }
        });
    }

    fn fetch_object(&self, fetch: ObjectFetch) {
        let handle = self.handle.clone();
        tokio::spawn(async move {
            let (id, outcome) = (fetch.id, handle.stores().fetch(fetch).await);
            let _ = handle.inbox().send(ActorInput::ObjectFetched(id, outcome)).await;
        });
    }

    fn measure(&mut self) {
        introduce_members(&self.node, self.handle.net());
        for peer in self.handle.net().peers() {
            if let Some(rtt) = self.handle.net().rtt(peer) {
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
            is_deleted && self.handle.local_service(&workload).is_some()
        };
        match self.node.granted_uses(&workload) {
            None if ends() => self.handle.providers().uses(name),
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
            self.handle.gate().set_authority(self.node.authority().clone());
        }
        let store_version = Some(self.node.store_version());
        if std::mem::replace(&mut self.store_version, store_version) != store_version {
            self.handle.network().on_records_changed();
        }
        let now = self.now();
        self.handle.set_corrected_wall(self.node.corrected(now.wall));
        self.handle.set_told_wall(self.node.told(now.wall));
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Datagram { to, bytes } => {
                    self.handle.net().send_datagram(to, Bytes::from(bytes));
                }
                Output::Letter { to, bytes } => letters::send(self.handle.net(), to, bytes),
                Output::RunLot(lot) => self.lots.run(*lot),
                Output::StopLot { job, lot } => self.lots.stop(job, lot),
                Output::Vault { id, result } => {
                    if let Some(answer) = self.operations.remove(&id) {
                        let _ = answer.send(result);
                    }
                }
                Output::Share { hash, with_members } => self.handle.gate().share(hash, with_members),
                Output::Publish { bytes } => self.handle.net().publish(Bytes::from(bytes)),
                Output::Sync { id, bytes } => self.streams.send(id, bytes),
                Output::SyncClose { id } => self.streams.close(id),
                Output::Renewed { certificate } => self.handle.gate().renew(certificate),
                Output::Dial { peer, addresses } if self.node.is_scheduled(peer) => {
                    self.handle.net().dial_scheduled(PeerAddress { node: peer, addresses });
                }
                Output::Dial { peer, addresses } => {
                    self.handle.net().dial(PeerAddress { node: peer, addresses });
                }
                Output::AskRenewal { peer, addresses } => self.ask_renewal(peer, addresses),
                Output::Evict { peer } => self.handle.net().evict(peer),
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
                MessageOutput::Deliver(delivery) => self.messages.deliver(&self.handle, *delivery),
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
            self.handle.gate().set_components(self.node.components());
            self.handle.set_routes(view::route_table(&self.node));
            self.handle.providers().review(|name| self.uses_of(name));
        }
    }
}

/// Names used by the parts beside this one.
pub type Inbox = mpsc::Sender<ActorInput>;

/// Tells the node of a frame of a reconciliation.
pub async fn sync_frame(inbox: &Inbox, id: SyncId, bytes: Vec<u8>) -> bool {
    inbox.send(ActorInput::Input(Input::Sync { id, bytes })).await.is_ok()
}
