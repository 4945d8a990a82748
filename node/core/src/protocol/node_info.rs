//! What a node says of itself: the body of its node record.

use crate::common::joined;
use crate::link_plan::LinkPlan;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Labels, Resources, Wall, limit};
use orbweave_scheduler::coordinate::Coordinate;
use std::net::SocketAddr;

/// Interfaces that one node may deny.
pub const DENIES_MAX: usize = 64;

/// One run of a node's process. Its record names it behind its [`NodeInfo`], as nodes of the first release
/// do not know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Life {
    /// Drawn at its start.
    #[n(0)]
    pub number: u64,
    /// When it began.
    #[n(1)]
    pub began: Wall,
}

/// A node's own statement. It carries the certificate, so that whoever holds the
/// record can judge its author without asking anybody.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeInfo {
    /// Higher with each start, and after each time that the mesh held it for dead.
    #[n(0)]
    pub generation: u64,
    /// Where it can be reached, as `ip:port` or `dns-name:port`: quinn on UDP, libp2p on TCP.
    #[n(1)]
    pub addresses: Vec<String>,
    /// Its failure domain.
    #[n(2)]
    pub zone: String,
    /// Its labels.
    #[n(3)]
    pub labels: Labels,
    /// What it has.
    #[n(4)]
    pub capacity: Resources,
    /// Its certificate.
    #[n(5)]
    pub certificate: ByteVec,
    /// The version of the program.
    #[n(6)]
    pub version: String,
    /// When it can be reached, or what it reaches, where orbits or tables say it.
    #[n(7)]
    pub plan: Option<LinkPlan>,
    /// How long its records hold, where that is longer than usual. The store reads it.
    #[n(8)]
    pub lives_ms: Option<u64>,
    /// Interfaces, or packages of them, that it grants no guest.
    #[n(9)]
    pub denies: Option<Vec<String>>,
    /// Where it was on the map of round trips, if it was sure of that.
    #[n(10)]
    pub coordinate: Option<Coordinate>,
    /// Whether it left in order, and is not missed.
    #[n(11)]
    pub left: Option<bool>,
}

/// What a node's record says beside its [`NodeInfo`].
#[derive(Encode, Decode)]
#[cbor(map)]
struct LifeAlone {
    #[n(12)]
    life: Option<Life>,
}

impl Life {
    /// The run that the body of a node's record names, if it does.
    pub fn decode(body: &[u8]) -> Result<Option<Self>, WireError> {
        let alone: LifeAlone = wire::decode_open("a node record", body, limit::RECORD_BYTES_MAX)?;
        Ok(alone.life)
    }
}

impl NodeInfo {
    /// The bytes of a record's body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// The bytes of a record's body that also names the run of the process.
    pub fn encode_with(&self, life: Option<Life>) -> Vec<u8> {
        joined(&self.encode(), &wire::encode(&LifeAlone { life }))
    }

    /// Reads a record's body and checks its bounds.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let info: Self = wire::decode_open("a node record", body, limit::RECORD_BYTES_MAX)?;
        let malformed = |why: &str| WireError::Malformed { what: "a node record", why: why.to_owned() };
        if info.addresses.len() > limit::ADDRESSES_MAX {
            return Err(malformed("too many addresses"));
        }
        if info.zone.len() > limit::NAME_BYTES_MAX || info.version.len() > limit::NAME_BYTES_MAX {
            return Err(malformed("a zone or version that is too long"));
        }
        if info.denies.as_ref().is_some_and(|denies| denies.len() > DENIES_MAX) {
            return Err(malformed("too many interfaces that it denies"));
        }
        if let Some(why) = info.plan.as_ref().and_then(|plan| plan.chart("it").err()) {
            return Err(malformed(&why));
        }
        Ok(info)
    }

    /// Whether all but its place on the map of round trips is as in another one.
    pub fn differs_in_place_alone(&self, other: &Self) -> bool {
        *self == Self { coordinate: self.coordinate, ..other.clone() }
    }

    /// Whether it is on scheduled links.
    pub fn is_scheduled(&self) -> bool {
        self.plan.as_ref().is_some_and(LinkPlan::is_scheduled)
    }

    /// The addresses that are well-formed.
    pub fn socket_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().filter_map(|a| a.parse().ok()).collect()
    }
}
