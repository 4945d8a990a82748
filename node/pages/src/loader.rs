//! Builds the image of a head, and fetches only what an earlier image lacks.

use super::format::{INDEX_CHUNKS, PREVIOUS_SEGMENTS, Segment};
use super::image::Index;
use super::{Base, BlobId, Changes, Failure, HEAD_KEY, Head, Image};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const INDEX_COUNT_MAX: usize = 1024;
/// Limit on the patches that a load holds. It is well above the longest log that a writer produces.
const LOG_BYTES_MAX: u64 = 256 << 20;

/// A load in progress. Fetch the [wanted](Self::wanted) blobs and [supply](Self::supply) them, until none is left.
#[derive(Debug)]
pub struct Loader {
    known: Arc<Image>,
    head: Head,
    value: Option<Vec<u8>>,
    family: u64,
    /// The contents of the root, once they are known.
    index_ids: Option<Vec<BlobId>>,
    indexes: BTreeMap<BlobId, Index>,
    /// The segments to fetch, newest first. The first has the number `log_end - 1 - segments.len()`.
    next_segments: VecDeque<BlobId>,
    /// The fetched segments, newest first.
    segments: Vec<(BlobId, Changes)>,
    segment_bytes: u64,
}

impl Loader {
    /// Starts to load the head with the given value. `nonce` must be random.
    pub fn new(known: Arc<Image>, value: Option<Vec<u8>>, nonce: u64) -> Result<Self, Failure> {
        let head = Head::from_value(value.as_deref())?;
        let indexes = &known.base.indexes;
        let index_ids = match head.root {
            None => Some(Vec::new()),
            root => (root == known.base.root).then(|| indexes.iter().map(|index| index.id).collect()),
        };
        Ok(Self {
            index_ids,
            indexes: indexes.iter().map(|index| (index.id, index.clone())).collect(),
            next_segments: head.last_segment.into_iter().collect(),
            segments: Vec::new(),
            segment_bytes: 0,
            family: nonce,
            known,
            head,
            value,
        })
    }

    /// Returns the blobs to fetch next. The root and indexes come first, because they are replaced most often.
    pub fn wanted(&self) -> Vec<BlobId> {
        let Some(ids) = &self.index_ids else { return self.head.root.into_iter().collect() };
        let missing = ids.iter().filter(|id| !self.indexes.contains_key(id));
        let indexes: Vec<_> = missing.take(PREVIOUS_SEGMENTS).copied().collect();
        if !indexes.is_empty() {
            return indexes;
        }
        let numbered = (self.head.log_start..self.unfetched_end()).rev().zip(&self.next_segments);
        numbered.take_while(|(number, id)| !self.is_known(*number, **id)).map(|(_, id)| *id).collect()
    }

    /// Takes the values of the wanted blobs.
    pub fn supply(&mut self, values: &[Option<Vec<u8>>]) -> Result<(), Failure> {
        for (position, id) in self.wanted().into_iter().enumerate() {
            let value = values.get(position).and_then(Option::as_deref);
            let is_valid = match &self.index_ids {
                None => self.index_ids.insert(id.decode(value)?).len() <= INDEX_COUNT_MAX,
                Some(ids) if ids.contains(&id) => {
                    let chunks: Arc<Vec<_>> = Arc::new(id.decode(value)?);
                    self.indexes.insert(id, Index { id, chunks: chunks.clone() });
                    chunks.len() <= INDEX_CHUNKS
                }
                Some(_) => self.add_segment(id, id.decode(value)?),
            };
            if !is_valid {
                return Err(Failure::Unreadable(id.key()));
            }
        }
        Ok(())
    }

    /// Returns the image, once no blob is wanted.
    pub fn finish(self) -> Result<Image, Failure> {
        let (start, mut image) = (self.unfetched_end(), Image::default());
        if start > self.head.log_start {
            if !self.next_segments.front().is_some_and(|id| self.is_known(start - 1, *id)) {
                return Err(Failure::Unreadable(HEAD_KEY.to_owned()));
            }
            image = Image::clone(&self.known);
            image.drop_segments_before(self.head.log_start);
        }
        for (number, (id, changes)) in (start..).zip(self.segments.iter().rev()) {
            image.push_segment(number, *id, changes);
        }
        let base = if self.head.root == self.known.base.root {
            self.known.base.clone()
        } else {
            let indexes = self.index_ids.iter().flatten().filter_map(|id| self.indexes.get(id).cloned());
            Arc::new(Base {
                root: self.head.root,
                indexes: indexes.collect(),
                family: self.family,
                sequence: 0,
            })
        };
        Ok(Image { head: self.head, value: self.value, base, ..image })
    }

    fn add_segment(&mut self, id: BlobId, segment: Segment) -> bool {
        self.next_segments.pop_front();
        if self.next_segments.is_empty() {
            self.next_segments.extend(segment.previous.into_iter().take(PREVIOUS_SEGMENTS));
        }
        self.segment_bytes += segment.changes.values().map(|patch| patch.size_bytes()).sum::<u64>();
        self.segments.push((id, segment.changes));
        self.segment_bytes <= LOG_BYTES_MAX
    }

    fn unfetched_end(&self) -> u64 {
        self.head.log_end - self.segments.len() as u64
    }

    /// Returns whether the known log ends with this segment, and reaches back far enough. After a store has been
    /// restored, the number alone proves nothing.
    fn is_known(&self, number: u64, id: BlobId) -> bool {
        self.known.head.log_end == number + 1
            && self.known.segments.last() == Some(&id)
            && self.known.head.log_start <= self.head.log_start
    }
}
