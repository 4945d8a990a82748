//! The message envelope: a version 7 bundle (RFC 9171), so that other delay-tolerant networks can carry it.
//!
//! The source is `dtn://NODE/WORKLOAD`. The destination is a group, `dtn://MESH/~TOPIC`, or an
//! [inbox](super::inbox). The payload is a [`BundlePayload`] map. Other blocks are dropped: recipients, age
//! and hop count are [sent separately](super::custody), so the bytes stay as they were published.

use super::envelope::Envelope;
use super::{BODY_BYTES_MAX, LIFETIME_MAX, MessageAddress, MessageId, TOPIC_BYTES_MAX, Urgency};
use hardy_bpv7::bpsec::key::KeySet;
use hardy_bpv7::builder::Builder;
use hardy_bpv7::bundle::{Flags, ParsedBundle};
use hardy_bpv7::creation_timestamp::CreationTimestamp;
use hardy_bpv7::dtn_time::DtnTime;
use hardy_bpv7::eid::{DtnNodeId, Eid};
use minicbor::data::Type;
use minicbor::{Decode, Decoder, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, NodeId, Wall, WorkloadName};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a bundle: the body plus its envelope.
pub(crate) const BUNDLE_BYTES_MAX: usize = BODY_BYTES_MAX + 4 * 1024;
/// The epoch of bundle timestamps, which count milliseconds from the start of the year 2000.
const DTN_EPOCH: Wall = Wall(946_684_800_000);
/// The block number of a bundle's payload block. RFC 9171 assigns the same value as its block type.
const PAYLOAD_BLOCK_NUMBER: u64 = 1;
/// The types of the bundle blocks that forwarding nodes add: previous node, bundle age and hop count (RFC
/// 9171). `SECURITY_BLOCK_TYPES` lists the integrity and confidentiality blocks (RFC 9172).
const FORWARDING_BLOCK_TYPES: [u64; 3] = [6, 7, 10];
const SECURITY_BLOCK_TYPES: [u64; 2] = [11, 12];
/// The bundle block flag that means "delete the bundle if this block cannot be processed".
const MUST_BE_PROCESSED_FLAG: u64 = 0x04;
/// The prefix that distinguishes topics in `dtn` endpoint IDs. A service name with this prefix denotes a
/// group endpoint, which represents a topic.
const GROUP_ENDPOINT_PREFIX: char = '~';
/// The name for a bundle in decoding error messages.
const BUNDLE_NAME_IN_ERRORS: &str = "a message";

/// The decoded payload of a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct BundlePayload<'b> {
    #[n(0)]
    urgency: u8,
    #[b(1)]
    reply_to: Option<&'b str>,
    #[cbor(b(2), with = "minicbor::bytes")]
    body: &'b [u8],
    #[b(3)]
    traceparent: Option<&'b str>,
}

/// A published message in its envelope, an RFC 9171 bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    bytes: Arc<[u8]>,
    payload_range: Range<usize>,
    /// The message ID.
    pub id: MessageId,
    /// The node on which the message was published.
    pub node: NodeId,
    /// The workload that published the message.
    pub workload: WorkloadName,
    /// When the message was published, by the publishing node's clock.
    pub published: Wall,
    /// Time from publication until the message expires.
    pub lifetime: Duration,
    /// The priority of the message.
    pub urgency: Urgency,
    destination: MessageAddress,
    number: u64,
}

