//! The steps of a copy: messages from its sources, the requests that follow, and its end.

use super::{Copying, OFFSET_MAX, SOURCES_MAX, UNSYNCED_BYTES_MAX};
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page};
use crate::durability::roster::CopyProgress;
use crate::durability::{FetchOutcome, StoreEvent};
use crate::io::{BatchId, Write};
use crate::register::{Ballot, RegisterEntry};
use crate::registers::Registers;
use crate::registers::view::View;
use crate::registers::voting::{disk_key, put, put_promise};
use crate::replica::objects::{self, Objects};
use crate::replica::plan::{Copied, CopyPlan, Goal};
use crate::replica::source::{self, Source};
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
        let continues = |copying: &&mut Copying| {
            let old = &copying.plan;
            (old.since, &old.base, old.keeps_own) == (plan.since, &plan.base, plan.keeps_own)
                // A catch-up adopts a key when the sources list it, so they must list it again.
                && (old.goal == plan.goal || (old.goal == Goal::Prepare && plan.goal != Goal::CatchUp))
        };
        if let Some(copying) = self.copies.get_mut(workload).filter(continues) {
            if copying.plan.goal != plan.goal {
                copying.sources.values_mut().for_each(|source| source.hurry(now));
            }
            if copying.plan != plan {
                (copying.plan, copying.due) = (plan, now);
            }
            return;
        }
        let started = self.started;
        self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started)).unmark(u16::MAX);
        let copying = Copying {
            plan,
            sources: BTreeMap::new(),
            stash: BTreeMap::new(),
            stash_bytes: 0,
            highest: Ballot::default(),
            unsynced: VecDeque::new(),
            objects: Objects::default(),
            complete: None,
            is_ready: false,
            due: now,
        };
        self.copies.insert(workload.clone(), copying);
    }

    pub fn copy_progress(&self, workload: &WorkloadName) -> Option<CopyProgress> {
        self.copies.get(workload).filter(|copying| copying.plan.goal != Goal::CatchUp).map(Copying::progress)
    }

    /// The objects that no voter had when this node last copied a workload's stores.
    pub fn lost_objects(&self, workload: &WorkloadName) -> u64 {
        let lost = self.lost.get(workload).zip(self.replicas.get(workload));
        lost.map_or(0, |(lost, replica)| objects::still_listed(lost, replica))
    }

    /// A message about a copy, to its source or from it.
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
            CopyMessage::Close => self.sessions.end((from, &workload, session)),
            CopyMessage::Restart => {
                let Some((copying, replica)) = self.copy_in(from, &workload, session) else { return };
                // Marks of the final state stay: the copy is past its keys.
                if let Some(source) = copying.sources.get_mut(&from)
                    && copying.complete.is_none()
                {
                    replica.unmark(source.bit);
                    *source = Source::new(ctx, source.bit, None);
                    copying.due = ctx.now.mono;
                }
            }
        }
        self.advance_copies(ctx);
    }

    /// The copy to which a source's message belongs, and its replica.
    fn copy_in(
        &mut self,
        from: NodeId,
        workload: &WorkloadName,
        session: u64,
    ) -> Option<(&mut Copying, &mut Replica)> {
        let copying = self.copies.get_mut(workload)?;
        copying.sources.get(&from).filter(|source| source.session == session)?;
        Some((copying, self.replicas.get_mut(workload)?))
    }

    fn on_page(&mut self, ctx: &mut Context, id: (NodeId, &WorkloadName, u64), mut page: Page) {
        let (entries, highest) = (std::mem::take(&mut page.entries), page.highest);
        let Some((copying, _)) = self.copy_in(id.0, id.1, id.2) else { return };
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        if source.on_page(ctx.now.mono, page) {
            copying.highest = copying.highest.max(highest);
            self.on_entries(ctx, id, entries);
        }
    }

    fn on_entries(
        &mut self,
        ctx: &mut Context,
        id: (NodeId, &WorkloadName, u64),
        entries: Vec<RegisterEntry>,
    ) {
        let Some((copying, replica)) = self.copy_in(id.0, id.1, id.2) else { return };
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        let is_wanted = |entry: &RegisterEntry| entry.workload == *id.1 && source.needs(entry);
        let entries: Vec<RegisterEntry> = entries.into_iter().filter(is_wanted).collect();
        if !entries.is_empty() {
            source.on_entries(ctx.now.mono);
        }
        let bit = source.bit;
        if ctx.disk.writes() {
            entries.into_iter().for_each(|entry| copying.store(ctx, replica, bit, entry));
        }
        copying.due = ctx.now.mono;
    }

    /// A page from a released node, which sends whole registers.
    pub(in crate::registers) fn on_copied(
        &mut self,
        ctx: &mut Context,
        (from, session): (NodeId, u64),
        (entries, highest, is_more): (Vec<RegisterEntry>, Ballot, bool),
    ) {
        let page = self.copies.iter().find_map(|(workload, copying)| {
            let source = copying.sources.get(&from).filter(|source| source.session == session)?;
            Some((workload.clone(), source.legacy_page(&entries, is_more)?))
        });
        if let Some((workload, page)) = page.filter(|_| ctx.disk.writes()) {
            self.on_page(ctx, (from, &workload, session), Page { entries, highest, ..page });
            self.advance_copies(ctx);
        }
    }

    pub fn on_object_fetched(&mut self, ctx: &mut Context, id: u64, outcome: &FetchOutcome) {
        self.note_object_fetched(ctx, id, outcome);
        self.advance_copies(ctx);
    }

    /// The same, but the copy continues only at the next timeout.
    pub fn note_object_fetched(&mut self, ctx: &Context, id: u64, outcome: &FetchOutcome) {
        for Copying { objects, plan, due, .. } in self.copies.values_mut() {
            if objects.on_fetched(ctx, plan, id, outcome) {
                *due = ctx.now.mono;
            }
        }
    }

    /// A batch is durable, so copies that waited for the disk continue.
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
            if self.advance_objects(ctx, &workload) && ctx.disk.writes() {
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
                    copying.sources.insert(*node, Source::new(ctx, 1 << count, *legacy));
                }
                // It was upgraded, or its standing has changed.
                Some(source) if source.legacy != *legacy && copying.complete.is_none() => {
                    replica.unmark(source.bit);
                    *source = Source::new(ctx, source.bit, *legacy);
                }
                _ => {}
            }
        }
        let unsynced: u64 = copying.unsynced.iter().map(|(_, bytes)| bytes).sum();
        let may_write = ctx.disk.writes();
        let may_fetch = unsynced < UNSYNCED_BYTES_MAX && may_write;
        let catches_up = copying.plan.goal == Goal::CatchUp;
        let mut sources = std::mem::take(&mut copying.sources);
        for source in sources.values_mut().filter(|_| !catches_up || may_write) {
            let bit = source.bit;
            source.drop_copied(|key, listed| {
                let is_here = copying.has(replica, key, listed);
                if is_here {
                    replica.mark(key, bit, listed);
                    if catches_up && copying.confirm(ctx, replica, (key, listed), bit) {
                        self.sessions.note_write(workload, key);
                        let held =
                            replica.held(key).map(|held| put(workload, key, listed, held.content.clone()));
                        held.into_iter().for_each(|write| ctx.write(write));
                    }
                }
                is_here
            });
        }
        let now = ctx.now.mono;
        let mut requested: BTreeSet<Key> =
            sources.values().flat_map(|source| source.requested(now)).cloned().collect();
        copying.due = now + source::POLL;
        for (node, source) in &mut sources {
            if copying.plan.sources.contains_key(node) && may_fetch {
                source.request(now, (*node, workload, &copying.plan), &mut requested, &mut self.post);
                copying.due = copying.due.min(source.due().max(now + source::POLL_SOON));
            }
        }
        copying.sources = sources;
    }

    /// Fetches the objects that the copied indexes list. Returns whether the copy is complete.
    fn advance_objects(&mut self, ctx: &mut Context, workload: &WorkloadName) -> bool {
        let Some((copying, replica)) = self.copies.get_mut(workload).zip(self.replicas.get(workload)) else {
            return false;
        };
        if copying.complete.is_none() {
            copying.complete = copying.final_sources();
            if copying.complete.is_some() {
                copying.objects.begin_last_pass();
            }
        }
        if copying.complete.is_none() && !copying.has_majority() {
            return false;
        }
        let Copying { objects, plan, stash, .. } = copying;
        for fetch in objects.advance(ctx, (workload, plan), (replica, stash)) {
            self.outputs.push_back(StoreEvent::FetchObject(Box::new(fetch)));
        }
        let skips = HandoverDefect::SkipsObjects.is_on();
        if !copying.is_ready && (objects.is_ready() || skips) {
            copying.is_ready = true;
            if copying.plan.goal == Goal::Prepare {
                self.copied.push((workload.clone(), Copied::Prepared));
            }
        }
        copying.complete.is_some() && (copying.objects.is_complete() || skips)
    }

    fn finish_copy(&mut self, ctx: &mut Context, workload: &WorkloadName) {
        let Some((copying, replica)) = self.copies.remove(workload).zip(self.replicas.get_mut(workload))
        else {
            return;
        };
        let Copying { plan, sources, stash, highest, objects, complete, .. } = copying;
        self.lost.insert(workload.clone(), objects.into_lost());
        if plan.goal == Goal::CatchUp {
            for (node, source) in &sources {
                self.post.send_copy((*node, workload.clone(), source.session), CopyMessage::Close, None);
            }
            return self.copied.push((workload.clone(), Copied::CaughtUp));
        }
        let (base, voters) = &plan.base;
        let newer = stash.into_iter().filter(|(key, (ballot, ..))| *ballot > replica.ballot(key));
        let mut unconfirmed: Vec<_> =
            newer.map(|(key, (ballot, content, _))| (key, (ballot, content))).collect();
        if !plan.keeps_own {
            for key in replica.remove_unlisted(complete.unwrap_or(0)) {
                ctx.write(Write::DropEntry { key: disk_key(workload, &key) });
            }
            let of_base = sources.iter().filter(|(node, _)| voters.contains(node));
            let bits = of_base.fold(0, |bits, (_, source)| bits | source.bit);
            unconfirmed = replica.unconfirmed(bits, Quorum(voters).size());
        }
        for (key, (ballot, content)) in unconfirmed {
            let ballot = Ballot(ballot.0, ballot.1.saturating_add(ctx.rng.random_range(1..=OFFSET_MAX)));
            ctx.write(put(workload, &key, ballot, content.clone()));
            self.sessions.note_write(workload, &key);
            replica.adopt(key, ballot, content, ctx.next_batch());
        }
        // After a restart, too, it takes part in no ballot that the sources had promised.
        ctx.write(put_promise(workload, replica.raise_above(highest, plan.is_lost.then(|| ctx.wall()))));
        let change = if let Goal::Join(next) = plan.goal { next } else { *base };
        self.copied.push((workload.clone(), Copied::For(change)));
    }
}
