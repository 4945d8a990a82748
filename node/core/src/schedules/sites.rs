//! Schedules that run in each site.
//!
//! The operator signs a *template*, which names no coordinators. Each matching site *starts* it: a majority of the
//! coordinators that the site chooses signs a first [handover](crate::schedule::handover). From there on it is an
//! ordinary schedule of that zone. A site keeps its version until it has the blobs of the next, so its coordinators
//! repeat the record of the version that they run.

use super::{Current, Problem, Schedule, ScheduleReport, Schedules, SchedulesView};
use crate::context::Context;
use crate::schedule::handover::{Handover, SiteStart, StartRecord, Version};
use crate::scope::is_author_trusted;
use orbweave_model::uses::SITE_LABEL;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The newest version of a schedule that runs in each site.
#[derive(Debug)]
pub(super) struct Template {
    pub signed: Current,
    /// The time since which this site has had to start it.
    start_due_since: Option<Mono>,
    /// The record that this process last published. It may not be durable yet.
    published: Option<StartRecord>,
}

type StartRecords = BTreeMap<NodeId, Arc<StartRecord>>;

/// Orders the starts of one site. The highest is in effect.
fn rank(start: &Handover) -> (u64, &[NodeId]) {
    (start.site.as_ref().map_or(0, |site| site.generation), &start.coordinators)
}

fn read(record: &Record) -> Option<Arc<StartRecord>> {
    record.read(|body| wire::decode_open("the start of a schedule", body, limit::RECORD_BYTES_MAX)).ok()
}

impl Schedules {
    pub(super) fn set_template(&mut self, signed: Current) {
        let name = signed.schedule.name.clone();
        if self.by_name.get(&name).is_some_and(|current| current.start().is_none()) {
            self.remove_current(&name);
        }
        let published = self.remove_template(&name).and_then(|earlier| earlier.published);
        self.templates.insert(name, Template { signed, start_due_since: None, published });
    }

    pub(super) fn remove_template(&mut self, name: &WorkloadName) -> Option<Template> {
        let template = self.templates.remove(name)?;
        self.retired_blobs.extend(template.signed.blobs.iter().map(|pack| pack.hash));
        Some(template)
    }

    pub fn first_template(&self) -> Option<&WorkloadName> {
        self.templates.keys().next()
    }

    /// Follows the starts that this site has decided, and takes part in the next.
    pub(super) fn tick_templates(&mut self, ctx: &mut Context, view: &SchedulesView<'_>, sources: &[NodeId]) {
        for (name, mut template) in std::mem::take(&mut self.templates) {
            let rivals = view.store.rivals(RecordKind::SCHEDULE_START, name.as_str());
            let records: StartRecords =
                rivals.filter_map(|of| Some((of.id().author.into(), read(of)?))).collect();
            let applies = template.applies(view);
            if let Some(started) = template.later_start(ctx, view, &records, self.by_name.get(&name)) {
                self.replace_current(ctx, view.store, started);
            }
            match self.by_name.get_mut(&name) {
                // Another operator may have signed it again.
                Some(current) if template.is_run_by(current) => {
                    current.record = template.signed.record.clone()
                }
                Some(_) if !applies => drop(self.remove_current(&name)),
                _ => {}
            }
            let current = self.by_name.get(&name);
            let is_due = applies && current.is_none_or(|current| !template.is_run_by(current));
            template.start_due_since = is_due.then(|| template.start_due_since.unwrap_or(ctx.now.mono));
            let next = is_due.then(|| template.next_start(ctx, view, &records, current)).flatten();

            let signed = &mut template.signed;
            let term = &signed.schedule.term;
            // Gateways serve the sites that join later, and backups.
            signed.stores_blobs |= (view.jobs.is_gateway && (applies || term.zone == view.zone))
                || next.as_ref().is_some_and(|next| next.coordinators.contains(&ctx.me));
            signed.advance_window(ctx.wall_time());
            signed.keep_blobs(ctx, sources);
            template.publish(ctx, records.get(&ctx.me), current, next);
            self.templates.insert(name, template);
        }
        // A version that was removed must not return together with a later one.
        for own in view
            .store
            .of_kind(RecordKind::SCHEDULE_START)
            .filter(|of| of.id().author == ctx.me.into())
            .collect::<Vec<_>>()
        {
            let is_removed =
                own.id().key.parse::<WorkloadName>().is_ok_and(|name| !self.templates.contains_key(&name));
            if is_removed
                && ctx.disk.is_writable()
                && read(own).is_some_and(|of| *of != StartRecord::default())
            {
                let body = wire::encode(&StartRecord::default());
                ctx.publish_record(RecordKind::SCHEDULE_START, &own.id().key, body, Vec::new());
            }
        }
    }
}

