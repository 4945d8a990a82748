//! Voters of exclusive work that follow others, though some of these may be gone.
//!
//! A specification names those who lend, and those who lend after them. Whoever lends with the
//! first **seals** what it lent as soon as it reads that: it writes down who follows, and lends
//! nothing more with them, also after a restart. One of the next voters begins once most of the
//! first have sealed. Among these is one of each majority that ever lent or wrote anything, so it
//! knows from them to whom each slot may still be lent, and has the newest data that is done.
//!
//! Seals outlive the specification that asked for them: where a later one, by somebody who had not
//! heard of it, names voters most of whom have sealed, those that follow them lend.
//!
//! No holder learns of it: it asks both, and has a slot while most of either lend it.
//!
//! `voters` agrees on each change before anybody seals. Two changes that specifications name, on two sides of a
//! partition, may each be sealed by some. If neither has a majority, nobody lends the work any more.

use super::view::View;
use super::voter::{Grant, highest_ballot};
use super::{Duty, Leases};
use super::{NO_OPENING, message};
use crate::common::Quorum;
use crate::context::AfterCommit;
use crate::context::Context;
use crate::exclusive::{Change, EXCLUSIVE_REPLICAS_MAX, Exclusive, Successors, lent_for};
use crate::vault::message::{Copy, Words};
use crate::voting::{Vote, Votes};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Voters that do not give their data are asked again after this.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A late voter stops waiting for the data of the previous voters after this.
const INHERITED_WITHIN: Duration = Duration::from_secs(10);
/// Slots of which the data is asked for at a time: each may be half a mebibyte.
const SLOTS_AT_ONCE_MAX: usize = 4;
/// Changes of which a voter keeps its seals.
const SEALS_MAX: usize = 8;
/// Holds a slot that voters before had lent to several nodes: any of these may have it, as long as
/// it was lent, so that nobody else gets it, and none of them more time. No key has this identity.
pub(crate) const NOBODY: NodeId = NodeId([0; 32]);

/// The set of voters to which this node belongs, for one workload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Term {
    /// The change by which it came to lend.
    pub change: Change,
    /// The voters that follow the sets to which it belonged, by the last changes.
    pub seals: Vec<Successors>,
}

impl Term {
    pub(crate) fn of(votes: &Votes) -> Self {
        Self { change: votes.change.unwrap_or_default(), seals: votes.seals.clone().unwrap_or_default() }
    }

    /// The number of the last change for which it sealed what it lent.
    fn sealed_for(&self) -> u64 {
        self.seals.last().map_or(0, |seal| seal.change.number())
    }
}

/// What one of the next voters has learned from the voters before.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// Which change it is.
    change: Change,
    /// Whose data it has, by slot.
    heard: BTreeMap<u32, BTreeSet<NodeId>>,
    /// When this node learned of it.
    began: Mono,
    /// The change for which it has copied the shared stores.
    copied_for: Option<Change>,
    asked: Option<Mono>,
}

impl Succession {
    pub fn has_stores(&self, change: Change) -> bool {
        self.copied_for == Some(change)
    }

    pub fn note_stores(&mut self, change: Option<Change>) {
        self.copied_for = change.or(self.copied_for);
    }
}

/// Why a specification may not change a workload's voters.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VoterChangeError {
    #[error("{name} has a lease of {}ms, which stays: write that, or choose another name", .lease_ms)]
    LeaseChanged { name: WorkloadName, lease_ms: u64 },
    #[error("{name} has other voters: `orbweave voters` says which, and changes them")]
    NotSuccessors { name: WorkloadName },
    #[error("the voters of {name} are being changed already: wait until most of the new ones lend")]
    InProgress { name: WorkloadName },
    #[error(
        "this node does not see a majority of the voters of {name}, which is needed to replace them: retry \
                 when they are back, or run `orbweave store recover {name}` if they are lost for good"
    )]
    NoOldQuorum { name: WorkloadName },
    #[error("most of the new voters of {name} are not alive, and nobody would lend it")]
    NoNewQuorum { name: WorkloadName },
}

