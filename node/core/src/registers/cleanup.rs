//! Garbage collection of deleted registers. Once all voters have a register's tombstone, each of them removes
//! the register. Expired values are deleted in the same way.

use super::view::RegistersView;
use super::{RegisterId, Registers};
use crate::context::Context;
use crate::replica::ballot_time_at;
use std::time::Duration;

/// Interval between scans for deleted registers.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// How long a deleted key's tombstone is retained. During this time, a writer that received no response can
/// still learn the outcome of its write.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(60);
/// How long a voter retains a tombstone if another voter is primarily responsible for removing it.
const FALLBACK_TOMBSTONE_RETENTION: Duration = Duration::from_secs(300);
/// Maximum number of a workload's registers that one cleanup scan removes. If there are more, the next scan
/// follows after `CLEANUP_CONTINUATION_DELAY`.
const TOMBSTONE_REMOVALS_PER_SCAN_MAX: usize = 256;
const CLEANUP_CONTINUATION_DELAY: Duration = Duration::from_millis(500);

impl Registers {
    /// Schedules an immediate cleanup. Called when this node holds stores that it no longer needs.
    pub fn schedule_cleanup(&mut self, ctx: &Context) {
        self.next_tombstone_cleanup_at = ctx.now.mono;
    }

    pub(super) fn run_cleanup(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        if ctx.now.mono < self.next_tombstone_cleanup_at {
            return;
        }
        self.next_tombstone_cleanup_at = ctx.now.mono + CLEANUP_INTERVAL;
        self.drop_obsolete_stores(ctx, view);
        self.copies.close_idle_sessions(ctx.now.mono);
        let (now, wall) = (ctx.now.mono, ctx.wall_time());
        let may_forget = now >= self.keep_tombstones_until;
        let mut deleted: Vec<RegisterId> = Vec::new();
        for (workload, replica) in &mut self.replicas {
            replica.expire_promises(ballot_time_at(wall - TOMBSTONE_RETENTION));
            let Some(voters) = view.store_lookup.voters(workload) else { continue };
            if view.store_lookup.own_voter_set_id(workload).is_none() {
                continue;
            }
            let own_index = voters.nodes.iter().position(|node| *node == ctx.me).unwrap_or(0);
            let is_responsible =
                |key: &str| key.bytes().map(usize::from).sum::<usize>() % voters.nodes.len() == own_index;
            let retention = |key: &str| {
                if is_responsible(key) { TOMBSTONE_RETENTION } else { FALLBACK_TOMBSTONE_RETENTION }
            };
            let after = self.cleanup_cursors.remove(workload);
            let far_promise = replica.promise_known_to_all(&voters.nodes, ctx.me, wall);
            let mut old = replica
                .deleted_or_expired_registers(after.as_ref(), (now, wall))
                .filter(|((_, key), age, has_value)| {
                    // The responsible voter deletes an expired value even if other voters are unreachable.
                    if *has_value { is_responsible(key) } else { may_forget && *age > retention(key) }
                })
                .peekable();
            if let Some(time) = far_promise.filter(|_| old.peek().is_some()) {
                self.proposer_state.raise_ballot_floor(workload, time);
            }
            let found = old.by_ref().take(TOMBSTONE_REMOVALS_PER_SCAN_MAX).map(|(key, ..)| key.clone());
            deleted.extend(found.map(|key| (workload.clone(), key)));
            if old.next().is_some()
                && let Some((_, last)) = deleted.last()
            {
                self.cleanup_cursors.insert(workload.clone(), last.clone());
                self.next_tombstone_cleanup_at = ctx.now.mono + CLEANUP_CONTINUATION_DELAY;
            }
        }
        for register in deleted {
            if !self.proposer_state.has_round_in_progress(&register)
                && let Some(voters) = view.store_lookup.voters(&register.0)
            {
                self.start_round_with_tasks(ctx, view, &register, voters, (Vec::new(), None));
            }
        }
    }
}
