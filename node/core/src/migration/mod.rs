//! Migrates a key-value store to another provider while it is in use.
//!
//! The nodes that run the workload coordinate through a [`Ledger`]: one key in the old store, updated by
//! compare-and-swap. Nodes in every zone can reach it, and no clock decides which provider is authoritative.
//!
//! 1. *Gathering.* Each node joins the ledger, and from then on tracks the keys that it writes.
//! 2. *Copying.* The first member copies all keys, and each member copies the keys that it tracked. A key is
//!    copied until it reads the same before and after the copy, so that the last of several copies is
//!    correct.
//! 3. *Frozen.* Members pause new operations and copy the remaining keys. The last member to become ready
//!    records *Moved*. If that takes too long, any member reverts to *Copying*, or after several attempts to
//!    *Cancelled*.
//!
//! A member that crashed has lost its tracked keys. It never becomes ready, so the store stays with the old
//! provider.

mod ledger;
#[cfg(test)]
mod tests;

pub use ledger::{LEDGER_PREFIX, LEDGERS, Ledger, Member, Phase, Progress, Report};

use orbweave_model::{Mono, NodeId, limit};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum duration of a freeze, chosen so that no operation waits a full second.
const FREEZE_MAX: Duration = Duration::from_millis(800);
/// Maximum number of freezes before the migration is cancelled. They are `FREEZE_PAUSE` apart.
const FREEZES_MAX: u32 = 5;
const FREEZE_PAUSE: Duration = Duration::from_secs(2);
/// Minimum duration of the gathering phase. A former holder, which is not required to join, may still be
/// serving a request.
const GATHER_MIN: Duration = Duration::from_millis(500);
/// Time without a change to the ledger after which the migration is cancelled.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// Interval at which the copier records its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The nodes and zones that may be writing to a workload's stores, as seen by one node. All of them must take
/// part in a migration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Writers {
    /// The writers in this node's zone, with their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The zones with writers. A member in each zone knows the individual nodes.
    pub zones: BTreeSet<String>,
}

/// A node's local migration state, which is not in the ledger.
#[derive(Debug, Clone, Default)]
pub struct Local {
    /// The nodes and zones that must take part.
    pub writers: Writers,
    /// Whether this node wrote to the old store before it started tracking keys.
    pub wrote_before: bool,
    /// Whether this node has reached the new provider and, if it is the copier, has emptied the new store.
    pub is_prepared: bool,
    /// This node's progress as the copier.
    pub progress: Progress,
    /// Whether this node, as the copier, has copied all keys.
    pub has_copied_all: bool,
    /// Whether this node has paused new operations, has none in flight, and has copied all tracked keys.
    pub is_drained: bool,
    /// The error that prevents this node from continuing, if any.
    pub failure: Option<String>,
}

/// Where a node sends store operations during a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// Operations wait, and writes in flight are not acknowledged: the migration may have completed without
    /// this node.
    Joining,
    /// Operations go to the old provider.
    Old,
    /// Operations wait until the freeze ends.
    Frozen,
    /// Operations go to the new provider.
    New,
}

/// The migration state machine of one node.
#[derive(Debug)]
pub struct Participant {
    me: Member,
    /// The phase and freeze count of the last ledger read, and when they were first seen.
    phase: Option<((Phase, u32), Mono)>,
    /// The version of the last ledger read, and when it was first seen.
    version: Option<(u64, Mono)>,
}

impl Participant {
    /// Creates a participant that has not read the ledger yet.
    pub fn new(me: Member) -> Self {
        Self { me, phase: None, version: None }
    }

    /// Returns whether this node is the copier, the member that copies all keys.
    pub fn is_copier(&self, ledger: &Ledger) -> bool {
        self.member_index(ledger) == Some(0)
    }

    /// Returns where operations must go according to `ledger`.
    pub fn gate(&self, ledger: &Ledger) -> Gate {
        match ledger.phase {
            Phase::Moved => Gate::New,
            Phase::Cancelled => Gate::Old,
            _ if self.member_index(ledger).is_none() => Gate::Joining,
            Phase::Frozen => Gate::Frozen,
            Phase::Gathering | Phase::Copying => Gate::Old,
        }
    }

    /// Returns the ledger to compare-and-swap in, or `None` if no change is needed. Pass the default ledger
    /// if none exists yet.
    pub fn propose(&mut self, now: Mono, ledger: &Ledger, local: &Local) -> Option<Ledger> {
        if ledger.phase.is_final() {
            return None;
        }
        let mut next = ledger.clone();
        if let Err(why) = self.advance(now, &mut next, local) {
            (next.phase, next.why) = (Phase::Cancelled, Some(why.to_string()));
        }
        (next != *ledger).then(|| Ledger { version: ledger.version.saturating_add(1), ..next })
    }

