//! What components publish by `wasmcloud:messaging/consumer@0.3`: many messages at once, each of
//! which is written to a stream.

use crate::instance::state::{State, patience};
use crate::limit;
use crate::providers::messaging::{Message, Messaging, MessagingError, Urgency};
use generated::wasmcloud::messaging::consumer;
use generated::wasmcloud::messaging::types::{self, BrokerMessage, Error};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use wasmtime::component::{Accessor, HasData, Linker, Source, StreamConsumer, StreamReader, StreamResult};
use wasmtime::{Result, StoreContextMut};

pub(crate) mod generated {
    wasmtime::component::bindgen!({
        path: "../../wit/deps-0.3/messaging.wit",
        world: "wasmcloud:messaging/handler-service",
        imports: { default: store | trappable },
        exports: { default: async | store },
    });
}

/// Gives the functions their state.
struct Consumer;

impl HasData for Consumer {
    type Data<'a> = &'a mut State;
}

/// An answer of the component's interface.
type Answer<T> = Result<std::result::Result<T, Error>>;

pub(super) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    consumer::add_to_linker::<State, Consumer>(linker, |state| state)
}

impl types::Host for State {}
impl consumer::Host for State {}

impl<T: Send + 'static> consumer::HostWithStore<T> for Consumer {
    async fn request(
        store: &Accessor<T, Self>,
        subject: String,
        body: StreamReader<u8>,
        timeout_ms: Option<u32>,
    ) -> Answer<BrokerMessage> {
        let outgoing = match read(store, body).await? {
            Ok(outgoing) => outgoing,
            Err(error) => return refused(store, error),
        };
        let longest = store.with(|mut store| patience(store.get()));
        let within = timeout_ms.map_or(longest, |ms| longest.min(Duration::from_millis(ms.into())));
        match outgoing.messaging.request(subject, outgoing.body, within).await {
            Ok(answer) => Ok(Ok(into_guest(store, answer)?)),
            Err(error) => refused(store, error),
        }
    }

    async fn publish(store: &Accessor<T, Self>, message: BrokerMessage) -> Answer<()> {
        let BrokerMessage { subject, body, reply_to } = message;
        let outgoing = match read(store, body).await? {
            Ok(outgoing) => outgoing,
            Err(error) => return refused(store, error),
        };
        let message = Message { topic: subject, body: outgoing.body, reply_to };
        match outgoing.messaging.publish(message, Urgency::default(), None).await {
            Ok(_) => Ok(Ok(())),
            Err(error) => refused(store, error),
        }
    }
}

/// A message as a component gets it.
pub(crate) fn into_guest<T: Send + 'static, D: HasData>(
    store: &Accessor<T, D>,
    message: Message,
) -> Result<BrokerMessage> {
    let body = store.with(|mut store| StreamReader::new(&mut store, message.body))?;
    Ok(BrokerMessage { subject: message.topic, body, reply_to: message.reply_to })
}

/// The interface has no words for the reason, so the service's log gets them.
fn refused<T: 'static, A>(store: &Accessor<T, Consumer>, error: MessagingError) -> Answer<A> {
    store.with(|mut store| store.get().service().logs.host(format!("a message was not published: {error}")));
    Ok(Err(match error {
        MessagingError::Topic(_) => Error::SubjectInvalid,
        MessagingError::Denied(_) => Error::AccessDenied,
        MessagingError::TooLong(_) => Error::MessageTooLarge,
        MessagingError::Full(_) => Error::QuotaExceeded,
        MessagingError::Timeout(_) => Error::Timeout,
        MessagingError::Unavailable(_) => Error::BrokerUnavailable,
    }))
}

/// What a guest wrote, and who takes it.
struct Outgoing {
    messaging: Arc<dyn Messaging>,
    body: Vec<u8>,
    _turn: OwnedSemaphorePermit,
}

/// Reads a body to its end. One that is too long is read a little further than it may be.
async fn read<T: 'static>(
    store: &Accessor<T, Consumer>,
    body: StreamReader<u8>,
) -> Result<std::result::Result<Outgoing, MessagingError>> {
    let (messaging, turns) = store.with(|mut store| {
        let state = store.get();
        (state.messaging(), state.turns())
    });
    let messaging = match messaging {
        Ok(messaging) => messaging,
        Err(error) => return Ok(Err(error)),
    };
    let turn = turns.acquire_owned().await?;
    let (whole, read) = oneshot::channel();
    let collector = Collector { body: Vec::new(), bytes_max: messaging.body_bytes_max(), whole: Some(whole) };
    store.with(|mut store| body.pipe(&mut store, collector))?;
    let body = read.await?;
    Ok(Ok(Outgoing { messaging, body, _turn: turn }))
}

impl State {
    /// Messages whose bodies the host has at once.
    fn turns(&mut self) -> Arc<Semaphore> {
        let all = || Arc::new(Semaphore::new(limit::MESSAGES_AT_ONCE_MAX));
        Arc::clone(self.message_turns().get_or_insert_with(all))
    }
}

/// Keeps what is written to a stream. It is dropped at the stream's end, and hands it over then.
struct Collector {
    body: Vec<u8>,
    bytes_max: usize,
    whole: Option<oneshot::Sender<Vec<u8>>>,
}

impl Drop for Collector {
    fn drop(&mut self) {
        if let Some(whole) = self.whole.take() {
            // Nobody waits for it where the call has ended.
            let _ = whole.send(std::mem::take(&mut self.body));
        }
    }
}

impl<D> StreamConsumer<D> for Collector {
    type Item = u8;

    fn poll_consume(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        store: StoreContextMut<'_, D>,
        source: Source<'_, u8>,
        _finish: bool,
    ) -> Poll<Result<StreamResult>> {
        let mut source = source.as_direct(store);
        let written = source.remaining();
        let taken = written.len().min(self.bytes_max + 1 - self.body.len());
        self.body.extend_from_slice(&written[..taken]);
        source.mark_read(taken);
        let is_full = self.body.len() > self.bytes_max;
        Poll::Ready(Ok(if is_full { StreamResult::Dropped } else { StreamResult::Completed }))
    }
}
