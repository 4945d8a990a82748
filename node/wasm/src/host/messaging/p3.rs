//! Host implementation of `wasmcloud:messaging/consumer@0.3`, which publishes messages concurrently and takes
//! each body as a stream.

use crate::instance::state::{InstanceState, outbound_timeout};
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
        path: "wit/deps-0.3/messaging.wit",
        world: "wasmcloud:messaging/handler-service",
        imports: { default: store | trappable },
        exports: { default: async | store },
    });
}

/// Marker type that gives the `wasmcloud:messaging/consumer` host functions access to the instance's state.
struct MessagingConsumerHost;

impl HasData for MessagingConsumerHost {
    type Data<'a> = &'a mut InstanceState;
}

/// Result of a host function. The outer error traps the guest; the inner error is returned to it.
type HostResult<T> = Result<std::result::Result<T, Error>>;

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    consumer::add_to_linker::<InstanceState, MessagingConsumerHost>(linker, |state| state)
}

impl types::Host for InstanceState {}
impl consumer::Host for InstanceState {}

impl<T: Send + 'static> consumer::HostWithStore<T> for MessagingConsumerHost {
    async fn request(
        store: &Accessor<T, Self>,
        subject: String,
        body: StreamReader<u8>,
        timeout_ms: Option<u32>,
    ) -> HostResult<BrokerMessage> {
        let outgoing = match read_body(store, body).await? {
            Ok(outgoing) => outgoing,
            Err(error) => return log_and_convert_error(store, error),
        };
        let timeout_max = store.with(|mut store| outbound_timeout(store.get()));
        let timeout = timeout_ms.map_or(timeout_max, |ms| timeout_max.min(Duration::from_millis(ms.into())));
        match outgoing.messaging.request(subject, outgoing.body, timeout).await {
            Ok(reply) => Ok(Ok(to_guest_message(store, reply)?)),
            Err(error) => log_and_convert_error(store, error),
        }
    }

    async fn publish(store: &Accessor<T, Self>, message: BrokerMessage) -> HostResult<()> {
        let BrokerMessage { subject, body, reply_to } = message;
        let outgoing = match read_body(store, body).await? {
            Ok(outgoing) => outgoing,
            Err(error) => return log_and_convert_error(store, error),
        };
        let message = Message { topic: subject, body: outgoing.body, reply_to };
        match outgoing.messaging.publish(message, Urgency::default(), None).await {
            Ok(_) => Ok(Ok(())),
            Err(error) => log_and_convert_error(store, error),
        }
    }
}

/// Converts a message into the guest's representation.
pub(crate) fn to_guest_message<T: Send + 'static, D: HasData>(
    store: &Accessor<T, D>,
    message: Message,
) -> Result<BrokerMessage> {
    let body = store.with(|mut store| StreamReader::new(&mut store, message.body))?;
    Ok(BrokerMessage { subject: message.topic, body, reply_to: message.reply_to })
}

/// Logs a messaging error and converts it to an error code for the guest. The details go to the service's
/// log, because the interface's error type cannot carry them.
fn log_and_convert_error<T: 'static, A>(
    store: &Accessor<T, MessagingConsumerHost>,
    error: MessagingError,
) -> HostResult<A> {
    store.with(|mut store| {
        store.get().service().logs.log_host_message(format!("cannot publish a message: {error}"))
    });
    Ok(Err(match error {
        MessagingError::Topic(_) => Error::SubjectInvalid,
        MessagingError::Denied(_) => Error::AccessDenied,
        MessagingError::TooLong(_) => Error::MessageTooLarge,
        MessagingError::Full(_) => Error::QuotaExceeded,
        MessagingError::Timeout(_) => Error::Timeout,
        MessagingError::Unavailable(_) => Error::BrokerUnavailable,
    }))
}

/// A message body that the guest wrote, and the transport that will send it.
struct OutgoingMessageBody {
    messaging: Arc<dyn Messaging>,
    body: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

/// Reads a message body from the guest's stream to its end. An oversized body is read only to just past the
/// size limit, so that the transport rejects it.
async fn read_body<T: 'static>(
    store: &Accessor<T, MessagingConsumerHost>,
    body: StreamReader<u8>,
) -> Result<std::result::Result<OutgoingMessageBody, MessagingError>> {
    let (messaging, permits) = store.with(|mut store| {
        let state = store.get();
        (state.messaging_transport(), state.message_buffer_semaphore())
    });
    let messaging = match messaging {
        Ok(messaging) => messaging,
        Err(error) => return Ok(Err(error)),
    };
    let permit = permits.acquire_owned().await?;
    let (sender, receiver) = oneshot::channel();
    let collector =
        BodyCollector { body: Vec::new(), bytes_max: messaging.body_bytes_max(), body_sender: Some(sender) };
    store.with(|mut store| body.pipe(&mut store, collector))?;
    let body = receiver.await?;
    Ok(Ok(OutgoingMessageBody { messaging, body, _permit: permit }))
}

impl InstanceState {
    /// Returns the semaphore that limits how many message bodies the host buffers concurrently.
    fn message_buffer_semaphore(&mut self) -> Arc<Semaphore> {
        let create = || Arc::new(Semaphore::new(limit::MESSAGES_AT_ONCE_MAX));
        Arc::clone(self.message_buffer_permits().get_or_insert_with(create))
    }
}

/// A stream consumer that collects a message body. It sends the collected bytes to `sender` when it is
/// dropped, which happens when the stream ends.
struct BodyCollector {
    body: Vec<u8>,
    bytes_max: usize,
    body_sender: Option<oneshot::Sender<Vec<u8>>>,
}

impl Drop for BodyCollector {
    fn drop(&mut self) {
        if let Some(sender) = self.body_sender.take() {
            // The receiver is gone if the call has ended.
            let _ = sender.send(std::mem::take(&mut self.body));
        }
    }
}

impl<D> StreamConsumer<D> for BodyCollector {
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
        let len = written.len().min(self.bytes_max + 1 - self.body.len());
        self.body.extend_from_slice(&written[..len]);
        source.mark_read(len);
        let is_full = self.body.len() > self.bytes_max;
        Poll::Ready(Ok(if is_full { StreamResult::Dropped } else { StreamResult::Completed }))
    }
}
