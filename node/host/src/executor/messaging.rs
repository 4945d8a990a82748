//! Guest messaging: passes published messages to the node, and delivers the node's messages to guests.

use crate::inbox::{ActorHandle, Message as ActorMessage, Publisher};
use crate::ingress::LocalReplicaRegistry;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::interface::Input;
use orbweave_core::messages::{
    BODY_BYTES_MAX, Delivery, MessageId, Publication, PublishError, Topic, TopicError, Urgency as Class,
    inbox,
};
use orbweave_dir::random_bytes;
use orbweave_model::WorkloadName;
use orbweave_telemetry::{TraceContext, Traced, Trigger};
use orbweave_wasm::{Message, Messaging, MessagingError, Urgency};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

/// Maximum total size of published messages that are not durable yet, in KiB. Further publishers wait.
const PENDING_PUBLISH_KIB_MAX: usize = 64 * 1024;
/// Minimum size, in KiB, that is charged for each published message until it is durable. It limits the number
/// of pending messages to 1,024.
const CHARGED_KIB_PER_MESSAGE_MIN: usize = 64;

type MessagingResult<T> = Result<T, MessagingError>;

/// The messaging state that all guests of a node share.
#[derive(Clone)]
pub struct Messages(Arc<MessagingState>);

struct MessagingState {
    actor: ActorHandle,
    local_replicas: LocalReplicaRegistry,
    publish_permits: Arc<Semaphore>,
    /// The requests that await a reply, by reply address.
    pending_replies: Mutex<BTreeMap<String, oneshot::Sender<Message>>>,
}

impl Messages {
    /// Creates the messaging state, with no pending messages or requests.
    pub fn new(actor: ActorHandle, services: LocalReplicaRegistry) -> Self {
        Self(Arc::new(MessagingState {
            actor,
            local_replicas: services,
            publish_permits: Arc::new(Semaphore::new(PENDING_PUBLISH_KIB_MAX)),
            pending_replies: Mutex::default(),
        }))
    }

    /// Creates the messaging interface for a workload on this node. Must be called within a tokio runtime.
    pub fn for_workload(&self, workload: &WorkloadName) -> Arc<dyn Messaging> {
        Arc::new(WorkloadMessaging {
            messaging: self.clone(),
            workload: workload.clone(),
            runtime: Handle::current(),
        })
    }

    /// Delivers a message to the target instance in a background task, which reports the outcome to the node.
    /// The node limits each workload to a few concurrent deliveries.
    pub fn deliver(&self, delivery: Delivery) {
        let messages = self.clone();
        tokio::spawn(async move {
            let id = delivery.id;
            let outcome = messages.dispatch(delivery).await;
            messages.0.actor.send_input(Input::Delivered { id, outcome }).await;
        });
    }

    async fn dispatch(&self, delivery: Delivery) -> Result<(), String> {
        let Delivery {
            instance,
            workload,
            slot,
            message: id,
            topic,
            body,
            reply_to,
            publisher,
            traceparent,
            ..
        } = delivery;
        let message = Message { topic, body, reply_to };
        if matches!(message.topic.parse::<Topic>(), Err(TopicError::Address(_))) {
            let waiter = self.lock_pending_replies().remove(&message.topic);
            // A reply also counts as delivered if its requester has stopped waiting.
            let _ = waiter.map(|sender| sender.send(message));
            return Ok(());
        }
        let replica = self
            .0
            .local_replicas
            .find_replica(&workload, slot, instance)
            .ok_or("the instance that should receive the message has stopped")?;
        let started = Instant::now();
        let (service, timeout) =
            replica.service_within(replica.call_time).await.map_err(|error| error.to_string())?;
        let parent = traceparent.as_deref().and_then(TraceContext::parse);
        let mut invocation = replica.telemetry.start(Trigger::Message, parent, &message.topic, timeout);
        let delivery = pin!(service.deliver(id.to_string(), message, timeout));
        let delivered = Traced::new(invocation.span.context(), delivery)
            .with_caller(Some(publisher.as_str().into()))
            .await;
        invocation.set_result(&delivered);
        let error = delivered.err().map(|error| invocation.redact(error.to_string()));
        let telemetry = replica.telemetry.workload();
        telemetry.record_caller(publisher.as_str(), Trigger::Message);
        telemetry.record_request(Trigger::Message, started.elapsed(), error.as_deref());
        error.map_or(Ok(()), Err)
    }

