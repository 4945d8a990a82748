//! Tests of reachability probes on a network that allows one transport and blocks the other.

use crate::common::{link, start, wait_until};
use orbweave_net::{PeerAddress, Reach, reach};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Returns an address that responds like libp2p over TCP, and has no UDP listener.
async fn tcp_only_address() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut greeting = [0; 20];
            if stream.read_exact(&mut greeting).await.is_ok() {
                let _ = stream.write_all(&greeting).await;
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_responds_to_probes_on_both_transports_without_creating_a_link() {
    let node = start(1).await;
    assert_eq!(reach(node.address).await, Reach { udp: true, tcp: true });
    assert!(node.net.peers().is_empty());
    assert_eq!(reach(tcp_only_address().await).await, Reach { udp: false, tcp: true });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_only_peer_is_reported_until_it_is_linked() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let blocked = PeerAddress { node: b.id, addresses: vec![tcp_only_address().await] };
    a.net.dial(blocked.clone());
    wait_until("the peer is reported as TCP-only", || a.net.tcp_only() == [blocked.clone()]).await;
    link(&mut a, &mut b).await;
    assert!(a.net.tcp_only().is_empty());
    assert_eq!(a.net.address(b.id), Some(b.address));
    // Nothing listens on this port.
    let free = TcpListener::bind("127.0.0.1:0").await.and_then(|port| port.local_addr()).expect("a port");
    assert_eq!(reach(free).await, Reach::default());
}
