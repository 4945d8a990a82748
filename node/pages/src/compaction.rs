//! The jobs that write chunks or delete blobs. A driver runs them beside the commits.

use super::format::{INDEX_CHUNKS, Pass, encode};
use super::image::Index;
use super::{Base, BlobId, CHUNK_BYTES, CHUNK_PAGES, Image, PAGE_BYTES, Version};
use orbweave_model::Branch;
use orbweave_model::plant::DataDefect;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Write = (String, Option<Vec<u8>>);

/// One step of a compaction: rewrites a few of the chunks that the log changes.
#[derive(Debug)]
pub struct Step {
    image: Arc<Image>,
    sequence: u64,
    chunks: Vec<u32>,
    pass: Pass,
    is_last: bool,
    rng: fastrand::Rng,
}

/// A new base, which may be published once its blobs are stored.
#[derive(Debug, Clone)]
pub struct Checkpoint {
    /// The chunks.
    pub base: Arc<Base>,
    pub(crate) epoch: u64,
    pub(crate) effect: Effect,
    pub(crate) written: Vec<BlobId>,
    pub(crate) replaced: Vec<BlobId>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Effect {
    Continues(Pass),
    Completes(Pass),
    ReplacesAll { page_count: u32 },
}

impl Step {
    pub(crate) fn plan(image: Arc<Image>, sequence: u64, chunks_max: usize, seed: u64) -> Self {
        let head = &image.head;
        let mut pass =
            head.pass.unwrap_or(Pass { log_end: head.log_end, log_bytes: head.log_bytes, next_chunk: 0 });
        let next_from = |chunk: u32| {
            let (page, _) = image.log.range(chunk.saturating_mul(CHUNK_PAGES)..).next()?;
            (*page < head.page_count).then_some(page / CHUNK_PAGES)
        };
        let changed = std::iter::successors(next_from(pass.next_chunk), |chunk| next_from(chunk + 1));
        let chunks: Vec<u32> = changed.take(chunks_max).collect();
        pass.next_chunk = chunks.last().map_or(pass.next_chunk, |last| last + 1);
        let is_last = next_from(pass.next_chunk).is_none();
        Self { image, sequence, chunks, pass, is_last, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the numbers of the chunks to rewrite, with their current names.
    pub fn sources(&self) -> Vec<(u32, Option<BlobId>)> {
        self.chunks.iter().map(|chunk| (*chunk, self.image.base.chunk(*chunk))).collect()
    }

    /// Applies the log to the contents of the sources. Returns the values to store, and their checkpoint.
    pub fn build(mut self, contents: &mut [Vec<u8>]) -> (Vec<Write>, Checkpoint) {
        debug_assert_eq!(contents.len(), self.chunks.len());
        let (head, mut writes, mut names) = (&self.image.head, Vec::new(), BTreeMap::new());
        for (chunk, content) in self.chunks.iter().zip(contents) {
            for (number, page) in (chunk * CHUNK_PAGES..).zip(content.as_chunks_mut::<PAGE_BYTES>().0) {
                self.image.patch(number, page);
            }
            let id = BlobId::random(head.epoch, &mut self.rng);
            writes.push(id.write(content));
            names.insert(*chunk, id);
        }
        let base = Base { sequence: self.sequence, ..Base::clone(&self.image.base) };
        let effect = if self.is_last { Effect::Completes(self.pass) } else { Effect::Continues(self.pass) };
        let (lists, checkpoint) = rewrite(base, &names, head.page_count, (head.epoch, effect), &mut self.rng);
        writes.extend(lists);
        (writes, checkpoint)
    }
}

/// Replaces all pages of a database, within an exclusive transaction.
#[derive(Debug)]
pub struct Import {
    epoch: u64,
    names: BTreeMap<u32, BlobId>,
    rng: fastrand::Rng,
}

impl Import {
    /// Starts to replace the version that the transaction was granted.
    pub fn new(version: &Version, seed: u64) -> Self {
        Self { epoch: version.image.head.epoch, names: BTreeMap::new(), rng: fastrand::Rng::with_seed(seed) }
    }

    /// Adds the next chunk, and returns the value to store.
    pub fn push(&mut self, content: &[u8; CHUNK_BYTES]) -> Write {
        let id = BlobId::random(self.epoch, &mut self.rng);
        self.names.insert(self.names.len() as u32, id);
        id.write(content)
    }

    /// Returns the remaining values to store, and the checkpoint to commit.
    pub fn finish(mut self, page_count: u32) -> (Vec<Write>, Checkpoint) {
        let base = Base { family: self.rng.u64(..), ..Base::default() };
        rewrite(
            base,
            &self.names,
            page_count,
            (self.epoch, Effect::ReplacesAll { page_count }),
            &mut self.rng,
        )
    }
}

/// Finds the blobs that a crashed writer or a late write has left behind.
#[derive(Debug)]
pub struct Sweep {
    epoch: u64,
    kept: BTreeSet<BlobId>,
}

impl Sweep {
    pub(crate) fn new(image: &Image, spared: impl Iterator<Item = BlobId>) -> Self {
        Self { epoch: image.head.epoch, kept: image.blobs().chain(spared).collect() }
    }

    /// Returns whether a key may be deleted, now or at any later time.
    pub fn is_garbage(&self, key: &str) -> bool {
        let is_closed = |id: BlobId| id.epoch < self.epoch || DataDefect::SweepIgnoresEpoch.is_on();
        let stray = BlobId::from_key(key).filter(|id| is_closed(*id) && !self.kept.contains(id));
        stray.inspect(|_| Branch::DatabaseStrayFound.mark()).is_some()
    }
}

/// Puts new chunks into a base and drops those beyond its end. Returns the changed indexes and the root.
fn rewrite(
    mut base: Base,
    names: &BTreeMap<u32, BlobId>,
    page_count: u32,
    (epoch, effect): (u64, Effect),
    rng: &mut fastrand::Rng,
) -> (Vec<Write>, Checkpoint) {
    let chunk_count = page_count.div_ceil(CHUNK_PAGES) as usize;
    let (mut writes, mut indexes) = (Vec::new(), Vec::new());
    let mut written: Vec<BlobId> = names.values().copied().collect();
    let mut replaced: Vec<BlobId> = base.root.into_iter().collect();
    let mut old_indexes = std::mem::take(&mut base.indexes).into_iter();
    for first in (0..chunk_count).step_by(INDEX_CHUNKS) {
        let (old, length) = (old_indexes.next(), INDEX_CHUNKS.min(chunk_count - first));
        let mut updates = names.range(first as u32..(first + length) as u32).peekable();
        if let Some(old) = old.as_ref().filter(|old| old.chunks.len() <= length && updates.peek().is_none()) {
            indexes.push(old.clone());
            continue;
        }
        let mut chunks = old.as_ref().map_or_else(Vec::new, |old| old.chunks.to_vec());
        replaced.extend(chunks.iter().skip(length).flatten().copied().chain(old.map(|old| old.id)));
        chunks.resize(length, None);
        replaced.extend(updates.filter_map(|(chunk, id)| chunks[*chunk as usize - first].replace(*id)));
        let id = BlobId::random(epoch, rng);
        writes.push(id.write(&encode(&chunks)));
        written.push(id);
        indexes.push(Index { id, chunks: Arc::new(chunks) });
    }
    old_indexes.for_each(|index| replaced.extend(index.blobs()));
    let root = BlobId::random(epoch, rng);
    writes.push(root.write(&encode(&indexes.iter().map(|index| index.id).collect::<Vec<_>>())));
    written.push(root);
    let base = Arc::new(Base { root: Some(root), indexes, ..base });
    (writes, Checkpoint { base, epoch, effect, written, replaced })
}
