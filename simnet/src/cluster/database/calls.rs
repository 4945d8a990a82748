//! The reads and transactions of a client. They call the machine as `node/sqlite/src/transaction.rs` does, but
//! change pages at random instead of running SQL.

use super::client::{Client, Job, get};
use super::history::{Checked, Mark};
use super::{Context, DatabaseStep};
use orbweave_core::register::StoreOperation;
use orbweave_pages::{
    CHUNK_BYTES, CHUNK_PAGES, Changes, Checkpoint, Commit, Failure, Import, PAGE_BYTES, Page, Patch,
    StoreError, Ticket, Version,
};
use std::collections::BTreeMap;
use std::time::Duration;

const PAGE_COUNT_MAX: u32 = 6 * CHUNK_PAGES;
/// Only one in this many pages has data, so that chunks are small after compression.
const PAGE_STRIDE: u32 = 4;
const CONCURRENT_CALLS_MAX: usize = 4;
const AUDIT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Call {
    kind: Kind,
    stage: Stage,
    start: Mark,
    is_late: bool,
    version: Option<Version>,
    /// The pages that the call uses.
    pages: BTreeMap<u32, Page>,
    /// The last transaction in its version.
    parent: usize,
    /// Its own ID, once it has changed pages.
    transaction: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Query,
    /// Reads every page, on a new machine without a cache.
    Audit,
    /// Writes, and reveals nothing before its commit.
    Statement,
    /// A statement that changes nothing. Its result depends on the version all the same.
    EmptyStatement,
    /// Reveals its version before it writes.
    Interactive,
    Import,
    /// Stores more than a small store holds, and then crashes.
    OversizedImport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Reading,
    Beginning,
    Working,
    Confirming,
    Committing,
}

impl Client {
    pub fn start_call(&mut self, context: &mut Context) -> Checked {
        let Some(kind) = self.choose_kind(context) else { return Ok(()) };
        if kind == Kind::Audit {
            self.reopen(context);
        }
        let ticket = Ticket(context.next_id());
        let stage = if matches!(kind, Kind::Query | Kind::Audit | Kind::Interactive) {
            self.machine.read(ticket);
            Stage::Reading
        } else {
            self.machine.begin(ticket, kind.is_import());
            Stage::Beginning
        };
        let (start, is_late, pages) = (context.history.mark(), context.is_healed, BTreeMap::new());
        let call = Call { kind, stage, start, is_late, version: None, pages, parent: 0, transaction: None };
        self.calls.insert(ticket, call);
        if context.is_faulty() {
            let deadline = context.random_delay();
            context.steps.push((deadline, DatabaseStep::Abandon(ticket)));
        }
        self.drain(context)
    }

    pub fn handle_reply(
        &mut self,
        context: &mut Context,
        ticket: Ticket,
        result: Result<Version, Failure>,
    ) -> Checked {
        let Some(call) = self.calls.get_mut(&ticket) else { return Ok(()) };
        let version = match result {
            Ok(version) => version,
            Err(failure) => return self.fail(context, ticket, failure),
        };
        if call.stage == Stage::Reading {
            context.history.check_references(&version.image, call.start)?;
        }
        match call.stage {
            Stage::Reading if call.kind == Kind::Interactive => {
                (call.stage, call.version) = (Stage::Beginning, Some(version));
                self.machine.begin(ticket, false);
                Ok(())
            }
            Stage::Reading | Stage::Beginning => {
                // As after `BEGIN DEFERRED`, an earlier version with the same number stays in use.
                let version =
                    call.version.take().filter(|read| read.sequence == version.sequence).unwrap_or(version);
                call.pages =
                    call.choose_pages(context, version.page_count).map(|at| (at, [0; PAGE_BYTES])).collect();
                (call.stage, call.version) = (Stage::Working, Some(version));
                self.read_pages(context, ticket)
            }
            Stage::Confirming => {
                call.stage = Stage::Working;
                work(context, ticket);
                context.history.reveal(call.parent, call.start)
            }
            Stage::Committing => {
                self.late_commit_count += u32::from(call.is_late);
                context.counted.push(if call.kind == Kind::Import { "sql-imports" } else { "sql-commits" });
                let (transaction, parent, start) = (call.transaction, call.parent, call.start);
                self.calls.remove(&ticket);
                match transaction {
                    Some(id) => context.history.acknowledge(id),
                    None => context.history.reveal(parent, start),
                }
            }
            Stage::Working => unreachable!("the machine replied twice to one call"),
        }
    }

