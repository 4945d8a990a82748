//! Messages of guests: what they publish goes to the node, and what the node delivers goes to them.

use crate::inbox::{ActorHandle, Message as ActorMessage, Publisher};
use crate::ingress::Services;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::Input;
use orbweave_core::messages::{
    BODY_BYTES_MAX, Delivery, MessageId, Publication, PublishError, Topic, TopicError, Urgency as Class,
    inbox,
};
use orbweave_dir::random_bytes;
use orbweave_model::WorkloadName;
use orbweave_wasm::{Message, Messaging, MessagingError, Urgency};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

/// What guests publish at once, in KiB, until it is durable; others wait.
const PUBLISHING_KIB_MAX: usize = 64 * 1024;
/// What a short message counts as: so no more than 1,024 are on their way.
const MESSAGE_KIB_MIN: usize = 64;

type Answered<T> = Result<T, MessagingError>;

/// What all guests of a node share.
#[derive(Clone)]
pub struct Messages(Arc<Shared>);

struct Shared {
    actor: ActorHandle,
    services: Services,
    room: Arc<Semaphore>,
    /// Who waits for an answer, by the address that it comes to.
    waiting: Mutex<BTreeMap<String, oneshot::Sender<Message>>>,
}

impl Messages {
    /// Nobody waits yet.
    pub fn new(actor: ActorHandle, services: Services) -> Self {
        Self(Arc::new(Shared {
            actor,
            services,
            room: Arc::new(Semaphore::new(PUBLISHING_KIB_MAX)),
            waiting: Mutex::default(),
        }))
    }

    /// What a workload on this node publishes by. Within a tokio runtime.
    pub fn of(&self, workload: &WorkloadName) -> Arc<dyn Messaging> {
        Arc::new(OfWorkload {
            messages: self.clone(),
            workload: workload.clone(),
            runtime: Handle::current(),
        })
    }

    /// Gives a message to its instance, in a task that reports what came of it. The node has no more
    /// than a few on their way to each workload.
    pub fn deliver(&self, delivery: Delivery) {
        let messages = self.clone();
        tokio::spawn(async move {
            let id = delivery.id;
            let outcome = messages.hand_over(delivery).await;
            messages.0.actor.input(Input::Delivered { id, outcome }).await;
        });
    }

    async fn hand_over(&self, delivery: Delivery) -> Result<(), String> {
        let Delivery { instance, workload, slot, message: id, topic, body, reply_to, .. } = delivery;
        let message = Message { topic, body, reply_to };
        if matches!(message.topic.parse::<Topic>(), Err(TopicError::Address(_))) {
            let waits = self.waiting().remove(&message.topic);
            // One for which nobody waits any more is done with as well.
            let _ = waits.map(|answer| answer.send(message));
            return Ok(());
        }
        let service = self.0.services.service(&workload, slot, instance).ok_or("its instance has ended")?;
        let delivered = service.deliver(id.to_string(), message, service.call_time()).await;
        delivered.map_err(|error| error.to_string())
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<String, oneshot::Sender<Message>>> {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Where one answer comes in. Nobody waits for it once this is dropped.
struct AnswerBox {
    messages: Messages,
    address: String,
    answer: oneshot::Receiver<Message>,
}

impl Drop for AnswerBox {
    fn drop(&mut self) {
        self.messages.waiting().remove(&self.address);
    }
}

/// A workload as it publishes.
#[derive(Clone)]
struct OfWorkload {
    messages: Messages,
    workload: WorkloadName,
    /// Guests that compute are driven by threads of their own, which know no timers.
    runtime: Handle,
}

impl OfWorkload {
    async fn submit(&self, publication: Publication) -> Answered<MessageId> {
        let len = publication.body.len();
        if len > BODY_BYTES_MAX {
            return Err(error_of(PublishError::TooLong { len }));
        }
        let gone = || MessagingError::Unavailable("the node is stopping".to_owned());
        let kib = len.div_ceil(1024).max(MESSAGE_KIB_MIN) as u32;
        let room = Arc::clone(&self.messages.0.room).acquire_many_owned(kib).await.map_err(|_| gone())?;
        let (answer, answered) = oneshot::channel();
        let publisher = Publisher::new(answer, room);
        let publish = ActorMessage::Publish(Box::new(publication), publisher);
        self.messages.0.actor.inbox().send(publish).await.map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?.map_err(error_of)
    }

    /// Its address cannot be guessed: others than whom it asked would answer.
    fn answer_box(&self) -> Answered<AnswerBox> {
        let number = random_bytes().map_err(|e| MessagingError::Unavailable(e.to_string()))?;
        let address = inbox(self.messages.0.actor.id(), &self.workload, u64::from_le_bytes(number));
        let (sender, answer) = oneshot::channel();
        self.messages.waiting().insert(address.clone(), sender);
        Ok(AnswerBox { messages: self.messages.clone(), address, answer })
    }

    async fn ask(self, topic: String, body: Vec<u8>, within: Duration) -> Answered<Message> {
        let mut answers = self.answer_box()?;
        let mut question = Publication::new(self.workload.clone(), topic, body);
        // Later it is of no use to anybody.
        (question.reply_to, question.lifetime) = (Some(answers.address.clone()), within);
        let answered = tokio::time::timeout(within, async {
            self.submit(question).await?;
            (&mut answers.answer).await.map_err(|_| MessagingError::Timeout(within))
        });
        answered.await.unwrap_or(Err(MessagingError::Timeout(within)))
    }
}

impl Messaging for OfWorkload {
    fn body_bytes_max(&self) -> usize {
        BODY_BYTES_MAX
    }

    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, Answered<String>> {
        let this = self.clone();
        let mut publication = Publication::new(self.workload.clone(), message.topic, message.body);
        publication.reply_to = message.reply_to;
        publication.lifetime = lifetime.unwrap_or(publication.lifetime);
        publication.urgency = match urgency {
            Urgency::Bulk => Class::Bulk,
            Urgency::Normal => Class::Normal,
            Urgency::Expedited => Class::Expedited,
        };
        async move { this.submit(publication).await.map(|id| id.to_string()) }.boxed()
    }

    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Answered<Message>> {
        let asked = self.clone().ask(topic, body, within);
        let runtime = self.runtime.clone();
        async move { on(&runtime, asked).await }.boxed()
    }
}

/// Does something on a runtime, for as long as somebody waits for it.
async fn on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Answered<T>> + Send + 'static,
) -> Answered<T> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(work, runtime);
    match tasks.join_next().await {
        Some(Ok(done)) => done,
        _ => Err(MessagingError::Unavailable("the node is stopping".to_owned())),
    }
}

/// The same for guests.
fn error_of(error: PublishError) -> MessagingError {
    let why = error.to_string();
    match error {
        PublishError::Topic(_) => MessagingError::Topic(why),
        PublishError::Denied { .. } => {
            MessagingError::Denied(format!("{why}: see `messages` in its manifest"))
        }
        PublishError::TooLong { .. } => MessagingError::TooLong(why),
        PublishError::Full { .. } => MessagingError::Full(why),
        _ => MessagingError::Unavailable(why),
    }
}
