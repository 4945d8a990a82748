//! The fields of claim records and zone assignments that the released [`Claim`] and [`Allotment`] lack. Earlier releases ignore them.

use crate::allotment::Allotment;
use crate::claim::Claim;
use crate::common::concat_cbor_maps;
use minicbor::{Decode, Encode};
use orbweave_model::{SlotRange, Slots, limit, wire};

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
    /// The mark of a revision that serves well on the holder, while another holder reports that it fails.
    #[n(4)]
    pub serving_revision: Option<u64>,
    /// The newest decision about extra replicas that the holder knows.
    #[n(5)]
    pub scaling: Option<ScalingDecision>,
}

/// The number of replicas that a zone adds because of load. The greatest decision is in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct ScalingDecision {
    #[n(0)]
    pub sequence: u64,
    #[n(1)]
    pub extra_replicas: u32,
    /// The number of replicas that were running in the zone, and their average load.
    #[n(2)]
    pub measured_replicas: u32,
    #[n(3)]
    pub load_percent: u32,
}

/// What a zone reports beside its slots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AllotmentFields {
    #[n(3)]
    pub extra_replicas: Option<ExtraReplicas>,
    #[n(4)]
    pub failing_slots: Option<FailingSlots>,
    /// See [`ClaimFields::serving_revision`].
    #[n(5)]
    pub serving_revision: Option<u64>,
}

/// The replicas that were added because of load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ExtraReplicas {
    #[n(0)]
    pub wanted: u32,
    #[n(1)]
    pub running: u32,
}

/// The slots on whose holders a revision keeps failing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct FailingSlots {
    #[n(0)]
    pub revision_mark: u64,
    #[n(1)]
    pub slots: Slots,
}

impl AllotmentFields {
    pub(crate) fn encode_with(&self, allotment: &Allotment) -> Vec<u8> {
        concat_cbor_maps(&allotment.encode(), &wire::encode(self))
    }

    /// Malformed fields count as absent, because all releases must accept the same records.
    pub fn of_record_body(body: &[u8]) -> Self {
        wire::decode_open("a zone assignment", body, limit::RECORD_BYTES_MAX).unwrap_or_default()
    }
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
    /// Like [`Self::STOPPING`], and the zone's leader should release the slots to other zones at once.
    pub const LEAVING_ZONE: Self = Self(5);

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::STOPPING | Self::LEAVING_ZONE => "the replica's node is stopping",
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
        let fields = ClaimFields {
            move_request,
            failing_revision: Some(7),
            lacks_capacity: Some(true),
            ..ClaimFields::default()
        };
        let body = orbweave_golden::pinned!("claim-fields", &fields.encode_with(&claim));
        assert_eq!(
            (Claim::decode(&body).unwrap(), ClaimFields::of_record_body(&body)),
            (claim.clone(), fields)
        );

        let scaling =
            Some(ScalingDecision { sequence: 2, extra_replicas: 3, measured_replicas: 1, load_percent: 250 });
        let fields = ClaimFields { serving_revision: Some(7), scaling, ..ClaimFields::default() };
        let body = orbweave_golden::pinned!("claim-scaling", &fields.encode_with(&claim));
        assert_eq!(
            (Claim::decode(&body).unwrap(), ClaimFields::of_record_body(&body)),
            (claim.clone(), fields)
        );

        let allotment = Allotment { zone: "ship".to_owned(), claim, yields: Slots::default() };
        assert_eq!(AllotmentFields::default().encode_with(&allotment), allotment.encode());
        let fields = AllotmentFields {
            extra_replicas: Some(ExtraReplicas { wanted: 3, running: 2 }),
            failing_slots: Some(FailingSlots { revision_mark: 7, slots: Slots::range(3, 4) }),
            serving_revision: Some(7),
        };
        let body = orbweave_golden::pinned!("allotment-fields", &fields.encode_with(&allotment));
        assert_eq!(
            (Allotment::decode(&body).unwrap(), AllotmentFields::of_record_body(&body)),
            (allotment, fields)
        );
    }
}