/// Returns the bundle with the fields of an envelope. Its hash is the message's ID, so this must never change.
pub(super) fn encode(mesh: MeshId, envelope: &Envelope) -> Vec<u8> {
    let content = BundlePayload {
        urgency: envelope.urgency as u8,
        reply_to: envelope.reply_to.as_deref(),
        body: &envelope.body,
        traceparent: envelope.traceparent.as_deref(),
    };
    let destination = match &*envelope.to {
        MessageAddress::Topic(topic) => dtn_endpoint(&mesh, format!("{GROUP_ENDPOINT_PREFIX}{topic}")),
        MessageAddress::Inbox { node, workload, inbox_number: number } => {
            dtn_endpoint(node, format!("{workload}/{number}"))
        }
    };
    // `None` means that the clock has no usable time.
    let time = envelope.published.0.checked_sub(DTN_EPOCH.0).filter(|ms| *ms > 0).map(DtnTime::new);
    let built = Builder::new(dtn_endpoint(&envelope.source.0, envelope.source.1.to_string()), destination)
        .with_flags(Flags { do_not_fragment: true, ..Flags::default() })
        .with_report_to(Eid::Null)
        .with_lifetime(envelope.lifetime().min(LIFETIME_MAX))
        .with_payload(wire::encode(&content).into())
        .build(CreationTimestamp::from_parts(time, envelope.number));
    // Only security blocks can make the builder fail.
    built.map(|(_, bytes)| bytes.into()).unwrap_or_default()
}

impl Message {
    /// Decodes and validates a bundle from a peer or from disk.
    pub fn read(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.len() > BUNDLE_BYTES_MAX {
            return Err(WireError::TooLong {
                what: BUNDLE_NAME_IN_ERRORS,
                len: bytes.len(),
                max: BUNDLE_BYTES_MAX,
            });
        }
        let bytes = &*strip_extension_blocks(bytes).map_err(malformed_bundle_error)?;
        let bundle =
            ParsedBundle::parse_with_keys(bytes, &KeySet::EMPTY).map_err(malformed_bundle_error)?.bundle;
        let payload = bundle.blocks.get(&PAYLOAD_BLOCK_NUMBER).map_or(0..0, |block| block.payload_range());
        let content = decode_payload(bytes.get(payload.clone()).unwrap_or_default())?;
        let has_valid_lengths = content.body.len() <= BODY_BYTES_MAX
            && content.reply_to.is_none_or(|topic| topic.len() <= TOPIC_BYTES_MAX);
        if !has_valid_lengths || bundle.lifetime > LIFETIME_MAX {
            return Err(malformed_bundle_error("the body, reply address or lifetime exceeds its limit"));
        }
        let (node, workload) = split_endpoint(&bundle.id.source)
            .ok_or_else(|| malformed_bundle_error("the source endpoint is not a workload"))?;
        let (node, workload) = (
            node.parse().map_err(malformed_bundle_error)?,
            workload.parse().map_err(malformed_bundle_error)?,
        );
        let (authority, name) = split_endpoint(&bundle.destination)
            .ok_or_else(|| malformed_bundle_error("the destination is not a dtn endpoint"))?;
        let to = match name.strip_prefix(GROUP_ENDPOINT_PREFIX) {
            Some(topic) => MessageAddress::Topic(topic.parse().map_err(malformed_bundle_error)?),
            None => MessageAddress::parse_inbox(&format!("//{authority}/{name}"))
                .ok_or_else(|| malformed_bundle_error("the destination is not a valid inbox"))?,
        };
        let created = bundle.id.timestamp.creation_time().map_or(0, DtnTime::millisecs);
        Ok(Self {
            id: MessageId(Hash::of(bytes)),
            node,
            workload,
            published: DTN_EPOCH + Duration::from_millis(created),
            lifetime: bundle.lifetime,
            urgency: content.urgency.into(),
            destination: to,
            number: bundle.id.timestamp.sequence_number(),
            payload_range: payload,
            bytes: bytes.into(),
        })
    }

    /// Returns the encoded bundle.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the destination address.
    pub(crate) fn destination(&self) -> &MessageAddress {
        &self.destination
    }

    /// Returns the published body.
    pub fn body(&self) -> &[u8] {
        self.decoded_payload().map_or(&[], |content| content.body)
    }

    /// Returns the address for a reply, if any.
    pub fn reply_to(&self) -> Option<&str> {
        self.decoded_payload()?.reply_to
    }

    pub(crate) fn traceparent(&self) -> Option<&str> {
        self.decoded_payload()?.traceparent
    }

