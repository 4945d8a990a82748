//! The queues of the [actor](crate::actor), and the handle through which the other parts reach it.

use orbweave_api::ApiError;
use orbweave_core::durability::{FetchOutcome, StoreError};
use orbweave_core::messages::{MessageId, Publication, PublishError};
use orbweave_core::register::StoreOutcome;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_core::{Input, Node};
use orbweave_model::{MeshId, NodeId, WorkloadName};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

/// Capacity of the node's input queue. Senders wait while the queue is full.
const INBOX: usize = 4_096;

/// A read-only query that runs on the node between two inputs.
pub type NodeQuery = Box<dyn FnOnce(&Node) + Send>;

/// A message to the task that owns the node.
pub enum Message {
    /// An input for the sans-IO node.
    Input(Input),
    /// A record submitted by a user, and the channel for the result.
    Submit(Vec<u8>, oneshot::Sender<Result<(), String>>),
    /// An instance's operation on the data of its slot, and the channel for the result.
    Data(WorkloadName, u32, Operation, oneshot::Sender<Result<Outcome, String>>),
    /// An instance's operation on a store that replicas share, and the channel for the result.
    Store(Box<orbweave_data::Operation>, oneshot::Sender<Result<StoreOutcome, StoreError>>),
    /// A message published by an instance, and the publisher that waits for the result.
    Publish(Box<Publication>, Publisher),
    /// A read-only query of the node's state.
    Query(NodeQuery),
    /// A request to leave the mesh and end the task.
    Stop,
}

/// A fact that a background task observed. The actor passes it to a method of [`Node`], and nobody waits for a
/// result. Reports have their own queue, so they are not ordered with [`Message`]s.
pub enum Report {
    /// The result of a [`StoreEvent::FetchObject`](orbweave_core::durability::StoreEvent::FetchObject).
    ObjectFetched(u64, FetchOutcome),
    /// This node's addresses changed.
    Addresses(Vec<String>),
    /// Another member still receives traffic from this peer.
    SeenIndirectly(NodeId),
}

/// The sender of the actor's messages.
pub type Inbox = mpsc::Sender<Message>;

/// The actor's ends of its queues.
pub struct Receivers {
    pub inbox: mpsc::Receiver<Message>,
    pub reports: mpsc::Receiver<Report>,
}

/// Sends inputs and queries to the actor.
#[derive(Clone)]
pub struct ActorHandle {
    id: NodeId,
    mesh: MeshId,
    inbox: Inbox,
    reports: mpsc::Sender<Report>,
    stopped: watch::Sender<bool>,
}

impl ActorHandle {
    /// Creates the queues for the actor of node `id`.
    pub fn new(id: NodeId, mesh: MeshId) -> (Self, Receivers) {
        let (inbox, messages) = mpsc::channel(INBOX);
        let (reports, reported) = mpsc::channel(INBOX);
        let handle = Self { id, mesh, inbox, reports, stopped: watch::Sender::new(false) };
        (handle, Receivers { inbox: messages, reports: reported })
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn mesh(&self) -> MeshId {
        self.mesh
    }

    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    pub fn reports(&self) -> &mpsc::Sender<Report> {
        &self.reports
    }

    /// Queues an input for the core. It is dropped if the actor has stopped.
    pub async fn input(&self, input: Input) {
        let _ = self.inbox.send(Message::Input(input)).await;
    }

    /// Asks the node between two of its inputs.
    pub async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let question = Box::new(move |node: &Node| {
            let _ = answer.send(question(node));
        });
        self.inbox().send(Message::Query(question)).await.ok()?;
        answered.await.ok()
    }

    /// Submits a signed record, and waits until it is durable.
    pub async fn submit(&self, record: Vec<u8>) -> Result<(), SubmitError> {
        let (answer, answered) = oneshot::channel();
        self.inbox.send(Message::Submit(record, answer)).await.map_err(|_| SubmitError::Stopping)?;
        answered.await.map_err(|_| SubmitError::Stopping)?.map_err(SubmitError::Refused)
    }

    /// Done when the node has stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopped = self.stopped.subscribe();
        async move {
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// The node's task has ended.
    pub fn mark_stopped(&self) {
        self.stopped.send_replace(true);
    }
}

/// Why a submitted record was not acknowledged.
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

/// A pending publish operation. Holds the message's share of the publishing capacity until the result is
/// sent.
pub struct Publisher {
    reply: oneshot::Sender<Result<MessageId, PublishError>>,
    _permit: OwnedSemaphorePermit,
}

impl Publisher {
    /// Holds `room` until the result is sent to `answer`.
    pub fn new(answer: oneshot::Sender<Result<MessageId, PublishError>>, room: OwnedSemaphorePermit) -> Self {
        Self { reply: answer, _permit: room }
    }

    /// Sends the result to the guest that published the message.
    pub fn answer(self, result: Result<MessageId, PublishError>) {
        // The receiver is gone if the guest has exited.
        let _ = self.reply.send(result);
    }
}
