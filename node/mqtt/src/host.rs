//! The interface through which a bridge uses its node.

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

/// The network, queues and log of the node on which a bridge runs. Errors are text for the workload's log.
pub trait Host: Sync {
    /// A connection to the broker.
    type Stream: AsyncRead + AsyncWrite + Send;

    /// Connects to the broker, and reads the current login.
    fn connect(&self) -> impl Future<Output = Result<(Self::Stream, Option<Login>), String>> + Send;
    /// Fails if the mesh can never accept this message.
    fn validate(&self, message: &Message) -> Result<(), String>;
    /// Publishes all messages in order, or none. Returns when they are durable.
    fn publish(&self, messages: Vec<Message>) -> impl Future<Output = Result<(), Refusal>> + Send;
    /// Records an event.
    fn report(&self, report: Report);
}

/// A message, with a topic of either the mesh or the broker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Message {
    /// The topic.
    pub topic: String,
    /// The payload.
    pub body: Bytes,
}

/// The credentials for a broker.
pub struct Login {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
}

/// An event that an operator should see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// The broker has accepted the connection and the subscriptions.
    Connected {
        /// Whether the broker still had the session.
        is_resumed: bool,
    },
    /// The connection, or an attempt to connect, failed for this reason. The bridge tries again.
    Disconnected(String),
    /// A line for the log.
    Notice(String),
}

/// The reason why the mesh has not accepted messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The bridge may not publish to one of their topics.
    Denied(String),
    /// They may be accepted later.
    Unavailable(String),
}
