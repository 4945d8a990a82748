//! This node as a steward: it keeps a job's ticket, its inputs and outputs, and a register for
//! each batch.

mod contest;
mod recall;
mod restoring;
mod spreading;
mod succession;
mod taking;

use crate::context::Context;
use crate::entry::Entry;
use crate::io::{Output, Write};
use crate::job::message::{JobMessage, StewardMessage};
use crate::job::outcome::{Conclusion, JobReport, LotReport, REASON_BYTES_MAX, Receipt};
use crate::job::ticket::{JobSpec, LOTS_MAX, Pack, STEWARDS_MAX};
use crate::job::{Kept, LISTED_MAX};
use crate::jobs::Jobs;
use crate::jobs::lead::Lead;
use crate::jobs::view::View;
use minicbor::bytes::ByteVec;
use orbweave_model::{Hash, Mono, NodeId, Wall, WorkloadName, wire};
use orbweave_state::record::Record;
use orbweave_trust::Release;
use recall::Recall;
use spreading::Spread;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Jobs that were over of which it knows the name alone.
const GONE_MAX: usize = 65_536;
/// Ballots count up by one or two: one that is so far ahead is a lie.
const BALLOT_AHEAD_MAX: u64 = 1 << 20;
/// Conclusions that wait for the output of their batch, on one node.
const INCOMING_MAX: usize = 4 * LOTS_MAX as usize;
/// A clock that jumps ahead is set right by others within this: nothing is forgotten before.
const CLOCK_TIME: Duration = Duration::from_secs(3_600);
/// What is left of a job is kept for so long after its deadline, or its end.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);

/// What a batch's register holds.
#[derive(Debug, Clone)]
pub(crate) struct Register {
    pub ballot: u64,
    pub conclusion: Conclusion,
    /// Whether it is on the disk: nobody is told before.
    pub is_durable: bool,
}

/// A job that this node looks after.
#[derive(Debug)]
pub(crate) struct Steward {
    pub ticket: Record,
    pub spec: Arc<JobSpec>,
    /// Its component, which only verification makes; none if that is not accepted any more.
    pub release: Option<Release>,
    /// Blobs that it must have before it says that it has the job.
    pub missing: BTreeSet<Hash>,
    /// One of them could not be had, and was not asked for again since.
    is_out_of_reach: bool,
    /// Nodes to tell once the job is durable here.
    pub asked_by: BTreeSet<NodeId>,
    /// Nodes that asked for a report before that.
    pub asked_early: BTreeSet<NodeId>,
    /// Tickets of this job that were handed to the disk.
    written: BTreeSet<Hash>,
    /// Whether it has the job, with all inputs, on its disk. Before that it promises nothing: it
    /// would forget that with the job.
    pub is_durable: bool,
    /// Whether that holds for its newest ticket, which may call the job off.
    pub is_newest_durable: bool,
    /// Distinguishes the job from others of its name.
    pub identity: Hash,
    pub promised: u64,
    pub registers: BTreeMap<u32, Register>,
    /// When this node heard of the leader last.
    pub last_seen: Mono,
    /// Set while this node leads, or wants to.
    pub lead: Option<Lead>,
    /// Nobody was promised anything yet: this node may hand batches out under the first ballot, once.
    pub is_new: bool,
    /// Another job of its name was handed in.
    is_contested: bool,
    /// The jobs that its other stewards have, where they have not the same.
    rivals: BTreeMap<NodeId, (Hash, Record)>,
    /// A leader that most stewards follow was heard of: no other job can have its name.
    pub is_accepted: bool,
    /// All batches are concluded.
    pub is_over: bool,
    pub forget_at: Wall,
    /// Since when this life of the node knows it.
    since: Mono,
    /// Set while it may have said more than it knows.
    recall: Option<Recall>,
    pub spread: Spread,
}

impl Steward {
    fn new(ticket: Record, spec: Arc<JobSpec>, release: Option<Release>, now: Mono) -> Self {
        let forget_at = spec.deadline + KEPT_FOR;
        Self {
            identity: spec.identity(&ticket.id().author),
            since: now,
            ticket,
            spec,
            release,
            missing: BTreeSet::new(),
            is_out_of_reach: false,
            asked_by: BTreeSet::new(),
            asked_early: BTreeSet::new(),
            written: BTreeSet::new(),
            is_durable: false,
            is_newest_durable: false,
            promised: 0,
            registers: BTreeMap::new(),
            last_seen: now,
            lead: None,
            is_new: true,
            is_contested: false,
            rivals: BTreeMap::new(),
            is_accepted: false,
            is_over: false,
            forget_at,
            recall: None,
            spread: Spread::default(),
        }
    }

