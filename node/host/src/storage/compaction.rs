//! Returns the free space of the database file to the file system.
//!
//! redb's own compaction blocks all writes for as long as it runs. Instead, a background thread copies a snapshot
//! into a new file and replays the writes made since. The writer replays the last few, and renames the copy over
//! the database. Until then the copy is disposable, so a crash or a full disk loses nothing.

use super::pending::PendingWrites;
use super::{ENTRIES, OWN, RECORDS, RELEASES, Storage, StorageError, builder, log, parent_dir};
use crate::disk;
use redb::{
    Key, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    TableStats, WriteTransaction,
};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A file is compacted when its free space exceeds this plus a tenth of its live pages.
const SLACK_BYTES: u64 = 16 << 20;
/// Bytes written between two checks above which the database counts as busy. A busy database will reuse free
/// space, so it is compacted only when more than half of it is free.
const BUSY_BYTES: u64 = 4 << 20;
/// The shortest time between two checks, and the pause after each as a multiple of its duration.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 20;
/// The pause after a failure, or when the disk has no space for the copy.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The size of one transaction of the copy. Small ones keep the node's own flushes fast.
const CHUNK_BYTES: u64 = 4 << 20;
/// Maximum size of the writes that await replay. Above this, the copy is abandoned.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;
/// Approximate maximum size of the writes that the writer replays itself.
const HANDOVER_BYTES: u64 = 1 << 20;
/// Maximum live size of a database that is compacted in place when there is no space for a copy.
const IN_PLACE_BYTES_MAX: u64 = 64 << 20;

/// Returns the path at which the compacted copy of a database is created.
pub fn copy_path(database: &Path) -> PathBuf {
    database.with_extension("compacting")
}

/// The result of a background check.
pub enum Outcome {
    /// There is too little free space to reclaim.
    AlreadyCompact,
    /// Check again later.
    Postponed,
    /// The disk has no space for a copy, and the database is small.
    CompactInPlace,
    /// A complete, durable copy at [`copy_path`].
    Copied(Storage),
}

/// The writes committed since the snapshot. None once the copy is abandoned.
type Backlog = Arc<Mutex<Option<PendingWrites>>>;

fn lock(backlog: &Backlog) -> MutexGuard<'_, Option<PendingWrites>> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}

struct RunningCompaction {
    thread: JoinHandle<Result<Outcome, StorageError>>,
    backlog: Backlog,
    started: Instant,
}

/// Schedules and runs the compaction of one file.
pub struct Compactor {
    path: PathBuf,
    running: Option<RunningCompaction>,
    next_check: Instant,
    /// Bytes written since the last check. None if the file is known to be compact.
    written: Option<u64>,
}

impl Compactor {
    /// Creates a compactor, and removes any copy that a crash left behind.
    pub fn new(path: PathBuf) -> Self {
        let _ = std::fs::remove_file(copy_path(&path));
        Self { path, running: None, next_check: Instant::now(), written: Some(0) }
    }

    /// Returns whether a check or a copy is in progress.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Takes the writes that were just committed, and starts or finishes a compaction. The caller commits nothing
    /// more before it has acted on the outcome.
    pub fn advance(&mut self, storage: &Storage, file: &File, committed: PendingWrites) -> Option<Outcome> {
        if committed.last_batch().is_some() {
            self.written = Some(self.written.unwrap_or(0).saturating_add(committed.bytes()));
        }
        let outcome = match &self.running {
            None => self.start(storage, file).map(|()| None),
            Some(running) => {
                let mut backlog = lock(&running.backlog);
                backlog.iter_mut().zip([committed]).for_each(|(backlog, newer)| backlog.append(newer));
                backlog.take_if(|backlog| backlog.bytes() > BACKLOG_BYTES_MAX);
                drop(backlog);
                self.finish()
            }
        };
        outcome.inspect_err(|error| self.fail(error)).ok()?
    }

    fn start(&mut self, storage: &Storage, file: &File) -> Result<(), StorageError> {
        let started = Instant::now();
        let Some(written) = self.written.filter(|_| started >= self.next_check) else { return Ok(()) };
        (self.written, self.next_check) = (None, started + PAUSE_MIN);
        let metadata = file.metadata()?;
        // The file is sparse.
        let file_bytes = metadata.len().min(metadata.blocks() * 512);
        if file_bytes <= SLACK_BYTES {
            return Ok(());
        }
        let backlog = Arc::new(Mutex::new(Some(PendingWrites::default())));
        let job = CompactionJob {
            snapshot: storage.database.begin_read()?,
            path: copy_path(&self.path),
            mode: metadata.mode(),
            file_bytes,
            is_busy: written > BUSY_BYTES,
            backlog: Arc::clone(&backlog),
        };
        let thread = std::thread::Builder::new().name("orbweave-compact".into()).spawn(|| job.run())?;
        self.running = Some(RunningCompaction { thread, backlog, started });
        Ok(())
    }

    fn finish(&mut self) -> Result<Option<Outcome>, StorageError> {
        let Some(running) = self.running.take_if(|running| running.thread.is_finished()) else {
            return Ok(None);
        };
        self.next_check = Instant::now() + (running.started.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN);
        let outcome = running.thread.join().map_err(|_| io::Error::other("its thread panicked"))??;
        match &outcome {
            Outcome::Copied(copy) => {
                copy.commit(lock(&running.backlog).as_ref().ok_or_else(abandoned_error)?.writes())?
            }
            Outcome::Postponed => self.written = self.written.or(Some(0)),
            Outcome::AlreadyCompact | Outcome::CompactInPlace => {}
        }
        Ok(Some(outcome))
    }

