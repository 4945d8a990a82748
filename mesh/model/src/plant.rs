//! Injected defects ("plants"), which verify that the simulator's checks detect real bugs.
//!
//! Only the simulator enables the feature `plants`. Without it, [`on`] is always false and the defects are
//! compiled out.
//!
//! ```
//! use orbweave_model::plant::{self, Plant};
//!
//! assert!(!plant::on(Plant::AdmissionSkipped));
//! ```

/// Whether this build supports defect injection. Shipped binaries refuse to compile if it does.
pub const SOWABLE: bool = cfg!(feature = "plants");

/// A defect that the simulator can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plant {
    /// A merge prefers the record with the older timestamp.
    SmallerReadingWins,
    /// A merge lets a newer record from another author supersede the existing one.
    AnotherAuthorSupersedes,
    /// A node forgets deletions when it restarts.
    DeletionForgotten,
    /// A vacant slot's timer takes effect even though the slot has a holder again.
    TimerUnguarded,
    /// A node makes a promise before persisting it.
    PromiseBeforePersistence,
    /// A node that has lost contact with most other members does not enter self-doubt.
    SelfDoubtOff,
    /// A candidate accepts every offer, without checking that it meets the requirements.
    AdmissionSkipped,
    /// The replica that loses a slot drains before the winning replica is running.
    LoserDrainsFirst,
    /// Both replicas with conflicting claims on a slot drain.
    BothRivalsDrain,
    /// A single watcher's verdict is enough to declare a node down.
    OneVerdictSuffices,
    /// Reconciliation skips the last range.
    LastRangeDropped,
    /// Records with future timestamps are not held back.
    HoldBackOff,
    /// Signatures of records received through reconciliation are not verified.
    SignatureUnchecked,
    /// A fan-out uses the nondeterministic iteration order of a hash map.
    HashOrder,
    /// A drained node stops its replicas before another node runs them.
    DrainDropsTheLast,
    /// A rollout does not wait for previously updated replicas to settle.
    GateIgnored,
    /// A rollout restarts after it was rolled back.
    RollbackUndone,
    /// Only one part of a partitioned zone is counted.
    SplitZoneCountedOnce,
    /// The previous leader's zone assignment is counted in addition to its successor's.
    AllotmentsAddedTwice,
    /// A quota is enforced only by the placer that offers a slot, not by the node that accepts it.
    QuotaAtPlacerOnly,
    /// A job coordinator that takes over a job reads only its own state, instead of a quorum's.
    TakeoverReadsOne,
    /// A voter that stores exclusive data accepts writes from a previous lease holder.
    FenceUnchecked,
    /// A result that only one job coordinator has recorded is reported as a batch's final result.
    ReceiptFromOne,
    /// A holder of exclusive work measures its lease from the time of the response instead of the request.
    LeaseFromTheAnswer,
    /// A voter forgets the leases that it granted when it restarts.
    VoterForgets,
    /// New voters grant leases before the previous voters have sealed their grants.
    FollowsUnsealed,
    /// A partitioned node keeps running workloads that should stop during a partition.
    StopAfterIgnored,
    /// A surrogate never returns the slot to its original holder.
    SurrogateStays,
    /// A custodian deletes a message as soon as it is sent, before the next node has persisted it.
    CustodyEndsEarly,
    /// A read of a shared store trusts the first voter that responds, instead of a quorum.
    ReadFromOne,
    /// A voter accepts a proposal that it promised another node to reject.
    PromiseBroken,
}

impl Plant {
    /// All defects.
    pub const ALL: [Self; 31] = [
        Self::SmallerReadingWins,
        Self::AnotherAuthorSupersedes,
        Self::DeletionForgotten,
        Self::TimerUnguarded,
        Self::PromiseBeforePersistence,
        Self::SelfDoubtOff,
        Self::AdmissionSkipped,
        Self::LoserDrainsFirst,
        Self::BothRivalsDrain,
        Self::OneVerdictSuffices,
        Self::LastRangeDropped,
        Self::HoldBackOff,
        Self::SignatureUnchecked,
        Self::HashOrder,
        Self::DrainDropsTheLast,
        Self::GateIgnored,
        Self::RollbackUndone,
        Self::SplitZoneCountedOnce,
        Self::AllotmentsAddedTwice,
        Self::QuotaAtPlacerOnly,
        Self::FenceUnchecked,
        Self::TakeoverReadsOne,
        Self::ReceiptFromOne,
        Self::LeaseFromTheAnswer,
        Self::VoterForgets,
        Self::FollowsUnsealed,
        Self::StopAfterIgnored,
        Self::SurrogateStays,
        Self::CustodyEndsEarly,
        Self::ReadFromOne,
        Self::PromiseBroken,
    ];

