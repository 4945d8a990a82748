//! Detects damage to the database file while it is open, before redb could copy it into a page with a valid
//! checksum. The checksum of every page that was verified or written is kept in memory: 1 MiB per GiB.

use super::file_format::{HEADER_BYTES, PAGE_BYTES};
use orbweave_platform::FileExt;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use std::fs::File;
use std::io;
use std::num::NonZeroU32;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The scrub reads this much, and then pauses for [`SCRUB_CHUNK_PAUSE`]: 4 MiB per second.
const SCRUB_CHUNK_BYTES: u64 = 256 << 10;
const SCRUB_CHUNK_PAUSE: Duration = Duration::from_millis(64);
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10);
/// Minimum pause between two scrubs. After a long scrub, it is [`SCRUB_PAUSE_FACTOR`] times its duration.
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(60);
const SCRUB_PAUSE_FACTOR: u32 = 100;

type Checksums = Vec<Option<NonZeroU32>>;

/// The known checksums of a file's pages.
#[derive(Debug)]
pub struct PageChecksums {
    file: File,
    by_page: Mutex<Checksums>,
    is_damaged: AtomicBool,
}

fn page_index(offset: u64) -> usize {
    usize::try_from(offset / PAGE_BYTES as u64).unwrap_or(usize::MAX)
}

/// Returns the index and the checksum of each page in `bytes`. A partial page has no checksum.
fn checksums_of(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, Option<NonZeroU32>)> {
    (page_index(offset)..).zip(bytes.chunks(PAGE_BYTES)).map(move |(index, page)| {
        let covered = page.get(..if index == 0 { HEADER_BYTES } else { PAGE_BYTES });
        let covered = covered.filter(|_| offset.is_multiple_of(PAGE_BYTES as u64));
        (index, covered.and_then(|page| NonZeroU32::new(crc32fast::hash(page))))
    })
}

fn record(known: &mut Checksums, pages: impl Iterator<Item = (usize, Option<NonZeroU32>)>) {
    for (index, checksum) in pages {
        known.resize(known.len().max(index + 1), None);
        known[index] = checksum;
    }
}

impl PageChecksums {
    pub fn new(file: &File) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            file: file.try_clone()?,
            by_page: Mutex::default(),
            is_damaged: AtomicBool::new(false),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Checksums> {
        self.by_page.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record_verified(&self, offset: u64, bytes: &[u8]) {
        record(&mut self.lock(), checksums_of(offset, bytes));
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Relaxed)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let matches = |known: &Checksums, (index, found): (usize, Option<NonZeroU32>)| {
            known.get(index).copied().flatten().zip(found).is_none_or(|(known, found)| known == found)
        };
        if self.file.read_exact_at(out, offset).is_ok() {
            let (found, known) = (Vec::from_iter(checksums_of(offset, out)), self.lock());
            if found.into_iter().all(|page| matches(&known, page)) {
                return Ok(());
            }
        }
        // Read again under the lock, because a write may have been in progress.
        let known = self.lock();
        let result = self.file.read_exact_at(out, offset).and_then(|()| {
            let is_intact = checksums_of(offset, out).all(|page| matches(&known, page));
            is_intact.then_some(()).ok_or_else(|| io::Error::other("a page of the database is damaged"))
        });
        let mut expected = known.iter().skip(page_index(offset)).take(out.len().div_ceil(PAGE_BYTES));
        self.is_damaged.fetch_or(result.is_err() && expected.any(Option::is_some), Relaxed);
        result
    }
}

/// A redb backend that compares what it reads with what was written.
#[derive(Debug)]
pub struct CheckedFile {
    pub backend: FileBackend,
    pub checksums: Arc<PageChecksums>,
}

type LockResult<T> = Result<T, BackendError>;

impl StorageBackend for CheckedFile {
    fn len(&self) -> io::Result<u64> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.checksums.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut known = self.checksums.lock();
        known.truncate(page_index(len));
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        // After a failure, the disk may have either version of a page.
        self.backend.sync_data().inspect_err(|_| self.checksums.lock().clear())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut known = self.checksums.lock();
        let result = self.backend.write(offset, data);
        record(
            &mut known,
            checksums_of(offset, data).map(|(index, sum)| (index, sum.filter(|_| result.is_ok()))),
        );
        result
    }

    fn close(&self) -> io::Result<()> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<bool> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<bool> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<()> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<()> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<()> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> LockResult<bool> {
        self.backend.query_lock_range(start, end)
    }
}

/// Reads the whole file from time to time, slowly, to find damage in pages that are not in use.
pub struct Scrubber {
    /// The running scrub, which returns the time of the next.
    thread: Option<JoinHandle<Instant>>,
    next_at: Instant,
}

impl Scrubber {
    pub fn new() -> Self {
        Self { thread: None, next_at: Instant::now() + FIRST_SCRUB_DELAY }
    }

    pub fn start_if_due(&mut self, checksums: &Arc<PageChecksums>) {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            self.next_at = thread.join().unwrap_or(self.next_at);
        }
        if self.thread.is_none() && Instant::now() >= self.next_at {
            let (checksums, started) = (Arc::downgrade(checksums), Instant::now());
            self.next_at = started + SCRUB_PAUSE_MIN;
            let run = move || {
                scrub(&checksums, SCRUB_CHUNK_PAUSE);
                Instant::now() + SCRUB_PAUSE_MIN.max(started.elapsed() * SCRUB_PAUSE_FACTOR)
            };
            self.thread = std::thread::Builder::new().name("orbweave-scrub".into()).spawn(run).ok();
        }
    }
}

/// Verifies all known pages. Stops early if the file is closed or damaged.
pub fn scrub(checksums: &Weak<PageChecksums>, pause: Duration) -> Option<()> {
    // Otherwise the kernel's cache would be verified, and not the disk.
    orbweave_platform::drop_cached_pages(&checksums.upgrade()?.file);
    for offset in (0..).step_by(SCRUB_CHUNK_BYTES as usize) {
        let checksums = checksums.upgrade().filter(|checksums| !checksums.is_damaged())?;
        let known = checksums.lock();
        let pages = known.get(page_index(offset)..)?.iter().take(page_index(SCRUB_CHUNK_BYTES));
        let Some(last) = pages.into_iter().rposition(Option::is_some) else { continue };
        drop(known);
        let _ = checksums.read(offset, &mut vec![0; (last + 1) * PAGE_BYTES]);
        drop(checksums);
        std::thread::sleep(pause);
    }
    Some(())
}
