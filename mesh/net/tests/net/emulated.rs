//! Tests of real endpoints over emulated links: delay, loss, outage and recovery.

use crate::common::{Node, link, start_emulated, wait_until};
use bytes::Bytes;
use orbweave_links::{LinkLine, Member, Plan};
use orbweave_model::{NodeId, Wall};
use orbweave_net::{EmulatedLinks, NetEvent};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const DELAY_MS: u64 = 40;

fn plan(links: Vec<LinkLine>) -> Plan {
    let default = LinkLine { delay_ms: Some(DELAY_MS), jitter_ms: Some(0), ..LinkLine::default() };
    Plan { default, links, ..Plan::default() }
}

async fn start(n: u8) -> (Node, EmulatedLinks) {
    let me = |id: NodeId| Member { id, name: format!("node-{n}") };
    start_emulated(n, |id| EmulatedLinks::new(me(id), plan(Vec::new()), Wall(0))).await
}

/// Returns a plan that applies `line` between nodes 1 and 2, in both directions.
fn plan_between_nodes(line: LinkLine) -> Plan {
    plan(vec![LinkLine { between: vec!["node-1".into(), "node-2".into()], ..line }])
}

/// Sends `count` datagrams, then repeats an end marker until it arrives. Returns how many of the datagrams
/// arrived before the marker.
async fn count_delivered(from: &Node, to: &mut Node, count: usize) -> usize {
    static NEXT_MARKER: AtomicU32 = AtomicU32::new(0);
    // Each call uses a unique marker, because a late one would end the next count.
    let marker = Bytes::from(format!("last {}", NEXT_MARKER.fetch_add(1, Ordering::Relaxed)));
    // Large enough that each datagram needs its own packet.
    let counted = Bytes::from(vec![7; 1_000]);
    (0..count).for_each(|_| assert!(from.net.send_datagram(to.id, counted.clone())));
    let mut arrived = 0;
    loop {
        assert!(from.net.send_datagram(to.id, marker.clone()));
        let next = tokio::time::timeout(
            Duration::from_millis(5 * DELAY_MS),
            to.wait_for_event("datagram", |e| match e {
                NetEvent::Datagram { bytes, .. } => Some(bytes),
                _ => None,
            }),
        );
        match next.await {
            Ok(bytes) if bytes == marker => return arrived,
            Ok(bytes) if bytes == counted => arrived += 1,
            Ok(_) => {}
            Err(_) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packets_have_the_configured_delay_and_loss_rate() {
    let ((mut a, links), (mut b, _)) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    let round_trip = a.net.rtt(b.id).expect("a link");
    assert!(round_trip >= Duration::from_millis(2 * DELAY_MS), "{round_trip:?}");
    assert_eq!(count_delivered(&a, &mut b, 200).await, 200, "no datagram is lost without configured loss");

    // Configure loss on one node only, which affects only the packets that it sends.
    links.know(b.id, Some("node-2"), &[]);
    links.follow(plan_between_nodes(LinkLine { loss_ppm: Some(500_000), ..LinkLine::default() }));
    let arrived = count_delivered(&a, &mut b, 200).await;
    assert!((50..150).contains(&arrived), "{arrived} of 200 arrived with 50 % loss");
    assert_eq!(count_delivered(&b, &mut a, 200).await, 200, "the other direction is unaffected");
    a.net.shutdown().await;
    b.net.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_drops_packets_during_an_outage_and_resumes_afterwards() {
    let ((mut a, links), (mut b, _)) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    links.know(b.id, Some("node-2"), &[]);
    links.follow(plan_between_nodes(LinkLine { contacts: Some(Vec::new()), ..LinkLine::default() }));
    let sent = a.net.counters().quinn_sent_bytes;
    assert!(a.net.send_datagram(b.id, "into the dark".into()));
    wait_until("the datagram was sent", || a.net.counters().quinn_sent_bytes > sent).await;
    links.follow(plan(Vec::new()));
    assert_eq!(count_delivered(&a, &mut b, 1).await, 1, "a datagram sent after the outage arrives");
    assert!(a.net.is_up(b.id) && b.net.is_up(a.id), "the link stayed up");
    a.net.shutdown().await;
    b.net.shutdown().await;
}
