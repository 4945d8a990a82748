//! The wire format, and what strangers and damaged frames can achieve.

use crate::network::{key, machine};
use orbweave_golden::pinned;
use orbweave_model::Mono;
use orbweave_paths::frame::{Header, OVERHEAD_BYTES};
use orbweave_paths::message::{Message, Ping, Pong, RelayedPong};
use orbweave_paths::{LinkInfo, Output, Paths, Received, Route, SessionInfo, peer_address};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use std::net::SocketAddr;
use std::time::Duration;

const NOW: Mono = Mono(100_000_000_000);
const RATE: u64 = 1_000_000;

fn address(index: usize) -> SocketAddr {
    ([198, 51, 100, index as u8], 8081).into()
}

fn link(paths: &mut Paths, peer: usize, secret: u8) {
    let session = Some(SessionInfo { secret: [secret; 32], relays: true, is_remote: false, observed: None });
    let (home, rtt) = (address(peer), Duration::from_millis(10));
    paths.handle_link_up(
        NOW,
        LinkInfo { peer: key(peer).node_id(), boot: 1, home, rtt, accepted: false, session },
    );
}

fn sent(paths: &mut Paths) -> Vec<(SocketAddr, Vec<u8>)> {
    let outputs = std::iter::from_fn(|| paths.poll_output());
    outputs
        .filter_map(|output| if let Output::Send { to, frame } = output { Some((to, frame)) } else { None })
        .collect()
}

/// Nodes 0 and 2 are linked to node 1, and node 0 has found the route to node 2. Also the frames that took.
fn chain() -> ([Paths; 3], Vec<Vec<u8>>) {
    let mut nodes = [0, 1, 2].map(|index| machine(index, 1, Some(RATE)));
    for (me, peer, secret) in [(0, 1, 1), (1, 0, 1), (1, 2, 2), (2, 1, 2)] {
        link(&mut nodes[me], peer, secret);
    }
    nodes[0].seek(NOW, key(2).node_id());
    let pass = |(from, to): (usize, usize)| {
        let (_, frame) = sent(&mut nodes[from]).pop().expect("a frame");
        nodes[to].handle_frame(NOW, address(from), &frame);
        frame
    };
    let frames = [(0, 1), (1, 2), (2, 1), (1, 0)].map(pass).to_vec();
    assert!(nodes[0].has_route(NOW, key(2).node_id()));
    (nodes, frames)
}

fn frame_for_node_2(sender: &mut Paths, packet: &[u8]) -> Vec<u8> {
    let Route::Framed(hop) = sender.route(NOW, peer_address(key(2).node_id()), 1, true) else {
        panic!("no route")
    };
    let mut frame = Vec::new();
    sender.seal(&hop, packet, &mut frame);
    frame
}

fn messages() -> [Message; 3] {
    let pong = Pong { nonce: 7, observed: Some(address(1)), is_home: true, probed_peers: 3 };
    let addresses = vec![address(2), "[2001:db8::1]:443".parse().unwrap()];
    let relayed = RelayedPong {
        nonce: 7,
        boot: Some(9),
        hops: 2,
        is_refused: false,
        last_relay: 5,
        prober: 6,
        probed_peers: 3,
        addresses,
    };
    [
        Message { ping: Some(Ping { nonce: 7, wants_probes: true }), ..Message::default() },
        Message { pong: Some(pong), ..Message::default() },
        Message { signed_pong: Some(relayed.sign(&key(0))), ..Message::default() },
    ]
}

#[test]
fn frames_and_messages_keep_their_bytes() {
    for (name, message) in ["ping", "pong", "signed-pong"].into_iter().zip(messages()) {
        assert_eq!(Message::decode(&pinned!(name, &message.encode())), Some(message));
    }
    let ([mut sender, ..], _) = chain();
    pinned!("frame", &frame_for_node_2(&mut sender, b"packet"));
}

#[test]
fn a_relay_forwards_once_and_only_while_both_ends_are_linked() {
    for gone in [0, 2] {
        let ([mut sender, mut relay, _], _) = chain();
        let frame = frame_for_node_2(&mut sender, b"packet");
        let received = relay.handle_frame(NOW, address(0), &frame);
        assert!(matches!(received, Received::Forward { hop, packet: b"packet" } if hop.to == address(2)));
        assert_eq!(relay.handle_frame(NOW, address(0), &frame), Received::Rejected, "a replay");
        relay.handle_link_down(NOW, key(gone).node_id());
        let frame = frame_for_node_2(&mut sender, b"packet");
        assert!(!matches!(relay.handle_frame(NOW, address(0), &frame), Received::Forward { .. }));
    }
}

