//! The receiving side of a copy: handles messages from the sources, and sends follow-up requests.

use super::{COPY_SOURCES_MAX, Copier, IncomingStoreCopy, SourceStatus, UNPERSISTED_COPIED_BYTES_MAX};
use crate::context::Context;
use crate::durability::FetchOutcome;
use crate::interface::Output;
use crate::io::BatchId;
use crate::protocol::store_copy::{CopyMessage, KeyListingPage};
use crate::register::{Ballot, RegisterEntry};
use crate::replica::disk::{register_disk_write, split_store_id};
use crate::replica::objects::ObjectCopy;
use crate::replica::plan::{CopyGoal, CopyPlan, StoreCopyOutcome};
use crate::replica::source::{self, CopySource};
use crate::replica::{Register, RegisterKey, Replica, checksum_of};
use orbweave_model::plant::DataDefect;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};

impl Copier<'_> {
    /// Starts, updates or, if `plan` is `None`, ends this node's copying of a workload's stores.
    pub fn set_copy_plan(&mut self, ctx: &Context, workload: &WorkloadName, plan: Option<CopyPlan>) {
        let now = ctx.now.mono;
        let Some(plan) = plan else { return drop(self.copies.incoming_copies_by_workload.remove(workload)) };
        let continues = |copying: &&mut IncomingStoreCopy| {
            let old = &copying.plan;
            (old.stores_created_at, &old.source_voter_set, old.keeps_local_replica) == (plan.stores_created_at, &plan.source_voter_set, plan.keeps_local_replica)
                // A catch-up adopts a key when the sources list it, so it needs a new listing.
                && (old.goal == plan.goal || (old.goal == CopyGoal::PrepareForVoterChange && plan.goal != CopyGoal::CatchUp))
        };
        if let Some(copying) = self.copies.incoming_copies_by_workload.get_mut(workload).filter(continues) {
            if copying.plan.goal != plan.goal {
                copying.sources.values_mut().for_each(|source| source.expedite_next_request(now));
            }
            if copying.plan != plan {
                (copying.plan, copying.next_step_at) = (plan, now);
            }
            return;
        }
        let started = self.process_started_at;
        self.replicas
            .entry(workload.clone())
            .or_insert_with(|| Replica::new(started))
            .clear_source_listing_bits(u16::MAX);
        let copying = IncomingStoreCopy {
            plan,
            sources: BTreeMap::new(),
            unmerged_registers: BTreeMap::new(),
            unmerged_register_bytes: 0,
            ballots_left_to_repair: BTreeMap::new(),
            keys_to_rewrite: Vec::new(),
            awaits_values_until: now,
            disputed_registers: BTreeMap::new(),
            highest_promised_ballot: Ballot::default(),
            unpersisted_bytes_by_batch: BTreeMap::new(),
            object_copy: ObjectCopy::default(),
            completed_source_mask: None,
            is_nearly_complete: false,
            next_step_at: now,
        };
        self.copies.incoming_copies_by_workload.insert(workload.clone(), copying);
    }

    /// Handles a message of the copy protocol, as either source or receiver.
    pub fn handle_copy_message(
        &mut self,
        ctx: &mut Context,
        source_status: &SourceStatus<'_>,
        (from, workload, session): (NodeId, WorkloadName, u64),
        message: CopyMessage,
    ) {
        match message {
            CopyMessage::RequestKeyPage { source_voter_set: base, nonce, page_number: page } => {
                self.on_key_page_request(ctx, source_status, (from, workload, session), (base, nonce, page));
            }
            CopyMessage::FetchRegisters(keys) => {
                self.on_register_fetch_request(ctx, source_status, (from, workload, session), &keys)
            }
            CopyMessage::KeyPage(page) => self.on_key_page(ctx, (from, &workload, session), *page),
            CopyMessage::Registers(entries) => {
                self.on_copied_entries(ctx, (from, &workload, session), entries)
            }
            CopyMessage::CloseSession => {
                self.copies.served_copy_sessions.close_session((from, &workload, session))
            }
            CopyMessage::RestartSession => {
                let Some((copying, replica)) = self.copy_for_session(from, &workload, session) else {
                    return;
                };
                // Keep the marks once the final state is copied, because the keys are not scanned again.
                if let Some(source) = copying.sources.get_mut(&from)
                    && copying.completed_source_mask.is_none()
                {
                    replica.clear_source_listing_bits(source.mask_bit);
                    *source = CopySource::new(ctx, source.mask_bit, None);
                    copying.next_step_at = ctx.now.mono;
                }
            }
        }
        self.advance_copies(ctx);
    }

    /// Looks up the store copy that uses `session` to fetch from the node `from`. Returns the copy's state
    /// and the local replica of the workload's stores.
    fn copy_for_session(
        &mut self,
        from: NodeId,
        workload: &WorkloadName,
        session: u64,
    ) -> Option<(&mut IncomingStoreCopy, &mut Replica)> {
        let copying = self.copies.incoming_copies_by_workload.get_mut(workload)?;
        copying.sources.get(&from).filter(|source| source.session_id == session)?;
        Some((copying, self.replicas.get_mut(workload)?))
    }

    fn on_key_page(&mut self, ctx: &mut Context, id: (NodeId, &WorkloadName, u64), mut page: KeyListingPage) {
        let (entries, highest) = (std::mem::take(&mut page.entries), page.highest_ballot);
        let Some((copying, _)) = self.copy_for_session(id.0, id.1, id.2) else { return };
        // The source still uses other data of this workload. Its registers would overwrite those that this node has
        // set aside. It starts a new session once it has changed to the same data.
        let listed = page.keys.iter().filter_map(|(store, ..)| Some(split_store_id(store)?.1));
        if listed.chain(page.data_id).any(|id| id != copying.plan.stores_created_at) {
            return;
        }
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        if source.on_page(ctx.now.mono, page) {
            copying.highest_promised_ballot = copying.highest_promised_ballot.max(highest);
            self.on_copied_entries(ctx, id, entries);
        }
    }

    fn on_copied_entries(
        &mut self,
        ctx: &mut Context,
        id: (NodeId, &WorkloadName, u64),
        entries: Vec<RegisterEntry>,
    ) {
        let Some((copying, replica)) = self.copy_for_session(id.0, id.1, id.2) else { return };
        let Some(source) = copying.sources.get_mut(&id.0) else { return };
        let is_wanted = |entry: &RegisterEntry| entry.workload == *id.1 && source.needs_entry(entry);
        let entries: Vec<RegisterEntry> = entries.into_iter().filter(is_wanted).collect();
        if !entries.is_empty() {
            source.on_response(ctx.now.mono);
        }
        let bit = source.mask_bit;
        copying.next_step_at = ctx.now.mono;
        if ctx.disk.is_writable() {
            let changed =
                entries.into_iter().filter_map(|entry| copying.store_copied_entry(ctx, replica, bit, entry));
            changed.collect::<Vec<_>>().iter().for_each(|key| self.copies.mark_key_written(id.1, key));
        }
    }

    /// Handles a page of a store copy from a node of an older release, which sends whole registers instead of
    /// a list of keys.
    pub fn on_copy_page_from_older_release(
        &mut self,
        ctx: &mut Context,
        (from, session): (NodeId, u64),
        (entries, highest, has_more): (Vec<RegisterEntry>, Ballot, bool),
    ) {
        let page = self.copies.incoming_copies_by_workload.iter().find_map(|(workload, copying)| {
            let source = copying.sources.get(&from).filter(|source| source.session_id == session)?;
            Some((workload.clone(), source.page_from_legacy_response(&entries, has_more)?))
        });
        if let Some((workload, page)) = page.filter(|_| ctx.disk.is_writable()) {
            self.on_key_page(
                ctx,
                (from, &workload, session),
                KeyListingPage { entries, highest_ballot: highest, ..page },
            );
            self.advance_copies(ctx);
        }
    }

    pub fn on_object_fetched(&mut self, ctx: &mut Context, id: u64, outcome: &FetchOutcome) {
        self.record_object_fetched(ctx, id, outcome);
        self.advance_copies(ctx);
    }

    /// Records the result of fetching an object for a store copy. Unlike with `on_object_fetched`, the copy
    /// does not continue until the next timer tick.
    pub fn record_object_fetched(&mut self, ctx: &Context, id: u64, outcome: &FetchOutcome) {
        for IncomingStoreCopy { object_copy: objects, plan, next_step_at: due, .. } in
            self.copies.incoming_copies_by_workload.values_mut()
        {
            if objects.on_fetched(ctx, plan, id, outcome) {
                *due = ctx.now.mono;
            }
        }
    }

    /// Resumes the copies that were waiting for `batch` to become durable.
    pub fn resume_copies_after_persist(&mut self, ctx: &mut Context, batch: BatchId) {
        for copying in self.copies.incoming_copies_by_workload.values_mut() {
            if copying.unpersisted_bytes_by_batch.extract_if(..=batch, |_, _| true).count() > 0 {
                copying.next_step_at = ctx.now.mono;
            }
        }
        self.advance_copies(ctx);
    }

    pub fn advance_copies(&mut self, ctx: &mut Context) {
        let due = self
            .copies
            .incoming_copies_by_workload
            .iter()
            .filter(|(_, copying)| copying.next_step_at <= ctx.now.mono);
        for workload in due.map(|(workload, _)| workload.clone()).collect::<Vec<_>>() {
            self.advance_key_copy(ctx, &workload);
            if self.advance_object_copy(ctx, &workload) && ctx.disk.is_writable() {
                self.finish_copy(ctx, &workload);
            }
        }
    }

    /// Advances the copying of a workload's keys, by sending the requests that are due to each source.
    fn advance_key_copy(&mut self, ctx: &mut Context, workload: &WorkloadName) {
        let Some((copying, replica)) =
            self.copies.incoming_copies_by_workload.get_mut(workload).zip(self.replicas.get_mut(workload))
        else {
            return;
        };
        for (node, legacy) in &copying.plan.sources {
            let count = copying.sources.len();
            match copying.sources.get_mut(node) {
                None if count < COPY_SOURCES_MAX => {
                    copying.sources.insert(*node, CopySource::new(ctx, 1 << count, *legacy));
                }
                // The source was upgraded, or its voter status has changed.
                Some(source)
                    if source.assumed_legacy_voter_status != *legacy
                        && copying.completed_source_mask.is_none() =>
                {
                    replica.clear_source_listing_bits(source.mask_bit);
                    *source = CopySource::new(ctx, source.mask_bit, *legacy);
                }
                _ => {}
            }
        }
        let may_write = ctx.disk.is_writable();
        let may_fetch = copying.unpersisted_bytes() < UNPERSISTED_COPIED_BYTES_MAX && may_write;
        let catches_up = copying.plan.goal == CopyGoal::CatchUp;
        let mut sources = std::mem::take(&mut copying.sources);
        for source in sources.values_mut().filter(|_| !catches_up || may_write) {
            let bit = source.mask_bit;
            source.remove_copied_keys(|key, listed, checksum| {
                // Two voters that each store a value under a ballot of their own would otherwise do so in turns forever.
                let is_same_write = |own: &Register| {
                    own.accepted_ballot.0 == listed.0 && checksum == Some(own.content_checksum)
                };
                let is_copied = copying.has_up_to_date_register(replica, key, listed)
                    || (!catches_up
                        && copying.plan.keeps_local_replica
                        && replica.get_register_if_written(key).is_some_and(is_same_write));
                let own = replica.get_register_if_written(key).filter(|own| own.accepted_ballot == listed);
                let unmerged = copying.unmerged_registers.get(key).filter(|(ballot, ..)| *ballot == listed);
                let own = own
                    .map(|own| own.content_checksum)
                    .or(unmerged.map(|(_, content, _)| checksum_of(content)));
                if own.zip(checksum).is_some_and(|(own, theirs)| own != theirs) {
                    copying.disputed_registers.insert(key.clone(), listed);
                    self.repairs.on_disputed((workload.clone(), key.clone()));
                }
                if is_copied {
                    replica.mark_listed_by_source(key, bit, listed);
                    if catches_up
                        && !copying.disputed_registers.contains_key(key)
                        && copying.confirm_unmerged_register_ballot(ctx, replica, (key, listed), bit)
                    {
                        self.copies.served_copy_sessions.mark_key_written(workload, key);
                        let content =
                            replica.get_register_if_written(key).and_then(|held| held.content().ok());
                        let write = content
                            .map(|content| register_disk_write(workload, key, listed, content.clone()));
                        write.into_iter().for_each(|write| ctx.queue_write(write));
                    }
                }
                is_copied
            });
        }
        let now = ctx.now.mono;
        let mut requested: BTreeSet<RegisterKey> =
            sources.values().flat_map(|source| source.keys_in_flight(now)).cloned().collect();
        copying.next_step_at = now + source::POLL_INTERVAL;
        for (node, source) in &mut sources {
            if copying.plan.sources.contains_key(node) && may_fetch {
                source.send_next_request(now, (*node, workload, &copying.plan), &mut requested, self.outbox);
                copying.next_step_at =
                    copying.next_step_at.min(source.next_due().max(now + source::FAST_POLL_INTERVAL));
            }
        }
        copying.sources = sources;
    }

    /// Fetches the bytes of the objects listed in the copied container indexes. Returns whether the whole
    /// copy of the workload's stores is complete.
    fn advance_object_copy(&mut self, ctx: &mut Context, workload: &WorkloadName) -> bool {
        let Some((copying, replica)) =
            self.copies.incoming_copies_by_workload.get_mut(workload).zip(self.replicas.get(workload))
        else {
            return false;
        };
        if copying.completed_source_mask.is_none() {
            if copying.must_await_repair(replica) {
                return false;
            }
            copying.completed_source_mask = copying.source_mask_if_copy_complete();
            if copying.completed_source_mask.is_some() {
                copying.object_copy.schedule_final_pass();
            }
        }
        if copying.completed_source_mask.is_none() && !copying.has_copied_from_majority() {
            return false;
        }
        let IncomingStoreCopy { object_copy: objects, plan, unmerged_registers: stash, .. } = copying;
        for fetch in objects.advance(ctx, (workload, plan), (replica, stash)) {
            ctx.emit(Output::FetchObject(Box::new(fetch)));
        }
        let skips = DataDefect::SkipsObjectCopy.is_on();
        if !copying.is_nearly_complete && (objects.is_nearly_complete() || skips) {
            copying.is_nearly_complete = true;
            if copying.plan.goal == CopyGoal::PrepareForVoterChange {
                self.copies
                    .unreported_copy_results
                    .push((workload.clone(), StoreCopyOutcome::NearlyComplete));
            }
        }
        copying.completed_source_mask.is_some() && (copying.object_copy.is_complete() || skips)
    }
}
