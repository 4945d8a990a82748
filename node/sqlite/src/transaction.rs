//! Runs SQLite on a version, and releases no result before a quorum has the data behind it.

use crate::driver::{Grant, blocking};
use crate::engine::{Budget, Fault, Worker};
use crate::protocol::{Changes, Commit, Failure, PAGE_BYTES, Version};
use crate::shared::{READERS_MAX, Shared};
use crate::sync::lock;
use orbweave_sql::sqlite::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

/// Number of SQLite connections that are kept for reuse: all that can run concurrently.
const IDLE_WORKERS_MAX: usize = READERS_MAX + 1;
/// Growth beyond the limit that a deletion may cause, by splitting pages of an index.
pub(crate) const DELETION_GROWTH_BYTES: u64 = 64 << 10;
/// Number of times that a transaction is tried if the caller has seen nothing of it.
const ATTEMPTS_MAX: u32 = 8;
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Read,
    /// Writes, and reveals nothing before its commit.
    Write,
    /// Writes, and reveals results while it is open.
    Interactive,
    /// Like `Write`, but others wait for it without a time limit.
    Exclusive,
}

/// Dropping a transaction rolls it back.
pub(crate) struct Transaction {
    shared: Arc<Shared>,
    version: Version,
    grant: Option<Grant>,
    worker: Option<Worker>,
    /// Counts a reading transaction that lasts beyond its first statement.
    pub snapshot_permit: Option<OwnedSemaphorePermit>,
    /// The version had every finished commit when the transaction began.
    is_fresh: bool,
    is_confirmed: bool,
    pub only_deletes: bool,
}

impl Transaction {
    pub async fn begin(shared: &Arc<Shared>, mode: Mode, deadline: Instant) -> Result<Self, Fault> {
        if mode != Mode::Read && shared.is_read_only {
            return Err(Fault::NeedsWrite);
        }
        let start = async {
            if mode == Mode::Read {
                return Ok((shared.driver.read().await?, None));
            }
            if mode == Mode::Interactive {
                shared.driver.read().await?;
            }
            let (grant, version) = shared.driver.begin(mode == Mode::Exclusive).await?;
            Ok((version, Some(grant)))
        };
        let (version, grant) = within(deadline, start).await?;
        let (is_fresh, is_confirmed) = (matches!(mode, Mode::Read | Mode::Interactive), mode == Mode::Read);
        Ok(Self {
            shared: shared.clone(),
            version,
            grant,
            worker: None,
            snapshot_permit: None,
            is_fresh,
            is_confirmed,
            only_deletes: true,
        })
    }

    /// Returns whether SQLite's transaction is still open.
    pub fn is_open(&self) -> bool {
        self.worker.as_ref().is_some_and(Worker::is_in_transaction)
    }

    /// Lets a transaction write that has only read so far. It fails if the database has changed meanwhile.
    pub async fn upgrade(&mut self, deadline: Instant) -> Result<(), Fault> {
        if self.shared.is_read_only {
            return Err(Fault::NeedsWrite);
        }
        let (grant, version) = within(deadline, self.shared.driver.begin(false)).await?;
        if version.sequence != self.version.sequence {
            return Err(Failure::Conflict.into());
        }
        self.grant = Some(grant);
        self.worker.iter_mut().for_each(Worker::allow_writes);
        Ok(())
    }

