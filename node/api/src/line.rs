//! Streams of JSON, one value a line: the last ones, then those that follow.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use http::header::CONTENT_TYPE;
use orbweave_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Stands in a stream for values that came faster than the reader took them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Skipped {
    /// How many.
    pub skipped: u64,
}

/// Stands in a stream for a node that could not be asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Missing {
    /// Which.
    pub missing: NodeId,
    /// Why.
    pub why: String,
}

/// What other nodes say, as lines of JSON.
#[derive(Debug)]
pub struct Elsewhere {
    /// What they remember, with its time.
    pub lines: Vec<(u64, Bytes)>,
    /// What follows, where that was asked for.
    pub follows: mpsc::Receiver<Bytes>,
}

fn line<T: Serialize>(value: &T) -> Result<Bytes, Infallible> {
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    Ok(bytes.into())
}

/// What follows on what is remembered, until the reader leaves or the node stops.
pub struct Following<T> {
    /// Where it comes from.
    pub receiver: broadcast::Receiver<T>,
    /// Whether a line says that now it begins: that nothing was skipped.
    pub is_marked: bool,
}

/// Answers with `last` and, when asked to follow, with what passes `keep`.
pub fn stream<T>(
    last: Vec<T>,
    follow: Option<Following<T>>,
    keep: impl Fn(&T) -> bool + Send + 'static,
    stop: CancellationToken,
) -> Response
where
    T: Serialize + Clone + Send + 'static,
{
    let last = stream::iter(last.into_iter().map(|value| line(&value)).collect::<Vec<_>>());
    answer(last.chain(mark(follow.as_ref())).chain(following(follow, keep, stop)))
}

/// The same with what other nodes say, all in the order of their times. What one node says stays in
/// its own order, also where its clock was set back.
pub fn merged<T>(
    last: Vec<(u64, T)>,
    elsewhere: Elsewhere,
    follow: Option<Following<T>>,
    keep: impl Fn(&T) -> bool + Send + 'static,
    stop: CancellationToken,
) -> Response
where
    T: Serialize + Clone + Send + 'static,
{
    let mut latest = 0;
    let here = last.into_iter().filter_map(|(at, value)| {
        latest = at.max(latest);
        Some((latest, line(&value).ok()?))
    });
    let Elsewhere { lines, mut follows } = elsewhere;
    let mut lines: Vec<(u64, Bytes)> = here.chain(lines).collect();
    lines.sort_by_key(|(at, _)| *at);
    let last = stream::iter(lines.into_iter().map(|(_, line)| Ok(line)));
    let there = stream::poll_fn(move |cx| follows.poll_recv(cx).map(|line| line.map(Ok)));
    let there = there.take_until(stop.clone().cancelled_owned());
    answer(last.chain(mark(follow.as_ref())).chain(stream::select(following(follow, keep, stop), there)))
}

fn mark<T>(follow: Option<&Following<T>>) -> impl Stream<Item = Result<Bytes, Infallible>> + Send + use<T> {
    let is_marked = follow.is_some_and(|follow| follow.is_marked);
    stream::iter(is_marked.then(|| line(&Skipped { skipped: 0 })))
}

fn answer(lines: impl Stream<Item = Result<Bytes, Infallible>> + Send + 'static) -> Response {
    ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response()
}

fn following<T>(
    follow: Option<Following<T>>,
    keep: impl Fn(&T) -> bool + Send + 'static,
    stop: CancellationToken,
) -> impl Stream<Item = Result<Bytes, Infallible>> + Send + 'static
where
    T: Serialize + Clone + Send + 'static,
{
    let receiver = follow.map(|follow| follow.receiver);
    stream::unfold((receiver, keep), move |(follow, keep)| {
        let stop = stop.clone();
        async move {
            let mut receiver = follow?;
            loop {
                let received = tokio::select! {
                    received = receiver.recv() => received,
                    () = stop.cancelled() => return None,
                };
                match received {
                    Ok(value) if keep(&value) => return Some((line(&value), (Some(receiver), keep))),
                    Ok(_) => {}
                    Err(RecvError::Lagged(skipped)) => {
                        return Some((line(&Skipped { skipped }), (Some(receiver), keep)));
                    }
                    Err(RecvError::Closed) => return None,
                }
            }
        }
    })
}
