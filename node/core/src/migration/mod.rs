//! Moves a key-value store to another provider while it is used.
//!
//! The nodes that run the workload agree through a [`Ledger`]: one key of the old store, changed by compare-and-swap. All
//! of them reach it, in whichever zone they are, and no clock decides which provider holds.
//!
//! 1. *Gathering.* Each node joins the ledger, and from then on notes the keys that it writes.
//! 2. *Copying.* The first member copies all keys, and each member those that it noted. A key is copied until it reads
//!    the same after the copy as before, so that the last of several copies is right.
//! 3. *Frozen.* Members hold new operations back, and copy the rest. The last one that is ready records *Moved*. If that
//!    takes too long any member goes back to *Copying*, and after some attempts to *Cancelled*.
//!
//! A member that crashed has lost its notes. It never gets ready, so the store stays where it was.

mod ledger;
#[cfg(test)]
mod tests;

pub use ledger::{LEDGER_PREFIX, LEDGERS, Ledger, Member, Phase, Progress, Report};

use orbweave_model::{Mono, NodeId, limit};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A freeze is ended after this, so that no operation waits for a second.
const FREEZE_MAX: Duration = Duration::from_millis(800);
/// Freezes before the migration is cancelled, and the time between two.
const FREEZES_MAX: u32 = 5;
const FREEZE_PAUSE: Duration = Duration::from_secs(2);
/// Gathering lasts at least so long: a former holder, for which nobody waits, may still answer a request.
const GATHER_MIN: Duration = Duration::from_millis(500);
/// A ledger that does not change for so long is cancelled.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// The copier records its progress so often.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);

/// Who may be writing to a workload's stores, as one node sees it. All of them must take part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Writers {
    /// Nodes of its own zone, with their names.
    pub nodes: BTreeMap<NodeId, String>,
    /// Zones; a member there knows their nodes.
    pub zones: BTreeSet<String>,
}

/// What a node knows beside the ledger.
#[derive(Debug, Clone, Default)]
pub struct Local {
    /// Who must take part.
    pub writers: Writers,
    /// Whether it wrote to the old store before it began to note keys.
    pub wrote_before: bool,
    /// Whether it reached the new provider and, as the copier, has emptied it.
    pub is_prepared: bool,
    /// What it has done as the copier.
    pub progress: Progress,
    /// Whether that is all.
    pub has_copied_all: bool,
    /// Whether it holds operations back, has none under way, and has copied all that it noted.
    pub is_drained: bool,
    /// Why it cannot go on.
    pub failure: Option<String>,
}

/// Where a node sends operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// Nowhere yet, and writes that are under way are not acknowledged: others may have moved without it.
    Joining,
    /// To the old provider.
    Old,
    /// Nowhere yet.
    Frozen,
    /// To the new provider.
    New,
}

/// One node's part in a migration.
#[derive(Debug)]
pub struct Participant {
    me: Member,
    /// The phase and the freezes of the last ledger, and since when it has them.
    phase: Option<((Phase, u32), Mono)>,
    /// The same of its version.
    version: Option<(u64, Mono)>,
}

impl Participant {
    /// It has not seen the ledger yet.
    pub fn new(me: Member) -> Self {
        Self { me, phase: None, version: None }
    }

    /// Whether it is the one that copies all keys.
    pub fn is_copier(&self, ledger: &Ledger) -> bool {
        self.index(ledger) == Some(0)
    }

    /// Where operations go by this ledger.
    pub fn gate(&self, ledger: &Ledger) -> Gate {
        match ledger.phase {
            Phase::Moved => Gate::New,
            Phase::Cancelled => Gate::Old,
            _ if self.index(ledger).is_none() => Gate::Joining,
            Phase::Frozen => Gate::Frozen,
            Phase::Gathering | Phase::Copying => Gate::Old,
        }
    }

    /// What to swap the ledger for, if anything. The default stands for a ledger that is not there.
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
        let in_phase = age(&mut self.phase, (ledger.phase, ledger.freezes), now);
        let unchanged = age(&mut self.version, ledger.version, now);
        if let Some(why) = &local.failure {
            return Err(CancelReason::Local(why.clone()));
        }
        let Some(index) = self.index(ledger) else { return self.join(ledger, local) };
        let absent = ledger.absent(&local.writers);
        let may_be_ready = absent.is_empty() && local.is_prepared;
        if index == 0 && (local.has_copied_all || unchanged >= PROGRESS_EVERY) {
            ledger.progress = local.progress;
        }
        match ledger.phase {
            Phase::Gathering => {
                ledger.members[index].is_ready |= may_be_ready && in_phase >= GATHER_MIN;
                if ledger.is_ready() {
                    ledger.enter(Phase::Copying);
                } else if unchanged >= STALLED_AFTER {
                    return Err(CancelReason::Absent { nodes: ledger.late(absent) });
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
                ledger.enter(Phase::Frozen);
            }
            Phase::Frozen => {
                ledger.members[index].is_ready |= may_be_ready && local.is_drained;
                if ledger.is_ready() {
                    ledger.phase = Phase::Moved;
                } else if in_phase >= FREEZE_MAX && ledger.freezes >= FREEZES_MAX {
                    return Err(CancelReason::FreezeTimedOut { nodes: ledger.late(absent) });
                } else if in_phase >= FREEZE_MAX {
                    ledger.enter(Phase::Copying);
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

    fn index(&self, ledger: &Ledger) -> Option<usize> {
        ledger.members.iter().position(|member| (member.node, member.life) == (self.me.node, self.me.life))
    }
}

/// Why a participant cancels the migration.
#[derive(Debug, thiserror::Error)]
enum CancelReason {
    #[error("the old provider lost data meanwhile")]
    DataLost,
    #[error("{} did not take part", .nodes)]
    Absent { nodes: String },
    #[error("{} stopped copying", .node)]
    CopyStalled { node: String },
    #[error("{} did not copy the last writes in time", .nodes)]
    FreezeTimedOut { nodes: String },
    #[error("{name} was restarted meanwhile")]
    Restarted { name: String },
    #[error("{name} heard of it only after the copy began")]
    JoinedLate { name: String },
    #[error("more than {} nodes run the workload", limit::MEMBERS_MAX)]
    TooManyMembers,
    /// The driver reported a failure on this node.
    #[error("{0}")]
    Local(String),
}

/// For how long a value has been the same.
fn age<T: PartialEq>(seen: &mut Option<(T, Mono)>, value: T, now: Mono) -> Duration {
    seen.take_if(|(before, _)| *before != value);
    now.since(seen.get_or_insert((value, now)).1)
}