    /// Reads a call's pages, or fetches their chunks.
    pub fn read_pages(&mut self, context: &mut Context, ticket: Ticket) -> Checked {
        let Some(mut call) = self.calls.remove(&ticket) else { return Ok(()) };
        let Some(version) = &call.version else { unreachable!("a working call has a version") };
        let ids: Vec<_> =
            call.pages.keys().map(|at| version.chunk_of(*at, &self.machine.image().base)).collect();
        let chunks = match self.cached(&ids) {
            Ok(chunks) => chunks,
            Err(ids) => {
                self.calls.insert(ticket, call);
                self.send(context, Job::FetchForCall(ticket, ids.clone()), get(&ids));
                return Ok(());
            }
        };
        for ((number, page), chunk) in call.pages.iter_mut().zip(chunks) {
            *page = chunk.as_chunks().0[(number % CHUNK_PAGES) as usize];
            version.patch(*number, page);
        }
        call.parent = context.history.identify(&call.pages, version.page_count)?;
        match call.kind {
            Kind::Query | Kind::Audit => {
                self.audited_at = (call.kind == Kind::Audit).then_some(context.now).or(self.audited_at);
                context.counted.push("sql-reads");
                return context.history.reveal(call.parent, call.start);
            }
            Kind::Interactive if call.pages.keys().any(|page| version.is_unconfirmed(*page)) => {
                call.stage = Stage::Confirming;
                self.machine.confirm(ticket);
            }
            Kind::Interactive => {
                context.history.reveal(call.parent, call.start)?;
                work(context, ticket);
            }
            Kind::Statement | Kind::EmptyStatement | Kind::Import | Kind::OversizedImport => {
                work(context, ticket)
            }
        }
        self.calls.insert(ticket, call);
        Ok(())
    }

    /// Changes a transaction's pages, and commits them.
    pub fn finish(&mut self, context: &mut Context, ticket: Ticket) -> Checked {
        let Some(call) = self.calls.get_mut(&ticket) else { return Ok(()) };
        let Some(version) = call.version.clone() else { unreachable!("a working call has a version") };
        if call.kind.is_import() {
            let (writes, checkpoint) = call.import(context, &version);
            self.send(context, Job::StoreImport(ticket, checkpoint), writes);
            return Ok(());
        }
        let (changes, page_count) = match call.kind {
            Kind::EmptyStatement => (Changes::new(), version.page_count),
            _ => call.change_pages(context, version.page_count),
        };
        call.stage = Stage::Committing;
        self.machine.commit(ticket, Commit::Pages { changes, page_count, changes_schema: false });
        self.drain(context)
    }

    pub fn commit_import(
        &mut self,
        context: &mut Context,
        ticket: Ticket,
        stored: Result<Checkpoint, Failure>,
    ) -> Checked {
        let Some(call) = self.calls.get_mut(&ticket) else { return Ok(()) };
        match stored {
            Ok(_) if call.kind == Kind::OversizedImport => {
                self.reopen(context);
                Ok(())
            }
            Ok(checkpoint) => {
                call.stage = Stage::Committing;
                self.machine.commit(ticket, Commit::Import(checkpoint));
                Ok(())
            }
            Err(failure) => self.fail(context, ticket, failure),
        }
    }

    pub fn abandon(&mut self, context: &mut Context, ticket: Ticket) -> Checked {
        let Some(call) = self.calls.get(&ticket) else { return Ok(()) };
        let error =
            if call.stage == Stage::Committing { StoreError::Indeterminate } else { StoreError::NotApplied };
        self.fail(context, ticket, Failure::Store(error("the caller's deadline has passed".to_owned())))?;
        self.drain(context)
    }

    pub fn check_progress(&self, context: &Context) -> Result<(), String> {
        if self.audited_at.is_some() {
            return Ok(());
        }
        let unable =
            if self.late_commit_count < context.late_commits_min { "commit to" } else { "read back" };
        let waiting: Vec<_> = self.calls.values().map(|call| (call.kind, call.stage)).collect();
        Err(format!(
            "cannot {unable} the database; waiting calls: {waiting:?}; last failure: {:?}",
            self.last_failure
        ))
    }

