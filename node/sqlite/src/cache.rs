//! The local copy of chunks: one sparse file, which may be deleted, damaged or out of date at any time.
//!
//! Each page has a fixed place, and a checksum that covers the name of its chunk. So the file needs no index,
//! no flush and no recovery.

use crate::protocol::{BlobId, CHUNK_PAGES, PAGE_BYTES, Page};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SLOT_BYTES: usize = PAGE_BYTES + 8;

pub(crate) struct Cache(Mutex<File>);

impl Cache {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self(Mutex::new(file)))
    }

    /// Reads a page of a chunk, and returns whether the cache had it.
    pub fn read(&self, chunk: BlobId, number: u32, page: &mut Page) -> bool {
        let mut slot = [0; SLOT_BYTES];
        let is_read = self.at(number, |file| file.read_exact(&mut slot)).is_ok();
        page.copy_from_slice(&slot[..PAGE_BYTES]);
        is_read && slot[PAGE_BYTES..] == checksum(chunk, number, page)
    }

    /// Keeps a chunk. A failure only causes another fetch.
    pub fn write(&self, chunk: BlobId, chunk_number: u32, pages: &[u8]) {
        let (first, mut slots) =
            (chunk_number * CHUNK_PAGES, Vec::with_capacity(SLOT_BYTES * CHUNK_PAGES as usize));
        for (number, page) in (first..).zip(pages.as_chunks().0) {
            slots.extend_from_slice(page);
            slots.extend_from_slice(&checksum(chunk, number, page));
        }
        if let Err(error) = self.at(first, |file| file.write_all(&slots)) {
            tracing::debug!(%error, "cannot write to the cache of a database");
        }
    }

    fn at(&self, page: u32, access: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(u64::from(page) * SLOT_BYTES as u64))?;
        access(&mut file)
    }
}

fn checksum(chunk: BlobId, number: u32, page: &Page) -> [u8; 8] {
    xxh3_64_with_seed(page, chunk.nonce.wrapping_add(number.into())).to_le_bytes()
}