    /// Runs `work`, and commits if that leaves SQLite without a transaction.
    pub async fn run<T: Send + 'static>(
        &mut self,
        deadline: Instant,
        work: impl FnOnce(&Worker) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let (worker, result) = self.run_on_thread(deadline, work).await?;
        let has_read_unconfirmed = self.worker.insert(worker).has_read_unconfirmed();
        let (result, commit) = match result {
            Ok((value, commit)) => (Ok(value), commit.filter(|commit| !self.is_unchanged(commit))),
            Err(fault @ (Fault::Refused(_) | Fault::Fatal(_))) if Instant::now() < deadline => {
                (Err(fault), None)
            }
            Err(fault) => return Err(fault),
        };
        let Some(grant) = &self.grant else { return result };
        match commit {
            Some(commit) if self.fits(&commit) => self.commit(commit, deadline).await.and(result),
            Some(_) => Err(self.shared.full()),
            // Even an error, or a count of zero rows, says something about the version.
            None if !self.is_fresh => {
                let (changes, page_count) = (Changes::new(), self.version.page_count);
                let committed =
                    self.commit(Commit::Pages { changes, page_count, changes_schema: false }, deadline).await;
                committed.map_err(without_doubt).and(result)
            }
            None if has_read_unconfirmed && !self.is_confirmed => {
                within(deadline, grant.confirm()).await?;
                self.is_confirmed = true;
                result
            }
            None => result,
        }
    }

    async fn run_on_thread<T: Send + 'static>(
        &mut self,
        deadline: Instant,
        work: impl FnOnce(&Worker) -> Result<T, Fault> + Send + 'static,
    ) -> Result<(Worker, Result<(T, Option<Commit>), Fault>), Fault> {
        let cancel = CancelOnDrop(Arc::default());
        let budget = Budget { deadline, is_cancelled: cancel.0.clone() };
        let (shared, version, is_writable) =
            (self.shared.clone(), self.version.clone(), self.grant.is_some());
        // The thread keeps the permit, because it can outlast a caller that has timed out.
        let threads = if is_writable { &self.shared.writers } else { &self.shared.readers };
        let permit = timeout_at(deadline, threads.acquire()).await.map_err(|_| Fault::busy("threads"))?;
        let worker = self.worker.take();
        let thread = blocking(move || {
            let _permit = permit;
            let mut worker =
                worker.map_or_else(|| attach_worker(&shared, version, is_writable, &budget), Ok)?;
            let result = worker.limited(&budget, |worker| {
                let value = work(worker)?;
                let has_finished = is_writable && !worker.is_in_transaction();
                Ok((value, has_finished.then(|| worker.take_commit()).transpose()?))
            });
            Ok((worker, result))
        });
        within(deadline, thread).await?
    }

    async fn commit(&mut self, commit: Commit, deadline: Instant) -> Result<(), Fault> {
        self.release_worker();
        let Some(grant) = self.grant.take().filter(|_| Instant::now() < deadline) else {
            return Err(Fault::timeout());
        };
        let reason = "the store did not confirm the commit in time; read before you repeat the transaction";
        let result = timeout_at(deadline, grant.commit(commit)).await;
        Ok(result.map_err(|_| Fault::Fatal(Error::Indeterminate(reason.to_owned())))??)
    }

    fn is_unchanged(&self, commit: &Commit) -> bool {
        matches!(commit, Commit::Pages { changes, page_count, .. }
            if changes.is_empty() && *page_count == self.version.page_count)
    }

    fn fits(&self, commit: &Commit) -> bool {
        let Commit::Pages { page_count, .. } = commit else { return true };
        let [old, new] =
            [self.version.page_count, *page_count].map(|pages| u64::from(pages) * PAGE_BYTES as u64);
        let limit = self.shared.limits.database_bytes;
        let bytes_max = match limit + DELETION_GROWTH_BYTES {
            _ if !self.only_deletes => limit,
            // The limit was lowered. Unlike a margin, rounding does not let repeated deletions grow the file.
            with_growth if old > with_growth => old.next_multiple_of(16 * DELETION_GROWTH_BYTES),
            with_growth => with_growth,
        };
        new <= old.max(bytes_max)
    }

    fn release_worker(&mut self) {
        let Some(mut worker) = self.worker.take() else { return };
        let mut charge = self.shared.idle_memory.charge();
        let is_reusable = worker.detach(&mut charge);
        let mut idle = lock(&self.shared.idle_workers);
        if is_reusable && idle.len() < IDLE_WORKERS_MAX {
            idle.push((worker, charge));
        } else {
            drop(idle);
            // Closing rolls back, which can take a while. A new thread must not inherit a guest's priority.
            self.shared.driver.runtime.spawn(blocking(move || drop(worker)));
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.release_worker();
    }
}

pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(TIMEOUT_MAX)
}

/// Repeats a transaction that lost a conflict, or whose version was compacted away.
pub(crate) async fn repeat<T, F: Future<Output = Result<T, Fault>>>(
    attempt: impl Fn() -> F,
) -> Result<T, Fault> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(fault) if fault.is_transient() => {}
            result => return result,
        }
    }
    attempt().await
}

pub(crate) async fn within<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Fault> {
    Ok(timeout_at(deadline, work).await.map_err(|_| Fault::timeout())??)
}

/// A commit without changes has no effect in either case.
fn without_doubt(fault: Fault) -> Fault {
    match fault {
        Fault::Fatal(Error::Indeterminate(_)) => Fault::timeout(),
        Fault::Failed(Failure::Store(error)) => Failure::before_commit(error).into(),
        other => other,
    }
}

fn attach_worker(
    shared: &Shared,
    version: Version,
    is_writable: bool,
    budget: &Budget,
) -> Result<Worker, Fault> {
    let idle = std::iter::from_fn(|| lock(&shared.idle_workers).pop())
        .map(|(worker, _)| worker)
        .find(|idle| idle.schema_id == version.schema_id);
    let mut worker = idle.map_or_else(
        || Worker::open(shared.driver.clone(), shared.limits, &shared.working_memory, &version, budget),
        Ok,
    )?;
    worker.attach(version, is_writable);
    Ok(worker)
}

struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
