//! Opens and serves feeds, the streams that carry subscriptions and pushes between nodes. Two nodes share one feed
//! in each direction for all services.

use crate::call_context::{WithContext, flag};
use crate::channels::FeedQueue;
use crate::channels::wire::{FeedMessage, MESSAGE_BYTES_MAX, SUBSCRIPTION_BYTES_MAX};
use crate::frame::{self, HEAD_BYTES_MAX, RequestHead, ResponseHead};
use crate::mesh::Mesh;
use orbweave_model::{Backoff, NodeId};
use orbweave_net::StreamKind;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Timeout for opening a feed.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a feed that has failed is opened again. A node of an earlier release, which refuses feeds, gets the
/// maximum.
const REOPEN_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(10) };

/// Keeps this node's subscriptions in line with the route table, until the future is dropped.
pub async fn maintain<M: Mesh>(mesh: M) {
    let (channels, mut changes, mut feeds) =
        (mesh.traffic().channels(), mesh.route_changes(), JoinSet::new());
    loop {
        tokio::select! {
            Ok(()) = changes.changed() => channels.follow_routes(),
            needed = channels.needed_upstreams() => for (node, token) in needed {
                feeds.spawn(token.clone().run_until_cancelled_owned(keep_open(mesh.clone(), node, token)));
            },
            Some(_) = feeds.join_next() => {}
        }
    }
}

async fn keep_open<M: Mesh>(mesh: M, node: NodeId, token: CancellationToken) {
    let (channels, mut failures) = (mesh.traffic().channels(), 0);
    loop {
        let error = match timeout(OPEN_TIMEOUT, open(&mesh, node)).await {
            Ok(Ok(streams)) => {
                let queue = Arc::default();
                channels.set_upstream(node, &token, Some(&queue));
                let handle = |message| channels.handle_upstream_message(node, message);
                let opened_at = Instant::now();
                let error = exchange(streams, &queue, handle).await;
                if opened_at.elapsed() > REOPEN_BACKOFF.max_delay {
                    failures = 0;
                }
                error
            }
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        debug!("the feed of WebSocket pushes from node {} failed: {error}", node.short());
        channels.set_upstream(node, &token, None);
        let is_refused = error.kind() == io::ErrorKind::Unsupported;
        sleep(if is_refused {
            REOPEN_BACKOFF.max_delay
        } else {
            REOPEN_BACKOFF.delay_after_failures(failures)
        })
        .await;
        failures = failures.saturating_add(1);
        channels.avoid_relay(node);
    }
}

async fn open<M: Mesh>(mesh: &M, node: NodeId) -> io::Result<(M::Send, M::Recv)> {
    // An earlier release skips the flag, and refuses the empty method before any guest runs.
    let head = RequestHead {
        workload: "feed".parse().map_err(io::Error::other)?,
        method: String::new(),
        target: String::new(),
        authority: String::new(),
        headers: Vec::new(),
        deadline_ms: 0,
        body_bytes: None,
        relays: None,
        https: None,
    };
    let head = WithContext { head, trace: None, caller: None, slot: None, flags: flag::FEED };
    let (mut send, mut recv) = mesh.open(node, StreamKind::Http).await.map_err(io::Error::other)?;
    send.write_all(&frame::head_bytes(&head, HEAD_BYTES_MAX).unwrap_or_default()).await?;
    match frame::read_head("a response", &mut recv, HEAD_BYTES_MAX).await? {
        ResponseHead { failure: None, .. } => Ok((send, recv)),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Serves the feed that `node` has opened, until it ends.
pub(crate) async fn serve_feed<M: Mesh>(
    mesh: &M,
    node: NodeId,
    mut send: M::Send,
    recv: M::Recv,
) -> io::Result<()> {
    send.write_all(&frame::head_bytes(&ResponseHead::default(), HEAD_BYTES_MAX).unwrap_or_default()).await?;
    let channels = mesh.traffic().channels();
    let queue = channels.open_downstream(node);
    let handle = |message| channels.handle_downstream_message((node, &queue), message);
    let error = exchange((send, recv), &queue, handle).await;
    channels.close_downstream(node, &queue);
    Err(error)
}

/// Writes the messages of `queue`, and passes those that arrive to `handle`. Returns the reason why the feed ended.
async fn exchange(
    (mut send, mut recv): (impl AsyncWrite + Unpin, impl AsyncRead + Unpin),
    queue: &FeedQueue,
    handle: impl Fn(FeedMessage),
) -> io::Error {
    let writing = async {
        loop {
            if let Err(error) = send.write_all(&queue.next().await).await {
                return error;
            }
            tokio::task::coop::consume_budget().await;
        }
    };
    let reading = async {
        loop {
            match frame::read_head(
                "a message of a feed",
                &mut recv,
                MESSAGE_BYTES_MAX + SUBSCRIPTION_BYTES_MAX,
            )
            .await
            {
                Ok(message) => handle(message),
                Err(error) => return error,
            }
            // A push can wake thousands of connections.
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        error = writing => error,
        error = reading => error,
        () = queue.closed.cancelled() => io::Error::other("the feed was replaced, or its peer does not read it"),
    }
}
