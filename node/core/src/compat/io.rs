//! The released inputs and outputs, and the methods of [`Node`] that use them.

use super::event::Event;
use crate::durability::FetchOutcome;
use crate::interface as current;
use crate::io::{BatchId, CommandId, ExecutorEvent, LotOutput, RunLot, Start, SyncId, Write};
use crate::messaging::{Delivery, DeliveryId, MessageId, Publication, PublishError};
use crate::node::Node;
use crate::protocol::register::{StoreOutcome, StoreRequest};
use crate::protocol::vault::{Operation, Outcome};
use orbweave_model::{Hash, InstanceId, NodeId, Now, Wall, WorkloadName};
use orbweave_trust::Release;
use std::net::SocketAddr;
use std::time::Duration;

/// The inputs of release 0.3.0. [`interface::Input`](current::Input) documents the variants.
#[deprecated(note = "use `interface::Input`")]
#[derive(Debug, Clone)]
pub enum Input {
    LinkUp { peer: NodeId, rtt: Duration },
    LinkDown { peer: NodeId },
    Rtt { peer: NodeId, rtt: Duration },
    Found { peer: NodeId, addresses: Vec<SocketAddr> },
    Certified { certificate: Vec<u8> },
    Datagram { from: NodeId, bytes: Vec<u8> },
    Gossip { bytes: Vec<u8> },
    Sync { id: SyncId, bytes: Vec<u8> },
    SyncClosed { id: SyncId },
    Blob { hash: Hash, outcome: Result<(), String> },
    Executor { instance: InstanceId, event: ExecutorEvent },
    Submit { id: CommandId, bytes: Vec<u8> },
    Letter { from: NodeId, bytes: Vec<u8> },
    Vault { id: CommandId, workload: WorkloadName, slot: u32, operation: Operation },
    Store { id: CommandId, request: Box<StoreRequest> },
    Lot { job: WorkloadName, lot: u32, outcome: Result<LotOutput, String> },
    Publish { id: CommandId, publication: Box<Publication> },
    Delivered { id: DeliveryId, outcome: Result<(), String> },
    PeerTime { peer: NodeId, wall: Wall },
    Persisted { batch: BatchId },
    Disk { writes: bool },
    Leave,
}

/// The outputs of release 0.3.0. [`interface::Output`](current::Output) documents the variants.
#[deprecated(note = "use `interface::Output`")]
#[derive(Debug, Clone)]
pub enum Output {
    Datagram { to: NodeId, bytes: Vec<u8> },
    Letter { to: NodeId, bytes: Vec<u8> },
    Publish { bytes: Vec<u8> },
    Sync { id: SyncId, bytes: Vec<u8> },
    SyncClose { id: SyncId },
    Renewed { certificate: Vec<u8> },
    Dial { peer: NodeId, addresses: Vec<SocketAddr> },
    AskRenewal { peer: NodeId, addresses: Vec<SocketAddr> },
    Evict { peer: NodeId },
    Fetch { hash: Hash, size: u64, providers: Vec<NodeId> },
    Prepare { release: Release },
    Start(Box<Start>),
    RunLot(Box<RunLot>),
    StopLot { job: WorkloadName, lot: u32 },
    Vault { id: CommandId, result: Result<Outcome, String> },
    Share { hash: Hash, with_members: bool },
    Stop { instance: InstanceId },
    Persist { batch: BatchId, writes: Vec<Write> },
    Reply { id: CommandId, result: Result<(), String> },
    Notify(Box<Event>),
    RoutesChanged,
}

/// The outputs about publish-subscribe messages.
#[deprecated(note = "use `interface::Output`")]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageOutput {
    Published { id: CommandId, result: Result<MessageId, PublishError> },
    Deliver(Box<Delivery>),
}

/// The outputs about shared stores.
#[deprecated(note = "use `interface::Output`")]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreOutput {
    Answered { id: CommandId, result: Result<StoreOutcome, String> },
}

