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

/// Whether this build supports defect injection. Binaries meant for release fail to compile if this is
/// `true`.
pub const SOWABLE: bool = cfg!(feature = "plants");

/// A defect that the simulator can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plant {
    /// Injected defect: merging two versions of a record prefers the one with the older timestamp.
    SmallerReadingWins,
    /// Injected defect: a merge lets a newer record from another author supersede the existing record.
    AnotherAuthorSupersedes,
    /// Injected defect: a node loses its records of deletions when it restarts.
    DeletionForgotten,
    /// Injected defect: the timer for refilling a vacant replica slot takes effect even though a node holds
    /// the slot again.
    TimerUnguarded,
    /// Injected defect: a node acts on a new record, for example by making a promise to a peer, before the
    /// record is persisted.
    PromiseBeforePersistence,
    /// Injected defect: a node does not suspect its own isolation after losing contact with most other
    /// members. It therefore declares them down without delay.
    SelfDoubtOff,
    /// Injected defect: a candidate node accepts every offered slot, without checking that it meets the
    /// workload's requirements.
    AdmissionSkipped,
    /// Injected defect: the replica that loses a conflict over a slot drains before the winning replica is
    /// running.
    LoserDrainsFirst,
    /// Injected defect: when two replicas have conflicting claims on a slot, both drain.
    BothRivalsDrain,
    /// Injected defect: a report from a single heartbeat watcher is enough to declare a node down.
    OneVerdictSuffices,
    /// Injected defect: reconciliation skips the last range of records.
    LastRangeDropped,
    /// Injected defect: records with timestamps in the future are applied immediately instead of being
    /// deferred.
    HoldBackOff,
    /// Injected defect: signatures of records received through reconciliation are not verified.
    SignatureUnchecked,
    /// Injected defect: a node sends messages to its peers in the nondeterministic iteration order of a hash
    /// map.
    HashOrder,
    /// Injected defect: a drained node stops its replicas before another node runs them.
    DrainDropsTheLast,
    /// Injected defect: a rollout continues without waiting for the already updated replicas to run stably
    /// for the `settle` time.
    GateIgnored,
    /// Injected defect: a rollout restarts after it was rolled back.
    RollbackUndone,
    /// Injected defect: when a partition splits a zone, other zones count only one of its parts.
    SplitZoneCountedOnce,
    /// Injected defect: after a zone changes its leader, the zone's replica slots are counted twice: once as
    /// declared by the old leader, and once by the new leader.
    AllotmentsAddedTwice,
    /// Injected defect: a quota is enforced only by the node that offers a slot, not by the node that accepts
    /// it.
    QuotaAtPlacerOnly,
    /// Injected defect: when a job coordinator takes over a job, it reads only its own copy of the job's
    /// state instead of a quorum of copies.
    TakeoverReadsOne,
    /// Injected defect: a voter that stores the data of exclusive work accepts writes from a previous lease
    /// holder.
    FenceUnchecked,
    /// Injected defect: a batch's result is reported as final after only one job coordinator has recorded it.
    ReceiptFromOne,
    /// Injected defect: a node measures its lease on exclusive work from the time at which it received the
    /// grant, instead of the time at which it sent the request.
    LeaseFromTheAnswer,
    /// Injected defect: a voter loses its record of the leases that it granted when it restarts.
    VoterForgets,
    /// Injected defect: after a change of voters, the new voters grant leases before the previous voters have
    /// committed to granting no more.
    FollowsUnsealed,
    /// Injected defect: a partitioned node keeps running workloads that should stop during a partition.
    StopAfterIgnored,
    /// Injected defect: a temporary replacement replica never returns its slot to the original holder after
    /// that node becomes reachable again.
    SurrogateStays,
    /// Injected defect: a node that has custody of a message deletes it as soon as it is sent, before the
    /// next node has persisted it.
    CustodyEndsEarly,
    /// Injected defect: a read of a shared store trusts the first voter that responds, instead of a quorum.
    ReadFromOne,
    /// Injected defect: a voter accepts a Paxos proposal that it promised another node to reject.
    PromiseBroken,
}

