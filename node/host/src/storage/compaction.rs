//! Returns the free space of the database file to the file system.
//!
//! redb's own compaction blocks all writes for as long as it runs. Instead, a background thread copies a snapshot
//! into a new file and replays the writes made since. The writer replays the last few, and renames the copy over
//! the database. Until then the copy is disposable, so a crash or a full disk loses nothing.

use super::pending::PendingWrites;
use super::{
    KEY_VALUE_ENTRIES_TABLE, OWN_STATE_TABLE, RECORDS_TABLE, RELEASES_TABLE, Storage, StorageError, log,
    parent_dir,
};
use crate::disk;
use orbweave_platform::MetadataExt;
use redb::{
    Key, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    TableStats, WriteTransaction,
};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Amount of unused space that is tolerated in the database file. The file is compacted when its unused space
/// exceeds this amount plus a tenth of its live data.
const TOLERATED_UNUSED_FILE_BYTES: u64 = 16 << 20;
/// Write volume above which the database counts as busy, measured between two compaction checks. A busy
/// database is compacted only when more than half of it is free, because it will reuse the free space.
const BUSY_DATABASE_THRESHOLD_BYTES: u64 = 4 << 20;
/// Minimum pause between two compaction checks. After a slow check, the pause is
/// `COMPACTION_CHECK_PAUSE_MULTIPLIER` times the duration of that check.
const COMPACTION_CHECK_PAUSE_MIN: Duration = Duration::from_secs(2);
const COMPACTION_CHECK_PAUSE_MULTIPLIER: u32 = 20;
/// Delay before compaction is retried after a failure, or after the disk had no space for the copy.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Size of each transaction that writes the compacted copy. Transactions are small so that the node's own
/// flushes stay fast.
const COPY_TRANSACTION_BYTES: u64 = 4 << 20;
/// Backlog size at which the compaction thread hands over to the writer task. Once fewer bytes remain to be
/// replayed into the compacted copy, the writer task replays the rest.
const FINAL_REPLAY_THRESHOLD_BYTES: u64 = 1 << 20;
/// Maximum live size of a database that is compacted in place when there is no space for a copy.
const IN_PLACE_COMPACTION_BYTES_MAX: u64 = 64 << 20;

/// Returns the path at which the compacted copy of a database is created.
pub fn compacted_copy_path(database: &Path) -> PathBuf {
    database.with_extension("compacting")
}

/// The result of a background compaction attempt.
pub enum Outcome {
    /// There is too little free space to reclaim.
    AlreadyCompact,
    /// Compaction is postponed, because the database is busy and will reuse its free space.
    Postponed,
    /// The database must be compacted in place: the disk has no space for a copy, and the database is small
    /// enough.
    CompactInPlace,
    /// A complete, durable copy of the database was written to [`compacted_copy_path`].
    Copied(Storage),
}

/// The writes that were committed since the snapshot and must be replayed into the copy. `None` once the copy
/// is abandoned.
type ReplayBacklog = Arc<Mutex<Option<PendingWrites>>>;

fn lock_backlog(backlog: &ReplayBacklog) -> MutexGuard<'_, Option<PendingWrites>> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}

struct RunningCompaction {
    thread: JoinHandle<Result<Outcome, StorageError>>,
    backlog: ReplayBacklog,
    started_at: Instant,
}

/// Schedules and runs the compaction of one file.
pub struct Compactor {
    path: PathBuf,
    running_compaction: Option<RunningCompaction>,
    next_check_at: Instant,
    /// Bytes written since the last compaction check. `None` if the file is known to be compact.
    bytes_written_since_check: Option<u64>,
}

impl Compactor {
    /// Creates a compactor, and removes any copy that a crash left behind.
    pub fn new(path: PathBuf) -> Self {
        let _ = std::fs::remove_file(compacted_copy_path(&path));
        Self {
            path,
            running_compaction: None,
            next_check_at: Instant::now(),
            bytes_written_since_check: Some(0),
        }
    }

    /// Returns whether the background thread is checking the free space or copying the database.
    pub fn is_running(&self) -> bool {
        self.running_compaction.is_some()
    }

