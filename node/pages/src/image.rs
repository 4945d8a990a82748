//! Immutable views of a database. They hold the log and the names of the chunks, but no chunk.

use super::format::INDEX_CHUNKS;
use super::{BlobId, CHUNK_PAGES, Changes, Head, Page, Patch};
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// The patches of transactions that no quorum has confirmed yet.
pub(crate) type Layer = RedBlackTreeMapSync<u32, Patch>;

/// The contents that a transaction sees.
#[derive(Debug, Clone)]
pub struct Version {
    /// The confirmed part.
    pub image: Arc<Image>,
    pub(crate) unconfirmed: Vec<Layer>,
    /// Identifies the contents on this node. It grows, and is not used again after a failed commit.
    pub sequence: u64,
    /// The number of pages.
    pub page_count: u32,
    /// Identifies the schema.
    pub schema_id: u64,
}

/// A head, with the log and the indexes to which it refers.
#[derive(Debug, Clone, Default)]
pub struct Image {
    /// The head.
    pub head: Head,
    /// The head as it is stored.
    pub value: Option<Vec<u8>>,
    /// The chunks.
    pub base: Arc<Base>,
    pub(crate) segments: Arc<Vec<BlobId>>,
    /// The merged patches of the segments, each with the number of its last segment.
    pub(crate) log: RedBlackTreeMapSync<u32, (u64, Patch)>,
}

/// The names of a database's chunks.
#[derive(Debug, Clone, Default)]
pub struct Base {
    pub(crate) root: Option<BlobId>,
    pub(crate) indexes: Vec<Index>,
    /// Shared by the bases that this node derived from each other by compaction.
    pub(crate) family: u64,
    /// The sequence number of the newest version that compaction wrote into this family.
    pub(crate) sequence: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Index {
    pub id: BlobId,
    pub chunks: Arc<Vec<Option<BlobId>>>,
}

impl Version {
    /// Returns the chunk that holds a page, or `None` if the page starts as zeros.
    ///
    /// It prefers the node's `latest` base if that has nothing newer than this version, so an open transaction
    /// does not need the chunks that compaction has replaced meanwhile.
    pub fn chunk_of(&self, page: u32, latest: &Base) -> Option<BlobId> {
        let is_usable = latest.family == self.image.base.family && latest.sequence <= self.sequence;
        if is_usable { latest } else { &self.image.base }.chunk(page / CHUNK_PAGES)
    }

    /// Turns a chunk's copy of a page into this version's.
    pub fn patch(&self, number: u32, page: &mut Page) {
        self.image.patch(number, page);
        self.unconfirmed.iter().filter_map(|layer| layer.get(&number)).for_each(|patch| patch.apply(page));
    }

    /// Returns whether a page has changes that no quorum had when the version was made.
    pub fn is_unconfirmed(&self, page: u32) -> bool {
        self.unconfirmed.iter().any(|layer| layer.contains_key(&page))
    }
}

impl Image {
    /// Applies the log to a chunk's copy of a page.
    pub fn patch(&self, number: u32, page: &mut Page) {
        let logged = self.log.get(&number).map(|(_, patch)| patch);
        logged.into_iter().chain(self.head.tail.get(&number)).for_each(|patch| patch.apply(page));
    }

    /// Returns the pages that the log changes. One may appear twice.
    pub fn patched_pages(&self) -> impl Iterator<Item = u32> {
        self.log.keys().chain(self.head.tail.keys()).copied().filter(|page| *page < self.head.page_count)
    }

    /// Returns all blobs to which the head refers.
    pub fn blobs(&self) -> impl Iterator<Item = BlobId> {
        self.base.blobs().chain(self.segments.iter().copied())
    }

    pub(crate) fn push_segment(&mut self, number: u64, id: BlobId, changes: &Changes) {
        Arc::make_mut(&mut self.segments).push(id);
        for (page, patch) in changes {
            let merged = patch.after(self.log.get(page).map(|(_, earlier)| earlier));
            self.log.insert_mut(*page, (number, merged));
        }
    }

    /// Drops and returns the segments before `start`. A merged patch may keep some of their bytes, which equal
    /// the chunk's.
    pub(crate) fn drop_segments_before(&mut self, start: u64) -> Vec<BlobId> {
        let count = (start.saturating_sub(self.head.log_start) as usize).min(self.segments.len());
        self.head.log_start = start;
        if count == 0 {
            return Vec::new();
        }
        let kept = self.log.iter().filter(|(_, (segment, _))| *segment >= start);
        self.log = kept.map(|(page, entry)| (*page, entry.clone())).collect();
        Arc::make_mut(&mut self.segments).drain(..count).collect()
    }
}

impl Base {
    /// Returns the name of a chunk, if it has been written.
    pub fn chunk(&self, number: u32) -> Option<BlobId> {
        let number = number as usize;
        *self.indexes.get(number / INDEX_CHUNKS)?.chunks.get(number % INDEX_CHUNKS)?
    }

    pub(crate) fn blobs(&self) -> impl Iterator<Item = BlobId> {
        self.root.into_iter().chain(self.indexes.iter().flat_map(Index::blobs))
    }
}

impl Index {
    pub fn blobs(&self) -> impl Iterator<Item = BlobId> {
        self.chunks.iter().flatten().copied().chain([self.id])
    }
}