impl Leases {
    /// Who votes on a workload: as its specification says, or by the seals of those.
    pub fn voters(&self, name: &WorkloadName) -> Option<&Exclusive> {
        self.work.get(name).map(|(voters, _)| voters)
    }

    /// The same, if they lend its slots.
    pub fn exclusive(&self, name: &WorkloadName) -> Option<&Exclusive> {
        let lends = |(_, duty): &&(Exclusive, Duty)| matches!(duty, Duty::Lend(_));
        self.work.get(name).filter(lends).map(|(voters, _)| voters)
    }

    /// Whether most of the voters that are to lend a workload's slots say that they do: only then
    /// may others follow them.
    pub fn is_lent_as_said(&self, name: &WorkloadName, votes: &[(NodeId, Votes)]) -> bool {
        let next = self.voters(name).and_then(|exclusive| exclusive.next.as_ref());
        next.is_none_or(|next| is_followed(votes, next))
    }

    /// What voters say of a workload, or what its specification says of them, has changed: so may who votes.
    pub fn note_voters(
        &mut self,
        ctx: &Context,
        view: &View<'_>,
        name: &WorkloadName,
        said: Option<(Exclusive, Duty)>,
    ) {
        let Some((said, duty)) = said else {
            self.work.remove(name);
            return;
        };
        let exclusive = succeeded(said, &view.others.votes_of(name));
        if exclusive.next.is_some() && exclusive.names(&ctx.me) {
            self.successions.entry(name.clone()).or_default();
        }
        let has_next = exclusive.next.is_some();
        self.work.insert(name.clone(), (exclusive, duty));
        if has_next {
            self.renew_soon(ctx, name);
        }
    }

    /// The change by which this node came to lend a workload's slots.
    pub(super) fn change_of(&self, name: &WorkloadName) -> Change {
        self.terms.get(name).map_or(Change::default(), |term| term.change)
    }

    /// Whether this node lends the slots of a workload now. One that sealed for a change which a
    /// later specification undid lends no more, though `orbweave voters` lists it.
    pub(super) fn lends(&self, me: NodeId, name: &WorkloadName, exclusive: &Exclusive) -> bool {
        let sealed_for = self.terms.get(name).map_or(0, Term::sealed_for);
        exclusive.lenders().contains(&me)
            && self.change_of(name) == exclusive.change()
            && sealed_for <= exclusive.change().number()
    }

    /// Whether a new specification may name these voters, and why not.
    pub fn may_be_lent_by(
        &self,
        name: &WorkloadName,
        after: &Exclusive,
        votes: &[(NodeId, Votes)],
        is_here: impl Fn(&NodeId) -> bool,
    ) -> Result<(), VoterChangeError> {
        let Some(before) = self.voters(name).filter(|before| *before != after) else { return Ok(()) };
        if before.lease_ms != after.lease_ms {
            return Err(VoterChangeError::LeaseChanged { name: name.clone(), lease_ms: before.lease_ms });
        }
        if *after == before.restarted_with(after.lenders().to_vec()) {
            return Ok(());
        }
        if *after != before.followed_by(after.lenders().to_vec()) {
            return Err(VoterChangeError::NotSuccessors { name: name.clone() });
        }
        if !self.is_lent_as_said(name, votes) {
            return Err(VoterChangeError::InProgress { name: name.clone() });
        }
        // Those of before stop as soon as they hear of it, and nobody follows before most have.
        let lives = |voters: &[NodeId]| Quorum(voters).is_most(&is_here);
        if !lives(before.lenders()) {
            return Err(VoterChangeError::NoOldQuorum { name: name.clone() });
        }
        if !lives(after.lenders()) {
            return Err(VoterChangeError::NoNewQuorum { name: name.clone() });
        }
        Ok(())
    }

