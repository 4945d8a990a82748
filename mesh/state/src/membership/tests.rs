//! Golden tests of the wire format. Other versions send and expect exactly these bytes.

use super::identity::{SwimCodec, SwimIdentity, decode_datagram};
use super::wire::{DownNotice, Frame, LeaveNotice, Probe, UnresponsiveReport};
use super::{DatagramError, LOAD_BYTES_MAX};
use foca::{Codec as _, Header, Member, Message, State};
use orbweave_model::NodeId;
use orbweave_model::wire::WireError;

const A: SwimIdentity = SwimIdentity { node: NodeId([0xaa; 32]), generation: 1_790_000_000_000 };
const B: SwimIdentity = SwimIdentity { node: NodeId([0xbb; 32]), generation: 7 };

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.trim().chars().map(|c| c.to_digit(16).unwrap()).collect();
    digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect()
}

fn assert_golden(name: &str, golden: &str, frame: &Frame<'_>) {
    assert_eq!(hex(&frame.encode()), golden.trim(), "the encoding of {name} changed");
    assert_eq!(&Frame::decode(&unhex(golden)).unwrap(), frame, "the decoding of {name} changed");
}

fn encode_swim(message: Message<SwimIdentity>, updates: &[Member<SwimIdentity>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    SwimCodec.encode_header(&Header { src: A, src_incarnation: 3, dst: B, message }, &mut bytes).unwrap();
    if !updates.is_empty() {
        bytes.extend_from_slice(&(updates.len() as u16).to_be_bytes());
    }
    updates.iter().for_each(|member| SwimCodec.encode_member(member, &mut bytes).unwrap());
    bytes
}

#[test]
fn every_kind_of_datagram_keeps_its_bytes() {
    let probe = Probe { sender_generation: A.generation, nonce: 0xdead_beef, load_report: None };
    let loaded = Probe { load_report: Some(vec![1, 2, 3]), ..probe.clone() };
    let (ping, gossip) = (
        encode_swim(Message::Ping(9), &[]),
        encode_swim(Message::Gossip, &[Member::new(B, 2, State::Suspect), Member::new(A, 0, State::Down)]),
    );
    let request = encode_swim(Message::PingReq { target: B, probe_number: 4 }, &[]);
    macro_rules! golden {
        ($name:literal) => {
            include_str!(concat!("../../tests/golden/membership-", $name, ".hex"))
        };
    }
    assert_golden("probe", golden!("probe"), &Frame::Probe(probe.clone()));
    assert_golden("probe with load", golden!("probe-load"), &Frame::Probe(loaded));
    assert_golden("ack", golden!("ack"), &Frame::Ack(probe));
    assert_golden(
        "verdict",
        golden!("verdict"),
        &Frame::UnresponsiveReport(UnresponsiveReport { sender_generation: 7, unresponsive_node: A }),
    );
    assert_golden(
        "retraction",
        golden!("retraction"),
        &Frame::ReportRetraction(UnresponsiveReport { sender_generation: 7, unresponsive_node: A }),
    );
    assert_golden(
        "buried",
        golden!("buried"),
        &Frame::DownNotice(DownNotice {
            sender_generation: 7,
            recipient_down_generation: 6,
            recipient_highest_generation: None,
        }),
    );
    assert_golden("leave", golden!("leave"), &Frame::Leave(LeaveNotice { sender_generation: 7 }));
    assert_golden("ping", golden!("swim-ping"), &Frame::Swim(&ping));
    assert_golden("ping request", golden!("swim-ping-request"), &Frame::Swim(&request));
    assert_golden("gossip", golden!("swim-gossip"), &Frame::Swim(&gossip));
}

#[test]
fn swim_messages_survive_the_round_trip() {
    for message in [
        Message::Ping(1),
        Message::Ack(2),
        Message::PingReq { target: B, probe_number: 3 },
        Message::IndirectPing { origin: B, probe_number: 4 },
        Message::IndirectAck { target: B, probe_number: 5 },
        Message::ForwardedAck { origin: B, probe_number: 6 },
        Message::Announce,
        Message::Feed,
        Message::Gossip,
        Message::TurnUndead,
    ] {
        let (header, updates) =
            decode_datagram(&encode_swim(message.clone(), &[Member::new(B, 1, State::Down)])).unwrap();
        assert_eq!((header.message, header.src, header.dst), (message, A, B));
        assert!(updates.len() == 1 && updates[0].member == B && updates[0].state == State::Down);
    }
}

#[test]
fn unknown_cbor_keys_are_skipped() {
    // {0: 7, 9: "new"}
    let leave = [&[5u8][..], &[0xa2, 0x00, 0x07, 0x09, 0x63, b'n', b'e', b'w']].concat();
    assert_eq!(Frame::decode(&leave), Ok(Frame::Leave(LeaveNotice { sender_generation: 7 })));
}

#[test]
fn invalid_datagrams_yield_specific_errors() {
    assert_eq!(Frame::decode(&[]), Err(DatagramError::Empty));
    assert_eq!(Frame::decode(&[77, 1]), Err(DatagramError::UnknownKind(77)));
    let oversized = Probe { sender_generation: 1, nonce: 1, load_report: Some(vec![0; LOAD_BYTES_MAX + 1]) };
    assert!(matches!(
        Frame::decode(&Frame::Probe(oversized).encode()),
        Err(DatagramError::Wire(WireError::TooLong { .. }))
    ));
    assert!(matches!(Frame::decode(&[0; 1_101]), Err(DatagramError::Wire(WireError::TooLong { .. }))));
    assert!(decode_datagram(&[encode_swim(Message::Ping(1), &[]), vec![0]].concat()).is_err());
    assert!(decode_datagram(&[encode_swim(Message::Gossip, &[]), vec![0xff, 0xff]].concat()).is_err());
}