impl Plant {
    /// All variants of this enum. The defects in [`DataDefect`] are not included.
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

/// A defect that the simulator can inject into the handling of stored data. It is a separate type because
/// [`Plant`] is part of the released API and cannot gain variants.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DataDefect {
    /// Injected defect: a new voter does not wait for the writes made since its initial copy of the store.
    SkipsWritesAfterInitialCopy,
    /// Injected defect: a new voter does not wait until the contents of stored objects have been copied to
    /// it.
    SkipsObjectCopy,
    /// Injected defect: of two concurrent specifications the later one wins, and the other's stores are deleted.
    LaterSpecificationWins,
    /// Injected defect: the copies of a value are compared only by their ballots.
    ValuesUnverified,
    /// Injected defect: a wiped voter joins its voter set again with the data of the previous set.
    WipedVoterVotesEarly,
    /// Injected defect: a node ignores the evidence that its disk went back in time.
    RollbackUndetected,
    /// Injected defect: a wiped voter of exclusive work counts as a copy, and does not restore the data.
    WipedVoterCountsAsCopy,
    /// Injected defect: new exclusive work is accepted however few nodes are reachable.
    ExclusiveWorkNeedsNoQuorum,
    /// Injected defect: a mirror copies from another mirror even if that one is older.
    MirrorFollowsOlderCopy,
    /// Injected defect: a mirror takes itself for complete without comparing digests.
    MirrorSkipsDigest,
    /// Injected defect: a voter sends a mirror values that no quorum has confirmed.
    MirrorValuesUnconfirmed,
    /// Injected defect: a voter that reaches no other sends a mirror its own values.
    MirrorServedWithoutQuorum,
    /// Injected defect: a mirror shows changes before they are on its disk.
    MirrorAppliesBeforeDisk,
    /// Injected defect: a write to a mirror goes to its home.
    MirrorAcceptsWrites,
    /// Injected defect: a site's stores get voters in any zone.
    SiteDataLeavesHome,
    /// Injected defect: a store serves guests while it is being restored.
    ServesDuringRestore,
    /// Injected defect: the nodes of a zone refuse each other once their certificates have expired.
    ExpiryBreaksSite,
    /// Injected defect: a message is acknowledged before its second copy is durable.
    MessageOnOneDisk,
    /// Injected defect: no node takes over the queue of a lost one.
    QueueNotTakenOver,
    /// Injected defect: a replica's messages do not wait for those that it published on another node.
    OrderEndsAtFailover,
    /// Injected defect: a message for every site is not kept for those that are out of reach.
    OfflineSiteSkipped,
    /// Injected defect: a database's commit whose response was lost counts as not applied.
    LostSwapCountsAsFailed,
    /// Injected defect: a read of a database uses the last known head.
    ReadSkipsHead,
    /// Injected defect: a transaction reveals the changes of its predecessor before a quorum has them.
    UnconfirmedPagesRevealed,
    /// Injected defect: a sweep also deletes the blobs of the current epoch, which a later head may refer to.
    SweepIgnoresEpoch,
    /// Injected defect: a compaction also drops the part of the log that was written while it ran.
    CompactionDropsNewerLog,
}

impl DataDefect {
    /// The defects that runs with sites and mirrors expose.
    pub const OF_SITES: &[Self] = &[
        Self::MirrorFollowsOlderCopy,
        Self::MirrorSkipsDigest,
        Self::MirrorValuesUnconfirmed,
        Self::MirrorServedWithoutQuorum,
        Self::MirrorAppliesBeforeDisk,
        Self::MirrorAcceptsWrites,
        Self::SiteDataLeavesHome,
        Self::ServesDuringRestore,
        Self::ExpiryBreaksSite,
    ];

    /// The defects that runs with ordered messages expose.
    pub const OF_MESSAGES: &[Self] = &[
        Self::MessageOnOneDisk,
        Self::QueueNotTakenOver,
        Self::OrderEndsAtFailover,
        Self::OfflineSiteSkipped,
    ];

