//! Tests of the wire format, and of the handling of unauthenticated and corrupted frames.

use crate::network::{key, new_paths};
use orbweave_golden::pinned;
use orbweave_model::Mono;
use orbweave_paths::frame::{Header, OVERHEAD_BYTES};
use orbweave_paths::message::{Message, Ping, Pong, RelayedPong};
use orbweave_paths::{
    FrameAction, FrameSessionInfo, LinkInfo, Output, Paths, Route, peer_placeholder_address,
};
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
    let session = Some(FrameSessionInfo {
        shared_secret: [secret; 32],
        peer_is_relay: true,
        is_in_other_zone: false,
        observed_address: None,
    });
    let (home, rtt) = (address(peer), Duration::from_millis(10));
    paths.handle_link_up(
        NOW,
        LinkInfo {
            peer: key(peer).node_id(),
            boot_id: 1,
            handshake_address: home,
            rtt,
            is_incoming: false,
            frame_session: session,
        },
    );
}

fn take_sent_frames(paths: &mut Paths) -> Vec<(SocketAddr, Vec<u8>)> {
    let outputs = std::iter::from_fn(|| paths.poll_output());
    outputs
        .filter_map(|output| if let Output::Send { to, frame } = output { Some((to, frame)) } else { None })
        .collect()
}

/// Returns three nodes, where nodes 0 and 2 are linked to node 1 and node 0 has found the route to node 2.
/// Also returns the frames exchanged to find it.
fn three_node_chain() -> ([Paths; 3], Vec<Vec<u8>>) {
    let mut nodes = [0, 1, 2].map(|index| new_paths(index, 1, Some(RATE)));
    for (me, peer, secret) in [(0, 1, 1), (1, 0, 1), (1, 2, 2), (2, 1, 2)] {
        link(&mut nodes[me], peer, secret);
    }
    nodes[0].start_relay_search(NOW, key(2).node_id());
    let deliver = |(from, to): (usize, usize)| {
        let (_, frame) = take_sent_frames(&mut nodes[from]).pop().expect("a frame");
        nodes[to].handle_frame(NOW, address(from), &frame);
        frame
    };
    let frames = [(0, 1), (1, 2), (2, 1), (1, 0)].map(deliver).to_vec();
    assert!(nodes[0].has_relay_route(NOW, key(2).node_id()));
    (nodes, frames)
}

fn frame_for_node_2(sender: &mut Paths, packet: &[u8]) -> Vec<u8> {
    let Route::Framed(hop) = sender.route(NOW, peer_placeholder_address(key(2).node_id()), 1, true) else {
        panic!("no route")
    };
    let mut frame = Vec::new();
    sender.seal_frame(&hop, packet, &mut frame);
    frame
}

fn messages() -> [Message; 3] {
    let pong = Pong {
        nonce: 7,
        observed_address: Some(address(1)),
        accepts_plain_quic_packets: true,
        probed_peer_count: 3,
    };
    let addresses = vec![address(2), "[2001:db8::1]:443".parse().unwrap()];
    let relayed = RelayedPong {
        nonce: 7,
        boot_id: Some(9),
        relays_traversed: 2,
        is_probe_only: false,
        last_relay_short_id: 5,
        prober_short_id: 6,
        probed_peer_count: 3,
        responder_addresses: addresses,
    };
    [
        Message { ping: Some(Ping { nonce: 7, requests_return_probes: true }), ..Message::default() },
        Message { pong: Some(pong), ..Message::default() },
        Message { signed_pong: Some(relayed.sign(&key(0))), ..Message::default() },
    ]
}

#[test]
fn the_encoding_of_frames_and_messages_is_stable() {
    for (name, message) in ["ping", "pong", "signed-pong"].into_iter().zip(messages()) {
        assert_eq!(Message::decode(&pinned!(name, &message.encode())), Some(message));
    }
    let ([mut sender, ..], _) = three_node_chain();
    pinned!("frame", &frame_for_node_2(&mut sender, b"packet"));
}

#[test]
fn a_relay_forwards_once_and_only_while_both_ends_are_linked() {
    for gone in [0, 2] {
        let ([mut sender, mut relay, _], _) = three_node_chain();
        let frame = frame_for_node_2(&mut sender, b"packet");
        let received = relay.handle_frame(NOW, address(0), &frame);
        assert!(matches!(received, FrameAction::Forward { hop, packet: b"packet" } if hop.to == address(2)));
        assert_eq!(
            relay.handle_frame(NOW, address(0), &frame),
            FrameAction::AuthenticationFailed,
            "a replay"
        );
        relay.handle_link_down(NOW, key(gone).node_id());
        let frame = frame_for_node_2(&mut sender, b"packet");
        assert!(!matches!(relay.handle_frame(NOW, address(0), &frame), FrameAction::Forward { .. }));
    }
}

