//! Counts how often rare recovery branches run, so that the simulator can report those that it never tests.
//!
//! The counters belong to the current thread, are updated only with debug assertions, and affect no decision.

use std::cell::RefCell;

macro_rules! branches {
    ($($name:ident),* $(,)?) => {
        /// A branch of decision code that runs only after a fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "the place that marks a branch explains it")]
        pub enum Branch {
            $($name),*
        }

        impl Branch {
            /// All branches, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

branches! {
    ClockFloorLowered,
    ClockMovedBack,
    CopyCaughtUp,
    CopyRewroteUnconfirmedValue,
    JobBatchAbandoned,
    JobCoordinatorRecovered,
    JobLeaderAdoptedResult,
    JobLeaderStuck,
    JobNameConflict,
    JobOfferedAfterFinish,
    LeaseBallotsMixed,
    LeaseForgedBallotRefused,
    LeaseVoteSplit,
    MessageEvicted,
    RecordHeldBack,
    RecordStoreFull,
    RecordTimestampCorrected,
    RegisterForwardFailed,
    RegisterPromisePersisted,
    RegisterRoundChangedVoters,
    SlotReplicaBehind,
    SlotReplicaRestored,
    SlotWriteFenced,
    VoterInviteeFailed,
    VoterJoinedLate,
    VoterRosterMerged,
    VoterStateLost,
    DatabaseLoadRestarted,
    DatabaseSegmentsAbandoned,
    DatabaseStepDiscarded,
    DatabaseStoreFull,
    DatabaseStrayFound,
    DatabaseSwapFoundApplied,
    DatabaseSwapFoundLost,
    DatabaseSwapUnresolved,
    DatabaseTransactionRevoked,
    DatabaseWriterReplaced,
}

thread_local! {
    static COUNTS: RefCell<[u64; Branch::ALL.len()]> = const { RefCell::new([0; Branch::ALL.len()]) };
}

impl Branch {
    /// Whether this build counts branches.
    pub const ARE_COUNTED: bool = cfg!(debug_assertions);

    /// Records that this branch ran.
    #[inline]
    pub fn mark(self) {
        if Self::ARE_COUNTED {
            COUNTS.with_borrow_mut(|counts| counts[self as usize] += 1);
        }
    }

    /// Returns the branches that ran since the last call, and how often each did.
    pub fn take_counts() -> Vec<(Self, u64)> {
        let counts = COUNTS.replace([0; Self::ALL.len()]);
        Self::ALL.iter().copied().zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}