impl Current {
    /// Returns the handover with which this site started a template.
    pub(super) fn start(&self) -> Option<&Handover> {
        self.handovers.first().filter(|first| first.site.is_some())
    }
}

impl Template {
    pub fn is_run_by(&self, current: &Current) -> bool {
        current.record.body() == self.signed.record.body()
    }

    /// Returns whether this zone has a node for the job.
    fn applies(&self, view: &SchedulesView<'_>) -> bool {
        let plan = self.signed.schedule.plan.as_ref().filter(|_| !view.jobs.is_on_scheduled_links);
        plan.is_some_and(|plan| view.jobs.nodes.values().any(|info| plan.job.requires.matches(&info.labels)))
    }

    /// Describes the schedule where this version does not run. `earlier` describes the one that does.
    pub fn report(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        earlier: Option<ScheduleReport>,
    ) -> ScheduleReport {
        let mut problems = self.signed.authority_problems(ctx, view);
        let is_late = self.start_due_since.is_some_and(|since| ctx.now.mono > since + super::PUNCTUAL_WITHIN);
        problems
            .extend(self.signed.date_problem(view.horizon).or(is_late.then_some(Problem::NotStartedInSite)));
        ScheduleReport {
            name: self.signed.schedule.name.clone(),
            schedule: Some(Arc::clone(&self.signed.schedule)),
            signed_generation: Some(self.signed.schedule.term.generation),
            next_tick: self.signed.window.and_then(|window| window.next),
            is_confirmed: !self.applies(view),
            last_started: earlier.and_then(|earlier| earlier.last_started),
            problems,
        }
    }

    /// Returns the starts of this version that nodes have voted for, each with all its signatures, the highest last.
    fn votes(&self, ctx: &Context, records: &StartRecords, current: Option<&Current>) -> Vec<Handover> {
        let (version, mut merged) = (self.signed.as_version(), BTreeMap::new());
        for (hash, vote) in records.values().filter_map(|record| record.vote.as_ref()) {
            if *hash == version.hash
                && is_later(ctx, vote, current)
                && version.is_authentic(vote, (ctx.mesh, &*ctx.signature_verifier))
            {
                let known =
                    merged.entry((rank(vote), version.statement(vote))).or_insert_with(|| vote.clone());
                known.signatures.extend(&vote.signatures);
            }
        }
        merged.into_values().collect()
    }

    /// Returns the version that this site has started after `current`, if there is one.
    fn later_start(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        records: &StartRecords,
        current: Option<&Current>,
    ) -> Option<Current> {
        let (own, verifier) = (&self.signed.record, &*ctx.signature_verifier);
        let running = records.values().filter_map(|record| record.in_effect.as_ref());
        let running =
            running.filter(|(_, start)| is_later(ctx, start, current)).filter_map(|(bytes, start)| {
                let record = Record::open(bytes, ctx.mesh, verifier).ok()?;
                let is_valid =
                    record.id().key == own.id().key && is_author_trusted(view.jobs.authority, &record);
                match record.body() == own.body() {
                    true => Some((own.clone(), start.clone())),
                    false => (is_valid && self.applies(view)).then(|| (record, start.clone())),
                }
            });
        let voted = self.votes(ctx, records, current).into_iter().map(|start| (own.clone(), start));
        let started = running.chain(voted).filter_map(|(record, start)| {
            let signed = Schedule::of(&record).filter(|signed| signed.term.is_template())?;
            let first = Version { hash: Hash::of(record.body()), term: signed.term.clone() };
            let Version { hash, term } = first.after(std::slice::from_ref(&start), (ctx.mesh, verifier))?;
            let schedule = Arc::new(Schedule { term, ..Schedule::clone(&signed) });
            Some(Current { version: hash, handovers: vec![start], ..Current::new(ctx, record, schedule) })
        });
        started
            .filter(|of| of.schedule.term.zone == view.zone)
            .max_by(|a, b| a.start().map(rank).cmp(&b.start().map(rank)))
    }