    /// Who leads under a ballot: each has ballots of its own.
    pub fn leader(&self, ballot: u64) -> NodeId {
        self.spec.stewards[(ballot % self.spec.stewards.len() as u64) as usize]
    }

    /// The first ballot of a steward above what was promised.
    fn next_ballot(&self, me: NodeId) -> u64 {
        let after = (1..=STEWARDS_MAX as u64).map(|n| self.promised.saturating_add(n));
        after.into_iter().find(|ballot| self.leader(*ballot) == me).unwrap_or(self.promised)
    }

    /// Whether a ballot is higher than any that honest stewards come to.
    pub fn is_beyond(&self, ballot: u64) -> bool {
        ballot > self.promised.saturating_add(BALLOT_AHEAD_MAX)
    }

    /// Whether a batch's receipt is for this job, and of bounded size.
    pub fn is_for(&self, batch: u32, receipt: &Receipt) -> bool {
        self.spec.is_output_of(receipt, self.identity, batch)
    }

    pub fn others(&self, me: NodeId) -> Vec<NodeId> {
        self.spec.stewards.iter().copied().filter(|steward| *steward != me).collect()
    }

    /// The blobs that it keeps for the job.
    pub fn blobs(&self) -> BTreeSet<Hash> {
        let component = self.release.iter().map(|release| release.statement().blake3);
        let outputs = self.registers.values().filter_map(|register| match &register.conclusion {
            Conclusion::Ran(receipt) => Receipt::peek(receipt).map(|receipt| receipt.output.hash),
            _ => None,
        });
        self.spec.inputs.iter().map(|pack| pack.hash).chain(component).chain(outputs).collect()
    }

    fn reports(&self) -> Vec<LotReport> {
        let durable = self.registers.iter().filter(|(_, register)| register.is_durable);
        let report = |(batch, register): (&u32, &Register)| LotReport {
            lot: *batch,
            ballot: register.ballot,
            conclusion: register.conclusion.clone(),
        };
        durable.map(report).collect()
    }
}

/// What waits for the output of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Incoming {
    /// A leader wants it recorded here.
    Record(WorkloadName, LotReport, NodeId),
    /// This node leads, and proposes the receipt once it has what that is for.
    Propose { job: WorkloadName, batch: u32, worker: NodeId, receipt: ByteVec },
}

impl Jobs {
    /// A blob is here, or could not be had.
    pub fn on_blob(&mut self, ctx: &mut Context, view: &View<'_>, hash: Hash, outcome: &Result<(), String>) {
        let waiting = self.incoming.remove(&hash).unwrap_or_default();
        let mut is_of_job = !waiting.is_empty();
        for incoming in waiting {
            match incoming {
                // The leader asks again.
                Incoming::Record(job, batch, leader) if outcome.is_ok() => {
                    self.write_register(ctx, &job, batch, leader)
                }
                Incoming::Record(..) => {}
                Incoming::Propose { job, batch, worker, receipt } => {
                    self.on_output(ctx, view, (&job, batch), worker, receipt, outcome.is_ok())
                }
            }
        }
        if outcome.is_err() {
            let lack_it = self.stewarded.values_mut().filter(|steward| steward.missing.contains(&hash));
            lack_it.for_each(|steward| steward.is_out_of_reach = true);
            return;
        }
        let mut complete = Vec::new();
        for (name, steward) in &mut self.stewarded {
            if steward.missing.remove(&hash) {
                is_of_job = true;
                if steward.missing.is_empty() {
                    complete.push(name.clone());
                }
            }
        }
        if is_of_job {
            ctx.share(hash, true);
        }
        complete.iter().for_each(|name| self.persist_ticket(ctx, name));
    }

