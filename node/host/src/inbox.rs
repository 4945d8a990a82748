//! The input queues of the [actor](crate::actor), and the handle through which other subsystems send to them.

use crate::storage::ValueReader;
use orbweave_api::ApiError;
use orbweave_core::Node;
use orbweave_core::durability::StoreError;
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::messages::{MessageId, Publication, PublishError};
use orbweave_core::register::StoreOutcome;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_model::{MeshId, NodeId, WorkloadName};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Capacity of the node's input queue. Senders wait while the queue is full.
const INBOX_CAPACITY: usize = 4_096;

/// A closure that reads the node's state. The actor runs it while the node is not processing an input.
pub type NodeQuery = Box<dyn FnOnce(&Node) + Send>;

/// A message to the task that owns the node.
pub enum Message {
    /// An input for the sans-IO node.
    Input(Input),
    /// An input that the node responds to with `Output::Reply`, and the channel for the result.
    Command(Box<dyn FnOnce(CommandId) -> Input + Send>, oneshot::Sender<Result<(), String>>),
    /// An instance's operation on the data of its slot, and the channel for the result.
    Data(WorkloadName, u32, Operation, oneshot::Sender<Result<Outcome, String>>),
    /// An instance's operation on a store that replicas share, and the channel for the result.
    Store(Box<orbweave_data::Operation>, oneshot::Sender<Result<StoreOutcome, StoreError>>),
    /// Messages that one instance publishes together, and the publisher that waits for the result.
    Publish(Vec<Publication>, Publisher),
    /// A request for the handle through which the database is read.
    Reader(oneshot::Sender<ValueReader>),
    /// A read-only query of the node's state.
    Ask(NodeQuery),
    /// A request to leave the mesh and then stop the actor task.
    Stop,
}

/// The sending end of the actor's message queue.
pub type Inbox = mpsc::Sender<Message>;

/// The receiving ends of the actor's queues.
pub struct ActorReceivers {
    pub inbox: mpsc::Receiver<Message>,
    pub reports: mpsc::Receiver<Input>,
}

/// A handle for sending inputs and queries to the actor, the task that owns the node.
#[derive(Clone)]
pub struct ActorHandle {
    node_id: NodeId,
    mesh_id: MeshId,
    inbox: Inbox,
    report_sender: mpsc::Sender<Input>,
    stopped_sender: watch::Sender<bool>,
    shutdown: Arc<ShutdownState>,
}

/// The state of a graceful shutdown, which precedes [`Message::Stop`].
#[derive(Default)]
pub(crate) struct ShutdownState {
    /// Cancelled when a shutdown is requested.
    pub request_token: CancellationToken,
    /// How long the node keeps serving after the request.
    pub stop_delay: OnceLock<Duration>,
    /// Cancelled when telemetry must be exported or spooled, and when it has been. Spooling needs the actor.
    pub telemetry_flush_requested: CancellationToken,
    pub telemetry_flushed: CancellationToken,
}

impl ActorHandle {
    /// Creates the actor's queues for node `id`. Returns the handle and the queues' receiving ends.
    pub fn new(id: NodeId, mesh: MeshId) -> (Self, ActorReceivers) {
        let (inbox, messages) = mpsc::channel(INBOX_CAPACITY);
        let (reports, reported) = mpsc::channel(INBOX_CAPACITY);
        let handle = Self {
            node_id: id,
            mesh_id: mesh,
            inbox,
            report_sender: reports,
            stopped_sender: watch::Sender::new(false),
            shutdown: Arc::default(),
        };
        (handle, ActorReceivers { inbox: messages, reports: reported })
    }

    pub fn id(&self) -> NodeId {
        self.node_id
    }

    pub fn mesh_id(&self) -> MeshId {
        self.mesh_id
    }

    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Returns the queue for the inputs of background tasks. They are not ordered relative to [`Message`]s.
    pub fn report_sender(&self) -> &mpsc::Sender<Input> {
        &self.report_sender
    }

    pub(crate) fn shutdown(&self) -> &ShutdownState {
        &self.shutdown
    }

    /// Queues an input for the core. The input is dropped if the actor has stopped.
    pub async fn send_input(&self, input: Input) {
        let _ = self.inbox.send(Message::Input(input)).await;
    }

    /// Runs a read-only query on the node's state, and returns its result. Returns `None` if the actor has
    /// stopped.
    pub async fn query_node<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let query = Box::new(move |node: &Node| {
            let _ = answer.send(query(node));
        });
        self.inbox().send(Message::Ask(query)).await.ok()?;
        answered.await.ok()
    }

    /// Reads entries of the database in the given order, until they exceed `bytes_max`. Returns `None` if it cannot
    /// be read now.
    pub async fn read_entries(&self, keys: Vec<Vec<u8>>, bytes_max: usize) -> Option<Vec<Option<Vec<u8>>>> {
        let (sender, reader) = oneshot::channel();
        self.inbox.send(Message::Reader(sender)).await.ok()?;
        let reader = reader.await.ok()?;
        tokio::task::spawn_blocking(move || reader.read_entries(&keys, bytes_max)).await.ok()?
    }

    /// Submits a signed record, and waits until it is durable.
    pub async fn submit_record(&self, record: Vec<u8>) -> Result<(), SubmitError> {
        self.run_command(|id| Input::Submit { id, bytes: record }).await
    }

    /// Passes a command to the node, and waits for its reply.
    pub async fn run_command(
        &self,
        input: impl FnOnce(CommandId) -> Input + Send + 'static,
    ) -> Result<(), SubmitError> {
        let (answer, answered) = oneshot::channel();
        self.inbox
            .send(Message::Command(Box::new(input), answer))
            .await
            .map_err(|_| SubmitError::Stopping)?;
        answered.await.map_err(|_| SubmitError::Stopping)?.map_err(SubmitError::Refused)
    }

    /// Returns a future that completes when the node has stopped.
    pub fn wait_until_stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopped = self.stopped_sender.subscribe();
        async move {
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// Signals that the actor task has ended, which completes the futures returned by
    /// [`wait_until_stopped`](Self::wait_until_stopped).
    pub fn mark_stopped(&self) {
        self.stopped_sender.send_replace(true);
    }
}

/// The reason why a submitted record was not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The actor stopped. The record may have been persisted.
    #[error("the node is stopping")]
    Stopping,
    /// The core rejected the record.
    #[error("{0}")]
    Refused(String),
}

impl From<SubmitError> for ApiError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Stopping => Self::unavailable(error.to_string()),
            SubmitError::Refused(why) => Self::refused(why),
        }
    }
}

/// A guest's pending request to publish a message. It holds a permit that counts against the node's limit on
/// pending messages until the result is sent.
pub struct Publisher {
    reply_sender: oneshot::Sender<Result<MessageId, PublishError>>,
    _permit: OwnedSemaphorePermit,
}

impl Publisher {
    /// Creates a pending publish request, which holds `permit` until the result is sent to `reply`.
    pub fn new(
        reply: oneshot::Sender<Result<MessageId, PublishError>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { reply_sender: reply, _permit: permit }
    }

    /// Sends the result to the guest that published the message.
    pub fn answer(self, result: Result<MessageId, PublishError>) {
        // The receiver is gone if the guest has exited.
        let _ = self.reply_sender.send(result);
    }
}
