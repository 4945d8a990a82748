//! The reasons why a request or call got no response from a guest, and whether it can be retried.

use super::body::BodyError;
use super::frame::{Aborted, WireFailure};
use http::StatusCode;
use orbweave_model::{NodeId, WorkloadName};
use std::io;
use std::time::Duration;

/// The reason why a request or call got no response. Each variant states whether the guest may have run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallFailure {
    /// This node has no record of the workload. The guest did not run.
    #[error("no workload is called {0}")]
    NoSuchWorkload(WorkloadName),
    /// No replica runs on a live node. The guest did not run.
    #[error("{0} has no live replica at the moment")]
    NoReplica(WorkloadName),
    /// The target node does not run the workload. The guest did not run.
    #[error("the node that received the request does not run the requested workload")]
    NotHere,
    /// The target node could not be reached. The guest did not run.
    #[error("{}: {why}", format_unreachable_node_message(*node, *beyond))]
    Unreachable {
        /// The target node.
        node: NodeId,
        /// Whether the target node was a relay to another zone. If so, the unreachable node is either the
        /// relay itself or a node behind it.
        beyond: bool,
        /// The underlying link error.
        why: String,
    },
    /// The request was sent, but the response was interrupted. The guest may have run.
    #[error("the request to node {} was interrupted: {why}", node.short())]
    Broken {
        /// The target node.
        node: NodeId,
        /// The underlying link error.
        why: String,
    },
    /// The deadline passed. The guest may have run.
    #[error("no response within {0:?}")]
    DeadlineExceeded(Duration),
    /// A node or service is at capacity. The guest did not run.
    #[error("no capacity: {0}")]
    NoCapacity(String),
    /// The guest has no such function, or the arguments are invalid. The guest did not run.
    #[error("{0}")]
    BadRequest(String),
    /// The guest trapped, exited or was stopped.
    #[error("the guest stopped: {0}")]
    Trapped(String),
    /// The node stopped the replica, and another replica may replace it. The guest may have run.
    #[error("no response: {0}")]
    Ended(String),
}

/// Failure codes on the wire. New codes may be added, but existing ones must never change meaning.
mod code {
    pub const WORKLOAD_NOT_ON_NODE: u8 = 1;
    pub const NO_CAPACITY: u8 = 2;
    pub const DEADLINE_EXCEEDED: u8 = 3;
    pub const TRAPPED: u8 = 4;
    pub const BAD_REQUEST: u8 = 5;
    // Codes that a relay node returns.
    pub const UNREACHABLE: u8 = 6;
    pub const INTERRUPTED: u8 = 7;
}

/// Strips the backtrace from a trap message. The backtrace belongs only in the guest's log.
pub fn without_backtrace(why: &str) -> &str {
    why.split("; error while executing").next().unwrap_or_default()
}

fn format_unreachable_node_message(node: NodeId, is_relay: bool) -> String {
    match is_relay {
        false => format!("node {} cannot be reached", node.short()),
        true => {
            format!(
                "no replica in this zone responded, and node {} could not reach one in another zone",
                node.short()
            )
        }
    }
}

impl CallFailure {
    /// Returns the wire code and message with which a serving node reports this failure.
    pub fn to_wire(&self) -> (u8, String) {
        let code = match self {
            Self::NotHere | Self::NoSuchWorkload(_) | Self::NoReplica(_) => code::WORKLOAD_NOT_ON_NODE,
            Self::NoCapacity(_) => code::NO_CAPACITY,
            Self::DeadlineExceeded(_) => code::DEADLINE_EXCEEDED,
            Self::BadRequest(_) => code::BAD_REQUEST,
            Self::Trapped(_) => code::TRAPPED,
            Self::Unreachable { .. } => code::UNREACHABLE,
            Self::Broken { .. } | Self::Ended(_) => code::INTERRUPTED,
        };
        let text = match self {
            Self::NoCapacity(text) | Self::BadRequest(text) | Self::Trapped(text) | Self::Ended(text) => {
                text.clone()
            }
            Self::Unreachable { node, beyond: true, why } => format!("node {}: {why}", node.short()),
            other => other.to_string(),
        };
        (code, truncate_message(&text))
    }

    /// Decodes a failure that a serving node reported. An unknown code from a later version becomes
    /// [`Self::Broken`].
    pub fn from_wire(node: NodeId, code: u8, text: String, time_limit: Duration) -> Self {
        let text = truncate_message(&text);
        match code {
            code::WORKLOAD_NOT_ON_NODE => Self::NotHere,
            code::NO_CAPACITY => Self::NoCapacity(text),
            code::DEADLINE_EXCEEDED => Self::DeadlineExceeded(time_limit),
            code::TRAPPED => Self::Trapped(text),
            code::BAD_REQUEST => Self::BadRequest(text),
            code::UNREACHABLE => Self::Unreachable { node, beyond: true, why: text },
            _ => Self::Broken { node, why: text },
        }
    }

