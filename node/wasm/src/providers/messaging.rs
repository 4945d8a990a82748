//! The provider trait for publish-subscribe messages.

use futures::future::BoxFuture;
use std::time::Duration;

/// A message, as a component publishes it or gets it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Message {
    /// What it is about, or the `reply_to` of the message that it answers.
    pub topic: String,
    /// What it says.
    pub body: Vec<u8>,
    /// Where an answer goes, if one is wanted.
    pub reply_to: Option<String>,
}

/// Which messages go first where a link cannot carry all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Urgency {
    /// After all others.
    Bulk,
    /// In between.
    #[default]
    Normal,
    /// Before all others.
    Expedited,
}

/// Why a message was not published, or a question not answered. The words are for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessagingError {
    /// What was given is no topic.
    #[error("{0}")]
    Topic(String),
    /// The component may not publish to it.
    #[error("{0}")]
    Denied(String),
    /// The body is longer than [`Messaging::body_bytes_max`].
    #[error("{0}")]
    TooLong(String),
    /// Too many messages wait already.
    #[error("{0}")]
    Full(String),
    /// The question was published, and nobody answered it in time.
    #[error("nobody answered within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The host cannot take it now.
    #[error("{0}")]
    Unavailable(String),
}

/// Carries the messages of one service. Dropping what it returns ends the waiting.
pub trait Messaging: Send + Sync {
    /// The longest body that it takes.
    fn body_bytes_max(&self) -> usize;
    /// Publishes a message, which is dropped when it has waited for `lifetime`. Its id, once it is
    /// durable.
    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, std::result::Result<String, MessagingError>>;
    /// Publishes a question, and waits for its answer.
    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, std::result::Result<Message, MessagingError>>;
}
