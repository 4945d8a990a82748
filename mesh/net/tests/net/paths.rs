//! Tests of relays, tunnels and introductions between real endpoints.

use crate::common::{DEADLINE, Node, link, secret, start, start_emulated, wait_until};
use orbweave_links::{LinkLine, Member, Plan};
use orbweave_model::{Hash, NodeId, Wall};
use orbweave_net::traversal::{self, Failure, JoinError, JoinOutcome, PathKind};
use orbweave_net::{EmulatedLinks, NetEvent, PeerAddress, StreamKind};
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

/// Returns a plan in which all links work except those between the pairs of nodes in `cuts`.
fn plan(cuts: &[(u8, u8)]) -> Plan {
    let cut = |(a, b): &(u8, u8)| LinkLine {
        between: vec![format!("node-{a}"), format!("node-{b}")],
        contacts: Some(Vec::new()),
        ..LinkLine::default()
    };
    let default =
        LinkLine { delay_ms: Some(2), jitter_ms: Some(0), loss_ppm: Some(0), ..LinkLine::default() };
    Plan { default, links: cuts.iter().map(cut).collect(), ..Plan::default() }
}

/// Starts nodes 1 to 4 on emulated links. Also returns a function that changes which links are cut.
async fn start_four_nodes(cuts: &[(u8, u8)]) -> ([Node; 4], impl Fn(&[(u8, u8)]) + use<>) {
    let (mut nodes, mut all) = (Vec::new(), Vec::new());
    for n in 1..=4 {
        let links = |id| EmulatedLinks::new(Member { id, name: format!("node-{n}") }, plan(cuts), Wall(0));
        let (node, links) = start_emulated(n, links).await;
        nodes.push(node);
        all.push(links);
    }
    for (n, node) in (1..).zip(&nodes) {
        all.iter().for_each(|links| links.know(node.id, Some(&format!("node-{n}")), &[node.address]));
    }
    let set_cuts = move |cuts: &[(u8, u8)]| all.iter().for_each(|links| links.follow(plan(cuts)));
    (nodes.try_into().ok().expect("four nodes"), set_cuts)
}

fn path(from: &Node, to: NodeId) -> Option<PathKind> {
    from.net.path_report().peer_paths.iter().find(|path| path.peer == to).map(|path| path.path)
}

/// Returns a TCP address that forwards to `to`. Nothing listens on its UDP port.
async fn tcp_forwarder(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(to).await?).await
            });
        }
    });
    address
}

