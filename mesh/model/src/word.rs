//! Label keys and values that can usually be compared with a single integer comparison.

use std::cmp::Ordering;
use std::fmt;

/// Number of trailing bytes of a label key or value that are packed into an integer for fast comparison.
const COMPARISON_TAG_TEXT_BYTES: usize = 7;

/// A label key or value, owned or borrowed, optimized for comparison.
///
/// Scheduling compares labels once per candidate node and selector condition. Each word therefore has an
/// integer tag that holds the last bytes of its text. Comparing the tags is nearly always enough, because
/// labels tend to differ at the end: `site-12` and `site-14`, `example.org/arch` and `example.org/tier`.
#[derive(Clone, Copy)]
pub struct Word<T = Box<str>> {
    /// The last bytes of the text, with its length in the most significant byte.
    packed_length_and_suffix: u64,
    text: T,
}

impl<T: AsRef<str>> Word<T> {
    /// Creates a word from arbitrary text.
    pub fn new(text: T) -> Self {
        let bytes = text.as_ref().as_bytes();
        let last = &bytes[bytes.len().saturating_sub(COMPARISON_TAG_TEXT_BYTES)..];
        let mut tag = [0; 8];
        tag[..last.len()].copy_from_slice(last);
        tag[COMPARISON_TAG_TEXT_BYTES] = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
        Self { packed_length_and_suffix: u64::from_le_bytes(tag), text }
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        self.text.as_ref()
    }

    /// Returns a word that borrows this word's text.
    pub fn borrow(&self) -> Word<&str> {
        Word { packed_length_and_suffix: self.packed_length_and_suffix, text: self.text.as_ref() }
    }

    /// Returns whether the whole text fits in the integer tag that is used for fast comparison.
    fn fits_in_comparison_tag(&self) -> bool {
        self.packed_length_and_suffix >> (8 * COMPARISON_TAG_TEXT_BYTES) <= COMPARISON_TAG_TEXT_BYTES as u64
    }
}

impl From<&str> for Word {
    fn from(text: &str) -> Self {
        Self::new(text.into())
    }
}

impl<T: AsRef<str>, U: AsRef<str>> PartialEq<Word<U>> for Word<T> {
    fn eq(&self, other: &Word<U>) -> bool {
        self.packed_length_and_suffix == other.packed_length_and_suffix
            && (self.fits_in_comparison_tag() || self.as_str() == other.as_str())
    }
}

impl<T: AsRef<str>> Eq for Word<T> {}

/// An arbitrary order for use in maps. It is not alphabetical.
impl<T: AsRef<str>> Ord for Word<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_text = || {
            if self.fits_in_comparison_tag() { Ordering::Equal } else { self.as_str().cmp(other.as_str()) }
        };
        self.packed_length_and_suffix.cmp(&other.packed_length_and_suffix).then_with(by_text)
    }
}

impl<T: AsRef<str>> PartialOrd for Word<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: AsRef<str>> fmt::Debug for Word<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl<T: AsRef<str>> fmt::Display for Word<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers all strings of `a` and `b` up to slightly longer than a tag holds, so many are nearly equal.
    #[test]
    fn words_are_equal_exactly_when_their_texts_are() {
        let longer =
            |words: &Vec<String>| words.iter().flat_map(|w| ["a", "b"].map(|c| c.to_owned() + w)).collect();
        let words = std::iter::successors(Some(vec![String::new()]), |words| Some(longer(words)));
        let words: Vec<String> = words.take(COMPARISON_TAG_TEXT_BYTES + 3).flatten().collect();
        for one in words.iter().map(|text| Word::new(text.as_str())) {
            for other in words.iter().map(|text| Word::new(text.as_str())) {
                let are_same = one.as_str() == other.as_str();
                assert_eq!(one == other, are_same, "{one} and {other}");
                assert_eq!(one.cmp(&other).is_eq(), are_same, "{one} and {other}");
            }
        }
    }

    #[test]
    fn words_with_the_same_suffix_are_not_equal() {
        let long = "x".repeat(300);
        for (one, other) in [("a-site-12", "b-site-12"), (&long, &long[1..]), ("\0", "")] {
            assert_ne!(Word::new(one), Word::new(other));
        }
    }
}
