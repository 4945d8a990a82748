//! Tests of links between real endpoints: admission, streams, datagrams and restarts.

use crate::common::{self, PasswordGate, link, secret, start, start_net, start_with, wait_until};
use bytes::Bytes;
use orbweave_net::{NetError, NetEvent, PeerAddress, StreamKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_link_and_exchange_datagrams_and_streams() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    assert_eq!((a.net.peers(), b.net.peers()), (vec![b.id], vec![a.id]));
    assert!(a.net.rtt(b.id).is_some());

    assert!(a.net.send_datagram(b.id, "ping".into()));
    let (from, bytes) = b
        .wait_for_event("datagram", |e| match e {
            NetEvent::Datagram { peer, bytes } => Some((peer, bytes)),
            _ => None,
        })
        .await;
    assert_eq!((from, &bytes[..]), (a.id, &b"ping"[..]));
    assert!(!a.net.send_datagram(b.id, Bytes::from(vec![0; 1101])), "too long for every path");

    // The payload is longer than the part sent with the kind byte, and is sent in both directions.
    let payload: Vec<u8> = (0..100_000u32).map(|n| n as u8).collect();
    let (mut send, mut recv) = a.net.open(b.id, StreamKind::Invoke).await.expect("a stream");
    send.write_all(&payload).await.expect("written");
    send.finish().expect("finished");
    let (peer, kind, mut reply, mut request) = b
        .wait_for_event("stream", |e| match e {
            NetEvent::Stream { peer, kind, send, recv } => Some((peer, kind, send, recv)),
            _ => None,
        })
        .await;
    assert_eq!((peer, kind), (a.id, StreamKind::Invoke));
    let received = request.read_to_end(1 << 20).await.expect("read");
    reply.write_all(&received).await.expect("written");
    reply.finish().expect("finished");
    assert_eq!(recv.read_to_end(1 << 20).await.expect("read"), payload);
    let counters = a.net.counters();
    assert!(counters.quinn_sent_bytes > 100_000 && counters.quinn_received_bytes > 100_000);

    a.net.shutdown().await;
    b.wait_down(a.id).await;
    b.net.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_stream_still_carries_its_kind() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    let (mut send, _recv) = a.net.open(b.id, StreamKind::Sync).await.expect("a stream");
    send.finish().expect("finished");
    let kind = b
        .wait_for_event("stream", |e| match e {
            NetEvent::Stream { kind, .. } => Some(kind),
            _ => None,
        })
        .await;
    assert_eq!(kind, StreamKind::Sync);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_key_than_expected_is_not_linked() {
    let (a, b) = (start(1).await, start(2).await);
    let wrong_id = secret(9).node_id();
    a.net.dial(PeerAddress { node: wrong_id, addresses: vec![b.address] });
    let refused = orbweave_net::join(&secret(8), wrong_id, &[b.address], |_| Ok(()), b"token".to_vec()).await;
    assert!(matches!(refused, Err(NetError::Unreachable { .. })), "{refused:?}");
    assert!(a.net.peers().is_empty() && b.net.peers().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_peer_gets_the_reason_and_cannot_send_datagrams() {
    // The dialler admits the acceptor, so only the acceptor's refusal prevents the link.
    struct Lenient;
    impl orbweave_net::Gate for Lenient {
        fn hello(&self) -> Vec<u8> {
            b"expired".to_vec()
        }
        fn admit(&self, _: orbweave_model::NodeId, _: &[u8]) -> Result<(), String> {
            Ok(())
        }
        fn join(
            &self,
            _: orbweave_model::NodeId,
            _: &[u8],
        ) -> orbweave_net::BoxFuture<'static, Result<Vec<u8>, String>> {
            Box::pin(async { Err("no".into()) })
        }
        fn may_get(&self, _: orbweave_model::NodeId, _: orbweave_model::Hash) -> bool {
            false
        }
    }
    let mut b = start(2).await;
    let dir = tempfile::tempdir().expect("a directory");
    let (net, mut events) = orbweave_net::Net::start(orbweave_net::NetConfig {
        secret: secret(1),
        mesh: common::MESH,
        zone: common::ZONE.into(),
        listen: "127.0.0.1:0".parse().expect("an address"),
        mdns: false,
        gossip: true,
        blob_dir: dir.path().to_owned(),
        gate: Arc::new(Lenient),
    })
    .await
    .expect("a network");
    net.dial(b.peer_address());
    let event =
        tokio::time::timeout(common::DEADLINE, events.recv()).await.expect("in time").expect("an event");
    match event {
        NetEvent::Refused { peer, reason } => {
            assert_eq!(peer, Some(b.id));
            assert_eq!(reason, "by the peer: the certificate has expired");
        }
        other => panic!("{other:?}"),
    }
    assert!(!net.send_datagram(b.id, "let me in".into()));
    assert!(matches!(net.open(b.id, StreamKind::Sync).await, Err(NetError::NoLink(_))));
    let first = b.wait_for_event("refusal", Some).await;
    assert!(matches!(first, NetEvent::Refused { peer: Some(p), .. } if p == net.id()), "{first:?}");
    assert!(b.events.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_joins_on_the_mesh_port_after_verifying_the_mesh() {
    let issuer = start(1).await;
    let me = secret(7);
    let try_join = |request: &[u8], check: fn(&[u8]) -> Result<(), String>| {
        let (me, request) = (me.clone(), request.to_vec());
        let (id, addresses) = (issuer.id, [issuer.address]);
        async move { orbweave_net::join(&me, id, &addresses, check, request).await }
    };
    let admitted =
        try_join(b"token", |hello| if hello == b"mesh" { Ok(()) } else { Err("another mesh".into()) }).await;
    assert_eq!(admitted.expect("a certificate"), me.node_id().as_bytes());

    let used_up = try_join(b"old token", |_| Ok(())).await;
    assert_eq!(used_up.expect_err("refused").to_string(), "refused: by the peer: this token was used up");

    let wrong_mesh = try_join(b"token", |_| Err("this is another mesh".into())).await;
    assert_eq!(wrong_mesh.expect_err("refused").to_string(), "refused: this is another mesh");
    assert!(issuer.net.peers().is_empty(), "a joining node is not a linked peer");
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_dials_leave_one_connection_and_report_one_link() {
    for _ in 0..10 {
        let (mut a, mut b) = (start(1).await, start(2).await);
        a.net.dial(b.peer_address());
        b.net.dial(a.peer_address());
        a.wait_up(b.id).await;
        b.wait_up(a.id).await;
        // Datagrams arrive over whichever connection remains, but one may be lost during the switch.
        let mut delivered = false;
        let deadline = Instant::now() + common::DEADLINE;
        while !delivered {
            assert!(Instant::now() < deadline, "no datagram was delivered");
            a.net.send_datagram(b.id, "over".into());
            let event = tokio::time::timeout(Duration::from_millis(100), b.events.recv()).await;
            match event {
                Ok(Some(NetEvent::Datagram { .. })) => delivered = true,
                Ok(Some(event @ (NetEvent::LinkDown { .. } | NetEvent::LinkUp { .. }))) => {
                    panic!("{event:?}")
                }
                _ => {}
            }
        }
        assert_eq!((a.net.peers(), b.net.peers()), (vec![b.id], vec![a.id]));
        a.net.shutdown().await;
        b.net.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_data_is_lost_while_one_connection_supersedes_another() {
    for _ in 0..20 {
        let (mut a, mut b) = (start(1).await, start_with(2, echo_gate(), "127.0.0.1:0", true).await);
        a.net.dial(b.peer_address());
        b.net.dial(a.peer_address());
        // Start sending immediately, while the other connection may still be in its handshake.
        a.wait_up(b.id).await;
        let (mut send, mut recv) = a.net.open(b.id, StreamKind::Sync).await.expect("a stream");
        send.write_all(b"begun, ").await.expect("written");
        for n in 0..50u8 {
            assert!(a.net.send_datagram(b.id, vec![n].into()), "the link is down at datagram {n}");
            let arrived = |e| matches!(e, NetEvent::Datagram { bytes, .. } if bytes[..] == [n]).then_some(());
            b.wait_for_event("datagram", arrived).await;
            assert!(
                b.net.send_datagram(a.id, vec![n].into()),
                "the reverse direction is down at datagram {n}"
            );
            a.wait_for_event("datagram", arrived).await;
        }
        // A stream opened on the superseded connection can still be finished.
        send.write_all(b"ended").await.expect("written");
        send.finish().expect("finished");
        assert_eq!(recv.read_to_end(1024).await.expect("read"), b"begun, ended");
        a.net.shutdown().await;
        b.net.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_restarted_on_the_same_port_is_detected_with_one_packet() {
    let mut a = start(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let gate = Arc::new(PasswordGate::new("mesh"));
    // A separate runtime, dropped without closing its connections, simulates a killed process.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (port, id) = {
        let (gate, dir) = (Arc::clone(&gate), dir.path().to_owned());
        let (net, mut events) = runtime
            .spawn(async move { start_net(2, &gate, "127.0.0.1:0", false, &dir).await })
            .await
            .expect("started");
        let address = net.local_address().expect("an address");
        a.net.dial(PeerAddress { node: net.id(), addresses: vec![address] });
        a.wait_up(net.id()).await;
        while !matches!(events.recv().await, Some(NetEvent::LinkUp { .. })) {}
        std::mem::forget(events);
        (address.port(), net.id())
    };
    runtime.shutdown_background();
    let fresh = tempfile::tempdir().expect("a directory");
    let listen = format!("127.0.0.1:{port}");
    wait_until("the port is free", || std::net::UdpSocket::bind(&listen).is_ok()).await;
    let (restarted, _events) = start_net(2, &gate, &listen, false, fresh.path()).await;
    // Unless a keep-alive got there first, this packet reaches the restarted node, which responds with a
    // reset.
    let started = Instant::now();
    a.net.send_datagram(id, "are you there?".into());
    a.wait_down(id).await;
    assert!(
        started.elapsed() < Duration::from_secs(5),
        "expected a reset, not a timeout: {:?}",
        started.elapsed()
    );
    restarted.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_that_dials_first_replaces_its_old_link() {
    let mut a = start(1).await;
    let b = start(2).await;
    let first = b.peer_address();
    a.net.dial(first);
    a.wait_up(b.id).await;
    // Start the same node again at another address, with a new boot id.
    let fresh = tempfile::tempdir().expect("a directory");
    let (restarted, _events) = start_net(2, &b.gate, "127.0.0.1:0", true, fresh.path()).await;
    restarted.dial(a.peer_address());
    a.wait_down(b.id).await;
    a.wait_up(b.id).await;
    assert_eq!(a.net.peers(), vec![b.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_peer_is_down_and_can_be_admitted_again() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    a.net.evict(b.id);
    a.wait_down(b.id).await;
    b.wait_down(a.id).await;
    link(&mut a, &mut b).await;
}

/// Returns a gate that echoes the contents of each stream.
fn echo_gate() -> PasswordGate {
    let mut gate = PasswordGate::new("mesh");
    gate.stream_handler = Some(|mut stream| {
        tokio::spawn(async move {
            let bytes = stream.recv.read_to_end(1024).await.expect("read");
            stream.send.write_all(&bytes).await.expect("written");
        });
    });
    gate
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gate_may_take_streams_on_the_links_own_task() {
    let mut a = start(1).await;
    let mut b = start_with(2, echo_gate(), "127.0.0.1:0", true).await;
    link(&mut a, &mut b).await;
    let (mut send, mut recv) = a.net.open(b.id, StreamKind::Invoke).await.expect("a stream");
    send.write_all(b"echo").await.expect("written");
    send.finish().expect("finished");
    assert_eq!(recv.read_to_end(1024).await.expect("read"), b"echo");
}