    fn choose_kind(&self, context: &mut Context) -> Option<Kind> {
        if self.late_commit_count >= context.late_commits_min {
            let is_due = self.audited_at.is_none_or(|at| context.now >= at + AUDIT_INTERVAL);
            return (is_due && self.calls.is_empty()).then_some(Kind::Audit);
        }
        if context.is_healed {
            return self.calls.is_empty().then_some(Kind::Statement);
        }
        (self.calls.len() < CONCURRENT_CALLS_MAX).then(|| match context.rng.below(100) {
            0..25 => Kind::Query,
            25..60 => Kind::Statement,
            60..65 => Kind::EmptyStatement,
            65..99 => Kind::Interactive,
            _ if context.rng.chance(700_000) => Kind::Import,
            _ => Kind::OversizedImport,
        })
    }

    fn fail(&mut self, context: &mut Context, ticket: Ticket, failure: Failure) -> Checked {
        let Some(call) = self.calls.remove(&ticket) else { return Ok(()) };
        self.machine.end(ticket);
        if call.kind.is_import() {
            self.machine.request_sweep();
        }
        let is_indeterminate = matches!(failure, Failure::Store(StoreError::Indeterminate(_)));
        context.counted.push(if is_indeterminate { "sql-indeterminate" } else { "sql-not-applied" });
        self.note_failure(failure)?;
        call.transaction.filter(|_| !is_indeterminate).map_or(Ok(()), |id| context.history.reject(id))
    }
}

impl Kind {
    fn is_import(self) -> bool {
        matches!(self, Self::Import | Self::OversizedImport)
    }
}

impl Call {
    fn choose_pages(&self, context: &mut Context, page_count: u32) -> impl Iterator<Item = u32> + use<> {
        let mut others: Vec<u32> = (1..page_count).collect();
        if self.kind != Kind::Audit {
            others.retain(|page| page % PAGE_STRIDE == 0);
            context.rng.shuffle(&mut others);
            others.truncate(if self.is_late || context.rng.chance(100_000) { 6 } else { 2 });
        }
        (0..page_count.min(1)).chain(others)
    }

    fn change_pages(&mut self, context: &mut Context, old_count: u32) -> (Changes, u32) {
        let old = self.pages.clone();
        let bytes_max = if self.is_late || context.rng.chance(200_000) { PAGE_BYTES } else { 200 };
        self.pages.values_mut().for_each(|page| scribble(context, page, bytes_max));
        let page_count = (old_count + context.rng.between(1, 8) as u32).min(PAGE_COUNT_MAX);
        self.pages.extend((old_count..page_count).map(|number| (number, [0; PAGE_BYTES])));
        self.transaction = Some(context.history.propose(self.parent, &mut self.pages, page_count));
        let patch = |(number, page): (&u32, &Page)| match old.get(number) {
            Some(old) => Some((*number, Patch::between(old, page)?)),
            None => Some((*number, Patch::whole(page))),
        };
        (self.pages.iter().filter_map(patch).collect(), page_count)
    }

    fn import(&mut self, context: &mut Context, version: &Version) -> (StoreOperation, Checkpoint) {
        let page_count = context.rng.between(1, PAGE_COUNT_MAX.into()) as u32;
        self.pages = (0..page_count).map(|number| (number, [0; PAGE_BYTES])).collect();
        self.pages
            .values_mut()
            .step_by(if self.kind == Kind::Import { PAGE_STRIDE as usize } else { 1 })
            .for_each(|page| scribble(context, page, PAGE_BYTES));
        self.transaction = Some(context.history.propose(self.parent, &mut self.pages, page_count));
        let mut file: Vec<u8> = self.pages.values().flatten().copied().collect();
        file.resize(file.len().next_multiple_of(CHUNK_BYTES), 0);
        let mut import = Import::new(version, context.rng.roll());
        let chunks: Vec<_> = file.as_chunks().0.iter().map(|chunk| import.push(chunk)).collect();
        let (lists, checkpoint) = import.finish(page_count);
        (StoreOperation::Set([chunks, lists].concat()), checkpoint)
    }
}

/// Lets a transaction run for a while. A slow one outlasts the time for which it may block others.
fn work(context: &mut Context, ticket: Ticket) {
    let time = if context.is_faulty() { context.random_delay() } else { context.random_delay() / 1024 };
    context.steps.push((time, DatabaseStep::Finish(ticket)));
}

/// Overwrites a part of a page with bytes that do not compress.
fn scribble(context: &mut Context, page: &mut Page, bytes_max: usize) {
    let length = context.rng.between(bytes_max as u64 / 4, bytes_max as u64) as usize;
    let start = context.rng.between(0, (PAGE_BYTES - length) as u64) as usize;
    for word in page[start..start + length].as_chunks_mut().0 {
        *word = context.rng.roll().to_le_bytes();
    }
}
