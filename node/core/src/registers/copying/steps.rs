//! The receiving side of a copy: handles messages from the sources, sends follow-up requests, and finishes
//! the copy.

use super::{BALLOT_OFFSET_MAX, CopyState, SOURCES_MAX, UNSYNCED_BYTES_MAX};
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page};
use crate::durability::roster::CopyProgress;
use crate::durability::{FetchOutcome, StoreEvent};
use crate::io::{BatchId, Write};
use crate::register::{Ballot, RegisterEntry};
use crate::registers::Registers;
use crate::registers::view::View;
use crate::registers::voting::{disk_key, put_promise, put_register};
use crate::replica::objects::{self, ObjectCopy};
use crate::replica::plan::{CopyGoal, CopyPlan, CopyResult};
use crate::replica::source::{self, CopySource};
use crate::replica::{Key, Replica};
use orbweave_model::plant::HandoverDefect;
use orbweave_model::{NodeId, WorkloadName};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

impl Registers {
    /// Starts, updates or ends the copy of a workload's stores.
    pub fn plan_copy(&mut self, ctx: &Context, workload: &WorkloadName, plan: Option<CopyPlan>) {
        let now = ctx.now.mono;
        let Some(plan) = plan else { return drop(self.copies.remove(workload)) };
        let continues = |copying: &&mut CopyState| {
            let old = &copying.plan;
            (old.since, &old.base, old.keeps_local_replica) == (plan.since, &plan.base, plan.keeps_local_replica)
                // A catch-up adopts a key when the sources list it, so it needs a new listing.
                && (old.goal == plan.goal || (old.goal == CopyGoal::Prepare && plan.goal != CopyGoal::CatchUp))
        };
        if let Some(copying) = self.copies.get_mut(workload).filter(continues) {
            if copying.plan.goal != plan.goal {
                copying.sources.values_mut().for_each(|source| source.expedite(now));
            }
            if copying.plan != plan {
                (copying.plan, copying.due) = (plan, now);
            }
            return;
        }
        let started = self.started_at;
        self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started)).clear_listed(u16::MAX);
        let copying = CopyState {
            plan,
            sources: BTreeMap::new(),
            stash: BTreeMap::new(),
            stash_bytes: 0,
            highest_promised: Ballot::default(),
            unsynced: VecDeque::new(),
            objects: ObjectCopy::default(),
            completed_sources: None,
            is_ready: false,
            due: now,
        };
        self.copies.insert(workload.clone(), copying);
    }

    pub fn copy_progress(&self, workload: &WorkloadName) -> Option<CopyProgress> {
        self.copies
            .get(workload)
            .filter(|copying| copying.plan.goal != CopyGoal::CatchUp)
            .map(CopyState::progress)
    }

    /// Returns the number of objects that no voter had when this node last copied a workload's stores.
    pub fn lost_objects(&self, workload: &WorkloadName) -> u64 {
        let lost = self.lost_uploads.get(workload).zip(self.replicas.get(workload));
        lost.map_or(0, |(lost, replica)| objects::count_still_listed(lost, replica))
    }

    /// Handles a message of the copy protocol, as either source or receiver.
    pub fn handle_copy(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        (from, workload, session): (NodeId, WorkloadName, u64),
        message: CopyMessage,
    ) {
        match message {
            CopyMessage::Scan { base, nonce, page } => {
                self.on_scan(ctx, view, (from, workload, session), (base, nonce, page));
            }
            CopyMessage::Fetch(keys) => self.on_fetch(ctx, view, (from, workload, session), &keys),
            CopyMessage::Page(page) => self.on_page(ctx, (from, &workload, session), *page),
            CopyMessage::Entries(entries) => self.on_entries(ctx, (from, &workload, session), entries),
            CopyMessage::Close => self.copy_sessions.close_session((from, &workload, session)),
            CopyMessage::Restart => {
                let Some((copying, replica)) = self.copy_for_session(from, &workload, session) else {
                    return;
                };
                // Keep the marks once the final state is copied, because the keys are not scanned again.
                if let Some(source) = copying.sources.get_mut(&from)
                    && copying.completed_sources.is_none()
                {
                    replica.clear_listed(source.bit);
                    *source = CopySource::new(ctx, source.bit, None);
                    copying.due = ctx.now.mono;
                }
            }
        }
        self.advance_copies(ctx);
    }

    /// Returns the copy that a source's session belongs to, and the local replica.
    fn copy_for_session(
        &mut self,
        from: NodeId,
        workload: &WorkloadName,
        session: u64,
    ) -> Option<(&mut CopyState, &mut Replica)> {
        let copying = self.copies.get_mut(workload)?;
        copying.sources.get(&from).filter(|source| source.session == session)?;
        Some((copying, self.replicas.get_mut(workload)?))
    }

    fn on_page(&mut self, ctx: &mut Context, id: (NodeId, &WorkloadName, u64), mut page: Page) {
        let (entries, highest) = (std::mem::take(&mut page.entries), page.highest_ballot);
        let Some((copying, _)) = self.copy_for_session(id.0, id.1, id.2) else { return };
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        if source.on_page(ctx.now.mono, page) {
            copying.highest_promised = copying.highest_promised.max(highest);
            self.on_entries(ctx, id, entries);
        }
    }

    fn on_entries(
        &mut self,
        ctx: &mut Context,
        id: (NodeId, &WorkloadName, u64),
        entries: Vec<RegisterEntry>,
    ) {
        let Some((copying, replica)) = self.copy_for_session(id.0, id.1, id.2) else { return };
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        let is_wanted = |entry: &RegisterEntry| entry.workload == *id.1 && source.needs(entry);
        let entries: Vec<RegisterEntry> = entries.into_iter().filter(is_wanted).collect();
        if !entries.is_empty() {
            source.on_response(ctx.now.mono);
        }
        let bit = source.bit;
        if ctx.disk.is_writable() {
            entries.into_iter().for_each(|entry| copying.store_entry(ctx, replica, bit, entry));
        }
        copying.due = ctx.now.mono;
    }

    /// Handles a page from a legacy node, which sends whole registers.
    pub(in crate::registers) fn on_legacy_page(
        &mut self,
        ctx: &mut Context,
        (from, session): (NodeId, u64),
        (entries, highest, has_more): (Vec<RegisterEntry>, Ballot, bool),
    ) {
        let page = self.copies.iter().find_map(|(workload, copying)| {
            let source = copying.sources.get(&from).filter(|source| source.session == session)?;
            Some((workload.clone(), source.legacy_page(&entries, has_more)?))
        });
        if let Some((workload, page)) = page.filter(|_| ctx.disk.is_writable()) {
            self.on_page(ctx, (from, &workload, session), Page { entries, highest_ballot: highest, ..page });
            self.advance_copies(ctx);
        }
    }

    pub fn on_object_fetched(&mut self, ctx: &mut Context, id: u64, outcome: &FetchOutcome) {
        self.record_object_fetched(ctx, id, outcome);
        self.advance_copies(ctx);
    }

    /// Like `on_object_fetched`, but the copy continues only at the next timeout.
    pub fn record_object_fetched(&mut self, ctx: &Context, id: u64, outcome: &FetchOutcome) {
        for CopyState { objects, plan, due, .. } in self.copies.values_mut() {
            if objects.on_fetched(ctx, plan, id, outcome) {
                *due = ctx.now.mono;
            }
        }
    }

    /// Resumes the copies that were waiting for `batch` to become durable.
    pub(in crate::registers) fn on_copies_persisted(&mut self, ctx: &mut Context, batch: BatchId) {
        for copying in self.copies.values_mut() {
            while copying.unsynced.pop_front_if(|(written_in, _)| *written_in <= batch).is_some() {
                copying.due = ctx.now.mono;
            }
        }
        self.advance_copies(ctx);
    }

    pub(in crate::registers) fn advance_copies(&mut self, ctx: &mut Context) {
        let due = self.copies.iter().filter(|(_, copying)| copying.due <= ctx.now.mono);
        for workload in due.map(|(workload, _)| workload.clone()).collect::<Vec<_>>() {
            self.advance_keys(ctx, &workload);
            if self.advance_objects(ctx, &workload) && ctx.disk.is_writable() {
                self.finish_copy(ctx, &workload);
            }
        }
    }

    /// Sends the requests that are due.
    fn advance_keys(&mut self, ctx: &mut Context, workload: &WorkloadName) {
        let Some((copying, replica)) = self.copies.get_mut(workload).zip(self.replicas.get_mut(workload))
        else {
            return;
        };
        for (node, legacy) in &copying.plan.sources {
            let count = copying.sources.len();
            match copying.sources.get_mut(node) {
                None if count < SOURCES_MAX => {
                    copying.sources.insert(*node, CopySource::new(ctx, 1 << count, *legacy));
                }
                // The source was upgraded, or its voter status has changed.
                Some(source) if source.legacy_status != *legacy && copying.completed_sources.is_none() => {
                    replica.clear_listed(source.bit);
                    *source = CopySource::new(ctx, source.bit, *legacy);
                }
                _ => {}
            }
        }
        let unsynced: u64 = copying.unsynced.iter().map(|(_, bytes)| bytes).sum();
        let may_write = ctx.disk.is_writable();
        let may_fetch = unsynced < UNSYNCED_BYTES_MAX && may_write;
        let catches_up = copying.plan.goal == CopyGoal::CatchUp;
        let mut sources = std::mem::take(&mut copying.sources);
        for source in sources.values_mut().filter(|_| !catches_up || may_write) {
            let bit = source.bit;
            source.drop_copied(|key, listed| {
                let is_copied = copying.has_register(replica, key, listed);
                if is_copied {
                    replica.mark_listed(key, bit, listed);
                    if catches_up && copying.confirm(ctx, replica, (key, listed), bit) {
                        self.copy_sessions.record_write(workload, key);
                        let held = replica
                            .written_register(key)
                            .map(|held| put_register(workload, key, listed, held.content.clone()));
                        held.into_iter().for_each(|write| ctx.write(write));
                    }
                }
                is_copied
            });
        }
        let now = ctx.now.mono;
        let mut requested: BTreeSet<Key> =
            sources.values().flat_map(|source| source.requested(now)).cloned().collect();
        copying.due = now + source::POLL_INTERVAL;
        for (node, source) in &mut sources {
            if copying.plan.sources.contains_key(node) && may_fetch {
                source.send_next_request(
                    now,
                    (*node, workload, &copying.plan),
                    &mut requested,
                    &mut self.outbox,
                );
                copying.due = copying.due.min(source.next_due().max(now + source::FAST_POLL_INTERVAL));
            }
        }
        copying.sources = sources;
    }

    /// Fetches the objects that the copied indexes list. Returns whether the copy is complete.
    fn advance_objects(&mut self, ctx: &mut Context, workload: &WorkloadName) -> bool {
        let Some((copying, replica)) = self.copies.get_mut(workload).zip(self.replicas.get(workload)) else {
            return false;
        };
        if copying.completed_sources.is_none() {
            copying.completed_sources = copying.final_sources();
            if copying.completed_sources.is_some() {
                copying.objects.schedule_last_pass();
            }
        }
        if copying.completed_sources.is_none() && !copying.has_majority() {
            return false;
        }
        let CopyState { objects, plan, stash, .. } = copying;
        for fetch in objects.advance(ctx, (workload, plan), (replica, stash)) {
            self.outputs.push_back(StoreEvent::FetchObject(Box::new(fetch)));
        }
        let skips = HandoverDefect::SkipsObjects.is_on();
        if !copying.is_ready && (objects.is_ready() || skips) {
            copying.is_ready = true;
            if copying.plan.goal == CopyGoal::Prepare {
                self.copy_results.push((workload.clone(), CopyResult::Prepared));
            }
        }
        copying.completed_sources.is_some() && (copying.objects.is_complete() || skips)
    }

    fn finish_copy(&mut self, ctx: &mut Context, workload: &WorkloadName) {
        let Some((copying, replica)) = self.copies.remove(workload).zip(self.replicas.get_mut(workload))
        else {
            return;
        };
        let CopyState {
            plan,
            sources,
            stash,
            highest_promised: highest,
            objects,
            completed_sources: complete,
            ..
        } = copying;
        self.lost_uploads.insert(workload.clone(), objects.into_lost());
        if plan.goal == CopyGoal::CatchUp {
            for (node, source) in &sources {
                self.outbox.send_copy((*node, workload.clone(), source.session), CopyMessage::Close, None);
            }
            return self.copy_results.push((workload.clone(), CopyResult::CaughtUp));
        }
        let (base, voters) = &plan.base;
        let newer = stash.into_iter().filter(|(key, (ballot, ..))| *ballot > replica.ballot(key));
        let mut unconfirmed: Vec<_> =
            newer.map(|(key, (ballot, content, _))| (key, (ballot, content))).collect();
        if !plan.keeps_local_replica {
            for key in replica.remove_unlisted(complete.unwrap_or(0)) {
                ctx.write(Write::DropEntry { key: disk_key(workload, &key) });
            }
            let of_base = sources.iter().filter(|(node, _)| voters.contains(node));
            let bits = of_base.fold(0, |bits, (_, source)| bits | source.bit);
            unconfirmed = replica.unconfirmed(bits, Quorum(voters).size());
        }
        for (key, (ballot, content)) in unconfirmed {
            let ballot =
                Ballot(ballot.0, ballot.1.saturating_add(ctx.rng.random_range(1..=BALLOT_OFFSET_MAX)));
            ctx.write(put_register(workload, &key, ballot, content.clone()));
            self.copy_sessions.record_write(workload, &key);
            replica.adopt(key, ballot, content, ctx.next_batch());
        }
        // Persist the floor, so that ballots that the sources had promised are rejected even after a restart.
        ctx.write(put_promise(
            workload,
            replica.raise_above(highest, plan.has_lost_state.then(|| ctx.wall())),
        ));
        let change = if let CopyGoal::Join(next) = plan.goal { next } else { *base };
        self.copy_results.push((workload.clone(), CopyResult::ReadyToVote(change)));
    }
}