impl Node {
    /// Handles one input.
    #[deprecated(note = "use `Node::handle_input`")]
    pub fn handle(&mut self, now: Now, input: Input) {
        self.handle_input(now, input.into());
    }

    /// Returns the next output that is not about messages or shared stores. Once this returns `None`, drain
    /// [`Node::poll_message_output`] and then [`Node::poll_store_output`].
    #[deprecated(note = "use `Node::poll`")]
    pub fn poll_output(&mut self) -> Option<Output> {
        let is_main = |output: &current::Output| !is_about_messages(output) && !is_about_stores(output);
        std::iter::from_fn(|| self.poll_matching(is_main)).find_map(|output| output.try_into().ok())
    }

    /// Returns the next output about messages.
    #[deprecated(note = "use `Node::poll`")]
    pub fn poll_message_output(&mut self) -> Option<MessageOutput> {
        self.poll_matching(is_about_messages)?.try_into().ok()
    }

    /// Returns the next output about shared stores.
    #[deprecated(note = "use `Node::poll`")]
    pub fn poll_store_output(&mut self) -> Option<StoreOutput> {
        loop {
            match self.poll_matching(is_about_stores)? {
                current::Output::StoreResult { id, result } => {
                    return Some(StoreOutput::Answered { id, result: result.map_err(|e| e.to_string()) });
                }
                // A driver that uses this method copies the bytes of objects by itself.
                current::Output::FetchObject(fetch) => self.with_registers(|registers, ctx, _| {
                    registers.copier().record_object_fetched(ctx, fetch.id, &FetchOutcome::Stored);
                }),
                _ => {}
            }
        }
    }
}

fn is_about_messages(output: &current::Output) -> bool {
    matches!(output, current::Output::Published { .. } | current::Output::Deliver(_))
}

fn is_about_stores(output: &current::Output) -> bool {
    matches!(output, current::Output::StoreResult { .. } | current::Output::FetchObject(_))
}

impl From<Input> for current::Input {
    fn from(input: Input) -> Self {
        match input {
            Input::LinkUp { peer, rtt } => Self::LinkUp { peer, rtt },
            Input::LinkDown { peer } => Self::LinkDown { peer },
            Input::Rtt { peer, rtt } => Self::Rtt { peer, rtt },
            Input::Found { peer, addresses } => Self::Found { peer, addresses },
            Input::Certified { certificate } => Self::Certified { certificate },
            Input::Datagram { from, bytes } => Self::Datagram { from, bytes },
            Input::Gossip { bytes } => Self::Gossip { bytes },
            Input::Sync { id, bytes } => Self::Sync { id, bytes },
            Input::SyncClosed { id } => Self::SyncClosed { id },
            Input::Blob { hash, outcome } => Self::Blob { hash, outcome },
            Input::Executor { instance, event } => Self::Executor { instance, event },
            Input::Submit { id, bytes } => Self::Submit { id, bytes },
            Input::Letter { from, bytes } => Self::Message { from, bytes },
            Input::Vault { id, workload, slot, operation } => {
                Self::SlotStore { id, workload, slot, operation }
            }
            Input::Store { id, request } => Self::Store { id, request },
            Input::Lot { job, lot, outcome } => Self::BatchFinished { job, lot, outcome },
            Input::Publish { id, publication } => Self::Publish { id, publication },
            Input::Delivered { id, outcome } => Self::Delivered { id, outcome },
            Input::PeerTime { peer, wall } => Self::PeerTime { peer, wall },
            Input::Persisted { batch } => Self::Persisted { batch },
            Input::Disk { writes } => Self::Disk { writes },
            Input::Leave => Self::Leave,
        }
    }
}