    /// Fetches the output of a batch; what waits for it goes on then. Its worker has it, and each
    /// steward that recorded it. False where as much waits already as may.
    pub(super) fn await_output(
        &mut self,
        ctx: &mut Context,
        job: &WorkloadName,
        worker: NodeId,
        output: Pack,
        incoming: Incoming,
    ) -> bool {
        let Some(steward) = self.stewarded.get(job) else { return false };
        let mut providers = vec![worker];
        providers.extend(steward.others(ctx.me));
        let count: usize = self.incoming.values().map(Vec::len).sum();
        if count >= INCOMING_MAX {
            return false;
        }
        let is_on_its_way = self.incoming.contains_key(&output.hash);
        let waiting = self.incoming.entry(output.hash).or_default();
        if !waiting.contains(&incoming) {
            waiting.push(incoming);
        }
        if !is_on_its_way {
            ctx.emit(Output::Fetch { hash: output.hash, size: output.size, providers });
        }
        true
    }

    fn persist_ticket(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let Some(steward) = self.stewarded.get_mut(name) else { return };
        let kept = Kept::Ticket(steward.ticket.bytes().to_vec().into());
        let (asked_by, digest) = (std::mem::take(&mut steward.asked_by), steward.ticket.digest());
        steward.written.insert(digest);
        self.persist(ctx, Kept::key(name, "ticket"), kept);
        for to in asked_by {
            ctx.send_after_commit(to, JobMessage::Taken(name.clone(), digest, None));
        }
    }

    fn persist(&mut self, ctx: &mut Context, key: Vec<u8>, kept: Kept) {
        ctx.write(Write::PutEntry { key, value: wire::encode(&Entry::Job(kept)) });
    }

    /// The leader wants a conclusion recorded. Its output must be here first.
    pub(super) fn on_record(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: WorkloadName,
        report: LotReport,
    ) {
        let Some(steward) = self.stewarded.get_mut(&name).filter(|steward| steward.counts()) else {
            return;
        };
        if report.ballot < steward.promised {
            let promised = steward.promised;
            return self.send_steward(ctx, from, &name, StewardMessage::Outdated(promised));
        }
        let is_out = steward.leader(report.ballot) != from || steward.is_beyond(report.ballot);
        if is_out || report.lot >= steward.spec.lots() {
            return;
        }
        (steward.last_seen, steward.is_accepted) = (ctx.now.mono, true);
        match &report.conclusion {
            Conclusion::Ran(receipt) => {
                let Ok((worker, receipt)) = Receipt::open(receipt, ctx.mesh, &name, &*ctx.check) else {
                    return;
                };
                // Whether it was a worker, and still is one, the first leader judged. Others may only pass
                // on what it had recorded: refused, that would never have an end.
                if steward.is_for(report.lot, &receipt) {
                    let incoming = Incoming::Record(name.clone(), report, from);
                    self.await_output(ctx, &name, worker, receipt.output, incoming);
                }
            }
            Conclusion::GivenUp(why) | Conclusion::NotRun(why) if why.len() > REASON_BYTES_MAX => {}
            Conclusion::GivenUp(_) | Conclusion::NotRun(_) | Conclusion::Cancelled => {
                self.write_register(ctx, &name, report, from)
            }
        }
    }

    fn write_register(&mut self, ctx: &mut Context, name: &WorkloadName, report: LotReport, leader: NodeId) {
        let Some(steward) = self.stewarded.get_mut(name).filter(|steward| steward.counts()) else {
            return;
        };
        if report.ballot < steward.promised {
            return;
        }
        let known = steward.registers.get(&report.lot);
        if let Some(known) = known.filter(|known| known.ballot >= report.ballot) {
            let is_same = known.ballot == report.ballot && known.conclusion == report.conclusion;
            let is_durable = known.is_durable;
            if is_same && is_durable {
                return self.send_steward(
                    ctx,
                    leader,
                    name,
                    StewardMessage::Recorded(report.lot, report.ballot),
                );
            }
            // Else it is being written, or another steward told of it.
            if !is_same {
                return;
            }
        }
        let LotReport { lot: number, ballot, ref conclusion } = report;
        let register = Register { ballot, conclusion: conclusion.clone(), is_durable: false };
        steward.registers.insert(number, register);
        steward.promised = steward.promised.max(ballot);
        let kept = Kept::Lot(name.clone(), report);
        self.persist(ctx, Kept::key(name, &number.to_string()), kept);
        self.send_steward_after_commit(ctx, leader, name, StewardMessage::Recorded(number, ballot));
    }