    /// Seals grants that others take over, and takes over those that fall to this node.
    pub fn advance_successions(&mut self, ctx: &mut Context, view: &View<'_>) {
        for name in self.successions.keys().cloned().collect::<Vec<_>>() {
            let Some(Exclusive { voters, next: Some(next), lease_ms }) = self.voters(&name).cloned() else {
                self.successions.remove(&name);
                continue;
            };
            let time = lent_for(Duration::from_millis(lease_ms));
            if self.may_have_forgotten(ctx, &name, time) {
                continue;
            }
            self.seal(ctx, &name, &voters, &next);
            if next.change.number() <= self.change_of(&name).number() || !next.voters.contains(&ctx.me) {
                self.successions.remove(&name);
                continue;
            }
            let succession = self.successions.entry(name.clone()).or_default();
            if succession.change != next.change {
                let (began, copied_for) = (ctx.now.mono, succession.copied_for);
                *succession = Succession { change: next.change, began, copied_for, ..Succession::default() };
            }
            self.follow(ctx, view, &name, &voters, &next, time);
        }
    }

    /// What the disk says nothing of may have been lent all the same, in the life before.
    fn may_have_forgotten(&self, ctx: &Context, name: &WorkloadName, time: Duration) -> bool {
        !self.terms.contains_key(name) && ctx.now.mono < ctx.began + time
    }

    fn seal(&mut self, ctx: &mut Context, name: &WorkloadName, voters: &[NodeId], next: &Successors) {
        if !voters.contains(&ctx.me) {
            return;
        }
        let term = self.terms.entry(name.clone()).or_default();
        // Who said that some follow never says it of others by the same change.
        if term.sealed_for() < next.change.number() {
            term.seals.push(next.clone());
            if term.seals.len() > SEALS_MAX {
                term.seals.remove(0);
            }
            self.publish_votes(ctx, name, Vec::new());
        }
    }

    /// Those of the voters before that have sealed, and what they had lent.
    pub(super) fn sealed(
        &self,
        view: &View<'_>,
        name: &WorkloadName,
        voters: &[NodeId],
        next: &Successors,
    ) -> BTreeMap<NodeId, Votes> {
        let votes = view.others.votes_of(name).into_iter();
        votes.filter(|(voter, votes)| voters.contains(voter) && votes.has_sealed(next)).collect()
    }

    /// Takes grants over, once that is safe. If most of the next voters are lost before they lend,
    /// no others can follow: the work waits until they are back.
    fn follow(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        name: &WorkloadName,
        voters: &[NodeId],
        next: &Successors,
        time: Duration,
    ) {
        let sealed = self.sealed(view, name, voters, next);
        let majority = if plant::on(Plant::FollowsUnsealed) { 0 } else { Quorum(voters).size() };
        let Some(succession) = self.successions.get(name) else { return };
        // While the previous voters respond, a late voter takes their data too, so that there are three copies.
        let alive = sealed.keys().filter(|voter| **voter == ctx.me || view.others.is_alive(**voter)).count();
        let inherits = alive >= majority && ctx.now.mono < succession.began + INHERITED_WITHIN;
        let lent = if let Some((stores, _)) = self.keeps(name) {
            // The copy has established that a majority sealed.
            if !succession.has_stores(next.change) && !stores.is_restart() {
                return;
            }
            BTreeMap::new()
        } else if !inherits && is_followed(&view.others.votes_of(name), next) {
            // It was away, and those before may be gone. Most of the others have all of it, so that
            // each majority has one of these.
            BTreeMap::new()
        } else if sealed.len() >= majority {
            last_lent(&sealed, voters.len())
        } else {
            return;
        };
        // What it lent itself counts in any case.
        if voters.contains(&ctx.me) && !sealed.contains_key(&ctx.me) {
            return;
        }
        let lacks = |slot: &u32| succession.heard.get(slot).map_or(0, BTreeSet::len) < majority;
        let lacked: Vec<u32> = lent.keys().copied().filter(lacks).collect();
        if !lacked.is_empty() {
            return self.ask_for_data(ctx, name, &lacked, &sealed);
        }
        let until = ctx.now.mono + time;
        // Under a new ballot, so that holders open their data anew: what those before had of it may
        // have been made up.
        let above = |vote: Vote| Vote { ballot: vote.ballot.saturating_add(1), ..vote };
        let votes: Vec<Vote> = lent.into_values().map(above).collect();
        for vote in &votes {
            let lent = Grant { vote: *vote, since: ctx.now.mono, until, is_durable: false };
            self.granted.insert((name.clone(), vote.slot), lent);
        }
        self.terms.entry(name.clone()).or_default().change = next.change;
        self.publish_votes(ctx, name, vec![AfterCommit::Followed { workload: name.clone(), votes }]);
    }