    fn advance(&mut self, now: Mono, ledger: &mut Ledger, local: &Local) -> Result<(), CancelReason> {
        if self.version.is_some_and(|(seen, _)| ledger.version < seen) {
            return Err(CancelReason::DataLost);
        }
        let in_phase = unchanged_for(&mut self.phase, (ledger.phase, ledger.freezes), now);
        let unchanged = unchanged_for(&mut self.version, ledger.version, now);
        if let Some(why) = &local.failure {
            return Err(CancelReason::Local(why.clone()));
        }
        let Some(index) = self.member_index(ledger) else { return self.join(ledger, local) };
        let absent = ledger.absent_writers(&local.writers);
        let may_be_ready = absent.is_empty() && local.is_prepared;
        if index == 0 && (local.has_copied_all || unchanged >= PROGRESS_INTERVAL) {
            ledger.progress = local.progress;
        }
        match ledger.phase {
            Phase::Gathering => {
                ledger.members[index].is_ready |= may_be_ready && in_phase >= GATHER_MIN;
                if ledger.all_ready() {
                    ledger.enter_phase(Phase::Copying);
                } else if unchanged >= STALLED_AFTER {
                    return Err(CancelReason::Absent { nodes: ledger.format_stragglers(absent) });
                }
            }
            Phase::Copying if unchanged >= STALLED_AFTER => {
                return Err(CancelReason::CopyStalled { node: ledger.members[0].name.clone() });
            }
            Phase::Copying
                if index == 0
                    && local.has_copied_all
                    && (ledger.freezes == 0 || in_phase >= FREEZE_PAUSE) =>
            {
                ledger.freezes = ledger.freezes.saturating_add(1);
                ledger.enter_phase(Phase::Frozen);
            }
            Phase::Frozen => {
                ledger.members[index].is_ready |= may_be_ready && local.is_drained;
                if ledger.all_ready() {
                    ledger.phase = Phase::Moved;
                } else if in_phase >= FREEZE_MAX && ledger.freezes >= FREEZES_MAX {
                    return Err(CancelReason::FreezeTimedOut { nodes: ledger.format_stragglers(absent) });
                } else if in_phase >= FREEZE_MAX {
                    ledger.enter_phase(Phase::Copying);
                }
            }
            Phase::Copying | Phase::Moved | Phase::Cancelled => {}
        }
        Ok(())
    }

    fn join(&self, ledger: &mut Ledger, local: &Local) -> Result<(), CancelReason> {
        let name = &self.me.name;
        if ledger.members.iter().any(|member| member.node == self.me.node) {
            return Err(CancelReason::Restarted { name: name.clone() });
        }
        if local.wrote_before && ledger.phase != Phase::Gathering {
            return Err(CancelReason::JoinedLate { name: name.clone() });
        }
        if ledger.members.len() >= limit::MEMBERS_MAX {
            return Err(CancelReason::TooManyMembers);
        }
        ledger.members.push(self.me.clone());
        Ok(())
    }

    fn member_index(&self, ledger: &Ledger) -> Option<usize> {
        ledger.members.iter().position(|member| (member.node, member.life) == (self.me.node, self.me.life))
    }
}

/// Why a participant cancels the migration.
#[derive(Debug, thiserror::Error)]
enum CancelReason {
    #[error("the old provider lost data during the migration")]
    DataLost,
    #[error("{} did not take part", .nodes)]
    Absent { nodes: String },
    #[error("{} stopped copying", .node)]
    CopyStalled { node: String },
    #[error("{} did not copy the last writes in time", .nodes)]
    FreezeTimedOut { nodes: String },
    #[error("{name} was restarted during the migration")]
    Restarted { name: String },
    #[error("{name} joined the migration after copying had started")]
    JoinedLate { name: String },
    #[error("more than {} nodes run the workload", limit::MEMBERS_MAX)]
    TooManyMembers,
    /// The driver reported a failure on this node.
    #[error("{0}")]
    Local(String),
}

/// Records `value` in `seen`, and returns how long it has been unchanged.
fn unchanged_for<T: PartialEq>(seen: &mut Option<(T, Mono)>, value: T, now: Mono) -> Duration {
    seen.take_if(|(before, _)| *before != value);
    now.since(seen.get_or_insert((value, now)).1)
}
