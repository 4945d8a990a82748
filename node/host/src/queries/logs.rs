//! Logs and events of other nodes: what a node remembers and sees of one workload, read by
//! any member over a stream of kind `Admin`. Nothing can be changed by it: there are only
//! questions, the link has shown that the peer is a member, and bytes, time and readers are
//! bounded.
//!
//! A request is a head (see [`frame`]); the answer is a body of chunks, each one JSON
//! object. A chunk of one line feed ends what is remembered; what follows is new.

use crate::inbox::ActorHandle;
use crate::ingress::Routes;
use crate::peers::query::{PATIENCE, REQUEST_BYTES_MAX, Request};
use bytes::Bytes;
use orbweave_api::backend::{Elsewhere, Source};
use orbweave_api::line::Missing;
use orbweave_ingress::frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::{Net, SendStream, StreamKind};
use orbweave_scheduler::verdict::Verdict;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

/// Bytes of what is remembered that one reader gets: nodes of the first release take no more.
const BYTES_MAX: usize = 15 * 1024 * 1024;
/// How long one reader may follow.
const FOLLOW_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Nodes that are asked for one reader.
const NODES_MAX: usize = 256;
/// In a mesh of no more nodes all are asked for what they remember: a replica that moved left its lines behind.
const ALL_MAX: usize = 32;
/// Lines that wait for a reader.
const QUEUE: usize = 1_024;
/// Stands between what is remembered and what follows.
const END_OF_MEMORY: &[u8] = b"\n";

/// Reads the logs and events of other nodes.
#[derive(Clone)]
pub struct LogQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub routes: Routes,
}

/// Sends what is remembered, the newest where that is too much, and what follows. What is left out is
/// told by a `notice`, where there can be one: it takes a value beside which it stands.
pub async fn tell<T: Serialize + Clone>(
    send: &mut SendStream,
    last: Vec<T>,
    mut new: broadcast::Receiver<T>,
    follow: bool,
    keep: impl Fn(&T) -> bool,
    notice: impl Fn(&T, String) -> Option<T>,
) -> io::Result<()> {
    let mut room = BYTES_MAX;
    let lines = last.iter().rev().map_while(|value| {
        let line = serde_json::to_vec(value).ok()?;
        room = room.checked_sub(line.len())?;
        Some(line)
    });
    let mut lines: Vec<Vec<u8>> = lines.collect();
    let left_out = last.len() - lines.len();
    if left_out > 0 {
        let text = format!("{left_out} earlier lines are left out: ask this node itself for them");
        let notice = last.get(left_out).and_then(|first| notice(first, text));
        lines.extend(notice.and_then(|notice| serde_json::to_vec(&notice).ok()));
    }
    for line in lines.iter().rev() {
        timeout(PATIENCE, frame::write_chunk(send, line)).await??;
    }
    if !follow {
        return timeout(PATIENCE, frame::close_body(send, true)).await?;
    }
    timeout(PATIENCE, frame::write_chunk(send, END_OF_MEMORY)).await??;
    // Whoever reads takes each line in time, so that what follows needs no bound in bytes.
    let (mut missed, end) = (0, Instant::now() + FOLLOW_TIME_MAX);
    loop {
        let received = tokio::select! {
            received = timeout_at(end, new.recv()) => received,
            gone = send.stopped() => return gone.map(drop),
        };
        let value = match received {
            Ok(Ok(value)) if keep(&value) => value,
            Ok(Ok(_)) => continue,
            Ok(Err(broadcast::error::RecvError::Lagged(count))) => {
                missed += count;
                continue;
            }
            Ok(Err(broadcast::error::RecvError::Closed)) | Err(_) => break,
        };
        let count = std::mem::take(&mut missed);
        let left_out =
            (count > 0).then(|| notice(&value, format!("{count} lines came too fast and are left out")));
        for value in left_out.flatten().into_iter().chain([value]) {
            let line = serde_json::to_vec(&value).unwrap_or_default();
            timeout(PATIENCE, frame::write_chunk(send, &line)).await??;
        }
    }
    frame::close_body(send, true).await
}

/// What comes from a node.
enum Piece {
    Line(u64, Bytes),
    EndOfMemory(NodeId),
    Missing(NodeId, String),
}

/// Asks every other node that holds a replica, held one, or failed to: what they remember, and what follows.
pub async fn elsewhere(
    handle: &LogQueries,
    what: Source,
    workload: &WorkloadName,
    follow: bool,
) -> Elsewhere {
    let request = Request { what: what as u8, workload: workload.clone(), follow, node: None };
    let (pieces, mut read) = mpsc::channel(QUEUE);
    let mut asked = BTreeSet::new();
    ask_new(handle, &request, &mut asked, &pieces).await;
    let mut awaited = asked.clone();
    let mut lines = Vec::new();
    let patience = Instant::now() + 2 * PATIENCE;
    if !follow {
        drop(pieces);
    } else {
        tokio::spawn(ask_those_that_come(handle.clone(), request, asked, pieces));
    }
    while !awaited.is_empty() {
        match timeout_at(patience, read.recv()).await {
            Ok(Some(Piece::Line(at_ms, line))) => lines.push((at_ms, line)),
            Ok(Some(Piece::EndOfMemory(node))) => drop(awaited.remove(&node)),
            Ok(Some(Piece::Missing(node, why))) => {
                awaited.remove(&node);
                lines.push((u64::MAX, missing(node, why)));
            }
            Ok(None) => break,
            Err(_) => {
                let late = std::mem::take(&mut awaited).into_iter();
                lines.extend(
                    late.map(|node| (u64::MAX, missing(node, "it did not answer in time".to_owned()))),
                );
            }
        }
    }
    let (tell, follows) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        while let Some(piece) = read.recv().await {
            let line = match piece {
                Piece::Line(_, line) => line,
                Piece::Missing(node, why) => missing(node, why),
                Piece::EndOfMemory(_) => continue,
            };
            if tell.send(line).await.is_err() {
                return;
            }
        }
    });
    Elsewhere { lines, follows }
}