    /// What this node took over is durable.
    pub fn on_followed(&mut self, name: &WorkloadName, votes: &[Vote]) {
        for vote in votes {
            let lent = self.granted.get_mut(&(name.clone(), vote.slot));
            lent.into_iter().filter(|lent| lent.vote == *vote).for_each(|lent| lent.is_durable = true);
        }
    }

    fn ask_for_data(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        slots: &[u32],
        voters: &BTreeMap<NodeId, Votes>,
    ) {
        let now = ctx.now.mono;
        let Some(succession) = self.successions.get_mut(name) else { return };
        if succession.asked.is_some_and(|asked| asked + RETRY_AFTER > now) {
            return;
        }
        succession.asked = Some(now);
        let mut silent = Vec::new();
        for slot in slots.iter().take(SLOTS_AT_ONCE_MAX) {
            let heard = succession.heard.entry(*slot).or_default();
            silent.extend(voters.keys().filter(|voter| !heard.contains(voter)).map(|voter| (*voter, *slot)));
        }
        for (voter, slot) in silent {
            ctx.send(voter, message(&(name.clone(), slot), NO_OPENING, Words::Inherit));
        }
    }

    /// One of the next voters asks for the data of a slot.
    pub(super) fn on_inherit(&mut self, ctx: &mut Context, from: NodeId, key: &(WorkloadName, u32)) {
        let seals = self.terms.get(&key.0).map_or(&[][..], |term| &term.seals);
        if seals.iter().any(|seal| seal.voters.contains(&from)) && self.remembers(ctx, key) {
            let copy = self.replica_copy(key);
            ctx.send(from, message(key, NO_OPENING, Words::Inherited(copy)));
        }
    }

    /// One of the voters before gives the data of a slot.
    pub(super) fn on_inherited(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        key: &(WorkloadName, u32),
        copy: Copy,
    ) {
        let (name, slot) = key;
        let Some(Exclusive { voters, next: Some(next), .. }) = self.voters(name).cloned() else { return };
        let is_asked =
            self.successions.get(name).is_some_and(|succession| succession.heard.contains_key(slot));
        let sealed = self.sealed(view, name, &voters, &next);
        // Nothing was written under a ballot that was never lent.
        let is_lent =
            last_lent(&sealed, voters.len()).get(slot).is_some_and(|vote| copy.version.0 <= vote.ballot);
        if is_asked
            && is_lent
            && sealed.contains_key(&from)
            && self.replace_older(ctx, key, copy)
            && let Some(succession) = self.successions.get_mut(name)
        {
            succession.heard.entry(*slot).or_default().insert(from);
            if succession.heard.values().all(|heard| heard.len() >= Quorum(&voters).size()) {
                // The next slots need not wait.
                succession.asked = None;
            }
        }
    }
}

/// Whether most of some voters say that they lend.
fn is_followed(votes: &[(NodeId, Votes)], next: &Successors) -> bool {
    let follows =
        |(voter, votes): &&(NodeId, Votes)| next.voters.contains(voter) && votes.change == Some(next.change);
    votes.iter().filter(follows).count() >= Quorum(&next.voters).size()
}

/// Who lends in the end, where most of those that a specification names have sealed. Where the
/// specification does not name the next voters, only those seals do: if they are lost for good
/// before the next deployment, nobody lends once their records have expired.
pub(crate) fn succeeded(mut exclusive: Exclusive, votes: &[(NodeId, Votes)]) -> Exclusive {
    // Of two changes that people asked for at once the specification may name the other.
    if let Some(next) = &mut exclusive.next
        && let Some(sealed) = sealed_for(&exclusive.voters, next.after, votes)
    {
        *next = sealed;
    }
    while let Some(next) = sealed_for(exclusive.lenders(), exclusive.change(), votes) {
        exclusive = Exclusive { voters: exclusive.lenders().to_vec(), next: Some(next), ..exclusive };
    }
    exclusive
}

