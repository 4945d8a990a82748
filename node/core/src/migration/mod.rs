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

/// Maximum time for which store operations are paused while a migration copies the last writes. The value
/// ensures that no operation waits a full second.
const OPERATION_PAUSE_DURATION_MAX: Duration = Duration::from_millis(800);
/// Maximum number of attempts to pause store operations and complete the migration. If all fail, the
/// migration is cancelled. The attempts are `OPERATION_PAUSE_RETRY_DELAY` apart.
const OPERATION_PAUSE_ATTEMPTS_MAX: u32 = 5;
const OPERATION_PAUSE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Minimum duration of a migration's first phase, in which nodes join it. A node that recently gave up its
/// slot need not join, so this delay lets it finish a request in progress.
const JOIN_PHASE_DURATION_MIN: Duration = Duration::from_millis(500);
/// Time after which a migration is cancelled if its shared state (the ledger) has not changed.
const MIGRATION_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the node that copies all keys records its progress in the ledger.
const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The nodes and zones that may be writing to a workload's stores, as seen by one node. All of them must take
/// part in a migration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Writers {
    /// The writers in this node's zone, with their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// The zones that contain nodes that may write to the stores. In each zone, the nodes that take part in
    /// the migration track the individual writers.
    pub zones: BTreeSet<String>,
}

/// The part of a node's migration state that is local to the node and not stored in the shared ledger.
#[derive(Debug, Clone, Default)]
pub struct Local {
    /// The nodes and zones that may write to the store, all of which must take part in the migration.
    pub writers: Writers,
    /// Whether this node wrote to the old store before it started to track its writes for the migration.
    pub wrote_before: bool,
    /// Whether this node is ready for copying to start: it has connected to the new provider. The node that
    /// copies all keys must also have emptied the new store.
    pub is_prepared: bool,
    /// The copy progress, if this node is the one that copies all keys.
    pub progress: Progress,
    /// Whether this node is the one that copies all keys, and has finished copying them.
    pub has_copied_all: bool,
    /// Whether this node is ready for the switch to the new provider: it has paused new store operations, has
    /// none in flight, and has copied the keys that it wrote during the migration.
    pub is_drained: bool,
    /// The error that prevents this node from continuing, if any.
    pub failure: Option<String>,
}

/// The routing of a node's store operations during a migration: to the old provider, to the new provider, or
/// paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// This node has not joined the migration yet. Operations wait, and writes in flight are not
    /// acknowledged, because the migration may have completed without this node.
    Joining,
    /// Operations go to the old provider.
    Old,
    /// Operations are paused while the last writes are copied to the new provider.
    Frozen,
    /// Operations go to the new provider.
    New,
}

/// The migration state machine of one node.
#[derive(Debug)]
pub struct Participant {
    local_member: Member,
    /// The phase and freeze count in the most recently read ledger, and when this node first observed those
    /// values.
    observed_phase: Option<((Phase, u32), Mono)>,
    /// The version of the most recently read ledger, and when this node first observed that version.
    observed_ledger_version: Option<(u64, Mono)>,
}

impl Participant {
    /// Creates a participant that has not read the ledger yet.
    pub fn new(me: Member) -> Self {
        Self { local_member: me, observed_phase: None, observed_ledger_version: None }
    }

    /// Returns whether this node is the copier, the member that copies all keys.
    pub fn is_copier(&self, ledger: &Ledger) -> bool {
        self.member_index(ledger) == Some(0)
    }

    /// Returns where this node must send store operations, according to `ledger`.
    pub fn gate(&self, ledger: &Ledger) -> Gate {
        match ledger.phase {
            Phase::Moved => Gate::New,
            Phase::Cancelled => Gate::Old,
            _ if self.member_index(ledger).is_none() => Gate::Joining,
            Phase::Frozen => Gate::Frozen,
            Phase::Gathering | Phase::Copying => Gate::Old,
        }
    }

