//! What is deleted goes: first all voters hold the deletion, then each forgets the register. A value whose
//! time is over is deleted the same way.

use super::view::View;
use super::{Register, Registers};
use crate::context::Context;
use crate::replica::ballot_at;
use std::time::Duration;

/// How often it is looked for what is deleted.
const EVERY: Duration = Duration::from_secs(10);
/// A deletion is kept for so long, so that whoever wrote before it and got no answer can tell what became
/// of that.
const KEPT: Duration = Duration::from_secs(60);
/// The same for voters that are not the first to remove it.
const KEPT_BY_OTHERS: Duration = Duration::from_secs(300);
/// Registers of one workload that one look removes, and the next look where there are more.
const AT_ONCE_MAX: usize = 256;
const NEXT_PART: Duration = Duration::from_millis(500);

impl Registers {
    /// Some stores are no longer needed here.
    pub fn clean_soon(&mut self, ctx: &Context) {
        self.next_cleaning = ctx.now.mono;
    }

    pub(super) fn clean(&mut self, ctx: &mut Context, view: &View<'_>) {
        if ctx.now.mono < self.next_cleaning {
            return;
        }
        self.next_cleaning = ctx.now.mono + EVERY;
        self.drop_stores(ctx, view);
        self.sessions.expire(ctx.now.mono);
        let (wall, time, may_forget) = (ctx.wall(), ballot_at(ctx.wall()), ctx.now.mono >= self.forget_after);
        let mut deleted: Vec<Register> = Vec::new();
        for (workload, replica) in &mut self.replicas {
            replica.forget_promises(time.saturating_sub(KEPT.as_micros() as u64));
            let Some(voters) = view.others.voters(workload) else { continue };
            if view.others.votes_by(workload).is_none() {
                continue;
            }
            let own = voters.nodes.iter().position(|node| *node == ctx.me).unwrap_or(0);
            let is_first =
                |key: &str| key.bytes().map(usize::from).sum::<usize>() % voters.nodes.len() == own;
            let is_old = |ballot: u64, key: &str| {
                let kept = if is_first(key) { KEPT } else { KEPT_BY_OTHERS };
                ballot.saturating_add(kept.as_micros() as u64) < time
            };
            let after = self.cleaned.remove(workload);
            let mut old = replica.deleted(after.as_ref(), wall).filter(|((_, key), ballot, has_value)| {
                // A value that is over is deleted by the first voter, whoever is away.
                if *has_value { is_first(key) } else { may_forget && is_old(ballot.0, key) }
            });
            let found = old.by_ref().take(AT_ONCE_MAX).map(|(key, ..)| key.clone());
            deleted.extend(found.map(|key| (workload.clone(), key)));
            if old.next().is_some()
                && let Some((_, last)) = deleted.last()
            {
                self.cleaned.insert(workload.clone(), last.clone());
                self.next_cleaning = ctx.now.mono + NEXT_PART;
            }
        }
        for register in deleted {
            if !self.proposals.is_busy(&register)
                && let Some(voters) = view.others.voters(&register.0)
            {
                self.open_round(ctx, view, &register, voters, (Vec::new(), None));
            }
        }
    }
}
