//! Tests of peer discovery and gossip over libp2p. mDNS ignores loopback, so it is tested separately between
//! network namespaces.

use crate::common::{self, Node, PasswordGate, link, start, start_in_zone, start_with};
use orbweave_model::NodeId;
use orbweave_net::{NetEvent, PeerAddress};
use std::collections::BTreeMap;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn the_ends_of_a_three_node_chain_discover_each_other() {
    let (mut a, mut b, mut c) = (start(1).await, start(2).await, start(3).await);
    link(&mut a, &mut b).await;
    link(&mut b, &mut c).await;
    let (c_id, c_address) = (c.id, c.address);
    let found = a
        .wait_for_event("discovery of the third node", |e| match e {
            NetEvent::Found { peer } if peer.node == c_id => Some(peer),
            _ => None,
        })
        .await;
    assert_eq!(found.addresses, vec![c_address]);
    a.net.dial(found);
    a.wait_up(c.id).await;
    c.wait_up(a.id).await;
}

/// Publishes `text` repeatedly until `receiver` gets it, because gossip may be lost and libp2p connects only
/// after the link is up.
async fn publish_until_received(from: &Node, receiver: &mut Node, text: &'static str) {
    let receive = async {
        loop {
            from.net.publish(text.into());
            let next = tokio::time::timeout(Duration::from_millis(200), receiver.events.recv()).await;
            if let Ok(Some(NetEvent::Gossip { bytes })) = next
                && bytes == text.as_bytes()
            {
                return;
            }
        }
    };
    tokio::time::timeout(common::DEADLINE, receive).await.expect("the gossip arrived");
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_is_forwarded_through_an_intermediate_node() {
    let (mut a, mut b, mut c) = (start(1).await, start(2).await, start(3).await);
    link(&mut a, &mut b).await;
    link(&mut b, &mut c).await;
    publish_until_received(&a, &mut c, "news").await;
    assert!(a.net.counters().libp2p_sent_bytes > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_gossip_disabled_neither_publishes_nor_receives() {
    let start_without_gossip = |n| start_with(n, PasswordGate::new("mesh"), "127.0.0.1:0", false);
    let (mut a, mut b, mut c) = (start(1).await, start_without_gossip(2).await, start(3).await);
    link(&mut a, &mut b).await;
    link(&mut a, &mut c).await;
    link(&mut b, &mut c).await;
    publish_until_received(&a, &mut c, "news").await;
    b.net.publish("nobody hears this".into());
    while let Ok(event) = b.events.try_recv() {
        assert!(!matches!(event, NetEvent::Gossip { .. }), "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_stays_within_its_zone() {
    let (mut a, mut b) = (start_in_zone(1, "north").await, start_in_zone(2, "north").await);
    let mut remote = start_in_zone(3, "south").await;
    link(&mut a, &mut remote).await;
    link(&mut b, &mut remote).await;
    link(&mut a, &mut b).await;
    publish_until_received(&a, &mut b, "news of the north").await;
    while let Ok(event) = remote.events.try_recv() {
        assert!(!matches!(event, NetEvent::Gossip { .. }), "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unadmitted_node_receives_no_gossip() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let mut unadmitted = start_with(4, PasswordGate::new("another mesh"), "127.0.0.1:0", true).await;
    link(&mut a, &mut b).await;
    unadmitted.net.dial(a.peer_address());
    unadmitted.wait_for_event("refusal", |e| matches!(e, NetEvent::Refused { .. }).then_some(())).await;
    publish_until_received(&a, &mut b, "among ourselves").await;
    while let Ok(event) = unadmitted.events.try_recv() {
        assert!(!matches!(event, NetEvent::Gossip { .. }), "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_form_a_full_mesh_from_one_seed_address() {
    let mut nodes = Vec::new();
    for n in 1..=5 {
        nodes.push(start(n).await);
    }
    let ids: Vec<NodeId> = nodes.iter().map(|n| n.id).collect();
    let seed = nodes[0].peer_address();
    for node in &nodes[1..] {
        node.net.dial(seed.clone());
    }
    // Mimic the node's own loop: dial discovered peers, and redial lost ones. When two nodes dial each other
    // simultaneously, one connection is closed, and sometimes both.
    let mut known: BTreeMap<(usize, NodeId), PeerAddress> = BTreeMap::new();
    let full_mesh = async {
        while nodes.iter().any(|node| node.net.peers().len() < ids.len() - 1) {
            for (i, node) in nodes.iter_mut().enumerate() {
                while let Ok(event) = node.events.try_recv() {
                    match event {
                        NetEvent::Found { peer } => {
                            known.insert((i, peer.node), peer.clone());
                            node.net.dial(peer);
                        }
                        NetEvent::LinkDown { peer } => {
                            known.get(&(i, peer)).into_iter().for_each(|peer| node.net.dial(peer.clone()));
                        }
                        _ => {}
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(common::DEADLINE, full_mesh).await.expect("every pair of nodes is linked");
}