    /// Advances the migration, and returns the updated ledger that the caller must write with
    /// compare-and-swap. Returns `None` if no change is needed. Pass the default ledger if none exists yet.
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
        if self.observed_ledger_version.is_some_and(|(seen, _)| ledger.version < seen) {
            return Err(CancelReason::OldProviderLostData);
        }
        let in_phase = time_since_last_change(&mut self.observed_phase, (ledger.phase, ledger.freezes), now);
        let unchanged = time_since_last_change(&mut self.observed_ledger_version, ledger.version, now);
        if let Some(why) = &local.failure {
            return Err(CancelReason::LocalFailure(why.clone()));
        }
        let Some(index) = self.member_index(ledger) else { return self.join(ledger, local) };
        let absent = ledger.absent_writers(&local.writers);
        let may_be_ready = absent.is_empty() && local.is_prepared;
        if index == 0 && (local.has_copied_all || unchanged >= PROGRESS_REPORT_INTERVAL) {
            ledger.progress = local.progress;
        }
        match ledger.phase {
            Phase::Gathering => {
                ledger.members[index].is_ready |= may_be_ready && in_phase >= JOIN_PHASE_DURATION_MIN;
                if ledger.are_all_members_ready() {
                    ledger.enter_phase(Phase::Copying);
                } else if unchanged >= MIGRATION_STALL_TIMEOUT {
                    return Err(CancelReason::WritersDidNotJoin {
                        nodes: ledger.format_awaited_nodes(absent),
                    });
                }
            }
            Phase::Copying if unchanged >= MIGRATION_STALL_TIMEOUT => {
                return Err(CancelReason::CopyStalled { node_name: ledger.members[0].name.clone() });
            }
            Phase::Copying
                if index == 0
                    && local.has_copied_all
                    && (ledger.freezes == 0 || in_phase >= OPERATION_PAUSE_RETRY_DELAY) =>
            {
                ledger.freezes = ledger.freezes.saturating_add(1);
                ledger.enter_phase(Phase::Frozen);
            }
            Phase::Frozen => {
                ledger.members[index].is_ready |= may_be_ready && local.is_drained;
                if ledger.are_all_members_ready() {
                    ledger.phase = Phase::Moved;
                } else if in_phase >= OPERATION_PAUSE_DURATION_MAX
                    && ledger.freezes >= OPERATION_PAUSE_ATTEMPTS_MAX
                {
                    return Err(CancelReason::FinalCopyTimedOut {
                        nodes: ledger.format_awaited_nodes(absent),
                    });
                } else if in_phase >= OPERATION_PAUSE_DURATION_MAX {
                    ledger.enter_phase(Phase::Copying);
                }
            }
            Phase::Copying | Phase::Moved | Phase::Cancelled => {}
        }
        Ok(())
    }

    fn join(&self, ledger: &mut Ledger, local: &Local) -> Result<(), CancelReason> {
        let name = &self.local_member.name;
        if ledger.members.iter().any(|member| member.node == self.local_member.node) {
            return Err(CancelReason::MemberRestarted { name: name.clone() });
        }
        if local.wrote_before && ledger.phase != Phase::Gathering {
            return Err(CancelReason::MemberJoinedLate { name: name.clone() });
        }
        if ledger.members.len() >= limit::MEMBERS_MAX {
            return Err(CancelReason::TooManyMembers);
        }
        ledger.members.push(self.local_member.clone());
        Ok(())
    }

    fn member_index(&self, ledger: &Ledger) -> Option<usize> {
        ledger
            .members
            .iter()
            .position(|member| (member.node, member.life) == (self.local_member.node, self.local_member.life))
    }
}

/// The reason why a participant cancels the migration.
#[derive(Debug, thiserror::Error)]
enum CancelReason {
    #[error("the store's old provider (storage backend) lost data during the migration")]
    OldProviderLostData,
    #[error("{} did not take part in the migration", .nodes)]
    WritersDidNotJoin { nodes: String },
    #[error("{} stopped copying the keys", .node_name)]
    CopyStalled { node_name: String },
    #[error("{} did not copy the last writes in time", .nodes)]
    FinalCopyTimedOut { nodes: String },
    #[error("node {name} was restarted during the store's migration")]
    MemberRestarted { name: String },
    #[error("node {name} joined the store's migration too late, after copying had started")]
    MemberJoinedLate { name: String },
    #[error("more than {} nodes run the workload, which is too many for a migration", limit::MEMBERS_MAX)]
    TooManyMembers,
    /// The driver reported a failure on this node.
    #[error("{0}")]
    LocalFailure(String),
}

/// Records `value` in `seen`, and returns how long it has been unchanged.
fn time_since_last_change<T: PartialEq>(seen: &mut Option<(T, Mono)>, value: T, now: Mono) -> Duration {
    seen.take_if(|(before, _)| *before != value);
    now.since(seen.get_or_insert((value, now)).1)
}