    /// A letter that waited for the disk is sent: what it says is durable.
    pub fn on_committed(&mut self, ctx: &mut Context, message: &JobMessage) {
        match message {
            JobMessage::Taken(name, digest, None) => {
                let (me, now) = (ctx.me, ctx.now.mono);
                let Some(steward) = self.stewarded.get_mut(name) else { return };
                if !steward.written.contains(digest) {
                    // Another job had this name when the write began.
                    return;
                }
                if !std::mem::replace(&mut steward.is_durable, true) {
                    // Nobody could lead it before.
                    steward.last_seen = now;
                }
                steward.is_newest_durable |= steward.ticket.digest() == *digest;
                // Nodes that asked while it was being written.
                let asked_by = if steward.is_newest_durable {
                    std::mem::take(&mut steward.asked_by)
                } else {
                    BTreeSet::new()
                };
                let (name, digest) = (name.clone(), *digest);
                let asked_early = std::mem::take(&mut steward.asked_early);
                let leads_first =
                    std::mem::take(&mut steward.is_new) && steward.promised == 0 && steward.leader(0) == me;
                if leads_first {
                    steward.lead = Some(Lead::seeking(0, now));
                }
                for to in asked_by {
                    ctx.send(to, JobMessage::Taken(name.clone(), digest, None));
                }
                for to in asked_early {
                    self.on_tell(ctx, to, &name, u32::MAX);
                }
                if leads_first {
                    self.ask_followers(ctx, &name);
                }
            }
            JobMessage::Among(name, _, StewardMessage::Recorded(batch, ballot)) => {
                let steward = self.stewarded.get_mut(name);
                let register = steward.and_then(|steward| steward.registers.get_mut(batch));
                if let Some(register) = register.filter(|register| register.ballot == *ballot) {
                    register.is_durable = true;
                }
            }
            _ => {}
        }
    }

    /// All batches of a job are concluded, and nobody need lead it any more.
    pub(super) fn end_job(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let Some(steward) = self.stewarded.get_mut(name) else { return };
        steward.is_over = true;
        self.persist(ctx, Kept::key(name, "over"), Kept::Over(name.clone()));
    }

    /// Names of jobs that are gone may be taken again once their time is over.
    fn forget_names(&mut self, ctx: &mut Context) {
        let wall = ctx.wall();
        if self.gone.is_empty() || ctx.now.mono < Mono(0) + CLOCK_TIME {
            return;
        }
        let free = self.gone.iter().filter(|(_, until)| **until <= wall);
        for name in free.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.gone.remove(&name);
            ctx.write(Write::DropEntry { key: Kept::key(&name, "gone") });
        }
    }

    fn forget_job(&mut self, ctx: &mut Context, view: &View<'_>, name: &WorkloadName) {
        let Some(steward) = self.stewarded.remove(name) else { return };
        let mut others: BTreeSet<Hash> = self.stewarded.values().flat_map(Steward::blobs).collect();
        others.extend(view.others.outputs_here());
        for hash in steward.blobs().difference(&others) {
            ctx.share(*hash, false);
        }
        let batches = steward.registers.keys().map(ToString::to_string);
        for what in batches.chain(["ticket", "promised", "over"].map(str::to_owned)) {
            ctx.write(Write::DropEntry { key: Kept::key(name, &what) });
        }
    }

    /// Whether this node is a steward of a job of this name.
    pub fn stewards(&self, name: &WorkloadName) -> bool {
        self.stewarded.contains_key(name)
    }

    /// What this node has on its disk of a job, or of the newest that it looks after.
    pub fn reports(&self, ctx: &Context, name: Option<&WorkloadName>) -> Vec<JobReport> {
        let asked = self.stewarded.iter().filter(|(job, _)| name.is_none_or(|name| *job == name));
        let mut durable: Vec<&Steward> = asked.map(|(_, job)| job).filter(|job| job.is_durable).collect();
        durable.sort_by_key(|steward| std::cmp::Reverse(steward.ticket.hlc()));
        let report = |steward: &Steward| JobReport {
            steward: ctx.me,
            ticket: steward.ticket.bytes().to_vec().into(),
            lots: steward.reports(),
            running: steward.lead.as_ref().map(Lead::running).unwrap_or_default(),
            waits: steward.lead.as_ref().and_then(|lead| lead.waits.clone()),
        };
        durable.into_iter().take(LISTED_MAX).map(report).collect()
    }
}