    /// Returns the start that this node supports. Only the first of the wanted coordinators proposes one.
    fn next_start(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        records: &StartRecords,
        current: Option<&Current>,
    ) -> Option<Handover> {
        let nodes = view.jobs.nodes;
        let is_up = |node: NodeId| {
            view.is_alive(ctx, node)
                && nodes.get(&node).is_some_and(|info| info.labels.get(SITE_LABEL).is_some())
        };
        let present = current.map(|current| current.schedule.term.coordinators.clone()).unwrap_or_default();
        let kept =
            present.iter().copied().filter(|node| super::can_coordinate(view.jobs, *node) && is_up(*node));
        let coordinators = view.fill_coordinators(&self.signed.schedule.name, kept.collect(), &is_up);
        let members = nodes.iter().filter(|(_, info)| !info.is_scheduled() && info.left != Some(true));
        let members: Vec<NodeId> = members.map(|(node, _)| *node).collect();
        // Coordinators that are out of reach may be starting jobs, until the site has forgotten them.
        let can_stop = view.has_live_majority(ctx, &present);
        let is_forgotten = present.iter().all(|node| view.is_alive(ctx, *node) || !nodes.contains_key(node));
        if !view.has_caught_up || !view.has_live_majority(ctx, &members) || !(can_stop || is_forgotten) {
            return None;
        }
        let proposed = self.votes(ctx, records, current).pop();
        if proposed.as_ref().is_some_and(|of| of.coordinators == coordinators)
            || coordinators.first() != Some(&ctx.me)
        {
            let unsigned = Handover {
                coordinators,
                starts_after: ctx.wall_time(),
                signatures: BTreeMap::new(),
                site: None,
            };
            return proposed.or(Some(unsigned));
        }
        let (now, term) = (ctx.wall_time(), &self.signed.schedule.term);
        let earlier = [
            Some(term.generation),
            current.map(|current| current.schedule.term.generation).filter(|known| *known <= view.horizon.0),
            proposed.as_ref().map(|proposed| rank(proposed).0),
        ];
        let generation = earlier.into_iter().flatten().fold(now.0, |last, of| last.max(of.saturating_add(1)));
        // Only the previous coordinators can rule out that a past tick has a job.
        let starts_after = term.starts_after.max(if can_stop { now - super::PUNCTUAL_WITHIN } else { now });
        let predecessors = if can_stop { present } else { Vec::new() };
        let site = Some(SiteStart { zone: view.zone.to_owned(), generation, predecessors });
        Some(Handover { coordinators, starts_after, signatures: BTreeMap::new(), site })
    }

    /// Publishes the version that this node coordinates, and its vote for `next` once it has the blobs.
    fn publish(
        &mut self,
        ctx: &mut Context,
        stored: Option<&Arc<StartRecord>>,
        current: Option<&Current>,
        next: Option<Handover>,
    ) {
        let own = current.filter(|current| current.involves_this_node(ctx));
        let in_effect = own.and_then(|own| Some((own.record.bytes().to_vec().into(), own.start()?.clone())));
        let is_ready = |next: &Handover| {
            next.site.is_some() && next.coordinators.contains(&ctx.me) && self.signed.missing_blobs.is_empty()
        };
        let vote = next.filter(is_ready).map(|next| {
            let signature = ctx.sign_statement(&self.signed.as_version().statement(&next));
            (self.signed.version, Handover { signatures: [(ctx.me, signature)].into(), ..next })
        });
        let record = StartRecord { in_effect, vote };
        let before = self.published.as_ref().or(stored.map(|stored| &**stored));
        if record != *before.unwrap_or(&StartRecord::default()) && ctx.disk.is_writable() {
            let name = self.signed.schedule.name.as_str();
            ctx.publish_record(RecordKind::SCHEDULE_START, name, wire::encode(&record), Vec::new());
            self.published = Some(record);
        }
    }
}

/// Returns whether a start would replace the one in effect.
fn is_later(ctx: &Context, start: &Handover, current: Option<&Current>) -> bool {
    let in_effect = current.and_then(Current::start).map(rank);
    rank(start).0 <= ctx.latest_plausible_timestamp().0
        && Some(rank(start)) > in_effect.filter(|known| known.0 <= ctx.latest_possible_peer_timestamp().0)
}