#[test]
fn a_stranger_gets_nothing_relayed_and_no_response() {
    let ([_, mut relay, _], captured) = chain();
    // One claims a member's id, one its own; both have the wrong secret.
    for index in [0, 7] {
        let mut stranger = machine(index, 1, None);
        link(&mut stranger, 1, 99);
        stranger.seek(NOW, key(2).node_id());
        let probes = sent(&mut stranger).into_iter().map(|(_, frame)| frame);
        for frame in probes.chain(captured.clone()) {
            for from in [address(0), address(7)] {
                assert_eq!(relay.handle_frame(NOW, from, &frame), Received::Rejected);
            }
        }
    }
    relay.handle_timeout(NOW + Duration::from_secs(60));
    assert_eq!(sent(&mut relay), []);
}

#[test]
fn a_relay_cannot_answer_for_another_node() {
    let [.., Message { signed_pong: Some(pong), .. }] = messages() else { unreachable!() };
    assert!(pong.is_signed_by(key(0).node_id()) && !pong.is_signed_by(key(1).node_id()));

    // Node 1 is linked to a node that has node 2's short id, and another key.
    let ([mut prober, mut relay, mut other], _) = chain();
    let mut absent = key(2).node_id();
    absent.0[8..].copy_from_slice(&key(3).node_id().0[8..]);
    let later = NOW + Duration::from_secs(60);
    prober.seek(later, absent);
    relay.handle_frame(later, address(0), &sent(&mut prober).pop().unwrap().1);
    other.handle_frame(later, address(1), &sent(&mut relay).pop().unwrap().1);
    relay.handle_frame(later, address(2), &sent(&mut other).pop().unwrap().1);
    prober.handle_frame(later, address(1), &sent(&mut relay).pop().unwrap().1);
    assert_eq!(prober.poll_output(), None);
}

#[test]
fn the_rate_limit_drops_bulk_before_small_packets() {
    let ([mut sender, mut relay, _], _) = chain();
    let mut forwards = |at: Mono, bytes: usize| {
        let frame = frame_for_node_2(&mut sender, &vec![0x40; bytes - OVERHEAD_BYTES]);
        matches!(relay.handle_frame(at, address(0), &frame), Received::Forward { .. })
    };
    let mut passed = 0;
    for step in 0..10_000 {
        let at = NOW + Duration::from_micros(200 * step);
        passed += 1_000 * u64::from(forwards(at, 1_000));
        assert!(step % 100 != 0 || forwards(at, 100));
    }
    assert!((2 * RATE..2 * RATE + RATE / 8).contains(&passed), "{passed} bytes in two seconds");
    assert!(relay.totals().relay_dropped_packets > 7_000);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(37), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_are_rejected(mut bytes in prop::collection::vec(any::<u8>(), 1..200), kind in 0..5_u8) {
        let ([_, mut relay, _], _) = chain();
        bytes[0] = kind;
        prop_assert_eq!(Header::parse(&bytes).is_some(), (1..=3).contains(&kind) && bytes.len() >= OVERHEAD_BYTES);
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &bytes), Received::Rejected);
        prop_assert_eq!(sent(&mut relay), []);
    }

    #[test]
    fn a_frame_with_any_bit_flipped_or_cut_short_is_rejected(
        packet in prop::collection::vec(any::<u8>(), 0..1_420), at: Index, bit in 0..8_u8,
    ) {
        let ([mut sender, mut relay, _], _) = chain();
        let frame = frame_for_node_2(&mut sender, &packet);
        let mut flipped = frame.clone();
        *at.get_mut(&mut flipped) ^= 1_u8 << bit;
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &flipped), Received::Rejected);
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &frame[..at.index(frame.len())]), Received::Rejected);
        let received = relay.handle_frame(NOW, address(0), &frame);
        let is_whole = matches!(received, Received::Forward { packet: forwarded, .. } if forwarded == packet);
        prop_assert!(is_whole);
    }

    #[test]
    fn a_damaged_message_is_refused_or_round_trips(
        which in 0..3_usize, changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..6),
    ) {
        let original = &messages()[which];
        let mut bytes = original.encode();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        if let Some(message) = Message::decode(&bytes) {
            prop_assert_eq!(Message::decode(&message.encode()), Some(message.clone()));
            if let Some(pong) = &message.signed_pong {
                prop_assert!(pong.unverified().is_none_or(|body| body.addresses.len() <= 16));
                prop_assert_eq!(pong.is_signed_by(key(0).node_id()), message.signed_pong == original.signed_pong);
            }
        }
    }
}
