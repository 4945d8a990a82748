//! The fields of a claim record that the released [`Claim`] lacks. Earlier releases ignore them.

use crate::claim::Claim;
use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::{SlotRange, limit, wire};

/// What a holder reports beside its slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ClaimFields {
    #[n(1)]
    pub move_request: Option<MoveRequest>,
    /// The mark of a revision that keeps failing on the holder.
    #[n(2)]
    pub failing_revision: Option<u64>,
    /// Set if a slot that cannot move is due for a revision for which the holder lacks the capacity.
    #[n(3)]
    pub lacks_capacity: Option<bool>,
}

/// A holder's request that other nodes take over some of its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct MoveRequest {
    /// The slot to move, or `None` for all of them.
    #[n(0)]
    pub slot: Option<u32>,
    #[n(1)]
    pub reason: MoveReason,
}

/// The reason for a [`MoveRequest`]. It is a number, so that a request with a later release's reason still applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct MoveReason(u8);

impl MoveReason {
    pub const STOPPING: Self = Self(1);
    pub const FAILING_REVISION: Self = Self(2);
    pub const NO_CAPACITY: Self = Self(3);
    pub const FAILING_PLUGIN: Self = Self(4);

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::STOPPING => "the replica's node is stopping",
            Self::FAILING_REVISION => "the new revision keeps failing on the replica's node",
            Self::NO_CAPACITY => "the replica's node lacks the capacity for the new revision",
            Self::FAILING_PLUGIN => "a plugin on the replica's node is not running",
            _ => "the replica's node has requested it",
        }
    }
}

impl MoveRequest {
    pub fn covers(&self, slot: u32) -> bool {
        self.slot.is_none_or(|own| own == slot)
    }

    pub(crate) fn divides(&self, slots: SlotRange) -> bool {
        self.slot.is_some_and(|slot| (slots.start..slots.end).contains(&slot))
    }
}

impl ClaimFields {
    /// Encodes the body of a claim record.
    pub(crate) fn encode_with(&self, claim: &Claim) -> Vec<u8> {
        concat_cbor_maps(&claim.encode(), &wire::encode(self))
    }

    /// Malformed fields count as absent, because all releases must accept the same records.
    pub fn of_record_body(body: &[u8]) -> Self {
        wire::decode_open("a claim", body, limit::RECORD_BYTES_MAX).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::ClaimRange;
    use orbweave_scheduler::rivals::Phase;

    #[test]
    fn the_fields_keep_their_encoding_and_leave_the_claim_readable() {
        let claim = Claim::of([ClaimRange::one(3, 1, Phase::Running, 0, Some(1))].into_iter());
        assert_eq!(ClaimFields::default().encode_with(&claim), claim.encode());
        let move_request = Some(MoveRequest { slot: Some(3), reason: MoveReason::FAILING_REVISION });
        let fields = ClaimFields { move_request, failing_revision: Some(7), lacks_capacity: Some(true) };
        let body = orbweave_golden::pinned!("claim-fields", &fields.encode_with(&claim));
        assert_eq!((Claim::decode(&body).unwrap(), ClaimFields::of_record_body(&body)), (claim, fields));
    }
}
