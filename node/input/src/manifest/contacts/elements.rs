//! Extracts one satellite's orbital elements from a catalogue download.
//!
//! Accepts an OMM or a two-line element set (TLE), with or without a name line, even if a web page or editor
//! changed its spaces and line breaks.

use super::omm;
use crate::manifest::tree::{self, Node};
use orbweave_contact::Elements;
use orbweave_core::link_plan::Orbit;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Maximum number of satellite names that an error lists.
const NAMES_MAX: usize = 3;
/// Maximum number of characters quoted from a catalogue's error notice.
const NOTICE_CHARS_MAX: usize = 100;

/// A two-line element set (TLE).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TwoLines(pub(super) String, pub(super) String);

impl From<TwoLines> for Orbit {
    fn from(TwoLines(line1, line2): TwoLines) -> Self {
        Self::Elements { line1, line2 }
    }
}

impl FromStr for TwoLines {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if omm::is_omm(text) {
            if !text.trim_start().starts_with(['{', '[']) {
                return from_omm_messages(&omm::from_text(text));
            }
            let tree = tree::parse(text)
                .map_err(|error| format!("this OMM is not valid JSON: {}", error.message))?;
            return from_omm_messages(&omm::from_tree(&tree));
        }
        match Elements::parse_all(text) {
            Ok(sets) if sets.len() == 1 => {
                let mut lines = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).rev();
                let (line2, line1) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
                Ok(Self(line1.to_owned(), line2.to_owned()))
            }
            Ok(sets) if sets.is_empty() => {
                Err("no orbital elements found: write the two lines after `tle: |`".to_owned())
            }
            Ok(sets) => {
                Err(multiple_satellites_error(sets.len(), sets.iter().map(|elements| elements.name.as_str())))
            }
            Err(_) if !looks_like_elements(text) => Err(notice_error(text)),
            Err(fault) => realign(text).ok_or_else(|| fault.to_string()),
        }
    }
}

/// Deserializes the `tle` field, which is either a string or an OMM pasted as a map.
pub(super) fn deserialize_tle<'de, D: Deserializer<'de>>(d: D) -> Result<Option<TwoLines>, D::Error> {
    struct TleVisitor;

    impl<'de> Visitor<'de> for TleVisitor {
        type Value = Option<TwoLines>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a two-line element set or an OMM")
        }

        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
            text.parse().map(Some).map_err(E::custom)
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            let fields = BTreeMap::<String, Option<String>>::deserialize(MapAccessDeserializer::new(map))?;
            let message = fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
            from_omm_messages(&[message]).map(Some).map_err(A::Error::custom)
        }
    }

    d.deserialize_any(TleVisitor)
}

/// Converts an OMM into a TLE. Fails unless `messages` has exactly one.
fn from_omm_messages(messages: &[omm::OmmFields]) -> Result<TwoLines, String> {
    match messages {
        [] => Err("this OMM has no MEAN_MOTION: fetch it again".to_owned()),
        [message] => {
            let [line1, line2] = omm::to_tle_lines(message)
                .map_err(|reason| format!("in the OMM of {}, {reason}", omm::satellite_name(message)))?;
            Ok(TwoLines(line1, line2))
        }
        _ => Err(multiple_satellites_error(messages.len(), messages.iter().map(omm::satellite_name))),
    }
}

/// Extracts the elements from a tree that is an OMM in JSON. Returns `None` for any other tree.
pub(super) fn from_tree(tree: &Node) -> Option<Result<TwoLines, String>> {
    let messages = omm::from_tree(tree);
    (!messages.is_empty()).then(|| from_omm_messages(&messages))
}

fn multiple_satellites_error<'a>(count: usize, names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.take(NAMES_MAX).collect();
    format!(
        "found elements of {count} satellites ({}…), but a node is one satellite: keep only this node's \
         elements",
        names.join(", ")
    )
}

/// Returns whether `text` appears to contain orbital elements, valid or not.
pub(super) fn looks_like_elements(text: &str) -> bool {
    let words = || text.split_whitespace();
    let is_number = |word: &str| word.bytes().filter(u8::is_ascii_digit).count() > 2;
    omm::is_omm(text)
        || words().zip(words().skip(1)).any(|(digit, next)| matches!(digit, "1" | "2") && is_number(next))
}

/// Builds an error message for a notice or web page that a catalogue returned instead of elements.
pub(super) fn notice_error(text: &str) -> String {
    let text = text.trim();
    if text.starts_with('<') {
        return "this is a web page, not orbital elements: fetch the two-line text or the OMM".to_owned();
    }
    // The first line of JSON may contain only a bracket.
    let lines = if text.starts_with(['{', '[']) { NOTICE_CHARS_MAX } else { 1 };
    let first_lines: Vec<&str> = text.lines().take(lines).map(str::trim).collect();
    let shown: String = first_lines.join(" ").chars().take(NOTICE_CHARS_MAX).collect();
    format!(
        "expected orbital elements, but found {shown:?}: query the catalogue again, later or with another \
         catalogue number"
    )
}

/// The column range of each field of a TLE line, as (start, exclusive end).
type Columns = [(usize, usize)];

const LINE1: &Columns = &[(2, 8), (9, 17), (18, 32), (33, 43), (44, 52), (53, 61), (62, 63), (64, 69)];
const LINE2: &Columns = &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 69)];
/// Layout of line 2 if the revolution number is short, so that a space separates it from the mean motion.
const LINE2_FEW_REVOLUTIONS: &Columns =
    &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 63), (63, 69)];
/// Width of the mean motion, revolution number and checksum when no space separates them.
const MERGED_CHARS: usize = 17;
/// Maximum number of words in one satellite's TLE, including its name.
const WORDS_MAX: usize = 48;

/// Restores the column layout of a TLE whose spaces, line breaks or line order were changed. The checksums,
/// which ignore spaces, confirm the result.
fn realign(text: &str) -> Option<TwoLines> {
    let words: Vec<&str> = text.split_whitespace().take(WORDS_MAX + 1).collect();
    if words.len() > WORDS_MAX {
        return None;
    }
    let line = |digit: &str, columns: &Columns| {
        let starts = (0..words.len()).filter(|at| words[*at] == digit);
        starts.filter_map(|at| align_words(words.get(at..=at + columns.len())?, columns)).collect::<Vec<_>>()
    };
    let (firsts, seconds) = (line("1", LINE1), [line("2", LINE2), line("2", LINE2_FEW_REVOLUTIONS)].concat());
    let mut pairs = firsts.iter().flat_map(|first| seconds.iter().map(move |second| (first, second)));
    let (line1, line2) = pairs.find(|(first, second)| {
        Elements::parse_all(&format!("{first}\n{second}")).is_ok_and(|sets| sets.len() == 1)
    })?;
    Some(TwoLines(line1.clone(), line2.clone()))
}

/// Lays out `words` in the columns of a TLE line. All fields except the launch designator are right-aligned.
fn align_words(words: &[&str], columns: &Columns) -> Option<String> {
    let mut line = words.first()?.to_string();
    for (word, (start, end)) in words[1..].iter().zip(columns) {
        let is_launch = (*start, *end) == (9, 17);
        // A shorter word is only the mean motion, which would parse as a different number if right-aligned.
        if end - start == MERGED_CHARS && word.len() + 1 < MERGED_CHARS {
            return None;
        }
        let start = if is_launch { *start } else { end.checked_sub(word.len())?.max(*start) };
        line = format!("{line:start$}{word}");
        if line.len() > *end {
            return None;
        }
    }
    Some(line)
}