    fn decoded_payload(&self) -> Option<BundlePayload<'_>> {
        decode_payload(self.bytes.get(self.payload_range.clone())?).ok()
    }
}

fn decode_payload(payload: &[u8]) -> Result<BundlePayload<'_>, WireError> {
    wire::decode_open(BUNDLE_NAME_IN_ERRORS, payload, BUNDLE_BYTES_MAX)
}

fn malformed_bundle_error(why: impl ToString) -> WireError {
    WireError::Malformed { what: BUNDLE_NAME_IN_ERRORS, why: why.to_string() }
}

fn dtn_endpoint(node: &impl ToString, name: String) -> Eid {
    let node_name = DtnNodeId { node_name: node.to_string().into() };
    Eid::Dtn { node_name, service_name: name.into() }
}

/// Returns the node name and service name of a `dtn` endpoint.
fn split_endpoint(endpoint: &Eid) -> Option<(&str, &str)> {
    match endpoint {
        Eid::Dtn { node_name, service_name } => Some((&node_name.node_name, service_name)),
        _ => None,
    }
}

/// Returns the bundle as it was published, without the extension blocks that forwarders add, such as previous
/// node, age and hop count. A bundle with security blocks is rejected here, before the bundle parsing library
/// can act on them.
fn strip_extension_blocks(bytes: &[u8]) -> Result<Cow<'_, [u8]>, minicbor::decode::Error> {
    let refused = minicbor::decode::Error::message;
    let mut decoder = Decoder::new(bytes);
    if decoder.array()?.is_some() {
        return Err(refused("a bundle must be an array of indefinite length"));
    }
    decoder.skip()?;
    let primary = decoder.position();
    loop {
        let (start, mut block) = (decoder.position(), decoder.probe());
        let (_, kind, _, flags) = (block.array()?, block.u64()?, block.u64()?, block.u64()?);
        decoder.skip()?;
        if kind == PAYLOAD_BLOCK_NUMBER {
            return match decoder.datatype()? {
                Type::Break if start == primary => Ok(Cow::Borrowed(bytes)),
                Type::Break => Ok(Cow::Owned([&bytes[..primary], &bytes[start..]].concat())),
                _ => Err(refused("unexpected block after the payload")),
            };
        }
        if SECURITY_BLOCK_TYPES.contains(&kind)
            || (flags & MUST_BE_PROCESSED_FLAG != 0 && !FORWARDING_BLOCK_TYPES.contains(&kind))
        {
            return Err(refused(
                "the bundle has a security block, or an unknown block that must be processed",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Publication;
    use super::*;
    use orbweave_golden::pinned;
    use proptest::prelude::*;

    const AT: Wall = Wall(1_800_000_000_000);

    fn message(publication: &Publication) -> Message {
        let to = MessageAddress::parse(&publication.topic).unwrap();
        let envelope = Envelope::new(NodeId([2; 32]), publication.clone(), to, (AT, 7));
        Message::read(&envelope.bundle(MeshId([1; 32]))).unwrap()
    }

    fn publication(topic: &str, body: Vec<u8>) -> Publication {
        Publication::new("shop".parse().unwrap(), topic, body)
    }

    #[test]
    fn the_trace_context_is_an_optional_key_of_the_payload() {
        let encode =
            |traceparent| wire::encode(&BundlePayload { urgency: 1, reply_to: None, body: b"", traceparent });
        assert_eq!(encode(None), b"\xa2\x00\x01\x02\x40");
        assert_eq!(encode(Some("t")), b"\xa3\x00\x01\x02\x40\x03\x61t");
    }

    #[test]
    fn a_published_message_round_trips() {
        let inbox = super::super::inbox(NodeId([3; 32]), &"shop".parse().unwrap(), 9);
        for topic in ["orders.new", &inbox] {
            let mut published = publication(topic, b"one pair of shoes".to_vec());
            published.reply_to = Some(inbox.clone());
            published.urgency = Urgency::Expedited;
            let message = message(&published);
            assert_eq!(Message::read(message.bytes()), Ok(message.clone()));
            assert_eq!(
                (message.destination().to_string(), message.body()),
                (topic.to_owned(), &published.body[..])
            );
            assert_eq!((message.reply_to(), message.urgency), (Some(&*inbox), Urgency::Expedited));
            assert_eq!((message.node, message.workload.as_str()), (NodeId([2; 32]), "shop"));
            assert_eq!((message.published, message.lifetime), (AT, published.lifetime));
        }
    }

    #[test]
    fn the_envelope_encoding_is_stable() {
        let inbox = super::super::inbox(NodeId([3; 32]), &"shop".parse().unwrap(), 9);
        let mut published = publication("orders.new", b"shoes".to_vec());
        published.reply_to = Some(inbox.clone());
        let to_one = publication(&inbox, b"nine".to_vec());
        for (golden, publication) in [("bundle", published), ("bundle-inbox", to_one)] {
            let message = message(&publication);
            assert_eq!(Message::read(&pinned!(golden, message.bytes())), Ok(message));
        }
    }

    #[test]
    fn the_longest_message_fits_and_a_longer_one_does_not() {
        let mut longest = publication(&"t".repeat(TOPIC_BYTES_MAX), vec![7; BODY_BYTES_MAX]);
        longest.reply_to = Some("r".repeat(TOPIC_BYTES_MAX));
        let message = message(&longest);
        assert!(message.bytes().len() <= BUNDLE_BYTES_MAX);
        let more = [message.bytes(), &[0; 8 * 1024]].concat();
        assert!(matches!(Message::read(&more), Err(WireError::TooLong { .. })));
    }

    #[test]
    fn blocks_that_forwarders_add_leave_the_message_the_same() {
        let message = message(&publication("orders.new", b"shoes".to_vec()));
        let mut decoder = Decoder::new(message.bytes());
        decoder.array().and_then(|_| decoder.skip()).unwrap();
        let (primary, payload) = message.bytes().split_at(decoder.position());
        // Type, number, flags, no checksum, and the content.
        let (age, hops) = ([0x85, 7, 2, 4, 0, 0x41, 9], [0x85, 10, 3, 0, 0, 0x43, 0x82, 20, 1]);
        let unknown = |flags: u8| [0x85, 0x18, 200, 4, flags, 0, 0x40];
        let forwarded = |flags| Message::read(&[primary, &age, &hops, &unknown(flags), payload].concat());
        assert_eq!(forwarded(0).as_ref(), Ok(&message));
        assert!(forwarded(4).unwrap_err().to_string().contains("must be processed"));
    }

    #[test]
    fn security_blocks_are_refused() {
        let source = dtn_endpoint(&NodeId([2; 32]), "shop".into());
        let (_, bytes) = Builder::new(source.clone(), dtn_endpoint(&MeshId([1; 32]), "~orders".into()))
            .add_extension_block(hardy_bpv7::block::Type::BlockIntegrity)
            .unwrap()
            .build(vec![0x80].into())
            .with_payload(
                wire::encode(&BundlePayload { urgency: 1, reply_to: None, body: b"", traceparent: None })
                    .into(),
            )
            .build(CreationTimestamp::from_parts(None, 1))
            .unwrap();
        let why = Message::read(&bytes).unwrap_err().to_string();
        assert!(why.contains("a security block"), "{why}");
    }

    proptest! {
        #[test]
        fn arbitrary_peer_input_is_decoded_or_rejected(
            changes in prop::collection::vec((0..400_usize, any::<u8>()), 1..4),
            cut in 0..400_usize,
        ) {
            let bytes = message(&publication("orders.new", vec![7; 40])).bytes().to_vec();
            let mut changed = bytes.clone();
            for (at, byte) in changes {
                let at = at % changed.len();
                changed[at] = byte;
            }
            if changed != bytes {
                prop_assert!(Message::read(&changed).is_err(), "every byte is covered by a checksum");
            }
            prop_assert!(Message::read(&bytes[..cut % bytes.len()]).is_err());
        }
    }
}