    /// Returns the defect's name, as shown in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SmallerReadingWins => "smaller-reading-wins",
            Self::AnotherAuthorSupersedes => "another-author-supersedes",
            Self::DeletionForgotten => "deletion-forgotten",
            Self::TimerUnguarded => "timer-unguarded",
            Self::PromiseBeforePersistence => "promise-before-persistence",
            Self::SelfDoubtOff => "self-doubt-off",
            Self::AdmissionSkipped => "admission-skipped",
            Self::LoserDrainsFirst => "loser-drains-first",
            Self::BothRivalsDrain => "both-rivals-drain",
            Self::OneVerdictSuffices => "one-verdict-suffices",
            Self::LastRangeDropped => "last-range-dropped",
            Self::HoldBackOff => "hold-back-off",
            Self::SignatureUnchecked => "signature-unchecked",
            Self::HashOrder => "hash-order",
            Self::DrainDropsTheLast => "drain-drops-the-last",
            Self::GateIgnored => "gate-ignored",
            Self::RollbackUndone => "rollback-undone",
            Self::SplitZoneCountedOnce => "split-zone-counted-once",
            Self::AllotmentsAddedTwice => "allotments-added-twice",
            Self::QuotaAtPlacerOnly => "quota-at-placer-only",
            Self::FenceUnchecked => "fence-unchecked",
            Self::TakeoverReadsOne => "takeover-reads-one",
            Self::ReceiptFromOne => "receipt-from-one",
            Self::LeaseFromTheAnswer => "lease-from-the-answer",
            Self::VoterForgets => "voter-forgets",
            Self::FollowsUnsealed => "follows-unsealed",
            Self::StopAfterIgnored => "stop-after-ignored",
            Self::SurrogateStays => "surrogate-stays",
            Self::CustodyEndsEarly => "custody-ends-early",
            Self::ReadFromOne => "read-from-one",
            Self::PromiseBroken => "promise-broken",
        }
    }
}

/// A defect in the handover of stored data to new voters. [`Plant`] is released and cannot gain variants.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum HandoverDefect {
    /// A new voter does not wait for the writes made since its initial copy.
    SkipsDelta,
    /// A new voter does not wait for the contents of objects.
    SkipsObjects,
}

impl HandoverDefect {
    /// All handover defects.
    pub const ALL: &[Self] = &[Self::SkipsDelta, Self::SkipsObjects];

    /// Returns the defect's name, as shown in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SkipsDelta => "handover-skips-delta",
            Self::SkipsObjects => "handover-skips-objects",
        }
    }

    /// Returns whether this defect is injected. Always false without the feature `plants`.
    #[cfg(not(feature = "plants"))]
    pub const fn is_on(self) -> bool {
        false
    }
}

#[cfg(feature = "plants")]
mod sown {
    use super::{HandoverDefect, Plant};
    use std::cell::Cell;

    thread_local! {
        static SOWN: Cell<Option<Plant>> = const { Cell::new(None) };
        static HANDOVER: Cell<Option<HandoverDefect>> = const { Cell::new(None) };
    }

    impl HandoverDefect {
        /// Sets the handover defect that is injected on this thread, or clears it with `None`.
        pub fn inject(defect: Option<Self>) {
            HANDOVER.set(defect);
        }

        /// Returns whether this defect is injected on this thread.
        pub fn is_on(self) -> bool {
            HANDOVER.get() == Some(self)
        }
    }

    /// Sets the defect that is injected on this thread, or clears it with `None`.
    pub fn sow(plant: Option<Plant>) {
        SOWN.set(plant);
    }

    /// Returns whether the defect is injected on this thread.
    pub fn on(plant: Plant) -> bool {
        SOWN.get() == Some(plant)
    }
}

#[cfg(feature = "plants")]
pub use sown::{on, sow};

/// Returns whether the defect is injected. Always false without the feature `plants`.
#[cfg(not(feature = "plants"))]
pub const fn on(_: Plant) -> bool {
    false
}
