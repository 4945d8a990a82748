//! A node's contact plan together with the data rates of its contacts. A node publishes its own in its node
//! record. An operator replaces it with a record of kind `CONTACT_PLAN`, whose key is the node's ID.

use crate::link_plan::LinkPlan;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Wall, limit};

/// The data rate that is assumed for a contact if neither end states one, in bytes per second.
pub const BYTES_PER_S_DEFAULT: u64 = 1_000_000;

/// The capacity of a node's contacts. Where both ends of a contact state a value, the lower one applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct LinkCapacity {
    /// Data rate from the ground to the node on scheduled links, in bytes per second.
    #[n(0)]
    pub uplink_bytes_per_s: Option<u64>,
    /// Data rate from the node on scheduled links to the ground, in bytes per second.
    #[n(1)]
    pub downlink_bytes_per_s: Option<u64>,
    /// Maximum amount of job data per pass and direction, in bytes.
    #[n(2)]
    pub pass_bytes_max: Option<u64>,
}

impl LinkCapacity {
    /// Returns the capacity of a contact between two nodes.
    pub(crate) fn shared_with(self, other: Self) -> Self {
        let lower = |one: Option<u64>, other: Option<u64>| one.into_iter().chain(other).min();
        Self {
            uplink_bytes_per_s: lower(self.uplink_bytes_per_s, other.uplink_bytes_per_s),
            downlink_bytes_per_s: lower(self.downlink_bytes_per_s, other.downlink_bytes_per_s),
            pass_bytes_max: lower(self.pass_bytes_max, other.pass_bytes_max),
        }
    }

    pub(crate) fn uplink(self) -> u64 {
        self.uplink_bytes_per_s.unwrap_or(BYTES_PER_S_DEFAULT).max(1)
    }

    pub(crate) fn downlink(self) -> u64 {
        self.downlink_bytes_per_s.unwrap_or(BYTES_PER_S_DEFAULT).max(1)
    }
}

/// The content of a contacts file, and the body of a `CONTACT_PLAN` record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct ContactProfile {
    /// When the node can be reached, or where it is.
    #[n(0)]
    pub plan: LinkPlan,
    /// The capacity of its contacts.
    #[n(1)]
    pub capacity: LinkCapacity,
}

impl ContactProfile {
    /// Encodes the profile as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body and validates its plan.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let what = "a contact plan";
        let profile: Self = wire::decode_open(what, body, limit::RECORD_BYTES_MAX)?;
        profile.plan.chart("the node").map_err(|why| WireError::Malformed { what, why })?;
        Ok(profile)
    }
}

/// The contact settings in a node record. A node that publishes them can run or relay jobs across contacts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct ContactSettings {
    /// The capacity of the node's contacts, if it states any.
    #[n(0)]
    pub capacity: Option<LinkCapacity>,
    /// When the published plan was written. An operator's plan applies only if it is newer.
    #[n(1)]
    pub plan_written_at: Option<Wall>,
}