    /// Records the writes that were just committed, and starts or finishes a compaction. The caller must act
    /// on the returned outcome before it commits more writes.
    pub fn on_commit(&mut self, storage: &Storage, file: &File, committed: PendingWrites) -> Option<Outcome> {
        if committed.last_batch().is_some() {
            self.bytes_written_since_check =
                Some(self.bytes_written_since_check.unwrap_or(0).saturating_add(committed.size_bytes()));
        }
        let outcome = match &self.running_compaction {
            None => self.start_if_due(storage, file).map(|()| None),
            Some(running) => {
                let mut backlog = lock_backlog(&running.backlog);
                backlog.iter_mut().zip([committed]).for_each(|(backlog, newer)| backlog.append(newer));
                backlog.take_if(|backlog| backlog.size_bytes() > *super::writer::QUEUED_BYTES_MAX);
                drop(backlog);
                self.try_finish()
            }
        };
        outcome.inspect_err(|error| self.handle_failure(error)).ok()?
    }

    fn start_if_due(&mut self, storage: &Storage, file: &File) -> Result<(), StorageError> {
        let started = Instant::now();
        let Some(written) = self.bytes_written_since_check.filter(|_| started >= self.next_check_at) else {
            return Ok(());
        };
        (self.bytes_written_since_check, self.next_check_at) = (None, started + COMPACTION_CHECK_PAUSE_MIN);
        let metadata = file.metadata()?;
        // The file is sparse.
        let file_bytes = metadata.len().min(metadata.blocks() * 512);
        if file_bytes <= TOLERATED_UNUSED_FILE_BYTES {
            return Ok(());
        }
        let backlog = Arc::new(Mutex::new(Some(PendingWrites::default())));
        let job = CompactionJob {
            snapshot: storage.database().begin_read()?,
            copy_path: compacted_copy_path(&self.path),
            file_mode: metadata.mode(),
            file_bytes,
            is_database_busy: written > BUSY_DATABASE_THRESHOLD_BYTES,
            backlog: Arc::clone(&backlog),
        };
        let thread = std::thread::Builder::new().name("orbweave-compact".into()).spawn(|| job.run())?;
        self.running_compaction = Some(RunningCompaction { thread, backlog, started_at: started });
        Ok(())
    }

    fn try_finish(&mut self) -> Result<Option<Outcome>, StorageError> {
        let Some(running) = self.running_compaction.take_if(|running| running.thread.is_finished()) else {
            return Ok(None);
        };
        self.next_check_at = Instant::now()
            + (running.started_at.elapsed() * COMPACTION_CHECK_PAUSE_MULTIPLIER)
                .max(COMPACTION_CHECK_PAUSE_MIN);
        let outcome =
            running.thread.join().map_err(|_| io::Error::other("the compaction thread panicked"))??;
        match &outcome {
            Outcome::Copied(copy) => copy.commit(
                lock_backlog(&running.backlog).as_ref().ok_or_else(compaction_too_slow_error)?.writes(),
            )?,
            Outcome::Postponed => self.bytes_written_since_check = self.bytes_written_since_check.or(Some(0)),
            Outcome::AlreadyCompact | Outcome::CompactInPlace => {}
        }
        Ok(Some(outcome))
    }

    /// Handles a failed compaction: logs the error, discards the copy and schedules another attempt.
    pub fn handle_failure(&mut self, error: &StorageError) {
        tracing::warn!(%error, "cannot compact {}; trying again later", self.path.display());
        let _ = std::fs::remove_file(compacted_copy_path(&self.path));
        self.next_check_at = self.next_check_at.max(Instant::now() + COMPACTION_RETRY_DELAY);
        self.bytes_written_since_check = self.bytes_written_since_check.or(Some(0));
    }

    /// Stops the background thread, which releases its snapshot, and discards the copy.
    pub fn cancel(&mut self) {
        if let Some(running) = self.running_compaction.take() {
            lock_backlog(&running.backlog).take();
            drop(running.thread.join());
            let _ = std::fs::remove_file(compacted_copy_path(&self.path));
            self.bytes_written_since_check = Some(0);
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.cancel();
    }
}

fn compaction_too_slow_error() -> io::Error {
    io::Error::other("new writes arrive faster than the database can be copied")
}

/// The inputs of the background thread that writes a compacted copy of the database.
struct CompactionJob {
    snapshot: ReadTransaction,
    copy_path: PathBuf,
    file_mode: u32,
    file_bytes: u64,
    is_database_busy: bool,
    backlog: ReplayBacklog,
}

impl CompactionJob {
    fn run(self) -> Result<Outcome, StorageError> {
        let live = estimate_live_bytes(&self.snapshot)?;
        let free = self.file_bytes.saturating_sub(live);
        if free <= TOLERATED_UNUSED_FILE_BYTES + live / 10 {
            return Ok(Outcome::AlreadyCompact);
        }
        if self.is_database_busy && free <= TOLERATED_UNUSED_FILE_BYTES + live {
            return Ok(Outcome::Postponed);
        }
        if let Err(error) = disk::check_free_space(parent_dir(&self.copy_path), live + COPY_TRANSACTION_BYTES)
        {
            let in_place = (live <= IN_PLACE_COMPACTION_BYTES_MAX).then_some(Outcome::CompactInPlace);
            return Ok(in_place.ok_or_else(|| io::Error::other(error))?);
        }
        let copy = Storage::create_copy(&self.copy_path, self.file_mode)?;
        self.copy_snapshot(&copy)?;
        // The database cannot reuse pages while a snapshot is open.
        drop(self.snapshot);
        loop {
            let writes =
                std::mem::take(lock_backlog(&self.backlog).as_mut().ok_or_else(compaction_too_slow_error)?);
            copy.commit(writes.writes())?;
            if writes.size_bytes() <= FINAL_REPLAY_THRESHOLD_BYTES {
                return Ok(Outcome::Copied(copy));
            }
        }
    }

