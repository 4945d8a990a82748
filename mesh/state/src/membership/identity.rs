//! The identity of a member in SWIM, and the codec for SWIM messages.

use bytes::{Buf, BufMut};
use foca::{Header, Member, Message, State};
use minicbor::{Decode, Encode};
use orbweave_model::NodeId;

/// A member's identity in SWIM: its node ID and one generation. Being declared down is final for an identity;
/// the node's next generation is a different identity, which replaces the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(array)]
pub(super) struct SwimIdentity {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub generation: u64,
}

impl foca::Identity for SwimIdentity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        Some(Self { node: self.node, generation: self.generation.checked_add(1)? })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

/// One member's report about the state of another, spread by SWIM gossip.
pub(super) struct MemberUpdate {
    pub member: SwimIdentity,
    pub state: State,
}

/// CBOR codec for SWIM messages.
pub(super) struct SwimCodec;

/// An error in encoding or decoding the SWIM part of a datagram.
#[derive(Debug, thiserror::Error)]
pub(super) enum SwimCodecError {
    #[error("{0}")]
    Malformed(#[from] minicbor::decode::Error),
    #[error("membership message kind {0} is not known to this version")]
    UnknownKind(u8),
    #[error("the membership message does not fit in the datagram")]
    DatagramFull,
    #[error("the membership message has unexpected trailing bytes")]
    TrailingBytes,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct SwimWireHeader {
    #[n(0)]
    src: SwimIdentity,
    #[n(1)]
    src_incarnation: u16,
    #[n(2)]
    dst: SwimIdentity,
    #[n(3)]
    message_kind: u8,
    #[n(4)]
    probe_number: Option<u8>,
    #[n(5)]
    indirect_probe_peer: Option<SwimIdentity>,
}

#[derive(Encode, Decode)]
#[cbor(array)]
struct SwimWireMember {
    #[n(0)]
    id: SwimIdentity,
    #[n(1)]
    incarnation: u16,
    #[n(2)]
    state_code: u8,
}

impl SwimWireHeader {
    fn from_header(header: &Header<SwimIdentity>) -> Self {
        let (kind, probe, subject) = match &header.message {
            Message::Ping(n) => (0, Some(*n), None),
            Message::Ack(n) => (1, Some(*n), None),
            Message::PingReq { target, probe_number } => (2, Some(*probe_number), Some(*target)),
            Message::IndirectPing { origin, probe_number } => (3, Some(*probe_number), Some(*origin)),
            Message::IndirectAck { target, probe_number } => (4, Some(*probe_number), Some(*target)),
            Message::ForwardedAck { origin, probe_number } => (5, Some(*probe_number), Some(*origin)),
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Broadcast => (9, None, None),
            Message::TurnUndead => (10, None, None),
        };
        let (src, dst) = (header.src, header.dst);
        Self {
            src,
            src_incarnation: header.src_incarnation,
            dst,
            message_kind: kind,
            probe_number: probe,
            indirect_probe_peer: subject,
        }
    }

    fn into_header(self) -> Result<Header<SwimIdentity>, SwimCodecError> {
        let message = match (self.message_kind, self.probe_number, self.indirect_probe_peer) {
            (0, Some(n), None) => Message::Ping(n),
            (1, Some(n), None) => Message::Ack(n),
            (2, Some(probe_number), Some(target)) => Message::PingReq { target, probe_number },
            (3, Some(probe_number), Some(origin)) => Message::IndirectPing { origin, probe_number },
            (4, Some(probe_number), Some(target)) => Message::IndirectAck { target, probe_number },
            (5, Some(probe_number), Some(origin)) => Message::ForwardedAck { origin, probe_number },
            (6, None, None) => Message::Announce,
            (7, None, None) => Message::Feed,
            (8, None, None) => Message::Gossip,
            (10, None, None) => Message::TurnUndead,
            (kind, _, _) => return Err(SwimCodecError::UnknownKind(kind)),
        };
        Ok(Header { src: self.src, src_incarnation: self.src_incarnation, dst: self.dst, message })
    }
}

fn write_cbor_item<T: Encode<()>>(value: &T, mut buf: impl BufMut) -> Result<(), SwimCodecError> {
    let bytes = orbweave_model::wire::encode(value);
    if buf.remaining_mut() < bytes.len() {
        return Err(SwimCodecError::DatagramFull);
    }
    buf.put_slice(&bytes);
    Ok(())
}

/// Decodes one item from the front of `bytes`, and advances the slice past it.
fn read_cbor_item<'b, T: Decode<'b, ()>>(bytes: &mut &'b [u8]) -> Result<T, SwimCodecError> {
    let mut decoder = minicbor::Decoder::new(bytes);
    let value = decoder.decode()?;
    *bytes = bytes.get(decoder.position()..).unwrap_or_default();
    Ok(value)
}

fn member_from_wire(wire: &SwimWireMember) -> Result<Member<SwimIdentity>, SwimCodecError> {
    let state = match wire.state_code {
        0 => State::Alive,
        1 => State::Suspect,
        2 => State::Down,
        other => return Err(SwimCodecError::UnknownKind(other)),
    };
    Ok(Member::new(wire.id, wire.incarnation, state))
}

/// Decodes a complete SWIM datagram into its header and its updates about other members.
pub(super) fn decode_datagram(
    mut bytes: &[u8],
) -> Result<(Header<SwimIdentity>, Vec<MemberUpdate>), SwimCodecError> {
    let header = read_cbor_item::<SwimWireHeader>(&mut bytes)?.into_header()?;
    let mut updates = Vec::new();
    if let Some((count, rest)) = bytes.split_at_checked(2) {
        bytes = rest;
        // The count is untrusted, but each update consumes bytes of a size-limited datagram, so an inflated
        // count ends in an error.
        for _ in 0..u16::from_be_bytes([count[0], count[1]]) {
            let member = member_from_wire(&read_cbor_item(&mut bytes)?)?;
            updates.push(MemberUpdate { member: *member.id(), state: member.state() });
        }
    }
    if bytes.is_empty() { Ok((header, updates)) } else { Err(SwimCodecError::TrailingBytes) }
}

/// Encodes a datagram that has only the header and no member updates.
pub(super) fn encode_header_only(header: &Header<SwimIdentity>) -> Vec<u8> {
    orbweave_model::wire::encode(&SwimWireHeader::from_header(header))
}

impl foca::Codec<SwimIdentity> for SwimCodec {
    type Error = SwimCodecError;

    fn encode_header(
        &mut self,
        header: &Header<SwimIdentity>,
        buf: impl BufMut,
    ) -> Result<(), SwimCodecError> {
        write_cbor_item(&SwimWireHeader::from_header(header), buf)
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<SwimIdentity>, SwimCodecError> {
        let mut bytes = buf.chunk();
        let before = bytes.len();
        let header = read_cbor_item::<SwimWireHeader>(&mut bytes)?.into_header()?;
        let consumed = before - bytes.len();
        buf.advance(consumed);
        Ok(header)
    }

    fn encode_member(
        &mut self,
        member: &Member<SwimIdentity>,
        buf: impl BufMut,
    ) -> Result<(), SwimCodecError> {
        let state = match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        };
        write_cbor_item(
            &SwimWireMember { id: *member.id(), incarnation: member.incarnation(), state_code: state },
            buf,
        )
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<SwimIdentity>, SwimCodecError> {
        let mut bytes = buf.chunk();
        let before = bytes.len();
        let member = member_from_wire(&read_cbor_item(&mut bytes)?)?;
        let consumed = before - bytes.len();
        buf.advance(consumed);
        Ok(member)
    }
}