impl From<Output> for current::Output {
    fn from(output: Output) -> Self {
        match output {
            Output::Datagram { to, bytes } => Self::Datagram { to, bytes },
            Output::Letter { to, bytes } => Self::Message { to, bytes },
            Output::Publish { bytes } => Self::Publish { bytes },
            Output::Sync { id, bytes } => Self::Sync { id, bytes },
            Output::SyncClose { id } => Self::SyncClose { id },
            Output::Renewed { certificate } => Self::Renewed { certificate },
            Output::Dial { peer, addresses } => Self::Dial { peer, addresses },
            Output::AskRenewal { peer, addresses } => Self::AskRenewal { peer, addresses },
            Output::Evict { peer } => Self::Evict { peer },
            Output::Fetch { hash, size, providers } => Self::Fetch { hash, size, providers },
            Output::Prepare { release } => Self::Prepare { release },
            Output::Start(value) => Self::Start(value),
            Output::RunLot(value) => Self::RunBatch(value),
            Output::StopLot { job, lot } => Self::StopBatch { job, lot },
            Output::Vault { id, result } => Self::SlotStoreResult { id, result },
            Output::Share { hash, with_members } => Self::Share { hash, with_members },
            Output::Stop { instance } => Self::Stop { instance },
            Output::Persist { batch, writes } => Self::Persist { batch, writes },
            Output::Reply { id, result } => Self::Reply { id, result },
            Output::Notify(value) => Self::Notify(Box::new((*value).into())),
            Output::RoutesChanged => Self::RoutesChanged,
        }
    }
}

/// Returns the output unchanged if the released type has no variant for it.
impl TryFrom<current::Output> for Output {
    type Error = current::Output;

    fn try_from(output: current::Output) -> Result<Self, Self::Error> {
        use current::Output as Current;
        Ok(match output {
            Current::Datagram { to, bytes } => Self::Datagram { to, bytes },
            Current::Message { to, bytes } => Self::Letter { to, bytes },
            Current::Publish { bytes } => Self::Publish { bytes },
            Current::Sync { id, bytes } => Self::Sync { id, bytes },
            Current::SyncClose { id } => Self::SyncClose { id },
            Current::Renewed { certificate } => Self::Renewed { certificate },
            Current::Dial { peer, addresses } => Self::Dial { peer, addresses },
            Current::AskRenewal { peer, addresses } => Self::AskRenewal { peer, addresses },
            Current::Evict { peer } => Self::Evict { peer },
            Current::Fetch { hash, size, providers } => Self::Fetch { hash, size, providers },
            Current::Prepare { release } => Self::Prepare { release },
            Current::Start(value) => Self::Start(value),
            Current::RunBatch(value) => Self::RunLot(value),
            Current::StopBatch { job, lot } => Self::StopLot { job, lot },
            Current::SlotStoreResult { id, result } => Self::Vault { id, result },
            Current::Share { hash, with_members } => Self::Share { hash, with_members },
            Current::Stop { instance } => Self::Stop { instance },
            Current::Persist { batch, writes } => Self::Persist { batch, writes },
            Current::Reply { id, result } => Self::Reply { id, result },
            Current::Notify(value) => {
                Self::Notify(Box::new(Event::from_current(&value).ok_or(Current::Notify(value))?))
            }
            Current::RoutesChanged | Current::WorkloadChanged(_) => Self::RoutesChanged,
            other => return Err(other),
        })
    }
}

/// Returns the output unchanged if it is not about messages.
impl TryFrom<current::Output> for MessageOutput {
    type Error = current::Output;

    fn try_from(output: current::Output) -> Result<Self, Self::Error> {
        match output {
            current::Output::Published { id, result } => Ok(Self::Published { id, result }),
            current::Output::Deliver(delivery) => Ok(Self::Deliver(delivery)),
            other => Err(other),
        }
    }
}

impl From<MessageOutput> for current::Output {
    fn from(output: MessageOutput) -> Self {
        match output {
            MessageOutput::Published { id, result } => Self::Published { id, result },
            MessageOutput::Deliver(delivery) => Self::Deliver(delivery),
        }
    }
}
