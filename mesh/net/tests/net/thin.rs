//! Tests of transfers over a link of 9.6 kbit/s with a round trip of 600 ms.

use crate::common::{Node, link, start, start_emulated};
use bytes::Bytes;
use orbweave_links::{LinkLine, Member, Plan};
use orbweave_model::Wall;
use orbweave_net::limit::STREAM_WINDOW_BYTES;
use orbweave_net::{EmulatedLinks, NetEvent, RecvStream, SendStream, StreamKind};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

/// Much shorter than the transfers, and than the time that one packet needs on the thin link.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

async fn start_thin_pair() -> (Node, Node) {
    let plan = |bits_per_s| {
        let default = LinkLine {
            delay_ms: Some(300),
            jitter_ms: Some(0),
            bits_per_s,
            queue_bytes: Some(6_000),
            ..LinkLine::default()
        };
        Plan { default, ..Plan::default() }
    };
    let links = |id| EmulatedLinks::new(Member { id, name: "node".into() }, plan(None), Wall(0));
    let ((mut a, a_links), (mut b, b_links)) =
        (start_emulated(1, links).await, start_emulated(2, links).await);
    link(&mut a, &mut b).await;
    a_links.follow(plan(Some(9_600)));
    b_links.follow(plan(Some(9_600)));
    (a, b)
}

async fn accept(node: &mut Node) -> (SendStream, RecvStream) {
    let stream = |event| match event {
        NetEvent::Stream { send, recv, .. } => Some((send, recv)),
        _ => None,
    };
    node.wait_for_event("a stream", stream).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_arrives_although_one_block_takes_longer_than_the_stall_timeout() {
    let (a, b) = start_thin_pair().await;
    let bytes = Bytes::from(vec![7; 20_000]);
    let hash = b.net.add_blob(bytes.clone()).await.expect("added");
    let started = Instant::now();
    a.net.fetch_blob(hash, 20_000, &[b.id]).await.expect("fetched");
    assert!(started.elapsed() > orbweave_net::limit::BLOB_STALL_MAX, "the link is thin");
    assert!(a.net.blob(hash).await.expect("read") == Some(bytes));
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_side_aborts_a_slow_stream_that_progresses() {
    let (a, mut b) = start_thin_pair().await;
    let (mut send, _) = a.net.open(b.id, StreamKind::Letter).await.expect("opened");
    send.write_unless_stalled(vec![7; 20_000].into(), STALL_TIMEOUT).await.expect("written");
    send.finish().expect("finished");
    let (sent, received) = tokio::join!(
        async { send.progress().while_sending(STALL_TIMEOUT, 20_000, send.stopped()).await.map(drop) },
        async { accept(&mut b).await.1.unless_stalled(STALL_TIMEOUT).read_all(20_000).await },
    );
    sent.expect("no stall");
    assert_eq!(received.expect("no stall").len(), 20_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_stops_writing_or_reading_is_cut_off() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    let (mut send, _recv) = a.net.open(b.id, StreamKind::Letter).await.expect("opened");
    send.write_all(b"the start").await.expect("written");
    let (_send, mut recv) = accept(&mut b).await;
    let read = recv.unless_stalled(STALL_TIMEOUT).read_all(100).await;
    assert_eq!(read.expect_err("stalled").kind(), ErrorKind::TimedOut);
    let written =
        send.write_unless_stalled(vec![7; 2 * STREAM_WINDOW_BYTES as usize].into(), STALL_TIMEOUT).await;
    assert_eq!(written.expect_err("stalled").kind(), ErrorKind::TimedOut);
}
