//! Guest messaging: passes published messages to the node, and delivers the node's messages to guests.

use super::bridge::BridgeSlots;
use crate::inbox::{ActorHandle, Message as ActorMessage, Publisher};
use crate::ingress::LocalReplicaRegistry;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::interface::Input;
use orbweave_core::io::Start;
use orbweave_core::messages::{
    BODY_BYTES_MAX, Delivery, MessageId, Publication, PublishError, Topic, TopicError, Urgency as Class,
    inbox,
};
use orbweave_dir::random_bytes;
use orbweave_model::{InstanceId, WorkloadName};
use orbweave_telemetry::{TraceContext, Traced, Trigger};
use orbweave_wasm::{CallError, Message, Messaging, MessagingError, Urgency};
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

/// The reason why a delivery failed.
pub(super) enum DeliveryError {
    /// The subscriber refused the message. This counts as an attempt.
    Refused(String),
    /// The message is not at fault.
    Postponed,
}

/// The messaging state that all guests of a node share.
#[derive(Clone)]
pub struct Messages(Arc<MessagingState>);

struct MessagingState {
    actor: ActorHandle,
    local_replicas: LocalReplicaRegistry,
    bridges: BridgeSlots,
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
            bridges: BridgeSlots::default(),
            publish_permits: Arc::new(Semaphore::new(PENDING_PUBLISH_KIB_MAX)),
            pending_replies: Mutex::default(),
        }))
    }

    /// Creates the messaging interface for an instance on this node. Must be called within a tokio runtime.
    pub fn for_instance(&self, start: &Start) -> Arc<dyn Messaging> {
        Arc::new(WorkloadMessaging {
            messaging: self.clone(),
            workload: start.workload.clone(),
            replica: (start.slot, start.instance),
            runtime: Handle::current(),
        })
    }

    /// Delivers a message to the target instance in a background task, which reports the outcome to the node.
    /// The node limits each workload to a few concurrent deliveries.
    pub fn deliver(&self, delivery: Delivery) {
        let messages = self.clone();
        tokio::spawn(async move {
            let id = delivery.id;
            let result = match messages.dispatch(delivery).await {
                Ok(()) => Input::Delivered { id, outcome: Ok(()) },
                Err(DeliveryError::Refused(why)) => Input::Delivered { id, outcome: Err(why) },
                Err(DeliveryError::Postponed) => Input::DeliveryPostponed { id },
            };
            messages.0.actor.send_input(result).await;
        });
    }

    async fn dispatch(&self, delivery: Delivery) -> Result<(), DeliveryError> {
        if let Some(bridge) = self.0.bridges.find(&delivery) {
            return bridge.deliver(delivery).await;
        }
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
            sequence,
            ..
        } = delivery;
        let message = Message { topic, body, reply_to };
        if matches!(message.topic.parse::<Topic>(), Err(TopicError::Address(_))) {
            let waiter = self.lock_pending_replies().remove(&message.topic);
            // A reply also counts as delivered if its requester has stopped waiting.
            let _ = waiter.map(|sender| sender.send(message));
            return Ok(());
        }
        let replica =
            self.0.local_replicas.find_replica(&workload, slot, instance).ok_or(DeliveryError::Postponed)?;
        let started = Instant::now();
        let (service, timeout) =
            replica.service_within(replica.call_time).await.map_err(|_| DeliveryError::Postponed)?;
        let parent = traceparent.as_deref().and_then(TraceContext::parse);
        let mut invocation = replica.telemetry.start(Trigger::Message, parent, &message.topic, timeout);
        let sequence = sequence.map(|sequence| (sequence.stream, sequence.number));
        let delivery = pin!(service.deliver_in_sequence(id.to_string(), sequence, message, timeout));
        let delivered = Traced::new(invocation.span.context(), delivery)
            .with_caller(Some(publisher.as_str().into()))
            .await;
        invocation.set_result(&delivered);
        let is_overloaded =
            |error: &CallError| matches!(error, CallError::NoCapacity) || error.is_node_out_of_memory();
        let is_postponed = delivered.as_ref().is_err_and(|error| {
            is_overloaded(error) || self.0.local_replicas.find_replica(&workload, slot, instance).is_none()
        });
        let error = delivered.err().map(|error| invocation.redact(error.to_string()));
        let telemetry = replica.telemetry.workload();
        telemetry.record_caller(publisher.as_str(), Trigger::Message);
        telemetry.record_request(Trigger::Message, started.elapsed(), error.as_deref());
        error.map_or(Ok(()), |why| {
            Err(if is_postponed { DeliveryError::Postponed } else { DeliveryError::Refused(why) })
        })
    }

    pub(super) fn bridges(&self) -> &BridgeSlots {
        &self.0.bridges
    }

    /// Publishes all messages in order, or none. Returns the ID of the last one when they are durable.
    pub(super) async fn publish_all(&self, publications: Vec<Publication>) -> MessagingResult<MessageId> {
        let lengths = || publications.iter().map(|publication| publication.body.len());
        if let Some(len) = lengths().find(|len| *len > BODY_BYTES_MAX) {
            return Err(to_messaging_error(PublishError::TooLong { len }));
        }
        let stopping = || MessagingError::Unavailable("the node is stopping".to_owned());
        let kib = lengths().map(|len| len.div_ceil(1024)).sum::<usize>();
        let kib = kib.clamp(CHARGED_KIB_PER_MESSAGE_MIN, PENDING_PUBLISH_KIB_MAX) as u32;
        let permit =
            Arc::clone(&self.0.publish_permits).acquire_many_owned(kib).await.map_err(|_| stopping())?;
        let (reply, result) = oneshot::channel();
        let publish = ActorMessage::Publish(publications, Publisher::new(reply, permit));
        self.0.actor.inbox().send(publish).await.map_err(|_| stopping())?;
        result.await.map_err(|_| stopping())?.map_err(to_messaging_error)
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

/// The messaging interface of one instance.
#[derive(Clone)]
struct WorkloadMessaging {
    messaging: Messages,
    workload: WorkloadName,
    /// The slot and the instance.
    replica: (u32, InstanceId),
    /// The tokio runtime on which requests run. It is needed because compute-bound guests run on dedicated
    /// threads, which have no timers.
    runtime: Handle,
}

impl WorkloadMessaging {
    /// Creates a publication that continues the current trace, if that is sampled.
    fn new_publication(&self, topic: String, body: Vec<u8>) -> Publication {
        let mut publication = Publication::new(self.workload.clone(), topic, body);
        publication.replica = Some(self.replica);
        let context = TraceContext::current().filter(|context| context.is_sampled);
        publication.traceparent = context.map(|context| context.to_string());
        publication
    }

    async fn submit_publication(&self, publication: Publication) -> MessagingResult<MessageId> {
        self.messaging.publish_all(vec![publication]).await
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
        publication.has_topic_lifetime = lifetime.is_none();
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