    /// Classifies an error that occurred while reading a response body from `node`. The error is either a
    /// guest failure, which would occur on any node, or a lost connection to the node.
    pub fn within_body(node: NodeId, error: &BodyError) -> Self {
        if let Some(known) = error.downcast_ref::<Self>() {
            return known.clone();
        }
        let aborted = error.downcast_ref::<io::Error>().and_then(|e| e.get_ref()?.downcast_ref());
        match aborted {
            Some(Aborted(Some(WireFailure { code: code::UNREACHABLE | code::INTERRUPTED, text }))) => {
                Self::Broken { node, why: truncate_message(text) }
            }
            Some(Aborted(Some(why))) => Self::Trapped(truncate_message(&why.text)),
            // A node on the first protocol version, which sends no reason when its guest fails.
            Some(Aborted(None)) => Self::Trapped("the response was not completed".to_owned()),
            None => Self::Broken { node, why: error.to_string() },
        }
    }

    /// Returns whether the guest certainly did not run, so that any request can be retried safely.
    pub fn untouched(&self) -> bool {
        matches!(self, Self::NotHere | Self::Unreachable { .. } | Self::NoCapacity(_))
    }

    /// Returns whether an idempotent request might succeed on another replica.
    pub fn worth_repeating(&self) -> bool {
        self.untouched() || matches!(self, Self::Broken { .. } | Self::Ended(_))
    }

    /// Describes the failure without details that vary between requests. Returns `None` if the caller is at fault.
    pub(crate) fn health_error(&self) -> Option<String> {
        match self {
            Self::DeadlineExceeded(_) => Some("no response before the deadline".to_owned()),
            Self::Trapped(why) => Some(why.clone()),
            _ => self.status().is_server_error().then(|| self.to_string()),
        }
    }

    /// Returns the HTTP status for the client.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoSuchWorkload(_) => StatusCode::NOT_FOUND,
            Self::NoReplica(_) | Self::NotHere | Self::NoCapacity(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unreachable { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::DeadlineExceeded(_) => StatusCode::GATEWAY_TIMEOUT,
            Self::Broken { .. } | Self::Trapped(_) | Self::Ended(_) => StatusCode::BAD_GATEWAY,
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
        }
    }

    /// Returns the error code for this failure, as used in the `orbweave-error` header.
    pub fn word(&self) -> &'static str {
        match self {
            Self::NoSuchWorkload(_) => "no-such-workload",
            Self::NoReplica(_) | Self::NotHere => "no-replica",
            Self::Unreachable { .. } => "unreachable",
            Self::Broken { .. } | Self::Ended(_) => "indeterminate",
            Self::DeadlineExceeded(_) => "deadline-exceeded",
            Self::NoCapacity(_) => "no-capacity",
            Self::BadRequest(_) => "bad-request",
            Self::Trapped(_) => "trapped",
        }
    }
}

/// Maximum length of an error message from a guest or peer, so that it fits in a response head.
const ERROR_MESSAGE_CHARS_MAX: usize = 2_000;

fn truncate_message(text: &str) -> String {
    text.chars().take(ERROR_MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_to_a_replica_stopped_by_its_node_can_be_retried() {
        let ended = CallFailure::Ended("its replica was ended".to_owned());
        assert!(ended.worth_repeating() && !ended.untouched());
        let (code, text) = ended.to_wire();
        let decoded = CallFailure::from_wire(NodeId([1; 32]), code, text, Duration::ZERO);
        assert!(
            decoded.worth_repeating() && decoded.to_string().ends_with("its replica was ended"),
            "{decoded}"
        );
    }

    #[test]
    fn body_errors_distinguish_a_trapped_guest_from_a_lost_node() {
        let node = NodeId([1; 32]);
        let aborted = |why: Option<(u8, &str)>| -> BodyError {
            let why = why.map(|(code, text)| WireFailure { code, text: text.to_owned() });
            io::Error::other(Aborted(why)).into()
        };
        let trapped = CallFailure::Trapped("out of bounds".to_owned());
        for error in [trapped.clone().into(), aborted(Some((code::TRAPPED, "out of bounds")))] {
            let failure = CallFailure::within_body(node, &error);
            assert_eq!(failure, trapped);
            assert!(!failure.worth_repeating());
        }
        assert!(!CallFailure::within_body(node, &aborted(None)).worth_repeating());
        for error in [aborted(Some((code::INTERRUPTED, "no link"))), io::Error::other("no link").into()] {
            let failure = CallFailure::within_body(node, &error);
            assert_eq!(failure, CallFailure::Broken { node, why: "no link".to_owned() });
        }
    }
}