    /// The defects that runs with databases expose.
    pub const OF_DATABASES: &[Self] = &[
        Self::LostSwapCountsAsFailed,
        Self::ReadSkipsHead,
        Self::UnconfirmedPagesRevealed,
        Self::SweepIgnoresEpoch,
        Self::CompactionDropsNewerLog,
    ];

    /// All other variants of this enum.
    pub const ALL: &[Self] = &[
        Self::SkipsWritesAfterInitialCopy,
        Self::SkipsObjectCopy,
        Self::LaterSpecificationWins,
        Self::ValuesUnverified,
        Self::WipedVoterVotesEarly,
        Self::RollbackUndetected,
        Self::WipedVoterCountsAsCopy,
        Self::ExclusiveWorkNeedsNoQuorum,
    ];

    /// Returns the defect's name, as shown in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SkipsWritesAfterInitialCopy => "handover-skips-delta",
            Self::SkipsObjectCopy => "handover-skips-objects",
            Self::LaterSpecificationWins => "later-specification-wins",
            Self::ValuesUnverified => "values-unverified",
            Self::WipedVoterVotesEarly => "wiped-voter-votes-early",
            Self::RollbackUndetected => "rollback-undetected",
            Self::MirrorFollowsOlderCopy => "mirror-follows-older-copy",
            Self::MirrorSkipsDigest => "mirror-skips-digest",
            Self::MirrorValuesUnconfirmed => "mirror-values-unconfirmed",
            Self::MirrorServedWithoutQuorum => "mirror-served-without-quorum",
            Self::MirrorAppliesBeforeDisk => "mirror-applies-before-disk",
            Self::MirrorAcceptsWrites => "mirror-accepts-writes",
            Self::SiteDataLeavesHome => "site-data-leaves-home",
            Self::ServesDuringRestore => "serves-during-restore",
            Self::ExpiryBreaksSite => "expiry-breaks-site",
            Self::MessageOnOneDisk => "message-on-one-disk",
            Self::QueueNotTakenOver => "queue-not-taken-over",
            Self::OrderEndsAtFailover => "order-ends-at-failover",
            Self::OfflineSiteSkipped => "offline-site-skipped",
            Self::WipedVoterCountsAsCopy => "wiped-voter-counts-as-copy",
            Self::ExclusiveWorkNeedsNoQuorum => "exclusive-work-needs-no-quorum",
            Self::LostSwapCountsAsFailed => "lost-swap-counts-as-failed",
            Self::ReadSkipsHead => "read-skips-head",
            Self::UnconfirmedPagesRevealed => "unconfirmed-pages-revealed",
            Self::SweepIgnoresEpoch => "sweep-ignores-epoch",
            Self::CompactionDropsNewerLog => "compaction-drops-newer-log",
        }
    }

    /// Returns whether this defect is injected. Always false without the feature `plants`.
    #[cfg(not(feature = "plants"))]
    pub const fn is_on(self) -> bool {
        false
    }
}

#[cfg(feature = "plants")]
mod enabled {
    use super::{DataDefect, Plant};
    use std::cell::Cell;

    thread_local! {
        static SOWN: Cell<Option<Plant>> = const { Cell::new(None) };
        static DATA_DEFECT: Cell<Option<DataDefect>> = const { Cell::new(None) };
    }

    impl DataDefect {
        /// Sets the data defect that is injected on this thread, or clears it with `None`.
        pub fn inject(defect: Option<Self>) {
            DATA_DEFECT.set(defect);
        }

        /// Returns whether this defect is injected on this thread.
        pub fn is_on(self) -> bool {
            DATA_DEFECT.get() == Some(self)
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
pub use enabled::{on, sow};

/// Returns whether the defect is injected. Always false without the feature `plants`.
#[cfg(not(feature = "plants"))]
pub const fn on(_: Plant) -> bool {
    false
}
