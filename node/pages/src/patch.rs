//! The changed bytes of a page.

use super::{PAGE_BYTES, Page};
use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Patches by page number, which starts at 0.
pub type Changes = BTreeMap<u32, Patch>;

/// Unit in which pages are compared.
const BLOCK_BYTES: usize = 32;
/// Estimated memory for keeping a patch, beyond its bytes.
const OVERHEAD_BYTES: u64 = 32;

/// New values for some bytes of a page: sorted runs, each an offset, a length and the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch(Arc<[u8]>);

impl Patch {
    /// Returns the patch that sets a whole page.
    pub fn whole(page: &Page) -> Self {
        Self::of_ranges(page, std::iter::once(0..PAGE_BYTES))
    }

    /// Returns the patch that turns `old` into `new`, if they differ.
    pub fn between(old: &Page, new: &Page) -> Option<Self> {
        let blocks = (0..PAGE_BYTES).step_by(BLOCK_BYTES).map(|start| start..start + BLOCK_BYTES);
        let mut ranges = coalesce(blocks.filter(|block| old[block.clone()] != new[block.clone()]));
        for range in &mut ranges {
            let differs = |at: &usize| old[*at] != new[*at];
            *range = range.clone().find(differs)?..range.clone().rfind(differs)? + 1;
        }
        (!ranges.is_empty()).then(|| Self::of_ranges(new, ranges))
    }

    /// Writes the new values to a page.
    pub fn apply(&self, page: &mut Page) {
        self.runs().for_each(|(range, bytes)| page[range].copy_from_slice(bytes));
    }

    /// Returns the patch that has the effect of `earlier` and then this one.
    pub fn after(&self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else { return self.clone() };
        let mut page = [0; PAGE_BYTES];
        earlier.apply(&mut page);
        self.apply(&mut page);
        let mut ranges: Vec<_> = earlier.runs().chain(self.runs()).map(|(range, _)| range).collect();
        ranges.sort_by_key(|range| range.start);
        Self::of_ranges(&page, coalesce(ranges))
    }

    /// Returns the size by which the patch counts towards limits.
    pub fn size_bytes(&self) -> u64 {
        self.0.len() as u64 + OVERHEAD_BYTES
    }

    fn of_ranges(page: &Page, ranges: impl IntoIterator<Item = Range<usize>>) -> Self {
        let mut bytes = Vec::new();
        for range in ranges {
            bytes.extend_from_slice(&(range.start as u16).to_le_bytes());
            bytes.extend_from_slice(&(range.len() as u16).to_le_bytes());
            bytes.extend_from_slice(&page[range]);
        }
        Self(bytes.into())
    }

    /// Yields the runs, up to the first invalid one.
    fn runs(&self) -> impl Iterator<Item = (Range<usize>, &[u8])> {
        let (mut rest, mut end) = (&self.0[..], 0);
        std::iter::from_fn(move || {
            let (&[a, b, c, d], tail) = rest.split_first_chunk()?;
            let start = usize::from(u16::from_le_bytes([a, b]));
            let (bytes, tail) = tail.split_at_checked(u16::from_le_bytes([c, d]).into())?;
            if start < end || bytes.is_empty() || start + bytes.len() > PAGE_BYTES {
                return None;
            }
            (rest, end) = (tail, start + bytes.len());
            Some((start..end, bytes))
        })
    }
}

/// Joins ranges that touch. They must be sorted by their starts.
fn coalesce(sorted: impl IntoIterator<Item = Range<usize>>) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for range in sorted {
        match ranges.last_mut().filter(|last| last.end >= range.start) {
            Some(last) => last.end = last.end.max(range.end),
            None => ranges.push(range),
        }
    }
    ranges
}

impl<C> Encode<C> for Patch {
    fn encode<W: encode::Write>(
        &self,
        to: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.bytes(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Patch {
    fn decode(from: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let patch = Self(from.bytes()?.into());
        let valid_bytes: usize = patch.runs().map(|(range, _)| 4 + range.len()).sum();
        if valid_bytes == patch.0.len() { Ok(patch) } else { Err(decode::Error::message("invalid patch")) }
    }
}