fn missing(node: NodeId, why: String) -> Bytes {
    let mut line = serde_json::to_vec(&Missing { missing: node, why }).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// Replicas move: whoever holds one later is asked then.
async fn ask_those_that_come(
    handle: LogQueries,
    request: Request,
    mut asked: BTreeSet<NodeId>,
    pieces: mpsc::Sender<Piece>,
) {
    let mut changes = handle.routes.changes();
    loop {
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = pieces.closed() => return,
            () = handle.actor.stopped() => return,
        }
        ask_new(&handle, &request, &mut asked, &pieces).await;
    }
}

async fn ask_new(
    handle: &LogQueries,
    request: &Request,
    asked: &mut BTreeSet<NodeId>,
    pieces: &mpsc::Sender<Piece>,
) {
    let (workload, follow) = (request.workload.clone(), request.follow);
    let involved = handle.actor.ask(move |node| {
        let places = node.why(&workload, 0).map(|why| why.places).unwrap_or_default();
        let failed =
            places.into_iter().filter(|place| matches!(place.verdict, Verdict::BackingOff | Verdict::CutOff));
        let alive: BTreeSet<NodeId> = node.alive().into_iter().collect();
        let all = if !follow && alive.len() <= ALL_MAX { alive } else { BTreeSet::new() };
        failed.map(|place| place.node).chain(node.holders(&workload)).chain(all).collect::<BTreeSet<_>>()
    });
    for node in involved.await.unwrap_or_default().into_iter().filter(|node| *node != handle.actor.id()) {
        if asked.len() < NODES_MAX && asked.insert(node) {
            tokio::spawn(ask(handle.clone(), node, request.clone(), pieces.clone()));
        }
    }
}

async fn ask(handle: LogQueries, node: NodeId, request: Request, pieces: mpsc::Sender<Piece>) {
    let reading = read(&handle, node, &request, &pieces);
    let ended = tokio::select! {
        ended = reading => ended,
        () = pieces.closed() => return,
    };
    let last = match ended {
        Ok(()) => Piece::EndOfMemory(node),
        Err(e) => Piece::Missing(node, e.to_string()),
    };
    let _ = pieces.send(last).await;
}

async fn read(
    handle: &LogQueries,
    node: NodeId,
    request: &Request,
    pieces: &mpsc::Sender<Piece>,
) -> io::Result<()> {
    let opened = timeout(PATIENCE, handle.net.open(node, StreamKind::Admin)).await?;
    let (mut send, mut recv) = opened.map_err(io::Error::other)?;
    let head = frame::head_bytes(request, REQUEST_BYTES_MAX)
        .ok_or_else(|| io::Error::other("the question is too long"))?;
    send.write_all(&head).await?;
    send.finish()?;
    let mut remembered = false;
    let (mut room, mut latest) = (2 * BYTES_MAX, 0);
    loop {
        let next = frame::read_chunk(&mut recv);
        // What is remembered comes at once; what follows comes when it happens.
        let next = if remembered { next.await? } else { timeout(PATIENCE, next).await?? };
        let Some(chunk) = next else {
            let is_cut = remembered && request.follow;
            return if is_cut { Err(io::Error::other("it tells no more: ask again")) } else { Ok(()) };
        };
        if !remembered {
            let left = room.checked_sub(chunk.len());
            room = left.ok_or_else(|| io::Error::other("it sent more than it may"))?;
        }
        let piece = if chunk == END_OF_MEMORY {
            remembered = true;
            Piece::EndOfMemory(node)
        } else {
            let (at_ms, line) = line_of(node, chunk)?;
            // Its lines stay in their order, also where its clock was set back.
            latest = at_ms.max(latest);
            Piece::Line(latest, line)
        };
        if pieces.send(piece).await.is_err() {
            return Ok(());
        }
    }
}

/// A line of JSON that is about its sender; another node's words are not passed on.
fn line_of(node: NodeId, mut chunk: Vec<u8>) -> io::Result<(u64, Bytes)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Origin {
        at_ms: u64,
        node: NodeId,
    }
    let origin: Origin = serde_json::from_slice(&chunk).map_err(io::Error::other)?;
    if origin.node != node || chunk.contains(&b'\n') {
        return Err(io::Error::other("it sent what is not its own"));
    }
    chunk.push(b'\n');
    Ok((origin.at_ms, chunk.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_another_node_or_of_no_json_is_not_passed_on() {
        let node = NodeId([1; 32]);
        let line = |node: NodeId| format!("{{\"atMs\":7,\"node\":\"{node}\",\"text\":\"x\"}}").into_bytes();
        assert!(matches!(line_of(node, line(node)), Ok((7, line)) if line.ends_with(b"}\n")));
        assert!(line_of(node, line(NodeId([2; 32]))).is_err());
        assert!(line_of(node, [&line(node)[..], b"\n{}"].concat()).is_err());
        assert!(line_of(node, b"\x1b[2J".to_vec()).is_err());
    }
}
