//! The database file of one connection: a version, and the pages that the open transaction has written.

use super::{Fault, heap};
use crate::driver::Driver;
use crate::protocol::{Changes, Commit, Failure, PAGE_BYTES, Page, Patch, Version};
use orbweave_sql::sqlite::Error;
use rusqlite::ffi;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

/// The two copies of the change counter in SQLite's header. They are stored as zeros, or else every transaction
/// would change the first page.
const COUNTERS: [Range<usize>; 2] = [24..28, 92..96];
const SCHEMA_COOKIE: Range<usize> = 40..44;

pub(super) struct File {
    driver: Arc<Driver>,
    dirty_bytes_max: u64,
    version: Option<Version>,
    /// The version whose pages SQLite has cached.
    cached_sequence: Option<u64>,
    /// The change counter that SQLite sees. When it changes, SQLite drops its cached pages.
    counter: u32,
    page_count: u32,
    dirty: BTreeMap<u32, Box<Page>>,
    pub is_writable: bool,
    pub deadline: Instant,
    /// Whether SQLite has read a page that no quorum may have.
    pub has_read_unconfirmed: bool,
    /// The cause of the I/O error that SQLite has got.
    pub fault: Option<Fault>,
}

impl File {
    pub fn new(driver: Arc<Driver>, dirty_bytes_max: u64) -> Self {
        Self {
            driver,
            dirty_bytes_max,
            version: None,
            cached_sequence: None,
            counter: 0,
            page_count: 0,
            dirty: BTreeMap::new(),
            is_writable: false,
            deadline: Instant::now(),
            has_read_unconfirmed: false,
            fault: None,
        }
    }

    pub fn attach(&mut self, version: Version, is_writable: bool) {
        // A writer reads every page again, so that its use of unconfirmed ones is noticed.
        if is_writable || self.cached_sequence != Some(version.sequence) {
            // SQLite's own commit adds 1.
            self.counter = self.counter.wrapping_add(2);
        }
        // The first page stands for the schema, which SQLite keeps parsed.
        self.has_read_unconfirmed = version.is_unconfirmed(0);
        (self.cached_sequence, self.page_count) = (Some(version.sequence), version.page_count);
        (self.version, self.is_writable) = (Some(version), is_writable);
    }

    /// Returns whether the file is unchanged, or its changes have been taken.
    pub fn detach(&mut self) -> bool {
        self.version = None;
        self.dirty.is_empty()
    }

    pub fn dirty_bytes(&self) -> u64 {
        (self.dirty.len() * PAGE_BYTES) as u64
    }

    pub fn size_bytes(&self) -> u64 {
        u64::from(self.page_count) * PAGE_BYTES as u64
    }

    pub fn read(&mut self, offset: u64, buffer: &mut [u8]) -> c_int {
        if offset >= self.size_bytes() {
            return ffi::SQLITE_IOERR_SHORT_READ;
        }
        let (number, start) = ((offset / PAGE_BYTES as u64) as u32, (offset % PAGE_BYTES as u64) as usize);
        let mut page = [0; PAGE_BYTES];
        if let Some(written) = self.dirty.get(&number) {
            page = **written;
        } else if let Err(failure) = self.read_stored(number, &mut page) {
            self.fault = Some(failure.into());
            return ffi::SQLITE_IOERR_READ;
        } else if number == 0 {
            COUNTERS.into_iter().for_each(|range| page[range].copy_from_slice(&self.counter.to_be_bytes()));
        }
        let Some(bytes) = page.get(start..start + buffer.len()) else { return ffi::SQLITE_IOERR_READ };
        buffer.copy_from_slice(bytes);
        ffi::SQLITE_OK
    }

    pub fn write(&mut self, offset: u64, buffer: &[u8]) -> c_int {
        let number = u32::try_from(offset / PAGE_BYTES as u64).ok().filter(|number| *number < u32::MAX);
        let is_allowed = self.is_writable && offset.is_multiple_of(PAGE_BYTES as u64);
        let (Some(number), Ok(page), true) = (number, Page::try_from(buffer), is_allowed) else {
            return ffi::SQLITE_IOERR_WRITE;
        };
        let stored_count = self.version.as_ref().map_or(0, |version| version.page_count);
        let count = (self.dirty.len() as u64).max(number.saturating_sub(stored_count).into());
        if count * PAGE_BYTES as u64 >= self.dirty_bytes_max && !self.dirty.contains_key(&number) {
            self.fault = Some(too_large(self.dirty_bytes_max));
            return ffi::SQLITE_FULL;
        }
        if !self.dirty.contains_key(&number)
            && let Err(fault) = heap::count_other(PAGE_BYTES)
        {
            self.fault = Some(fault);
            return ffi::SQLITE_FULL;
        }
        self.dirty.insert(number, Box::new(page));
        (self.page_count, self.cached_sequence) = (self.page_count.max(number + 1), None);
        ffi::SQLITE_OK
    }

    pub fn truncate(&mut self, bytes: u64) -> c_int {
        self.page_count = self.page_count.min(u32::try_from(bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX));
        self.dirty.split_off(&self.page_count);
        ffi::SQLITE_OK
    }

    /// Returns what the finished transaction has changed.
    pub fn take_commit(&mut self, bytes_max: u64) -> Result<Commit, Fault> {
        let stored_count = self.version.as_ref().map_or(0, |version| version.page_count);
        // SQLite does not write a new page that it has freed again, but every node must agree on its contents.
        for number in stored_count..self.page_count {
            self.dirty.entry(number).or_insert_with(|| Box::new([0; PAGE_BYTES]));
        }
        let (mut changes, mut changes_schema, mut size_bytes) = (Changes::new(), false, 0);
        while let Some((number, mut page)) = self.dirty.pop_first() {
            let mut old = [0; PAGE_BYTES];
            self.read_stored(number, &mut old)?;
            if number == 0 {
                without_counters(&mut *page);
                changes_schema = stored_count == 0 || old[SCHEMA_COOKIE] != page[SCHEMA_COOKIE];
            }
            let patch =
                if number < stored_count { Patch::between(&old, &page) } else { Some(Patch::whole(&page)) };
            size_bytes += patch.as_ref().map_or(0, Patch::size_bytes);
            if size_bytes > bytes_max {
                return Err(too_large(bytes_max));
            }
            changes.extend(Some(number).zip(patch));
        }
        Ok(Commit::Pages { changes, page_count: self.page_count, changes_schema })
    }

    fn read_stored(&mut self, number: u32, page: &mut Page) -> Result<(), Failure> {
        let Some(version) = self.version.as_ref().filter(|version| number < version.page_count) else {
            return Ok(());
        };
        self.has_read_unconfirmed |= version.is_unconfirmed(number);
        self.driver.read_page(version, number, page, self.deadline)
    }
}

/// Clears the change counters in the first page.
pub(crate) fn without_counters(first_page: &mut [u8]) {
    COUNTERS.into_iter().for_each(|range| first_page[range].fill(0));
}

fn too_large(bytes_max: u64) -> Fault {
    let kib = bytes_max >> 10;
    Fault::Fatal(Error::Full(format!(
        "a transaction can change at most {kib} KiB; split it into smaller ones"
    )))
}
