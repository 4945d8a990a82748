//! The body of a node record, in which a node describes itself.

use crate::common::concat_cbor_maps;
use crate::link_plan::LinkPlan;
use crate::protocol::contact_profile::ContactSettings;
use crate::protocol::spares::HeldKey;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Labels, Resources, Wall, limit};
use orbweave_scheduler::coordinate::Coordinate;
use std::net::SocketAddr;

/// Maximum number of entries in a node's list of interfaces that it denies to components.
pub const DENIES_MAX: usize = 64;

/// An incarnation of a node: one run of its process. The node record stores it separately from the
/// [`NodeInfo`], because the first Orbweave release does not support incarnations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Life {
    /// A random number, chosen at startup, that identifies this run of the process.
    #[n(0)]
    pub number: u64,
    /// Time at which the process started.
    #[n(1)]
    pub began: Wall,
}

/// A node's description of itself. It includes the node's certificate, so that the record's author can be
/// verified without contacting another node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeInfo {
    /// A number that increases each time the node starts or is declared down.
    #[n(0)]
    pub generation: u64,
    /// The node's addresses, as `ip:port` or `dns-name:port`. quinn listens on UDP and libp2p on TCP.
    #[n(1)]
    pub addresses: Vec<String>,
    /// The node's zone, which is its failure domain.
    #[n(2)]
    pub zone: String,
    /// The node's labels.
    #[n(3)]
    pub labels: Labels,
    /// The node's total resources.
    #[n(4)]
    pub capacity: Resources,
    /// The node's encoded certificate.
    #[n(5)]
    pub certificate: ByteVec,
    /// The node's software version.
    #[n(6)]
    pub version: String,
    /// The node's contact plan, if an orbit or a table of passes determines its connectivity.
    #[n(7)]
    pub plan: Option<LinkPlan>,
    /// Time to live of the node's records in milliseconds, if longer than the default. The record store uses
    /// it to expire the records.
    #[n(8)]
    pub lives_ms: Option<u64>,
    /// Interfaces, or packages of interfaces, that no component may use on this node.
    #[n(9)]
    pub denies: Option<Vec<String>>,
    /// The node's network coordinate for estimating round-trip times, or `None` if the coordinate was not yet
    /// reliable when the record was published.
    #[n(10)]
    pub coordinate: Option<Coordinate>,
    /// Whether the node left gracefully, so that its absence is not treated as a failure.
    #[n(11)]
    pub left: Option<bool>,
}

/// The incarnation field, which a node record contains in addition to its [`NodeInfo`].
#[derive(Encode, Decode)]
#[cbor(map)]
struct NodeRecordIncarnationField {
    #[n(12)]
    incarnation: Option<Life>,
}

/// The fields of a node record that the released [`NodeInfo`] lacks. A new field is added here, and is optional,
/// because earlier releases omit it.
#[doc(hidden)]
#[derive(Debug, Default, PartialEq, Encode, Decode)]
#[cbor(map)]
pub struct NodeRecordFields {
    #[n(12)]
    pub incarnation: Option<Life>,
    /// Whether the node takes part in electing new voters, and in copying stores incrementally.
    #[n(13)]
    pub supports_rosters: Option<bool>,
    #[n(14)]
    pub contact_settings: Option<ContactSettings>,
    /// Whether the node holds a valid admission key.
    #[n(30)]
    pub can_admit_nodes: Option<bool>,
    /// Whether the node keeps spare copies, and takes part in handing schedules over.
    #[n(31)]
    pub keeps_spares: Option<bool>,
    /// The mesh's keys in the node's state directory.
    #[n(32)]
    pub held_keys: Option<Vec<HeldKey>>,
}

impl NodeRecordFields {
    /// Encodes the body of a node record.
    pub fn encode_with(&self, info: &NodeInfo) -> Vec<u8> {
        concat_cbor_maps(&info.encode(), &wire::encode(self))
    }

    /// Malformed fields count as absent, because all releases must accept the same records.
    pub(crate) fn of_record_body(body: &[u8]) -> Self {
        wire::decode_open("a node record", body, limit::RECORD_BYTES_MAX).unwrap_or_default()
    }
}

impl Life {
    /// Decodes the incarnation from the body of a node record, if it has one.
    pub fn decode(body: &[u8]) -> Result<Option<Self>, WireError> {
        let field: NodeRecordIncarnationField =
            wire::decode_open("a node record", body, limit::RECORD_BYTES_MAX)?;
        Ok(field.incarnation)
    }
}

impl NodeInfo {
    /// Encodes the node's description as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Encodes a record body that also contains the node's incarnation.
    pub fn encode_with(&self, incarnation: Option<Life>) -> Vec<u8> {
        NodeRecordFields { incarnation, ..NodeRecordFields::default() }.encode_with(self)
    }

    /// Decodes a record body and validates its limits.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let info: Self = wire::decode_open("a node record", body, limit::RECORD_BYTES_MAX)?;
        let malformed = |why: &str| WireError::Malformed { what: "a node record", why: why.to_owned() };
        if info.addresses.len() > limit::ADDRESSES_MAX {
            return Err(malformed("too many addresses"));
        }
        if info.zone.len() > limit::NAME_BYTES_MAX || info.version.len() > limit::NAME_BYTES_MAX {
            return Err(malformed("the zone name or version is too long"));
        }
        if info.denies.as_ref().is_some_and(|denies| denies.len() > DENIES_MAX) {
            return Err(malformed("too many denied interfaces"));
        }
        if let Some(why) = info.plan.as_ref().and_then(|plan| plan.chart("it").err()) {
            return Err(malformed(&why));
        }
        Ok(info)
    }

    /// Returns whether `self` and `other` are equal except for their network coordinates.
    pub fn differs_in_place_alone(&self, other: &Self) -> bool {
        *self == Self { coordinate: self.coordinate, ..other.clone() }
    }

    /// Returns whether the node is on scheduled links.
    pub fn is_scheduled(&self) -> bool {
        self.plan.as_ref().is_some_and(LinkPlan::is_scheduled)
    }

    /// Returns the addresses that parse as socket addresses.
    pub fn socket_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().filter_map(|a| a.parse().ok()).collect()
    }
}