async fn join(
    issuer: NodeId,
    address: SocketAddr,
    token: &[u8],
    request: &[u8],
) -> Result<JoinOutcome, JoinError> {
    traversal::join(&secret(9), issuer, &[address], Hash::of(token), |_| Ok(()), request.to_vec()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_survives_switches_between_two_relays_and_a_direct_path() {
    let ([mut a, mut b, mut c, mut d], set_cuts) = start_four_nodes(&[(1, 4), (1, 3)]).await;
    link(&mut a, &mut b).await;
    link(&mut d, &mut b).await;
    link(&mut d, &mut c).await;
    link(&mut b, &mut c).await;
    link(&mut a, &mut d).await;
    link(&mut a, &mut c).await;
    let (mut send, _recv) = a.net.open(d.id, StreamKind::Sync).await.expect("a stream");
    send.write_all(b"!").await.expect("written");
    let mut recv = d
        .wait_for_event("stream", |e| if let NetEvent::Stream { recv, .. } = e { Some(recv) } else { None })
        .await;
    recv.read_exact(&mut [0]).await.expect("read");

    let payload: Vec<u8> = (0..1_000_000_u32).map(|n| (n % 251) as u8).collect();
    let stages: [(&[(u8, u8)], PathKind); 4] = [
        (&[(1, 4), (1, 3)], PathKind::Relayed { first_relay: b.id, relay_count: 1 }),
        (&[(1, 4), (2, 4)], PathKind::Relayed { first_relay: c.id, relay_count: 1 }),
        (&[], PathKind::Direct(d.address)),
        (&[(1, 4), (3, 4)], PathKind::Relayed { first_relay: b.id, relay_count: 1 }),
    ];
    for (cuts, expected) in stages {
        set_cuts(cuts);
        let mut received = vec![0; payload.len()];
        let transfer = async { tokio::try_join!(send.write_all(&payload), recv.read_exact(&mut received)) };
        tokio::time::timeout(DEADLINE, transfer).await.expect("in time").expect("the same stream");
        assert!(received == payload);
        wait_until("the best path is in use", || path(&a, d.id) == Some(expected)).await;
    }
    assert!(b.net.path_report().relayed_bytes > 2_000_000);
    assert_eq!(a.net.address(d.id), None, "a placeholder address is never exposed outside the crate");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_starts_over_tcp_when_udp_is_blocked_and_later_moves_to_udp() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    a.net.dial(PeerAddress { node: b.id, addresses: vec![tcp_forwarder(b.address).await] });
    a.wait_up(b.id).await;
    b.wait_up(a.id).await;
    assert_eq!((path(&a, b.id), path(&b, a.id)), (Some(PathKind::Tcp), Some(PathKind::Tcp)));

    // libp2p has no connection, so the link carries the gossip.
    let mut gossip =
        Box::pin(b.wait_for_event("gossip", |e| {
            if let NetEvent::Gossip { bytes } = e { Some(bytes) } else { None }
        }));
    let publish = async {
        loop {
            a.net.publish("a record".into());
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    assert_eq!(tokio::select! { bytes = &mut gossip => bytes, never = publish => never }, "a record");
    drop(gossip);

    a.net.set_peer_addresses(b.id, &[b.address]);
    wait_until("a uses UDP", || path(&a, b.id) == Some(PathKind::Direct(b.address))).await;
    wait_until("b uses UDP", || path(&b, a.id) == Some(PathKind::Direct(a.address))).await;
    assert!(a.net.send_datagram(b.id, "over UDP".into()));
    b.wait_for_event("datagram", |e| matches!(e, NetEvent::Datagram { .. }).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_acceptor_follows_a_peer_whose_nat_rebinds() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let bind = async || UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let (inside, old, new) = (bind().await, bind().await, bind().await);
    let (gateway, rebound) =
        (inside.local_addr().expect("an address"), new.local_addr().expect("an address"));
    let (rebind, mut rebinds) = tokio::sync::mpsc::channel(1);
    let (client, server) = (a.address, b.address);
    tokio::spawn(async move {
        let (mut outside, mut up, mut down) = (old, [0; 2_048], [0; 2_048]);
        loop {
            tokio::select! {
                Ok(n) = inside.recv(&mut up) => drop(outside.send_to(&up[..n], server).await),
                Ok(n) = outside.recv(&mut down) => drop(inside.send_to(&down[..n], client).await),
                Some(socket) = rebinds.recv() => outside = socket,
            }
        }
    });
    a.net.dial(PeerAddress { node: b.id, addresses: vec![gateway] });
    a.wait_up(b.id).await;
    b.wait_up(a.id).await;
    rebind.send(new).await.expect("the NAT runs");
    // One-way traffic that QUIC's own migration keeps acknowledged.
    let moved =
        || a.net.send_datagram(b.id, "hello".into()) && path(&b, a.id) == Some(PathKind::Direct(rebound));
    wait_until("b uses the new port", moved).await;
    assert!(b.net.send_datagram(a.id, "back".into()));
    a.wait_for_event("datagram", |e| matches!(e, NetEvent::Datagram { .. }).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_is_pinned_to_the_expected_key() {
    let other = start(2).await;
    let addresses = [tcp_forwarder(other.address).await];
    let join =
        async |node| orbweave_net::join(&secret(9), node, &addresses, |_| Ok(()), b"token".to_vec()).await;
    assert!(join(other.id).await.is_ok());
    let error = join(secret(3).node_id()).await.expect_err("another key").to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_introduces_only_joining_nodes_whose_ticket_the_issuer_recognises() {
    let (mut issuer, mut member) = (start(1).await, start(2).await);
    let other_node = |result: Result<JoinOutcome, JoinError>| match result {
        Err(JoinError::Unreachable(mut attempts)) => attempts.remove(0).udp_failure,
        other => panic!("{other:?}"),
    };
    let unlinked = other_node(join(issuer.id, member.address, b"token", b"token").await);
    assert_eq!(
        unlinked,
        Failure::OtherNodeResponded("the relaying member has no link to the ticket's issuer".into())
    );
    link(&mut issuer, &mut member).await;
    assert_eq!(issuer.net.ticket_addresses(&[].into()), [issuer.address, member.address]);
    let public: SocketAddr = "192.0.2.2:443".parse().expect("an address");
    let published = [(member.id, vec![public])].into();
    assert_eq!(issuer.net.ticket_addresses(&published), [issuer.address, public, member.address]);

    for address in [member.address, tcp_forwarder(member.address).await] {
        let joined = join(issuer.id, address, b"token", b"token").await.expect("a certificate");
        assert_eq!(
            joined.issuer_response,
            secret(9).node_id().as_bytes(),
            "the issuer saw the joiner's own key"
        );
        assert_eq!(joined.relaying_member, Some(PeerAddress { node: member.id, addresses: vec![address] }));
    }
    let used_up = join(issuer.id, member.address, b"token", b"old token").await.expect_err("refused");
    assert_eq!(used_up.to_string(), "refused: by the peer: this token was used up");
    let unknown = other_node(join(issuer.id, member.address, b"guess", b"token").await);
    assert_eq!(
        unknown,
        Failure::OtherNodeResponded(
            "the issuer does not recognise this ticket, or the ticket has expired".into()
        )
    );
    assert_eq!(member.net.peers(), [issuer.id]);
}
