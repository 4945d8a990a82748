//! Who leads a job: a steward whose leader is silent takes a higher ballot.

use super::{CLOCK_TIME, Kept, Steward};
use crate::context::Context;
use crate::io::Write;
use crate::job::message::{JobMessage, StewardMessage};
use crate::jobs::Jobs;
use crate::jobs::lead::Lead;
use crate::jobs::view::View;
use orbweave_model::{NodeId, WorkloadName};
use std::time::Duration;

/// A steward whose leader is silent for so long leads itself, the next in order first.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The same where the first in order may have another job of the name, and so never leads this one.
const CONTESTED_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

impl Steward {
    /// Whether the first in order may have another job of the name: nobody has led this one.
    fn may_lack_leader(&self) -> bool {
        self.is_contested && self.promised == 0 && !self.is_accepted
    }

    /// How many others come before this node when the leader is silent.
    fn turn(&self, me: NodeId) -> u32 {
        (self.next_ballot(me) - self.promised).saturating_sub(1) as u32
    }
}

impl Jobs {
    /// Another steward wants to lead.
    pub(in crate::jobs) fn on_prepare(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: WorkloadName,
        ballot: u64,
    ) {
        let Some(steward) = self.stewarded.get_mut(&name).filter(|steward| steward.counts()) else {
            return;
        };
        if steward.leader(ballot) != from || steward.is_beyond(ballot) {
            return;
        }
        if ballot <= steward.promised {
            let promised = steward.promised;
            return self.send_steward(ctx, from, &name, StewardMessage::Outdated(promised));
        }
        steward.promised = ballot;
        steward.last_seen = ctx.now.mono;
        // Conclusions under lower ballots must be recorded again.
        let was_over = std::mem::take(&mut steward.is_over);
        if from != ctx.me {
            steward.lead = None;
        }
        // Registers that are not durable yet are once this promise is.
        let promised = StewardMessage::Promised(ballot, steward.all_registers());
        self.persist(ctx, Kept::key(&name, "promised"), Kept::Promised(name.clone(), ballot));
        if was_over {
            ctx.write(Write::DropEntry { key: Kept::key(&name, "over") });
        }
        self.send_steward_after_commit(ctx, from, &name, promised);
    }

    /// The leader lives.
    pub(in crate::jobs) fn on_leads(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
        ballot: u64,
        is_over: bool,
    ) {
        let Some(steward) = self.stewarded.get_mut(name) else { return };
        if steward.leader(ballot) != from || ballot < steward.promised {
            return;
        }
        (steward.last_seen, steward.is_accepted) = (ctx.now.mono, true);
        steward.spread.held_by.insert(from);
        // A steward that lacks a conclusion does not end the job: it leads should the leader be gone.
        let has = |batch| steward.registers.get(&batch).is_some_and(|r| r.is_durable && r.ballot == ballot);
        let has_all = is_over && !steward.is_over && (0..steward.spec.lots()).all(has);
        if steward.spec.cancelled && !is_over {
            // The leader may not have heard of it.
            let ticket = steward.ticket.bytes().to_vec().into();
            ctx.send(from, JobMessage::Take(ticket));
        }
        if has_all {
            self.end_job(ctx, name);
        }
    }

    /// Leads jobs whose leader is silent, and forgets those whose time is over.
    pub(in crate::jobs) fn tick_stewards(&mut self, ctx: &mut Context, view: &View<'_>) {
        let (now, wall, me) = (ctx.now.mono, ctx.wall(), ctx.me);
        let grace = self.grace.unwrap_or(CLOCK_TIME);
        let is_old = |steward: &Steward| steward.forget_at <= wall && now >= steward.since + grace;
        let old = self.stewarded.iter().filter(|(_, steward)| is_old(steward));
        for name in old.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.forget_job(ctx, view, &name);
        }
        self.forget_names(ctx);
        self.tick_recalls(ctx);
        self.ask_rivals(ctx);
        self.offer_over(ctx, view);
        let mut silent = Vec::new();
        for (name, steward) in &self.stewarded {
            let is_idle = steward.is_over || !steward.counts() || steward.lead.is_some();
            let first = if steward.may_lack_leader() { CONTESTED_LEADER_TIMEOUT } else { LEADER_TIMEOUT };
            let patience = first + LEADER_TIMEOUT * steward.turn(me);
            if !is_idle && now >= steward.last_seen + patience {
                silent.push(name.clone());
            }
        }
        for name in silent {
            self.seek_lead(ctx, &name);
        }
    }

    pub(super) fn seek_lead(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let (me, now) = (ctx.me, ctx.now.mono);
        let Some(steward) = self.stewarded.get_mut(name) else { return };
        let ballot = steward.next_ballot(me);
        steward.last_seen = now;
        steward.lead = Some(Lead::seeking(ballot, now));
        // The others are asked once this node's own promise is durable.
        self.send_steward(ctx, me, name, StewardMessage::Prepare(ballot));
    }
}
