//! Decides where the replicas of a stopping node go, and how long the node waits for them. [`surplus`] covers
//! the replicas that a scale-down removes.

mod surplus;

pub(crate) use surplus::{RemainingSlots, SurplusReplicas};

use std::time::Duration;

/// Time for which a stopping node waits for other nodes to claim its slots.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which it waits for another zone to take them, if one could.
const ZONE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which it waits in total, until their replicas are running.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The state of one replica of a stopping node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingHandover {
    /// Another node or zone has taken the slot, and is starting its replica.
    pub has_replacement: bool,
    pub has_candidate_in_zone: bool,
    pub can_move_to_other_zone: bool,
    pub has_other_replica: bool,
}

impl PendingHandover {
    /// Returns whether further waiting may move the replica.
    pub fn is_moving(self, waited: Duration) -> bool {
        (self.has_replacement && waited < TOTAL_TIMEOUT)
            || (self.has_candidate_in_zone && waited < CLAIM_TIMEOUT)
            || (self.may_leave_zone() && waited < ZONE_TIMEOUT)
    }

    /// Returns whether the zone should release the slot. Its own nodes come first.
    pub fn leaves_zone(self, waited: Duration) -> bool {
        self.may_leave_zone() && (waited >= CLAIM_TIMEOUT || !self.has_candidate_in_zone)
    }

    /// Returns why the replica stops without a replacement.
    pub fn explain(self) -> &'static str {
        if self.has_replacement {
            "the replacement did not start in time"
        } else if self.has_candidate_in_zone || self.may_leave_zone() {
            "no other node took it in time"
        } else if self.has_other_replica {
            "no other node of this zone can run it, and other replicas keep serving"
        } else {
            "no other node of this zone or of a hub in reach can run it"
        }
    }

    /// A replica does not return to its zone, so it leaves only to prevent an outage.
    fn may_leave_zone(self) -> bool {
        self.can_move_to_other_zone && !self.has_other_replica
    }
}
