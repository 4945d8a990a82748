//! Finds, retries and discards the messages that were set aside on this node.

use crate::inbox::ActorHandle;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::interface::Input;
use orbweave_core::messages::{MessageId, QueueCommand, StoredMessage};
use orbweave_model::{Hash, WorkloadName};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Maximum number of messages in a list.
pub const LISTED_MAX: usize = 200;
const REASON_CHARS_MAX: usize = 300;
/// The limits of one search through the database.
const SEARCHED_ENTRIES_MAX: usize = 65_536;
pub const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);
/// The limits of one read from the database.
const READ_ENTRIES_MAX: usize = 256;
const READ_BYTES_MAX: usize = 1024 * 1024;
/// Maximum time to wait until the messages have moved.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// One node's response to a query.
#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    /// The number of selected messages.
    #[n(0)]
    pub count: u64,
    #[n(1)]
    pub messages: Vec<Summary>,
    /// Whether further messages may match.
    #[n(2)]
    pub is_cut: bool,
    /// The body of the first message, if it was requested.
    #[n(3)]
    pub body: Option<ByteVec>,
    /// Why the node could not do what was requested.
    #[n(4)]
    pub failure: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Summary {
    #[n(0)]
    pub id: Hash,
    #[n(1)]
    pub topic: String,
    #[n(2)]
    pub publisher: WorkloadName,
    #[n(3)]
    pub published_ms: u64,
    #[n(4)]
    pub bytes: u64,
    #[n(5)]
    pub reason: String,
}

/// Lists the messages whose ID starts with `prefix`, or all. With `wants_body`, stops at the first.
pub async fn search(
    actor: &ActorHandle,
    workload: &WorkloadName,
    prefix: Option<&str>,
    wants_body: bool,
) -> Result<Report, String> {
    let name = workload.clone();
    let entries_max = if prefix.is_some() { SEARCHED_ENTRIES_MAX } else { LISTED_MAX + 1 };
    let state = actor.query_node(move |node| {
        let queues = node.message_queues().into_iter();
        let queues = queues.filter(|queue| queue.is_set_aside && queue.workload.as_ref() == Some(&name));
        let total: u64 = queues.map(|queue| queue.messages as u64).sum();
        (node.mesh(), total, node.set_aside_entries(&name, entries_max))
    });
    let (mesh, total, entries) = state.await.ok_or("the node is stopping")?;
    let (mut report, mut unread) = (Report::default(), &entries[..]);
    let deadline = Instant::now() + SEARCH_TIME_MAX;
    while !unread.is_empty() && !report.is_cut && report.body.is_none() && Instant::now() < deadline {
        let keys = unread.iter().take(READ_ENTRIES_MAX).map(|(key, _)| key.clone()).collect();
        let values =
            actor.read_entries(keys, READ_BYTES_MAX).await.ok_or("the node cannot read its database")?;
        let (read, rest) = unread.split_at(values.len().clamp(1, unread.len()));
        unread = rest;
        // An entry is absent if its messages have moved in the meantime.
        let present =
            values.iter().zip(read).filter_map(|(value, (_, offset))| Some((value.as_ref()?, *offset)));
        let messages = present.flat_map(|(value, offset)| StoredMessage::read_all(mesh, value, offset));
        for message in messages.filter(|of| prefix.is_none_or(|prefix| of.id.to_string().starts_with(prefix)))
        {
            report.is_cut = report.messages.len() == LISTED_MAX;
            if report.is_cut {
                break;
            }
            report.messages.push(Summary {
                id: message.id.0,
                topic: message.topic,
                publisher: message.publisher,
                published_ms: message.published.0,
                bytes: message.body.len() as u64,
                reason: message.failure.unwrap_or_default().chars().take(REASON_CHARS_MAX).collect(),
            });
            if wants_body {
                report.body = Some(message.body.into());
                break;
            }
        }
    }
    report.is_cut |= !unread.is_empty() || entries.len() == entries_max;
    report.count = if prefix.is_some() { report.messages.len() as u64 } else { total };
    Ok(report)
}

/// Retries or discards the message with a full ID, or all. Reports the number of messages.
pub async fn settle(
    actor: &ActorHandle,
    workload: &WorkloadName,
    id: Option<&str>,
    retries: bool,
) -> Result<Report, String> {
    let message =
        id.map(|id| id.parse().map(MessageId)).transpose().map_err(|_| "the message's ID is invalid")?;
    // The command also succeeds if nothing matches.
    let count = search(actor, workload, id, false).await?.count;
    if count > 0 {
        let workload = workload.clone();
        let command = match retries {
            true => QueueCommand::Retry { workload, message },
            false => QueueCommand::Discard { workload, message },
        };
        let reply =
            timeout(COMMAND_TIMEOUT, actor.run_command(|id| Input::QueueCommand { id, command })).await;
        reply.map_err(|_| "the node has not finished, and continues")?.map_err(|error| error.to_string())?;
    }
    Ok(Report { count, ..Report::default() })
}