    fn lock_pending_replies(&self) -> MutexGuard<'_, BTreeMap<String, oneshot::Sender<Message>>> {
        self.0.pending_replies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The receiver for one reply. Dropping it unregisters the reply address.
struct ReplyInbox {
    messaging: Messages,
    address: String,
    receiver: oneshot::Receiver<Message>,
}

impl Drop for ReplyInbox {
    fn drop(&mut self) {
        self.messaging.lock_pending_replies().remove(&self.address);
    }
}

/// The messaging interface of one workload.
#[derive(Clone)]
struct WorkloadMessaging {
    messaging: Messages,
    workload: WorkloadName,
    /// The tokio runtime on which requests run. It is needed because compute-bound guests run on dedicated
    /// threads, which have no timers.
    runtime: Handle,
}

impl WorkloadMessaging {
    /// Creates a publication that continues the current trace, if that is sampled.
    fn new_publication(&self, topic: String, body: Vec<u8>) -> Publication {
        let mut publication = Publication::new(self.workload.clone(), topic, body);
        let context = TraceContext::current().filter(|context| context.is_sampled);
        publication.traceparent = context.map(|context| context.to_string());
        publication
    }

    async fn submit_publication(&self, publication: Publication) -> MessagingResult<MessageId> {
        let len = publication.body.len();
        if len > BODY_BYTES_MAX {
            return Err(to_messaging_error(PublishError::TooLong { len }));
        }
        let stopping = || MessagingError::Unavailable("the node is stopping".to_owned());
        let kib = len.div_ceil(1024).max(CHARGED_KIB_PER_MESSAGE_MIN) as u32;
        let permit = Arc::clone(&self.messaging.0.publish_permits)
            .acquire_many_owned(kib)
            .await
            .map_err(|_| stopping())?;
        let (reply, result) = oneshot::channel();
        let publisher = Publisher::new(reply, permit);
        let publish = ActorMessage::Publish(Box::new(publication), publisher);
        self.messaging.0.actor.inbox().send(publish).await.map_err(|_| stopping())?;
        result.await.map_err(|_| stopping())?.map_err(to_messaging_error)
    }

    /// Registers a reply inbox. Its address is random, so that only recipients of the request can reply.
    fn new_reply_inbox(&self) -> MessagingResult<ReplyInbox> {
        let number = random_bytes().map_err(|e| MessagingError::Unavailable(e.to_string()))?;
        let address = inbox(self.messaging.0.actor.id(), &self.workload, u64::from_le_bytes(number));
        let (sender, receiver) = oneshot::channel();
        self.messaging.lock_pending_replies().insert(address.clone(), sender);
        Ok(ReplyInbox { messaging: self.messaging.clone(), address, receiver })
    }

    async fn send_request_and_await_reply(
        self,
        mut request: Publication,
        within: Duration,
    ) -> MessagingResult<Message> {
        let mut replies = self.new_reply_inbox()?;
        // The request is useless after the timeout, so it expires then.
        (request.reply_to, request.lifetime) = (Some(replies.address.clone()), within);
        let reply = tokio::time::timeout(within, async {
            self.submit_publication(request).await?;
            (&mut replies.receiver).await.map_err(|_| MessagingError::Timeout(within))
        });
        reply.await.unwrap_or(Err(MessagingError::Timeout(within)))
    }
}

impl Messaging for WorkloadMessaging {
    fn body_bytes_max(&self) -> usize {
        BODY_BYTES_MAX
    }

    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, MessagingResult<String>> {
        let this = self.clone();
        let mut publication = self.new_publication(message.topic, message.body);
        publication.reply_to = message.reply_to;
        publication.lifetime = lifetime.unwrap_or(publication.lifetime);
        publication.urgency = match urgency {
            Urgency::Bulk => Class::Bulk,
            Urgency::Normal => Class::Normal,
            Urgency::Expedited => Class::Expedited,
        };
        async move { this.submit_publication(publication).await.map(|id| id.to_string()) }.boxed()
    }

    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, MessagingResult<Message>> {
        let reply = self.clone().send_request_and_await_reply(self.new_publication(topic, body), within);
        let runtime = self.runtime.clone();
        async move { run_on_runtime(&runtime, reply).await }.boxed()
    }
}

/// Runs a future on the given runtime, and aborts it if the caller stops waiting.
async fn run_on_runtime<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = MessagingResult<T>> + Send + 'static,
) -> MessagingResult<T> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(work, runtime);
    match tasks.join_next().await {
        Some(Ok(done)) => done,
        _ => Err(MessagingError::Unavailable("the node is stopping".to_owned())),
    }
}

/// Converts a publish error into the error type for guests.
fn to_messaging_error(error: PublishError) -> MessagingError {
    let why = error.to_string();
    match error {
        PublishError::Topic(_) => MessagingError::Topic(why),
        PublishError::Denied { .. } => {
            MessagingError::Denied(format!("{why}: see `messages` in the workload's manifest"))
        }
        PublishError::TooLong { .. } => MessagingError::TooLong(why),
        PublishError::Full { .. } | PublishError::NamespaceFull { .. } => MessagingError::Full(why),
        _ => MessagingError::Unavailable(why),
    }
}