    /// Discards the copy and schedules another attempt.
    pub fn fail(&mut self, error: &StorageError) {
        tracing::warn!(%error, "cannot compact {}; trying again later", self.path.display());
        let _ = std::fs::remove_file(copy_path(&self.path));
        self.next_check = self.next_check.max(Instant::now() + RETRY_AFTER);
        self.written = self.written.or(Some(0));
    }

    /// Stops the background thread, which releases its snapshot, and discards the copy.
    pub fn cancel(&mut self) {
        if let Some(running) = self.running.take() {
            lock(&running.backlog).take();
            drop(running.thread.join());
            let _ = std::fs::remove_file(copy_path(&self.path));
            self.written = Some(0);
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.cancel();
    }
}

fn abandoned_error() -> io::Error {
    io::Error::other("new writes arrive faster than the copy proceeds")
}

/// The work of the background thread.
struct CompactionJob {
    snapshot: ReadTransaction,
    path: PathBuf,
    mode: u32,
    file_bytes: u64,
    is_busy: bool,
    backlog: Backlog,
}

impl CompactionJob {
    fn run(self) -> Result<Outcome, StorageError> {
        let live = live_bytes(&self.snapshot)?;
        let free = self.file_bytes.saturating_sub(live);
        if free <= SLACK_BYTES + live / 10 {
            return Ok(Outcome::AlreadyCompact);
        }
        if self.is_busy && free <= SLACK_BYTES + live {
            return Ok(Outcome::Postponed);
        }
        if let Err(error) = disk::check_free_space(parent_dir(&self.path), live + CHUNK_BYTES) {
            let in_place = (live <= IN_PLACE_BYTES_MAX).then_some(Outcome::CompactInPlace);
            return Ok(in_place.ok_or_else(|| io::Error::other(error))?);
        }
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(self.mode).open(&self.path)?;
        let copy = Storage::with_tables(builder().create_file(file)?)?;
        self.copy_snapshot(&copy)?;
        // The database cannot reuse pages while a snapshot is open.
        drop(self.snapshot);
        loop {
            let writes = std::mem::take(lock(&self.backlog).as_mut().ok_or_else(abandoned_error)?);
            copy.commit(writes.writes())?;
            if writes.bytes() <= HANDOVER_BYTES {
                return Ok(Outcome::Copied(copy));
            }
        }
    }

    fn copy_snapshot(&self, copy: &Storage) -> Result<(), StorageError> {
        let mut chunk = Chunk { job: self, copy, transaction: None, bytes: 0 };
        for table in [RECORDS, RELEASES] {
            for row in self.snapshot.open_table(table)?.iter()? {
                let (key, value) = row?;
                chunk.insert(table, key.value(), value.value())?;
            }
        }
        for row in self.snapshot.open_table(OWN)?.iter()? {
            let (key, value) = row?;
            chunk.insert(OWN, key.value(), value.value())?;
        }
        for entry in log::entries(&self.snapshot)? {
            let (key, value) = entry?;
            chunk.insert(ENTRIES, &key[..], &value)?;
        }
        chunk.commit()
    }
}

/// The open transaction of a copy.
struct Chunk<'a> {
    job: &'a CompactionJob,
    copy: &'a Storage,
    transaction: Option<WriteTransaction>,
    bytes: u64,
}

impl Chunk<'_> {
    fn insert<K: Key + 'static>(
        &mut self,
        table: TableDefinition<K, &'static [u8]>,
        key: K::SelfType<'_>,
        value: &[u8],
    ) -> Result<(), StorageError> {
        let transaction = match &self.transaction {
            Some(transaction) => transaction,
            None => {
                lock(&self.job.backlog).as_ref().ok_or_else(abandoned_error)?;
                // If the disk fills up, the node's own writes take priority.
                disk::check_free_space(parent_dir(&self.job.path), CHUNK_BYTES).map_err(io::Error::other)?;
                self.transaction.insert(self.copy.database.begin_write()?)
            }
        };
        self.bytes += (K::as_bytes(&key).as_ref().len() + value.len()) as u64;
        transaction.open_table(table)?.insert(key, value)?;
        if self.bytes >= CHUNK_BYTES { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        self.bytes = 0;
        Ok(self.transaction.take().map_or(Ok(()), WriteTransaction::commit)?)
    }
}

/// Estimates the size of the pages that a copy needs.
fn live_bytes(snapshot: &ReadTransaction) -> Result<u64, StorageError> {
    let pages = |stats: &TableStats| stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes();
    let (entries, log) = (snapshot.open_table(ENTRIES)?, snapshot.open_table(log::LOG)?);
    // The log is short, but it may replace or delete most of the entries.
    let mut superseded = 0;
    for key in log::latest_changes(&log)?.keys() {
        superseded += entries.get(&key[..])?.map_or(0, |value| key.len() + value.value().len()) as u64;
    }
    let stats = entries.stats()?;
    let remaining = u128::from(stats.stored_bytes().saturating_sub(superseded));
    let entries = u128::from(pages(&stats)) * remaining / u128::from(stats.stored_bytes().max(1));
    let mut bytes = u64::try_from(entries).unwrap_or(u64::MAX) + pages(&log.stats()?);
    for table in [RECORDS, RELEASES] {
        bytes += pages(&snapshot.open_table(table)?.stats()?);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
