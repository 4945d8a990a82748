//! Publishes the mesh's messages at the broker.

use crate::client::Client;
use crate::host::Message;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Maximum number of messages that the broker has not acknowledged.
const IN_FLIGHT_MAX: usize = 64;
/// Time to wait for an acknowledgement. It is shorter than the time after which the node counts a delivery as failed.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum size of a packet, apart from its topic and payload.
const PACKET_OVERHEAD_BYTES: usize = 10;

/// The reason why a message was not acknowledged by the broker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The message is not at fault, and should be sent again. The broker may have received it.
    #[error("the broker cannot be reached")]
    Unavailable,
    /// The broker did not accept this message, and may never do so.
    #[error("the broker refused the message: {0}")]
    Refused(String),
}

type MessageId = [u8; 32];
/// `None` if the connection failed while the message was in flight.
type Reply = Option<Result<(), String>>;

struct Request {
    message: Message,
    reply: oneshot::Sender<Reply>,
}

/// The path to the current connection, if there is one.
#[derive(Default)]
pub(crate) struct Outbox {
    requests: Mutex<Option<mpsc::Sender<Request>>>,
    /// The latest messages that were in flight when a connection failed.
    interrupted: Mutex<VecDeque<MessageId>>,
    /// The messages that are still in flight although their senders have stopped waiting.
    slow_transfers: Mutex<VecDeque<(MessageId, oneshot::Receiver<Reply>)>>,
}

impl Outbox {
    pub async fn send(&self, id: MessageId, message: Message) -> Result<(), SendError> {
        let mut result = match self.take_slow_transfer(id) {
            Some(result) => result,
            None => {
                let requests = lock(&self.requests).clone().ok_or(SendError::Unavailable)?;
                let (reply, result) = oneshot::channel();
                requests.try_send(Request { message, reply }).map_err(|_| SendError::Unavailable)?;
                result
            }
        };
        match timeout(ACKNOWLEDGEMENT_TIMEOUT, &mut result).await {
            Ok(Ok(Some(result))) => result.map_err(SendError::Refused),
            Ok(Ok(None)) => Err(self.on_interrupted(id)),
            Ok(Err(_)) => Err(SendError::Unavailable),
            Err(_) => {
                let mut slow = lock(&self.slow_transfers);
                slow.push_front((id, result));
                slow.truncate(2 * IN_FLIGHT_MAX);
                Err(SendError::Unavailable)
            }
        }
    }

    fn take_slow_transfer(&self, id: MessageId) -> Option<oneshot::Receiver<Reply>> {
        let mut slow = lock(&self.slow_transfers);
        let at = slow.iter().position(|(other, _)| *other == id)?;
        slow.remove(at).map(|(_, result)| result)
    }

    /// A broker that speaks MQTT 3.1.1 can refuse a message only by disconnecting, so the second time counts as that.
    fn on_interrupted(&self, id: MessageId) -> SendError {
        let mut interrupted = lock(&self.interrupted);
        if interrupted.contains(&id) {
            return SendError::Refused(
                "it closed the connection again; check its limit on the size of messages".to_owned(),
            );
        }
        interrupted.push_front(id);
        interrupted.truncate(IN_FLIGHT_MAX);
        SendError::Unavailable
    }

    /// Sends messages through `client` until the future is dropped.
    pub async fn serve(&self, client: &Client, packet_bytes_max: Option<u32>) -> Result<Infallible, String> {
        let (sender, mut requests) = mpsc::channel(IN_FLIGHT_MAX);
        *lock(&self.requests) = Some(sender);
        let mut in_flight = InFlight::default();
        loop {
            while in_flight.0.try_join_next().is_some() {}
            if in_flight.0.len() >= IN_FLIGHT_MAX {
                in_flight.0.join_next().await;
            }
            let Request { message, reply } =
                requests.recv().await.ok_or("another connection has replaced this one")?;
            let bytes = message.topic.len() + message.body.len() + PACKET_OVERHEAD_BYTES;
            if let Some(limit) = packet_bytes_max.filter(|limit| bytes > *limit as usize) {
                let _ =
                    reply.send(Some(Err(format!("it has {bytes} bytes, and the broker's limit is {limit}"))));
            } else if !reply.is_closed() {
                match client.publish(message).await {
                    Ok(notice) => {
                        drop(in_flight.0.spawn(async move { drop(reply.send(notice.wait().await)) }))
                    }
                    Err(reason) => drop(reply.send(Some(Err(reason)))),
                }
            }
        }
    }
}

/// The tasks that wait for acknowledgements. They outlive the connection, to report that it has failed.
#[derive(Default)]
struct InFlight(JoinSet<()>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.detach_all();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
