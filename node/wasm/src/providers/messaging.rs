//! The provider trait for publish-subscribe messages.

use futures::future::BoxFuture;
use std::time::Duration;

/// A message that a component publishes or receives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Message {
    /// The topic. For a reply, this is the `reply_to` of the request.
    pub topic: String,
    /// The payload.
    pub body: Vec<u8>,
    /// The topic for replies, if a reply is expected.
    pub reply_to: Option<String>,
}

/// The priority of a message. It applies when a network link lacks the capacity for all queued messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Urgency {
    /// Lowest priority.
    Bulk,
    /// Default priority.
    #[default]
    Normal,
    /// Highest priority.
    Expedited,
}

/// An error from publishing a message or sending a request. The strings are human-readable descriptions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessagingError {
    /// The topic name is invalid.
    #[error("{0}")]
    Topic(String),
    /// The component is not allowed to publish to the topic.
    #[error("{0}")]
    Denied(String),
    /// The body is longer than [`Messaging::body_bytes_max`].
    #[error("{0}")]
    TooLong(String),
    /// Too many messages are already queued.
    #[error("{0}")]
    Full(String),
    /// The request was published, but no reply arrived in time.
    #[error("no reply within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The host cannot accept the message at the moment.
    #[error("{0}")]
    Unavailable(String),
}

/// The message transport of one service. Dropping a returned future stops waiting for its result.
pub trait Messaging: Send + Sync {
    /// Returns the maximum size of a message body.
    fn body_bytes_max(&self) -> usize;
    /// Publishes a message, which expires if it is undelivered after `lifetime`. Returns the message's ID
    /// once the message is durable.
    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, std::result::Result<String, MessagingError>>;
    /// Publishes a request and waits for its reply.
    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, std::result::Result<Message, MessagingError>>;
}