#[test]
fn an_unauthenticated_peer_gets_no_relaying_and_no_response() {
    let ([_, mut relay, _], captured) = three_node_chain();
    // The first sender claims a member's id, and the second uses its own. Both have the wrong secret.
    for index in [0, 7] {
        let mut outsider = new_paths(index, 1, None);
        link(&mut outsider, 1, 99);
        outsider.start_relay_search(NOW, key(2).node_id());
        let probes = take_sent_frames(&mut outsider).into_iter().map(|(_, frame)| frame);
        for frame in probes.chain(captured.clone()) {
            for from in [address(0), address(7)] {
                assert_eq!(relay.handle_frame(NOW, from, &frame), FrameAction::AuthenticationFailed);
            }
        }
    }
    relay.handle_timeout(NOW + Duration::from_secs(60));
    assert_eq!(take_sent_frames(&mut relay), []);
}

#[test]
fn a_relay_cannot_respond_on_behalf_of_another_node() {
    let [.., Message { signed_pong: Some(pong), .. }] = messages() else { unreachable!() };
    assert!(pong.is_signed_by(key(0).node_id()) && !pong.is_signed_by(key(1).node_id()));

    // The prober searches for a node that has node 2's short id but a different key. Node 1 is linked only to
    // the real node 2.
    let ([mut prober, mut relay, mut other], _) = three_node_chain();
    let mut absent = key(2).node_id();
    absent.0[8..].copy_from_slice(&key(3).node_id().0[8..]);
    let later = NOW + Duration::from_secs(60);
    prober.start_relay_search(later, absent);
    relay.handle_frame(later, address(0), &take_sent_frames(&mut prober).pop().unwrap().1);
    other.handle_frame(later, address(1), &take_sent_frames(&mut relay).pop().unwrap().1);
    relay.handle_frame(later, address(2), &take_sent_frames(&mut other).pop().unwrap().1);
    prober.handle_frame(later, address(1), &take_sent_frames(&mut relay).pop().unwrap().1);
    assert_eq!(prober.poll_output(), None);
}

#[test]
fn the_rate_limit_drops_bulk_before_small_packets() {
    let ([mut sender, mut relay, _], _) = three_node_chain();
    let mut forwards = |at: Mono, bytes: usize| {
        let frame = frame_for_node_2(&mut sender, &vec![0x40; bytes - OVERHEAD_BYTES]);
        matches!(relay.handle_frame(at, address(0), &frame), FrameAction::Forward { .. })
    };
    let mut passed = 0;
    for step in 0..10_000 {
        let at = NOW + Duration::from_micros(200 * step);
        passed += 1_000 * u64::from(forwards(at, 1_000));
        assert!(step % 100 != 0 || forwards(at, 100));
    }
    assert!((2 * RATE..2 * RATE + RATE / 8).contains(&passed), "{passed} bytes in two seconds");
    assert!(relay.counters().relay_dropped_packets > 7_000);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(37), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_are_rejected(mut bytes in prop::collection::vec(any::<u8>(), 1..200), kind in 0..5_u8) {
        let ([_, mut relay, _], _) = three_node_chain();
        bytes[0] = kind;
        prop_assert_eq!(Header::parse(&bytes).is_some(), (1..=3).contains(&kind) && bytes.len() >= OVERHEAD_BYTES);
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &bytes), FrameAction::AuthenticationFailed);
        prop_assert_eq!(take_sent_frames(&mut relay), []);
    }

    #[test]
    fn a_frame_with_any_bit_flipped_or_cut_short_is_rejected(
        packet in prop::collection::vec(any::<u8>(), 0..1_420), at: Index, bit in 0..8_u8,
    ) {
        let ([mut sender, mut relay, _], _) = three_node_chain();
        let frame = frame_for_node_2(&mut sender, &packet);
        let mut flipped = frame.clone();
        *at.get_mut(&mut flipped) ^= 1_u8 << bit;
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &flipped), FrameAction::AuthenticationFailed);
        prop_assert_eq!(relay.handle_frame(NOW, address(0), &frame[..at.index(frame.len())]), FrameAction::AuthenticationFailed);
        let received = relay.handle_frame(NOW, address(0), &frame);
        let is_whole = matches!(received, FrameAction::Forward { packet: forwarded, .. } if forwarded == packet);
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
                prop_assert!(pong.decode_unverified().is_none_or(|body| body.responder_addresses.len() <= 16));
                prop_assert_eq!(pong.is_signed_by(key(0).node_id()), message.signed_pong == original.signed_pong);
            }
        }
    }
}