/// Who lends after some voters, as most of them say.
pub(crate) fn sealed_for(voters: &[NodeId], after: Change, votes: &[(NodeId, Votes)]) -> Option<Successors> {
    let own = || votes.iter().filter(|(voter, _)| voters.contains(voter)).map(|(_, votes)| votes);
    let is_next = |seal: &&Successors| {
        seal.after == after
            && seal.change > after
            && own().filter(|votes| votes.has_sealed(seal)).count() >= Quorum(voters).size()
    };
    own().flat_map(|votes| votes.seals.iter().flatten()).find(is_next).cloned()
}

/// To whom voters lent each slot last, by the highest ballot: to nobody where they name several, or
/// where one may lie.
fn last_lent(sealed: &BTreeMap<NodeId, Votes>, voters: usize) -> BTreeMap<u32, Vote> {
    let mut lent = BTreeMap::<u32, Vec<Vote>>::new();
    let votes = sealed.values().flat_map(|votes| &votes.votes);
    for vote in votes.filter(|vote| vote.slot < EXCLUSIVE_REPLICAS_MAX) {
        lent.entry(vote.slot).or_default().push(*vote);
    }
    let last = |(slot, votes): (u32, Vec<Vote>)| {
        let ballot = highest_ballot(votes.iter().map(|vote| vote.ballot), voters);
        let is_sure = votes.iter().all(|vote| vote.holder == votes[0].holder && vote.ballot <= ballot);
        let holder = if is_sure { votes[0].holder } else { NOBODY };
        (slot, Vote { slot, ballot, holder })
    };
    lent.into_iter().map(last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn votes(lent: &[(u32, u64, u8)]) -> Votes {
        let vote = |(slot, ballot, holder): &(u32, u64, u8)| Vote {
            slot: *slot,
            ballot: *ballot,
            holder: node(*holder),
        };
        Votes { votes: lent.iter().map(vote).collect(), ..Votes::default() }
    }

    #[test]
    fn a_slot_goes_on_with_its_holder_unless_voters_name_several() {
        let sealed = BTreeMap::from([
            (node(1), votes(&[(0, 4, 7), (1, 2, 7), (3, u64::MAX, 9)])),
            (node(2), votes(&[(0, 3, 7), (1, 5, 8), (3, 6, 9), (u32::MAX, 1, 9)])),
        ]);
        let expected = votes(&[(0, 4, 7), (1, 5, 0), (3, 6, 0)]).votes;
        assert_eq!(last_lent(&sealed, 3).into_values().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn seals_outlive_the_specification_that_asked_for_them() {
        let all = |nodes: [u8; 3]| nodes.map(node).to_vec();
        let first = Exclusive { voters: all([1, 2, 3]), lease_ms: 5_000, next: None };
        let second = first.followed_by(all([3, 4, 5]));
        let third = second.followed_by(all([5, 6, 7]));
        let sealed = |by: u8, changes: &[&Exclusive]| {
            let seals = changes.iter().filter_map(|exclusive| exclusive.next.clone()).collect();
            (node(by), Votes { seals: Some(seals), ..Votes::default() })
        };
        assert_eq!(succeeded(first.clone(), &[sealed(1, &[&second])]), first, "one alone");
        let one = [sealed(1, &[&second]), sealed(4, &[&second])];
        assert_eq!(succeeded(first.clone(), &one), first, "and a stranger");
        let rival = first.followed_by(all([5, 6, 7]));
        let two = [sealed(1, &[&second]), sealed(2, &[&rival])];
        assert_eq!(succeeded(first.clone(), &two), first, "of several changes");
        let both = [sealed(1, &[&second]), sealed(2, &[&second]), sealed(3, &[&rival])];
        assert_eq!(succeeded(rival, &both), second, "the specification names the other one");
        let most = [sealed(1, &[&second]), sealed(3, &[&second, &third]), sealed(4, &[&third])];
        assert_eq!(succeeded(first, &most), third);
        assert_eq!(succeeded(second, &most), third);
    }
}
