//! Tests the streams on which nodes reconcile their records.

use crate::support::{Mesh, acquire_permit, secs};
use crate::teams::member::Member;
use orbweave_model::limit::SYNC_FRAME_BYTES_MAX;
use orbweave_net::{NetEvent, RecvStream, SendStream, StreamKind};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Waits until the founder starts a session, and reads its first frame.
async fn accept_session(events: &mut mpsc::Receiver<NetEvent>) -> (SendStream, RecvStream) {
    let (send, mut recv) = loop {
        let event = timeout(secs(60), events.recv()).await.expect("the founder starts a session").unwrap();
        if let NetEvent::Stream { kind: StreamKind::Sync, send, recv, .. } = event {
            break (send, recv);
        }
    };
    let mut length = [0; 4];
    recv.read_exact(&mut length).await.unwrap();
    recv.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).await.unwrap();
    (send, recv)
}

/// A node starts no other session with a peer while one is open, and a silent one stays open for a minute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_the_peer_refuses_ends_before_its_timeout() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("founder", &[])]);
    mesh.init().await;
    let (_member, mut events) = Member::start_with_events(&mesh).await;
    let (mut send, mut recv) = accept_session(&mut events).await;

    send.finish().unwrap();
    let rest = timeout(secs(30), recv.read_to_end(SYNC_FRAME_BYTES_MAX)).await;
    assert!(rest.is_ok(), "the founder still waits for a response");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a timeout of minutes: .ci/night projects"]
async fn a_stream_that_never_completes_a_frame_is_closed() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("founder", &[])]);
    mesh.init().await;
    let member = Member::start(&mesh).await;
    let (mut send, mut recv) = member.net.open(member.peer, StreamKind::Sync).await.unwrap();
    send.write_all(&[0]).await.unwrap();
    let response = timeout(secs(180), recv.read_to_end(0)).await.expect("the founder closes the stream");
    assert!(response.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a timeout of minutes: .ci/night projects"]
async fn a_session_stays_open_while_a_large_frame_arrives() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("founder", &[])]);
    mesh.init().await;
    let (_member, mut events) = Member::start_with_events(&mesh).await;
    let (mut send, mut recv) = accept_session(&mut events).await;
    send.write_all(&100_000_u32.to_be_bytes()).await.unwrap();
    for second in 0..80 {
        send.write_all(&[0; 1_000]).await.unwrap();
        let end = timeout(secs(1), recv.read_exact(&mut [0])).await;
        assert!(end.is_err(), "the founder ended the session after {second} s");
    }
}