    fn copy_snapshot(&self, copy: &Storage) -> Result<(), StorageError> {
        let mut chunk =
            ChunkedCopyWriter { job: self, destination: copy, transaction: None, uncommitted_bytes: 0 };
        for table in [RECORDS_TABLE, RELEASES_TABLE] {
            for row in self.snapshot.open_table(table)?.iter()? {
                let (key, value) = row?;
                chunk.insert(table, key.value(), value.value())?;
            }
        }
        for row in self.snapshot.open_table(OWN_STATE_TABLE)?.iter()? {
            let (key, value) = row?;
            chunk.insert(OWN_STATE_TABLE, key.value(), value.value())?;
        }
        for entry in log::iter_entries(&self.snapshot)? {
            let (key, value) = entry?;
            chunk.insert(KEY_VALUE_ENTRIES_TABLE, &key[..], &value)?;
        }
        chunk.commit()
    }
}

/// Writes rows to the compacted copy, in transactions of limited size.
struct ChunkedCopyWriter<'a> {
    job: &'a CompactionJob,
    destination: &'a Storage,
    transaction: Option<WriteTransaction>,
    uncommitted_bytes: u64,
}

impl ChunkedCopyWriter<'_> {
    fn insert<K: Key + 'static>(
        &mut self,
        table: TableDefinition<K, &'static [u8]>,
        key: K::SelfType<'_>,
        value: &[u8],
    ) -> Result<(), StorageError> {
        let transaction = match &self.transaction {
            Some(transaction) => transaction,
            None => {
                lock_backlog(&self.job.backlog).as_ref().ok_or_else(compaction_too_slow_error)?;
                // If the disk fills up, the node's own writes take priority.
                disk::check_free_space(parent_dir(&self.job.copy_path), COPY_TRANSACTION_BYTES)
                    .map_err(io::Error::other)?;
                self.transaction.insert(self.destination.database().begin_write()?)
            }
        };
        self.uncommitted_bytes += (K::as_bytes(&key).as_ref().len() + value.len()) as u64;
        transaction.open_table(table)?.insert(key, value)?;
        if self.uncommitted_bytes >= COPY_TRANSACTION_BYTES { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        self.uncommitted_bytes = 0;
        Ok(self.transaction.take().map_or(Ok(()), WriteTransaction::commit)?)
    }
}

/// Estimates the size in bytes of a compacted copy of the snapshot.
fn estimate_live_bytes(snapshot: &ReadTransaction) -> Result<u64, StorageError> {
    let pages = |stats: &TableStats| stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes();
    let (entries, log) =
        (snapshot.open_table(KEY_VALUE_ENTRIES_TABLE)?, snapshot.open_table(log::LOG_TABLE)?);
    // The log is short, but it may replace or delete most of the entries.
    let mut superseded = 0;
    for key in log::latest_changes(&log)?.keys() {
        superseded += entries.get(&key[..])?.map_or(0, |value| key.len() + value.value().len()) as u64;
    }
    let stats = entries.stats()?;
    let remaining = u128::from(stats.stored_bytes().saturating_sub(superseded));
    let entries = u128::from(pages(&stats)) * remaining / u128::from(stats.stored_bytes().max(1));
    let mut bytes = u64::try_from(entries).unwrap_or(u64::MAX) + pages(&log.stats()?);
    for table in [RECORDS_TABLE, RELEASES_TABLE] {
        bytes += pages(&snapshot.open_table(table)?.stats()?);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
