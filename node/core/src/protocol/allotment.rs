//! Zone assignments. A zone's leader publishes which slots of a workload the zone holds, as a claim on behalf
//! of the whole zone. If two zones hold the same slot, the conflict is resolved by the same rule as between
//! two nodes.

use crate::claim::{Claim, ClaimRange};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{SlotRange, Slots, limit};

/// The body of a zone assignment record: the slots of one workload that a zone holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Allotment {
    /// Name of the zone.
    #[n(0)]
    pub zone: String,
    /// The slots that the zone holds.
    #[n(1)]
    pub claim: Claim,
    /// The slots that the zone holds but is handing over. They keep running in this zone until another zone
    /// runs them.
    #[n(2)]
    pub yields: Slots,
}

impl Allotment {
    /// Encodes the assignment as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body and validates its limits.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let assignment: Self = wire::decode_open("a zone assignment", body, limit::RECORD_BYTES_MAX)?;
        if assignment.zone.is_empty() || assignment.zone.len() > limit::NAME_BYTES_MAX {
            let why = "the zone name is empty or too long".to_owned();
            return Err(WireError::Malformed { what: "a zone assignment", why });
        }
        // Apply the same limits as to a node's claim.
        Claim::decode(&assignment.claim.encode())?;
        Ok(assignment)
    }

    /// Returns whether the zone holds `slot` and is not handing it over to another zone.
    pub fn keeps(&self, slot: u32) -> bool {
        self.claim.at(slot).is_some() && !self.yields.contains(slot)
    }

    /// Splits the zone's slots into ranges in which all slots have the same state. Each item holds a slot
    /// range, its enclosing claim range, and whether those slots are being handed over to another zone.
    pub(crate) fn ranges_by_handover_state(&self) -> impl Iterator<Item = (SlotRange, &ClaimRange, bool)> {
        let ranges = self.claim.ranges.iter();
        ranges.flat_map(|range| {
            self.yields.split(range.slots).map(move |(part, is_yielding)| (part, range, is_yielding))
        })
    }
}
