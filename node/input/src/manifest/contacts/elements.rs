//! Extracts one satellite's orbital elements from a file downloaded from a satellite catalogue.
//!
//! Accepts an orbit mean-elements message (OMM) or a two-line element set (TLE), with or without a name line,
//! even if a web page or editor changed its spaces and line breaks.

use super::omm;
use crate::manifest::tree::{self, YamlNode};
use orbweave_contact::Elements;
use orbweave_core::link_plan::Orbit;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The fix for a file that has the elements of several satellites.
pub(super) const CATALOGUE_ADVICE: &str = "select it in a separate contacts file, with `catalogue: FILE` and \
                                           `satellite: NAME-OR-NUMBER`";
/// Maximum number of satellite names that an error lists.
const LISTED_SATELLITES_MAX: usize = 3;
/// Maximum number of characters that are quoted from a satellite catalogue's error response.
const QUOTED_CATALOGUE_ERROR_CHARS_MAX: usize = 100;

/// A two-line element set (TLE).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TwoLineElementSet(pub(super) String, pub(super) String);

impl From<TwoLineElementSet> for Orbit {
    fn from(TwoLineElementSet(line1, line2): TwoLineElementSet) -> Self {
        Self::Elements { line1, line2 }
    }
}

impl FromStr for TwoLineElementSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if omm::is_omm(text) {
            if !omm::is_json(text) {
                return from_omm_messages(&omm::messages(text).collect::<Vec<_>>());
            }
            let tree = tree::parse(text)
                .map_err(|error| format!("this OMM is not valid JSON: {}", error.message))?;
            return from_omm_messages(&omm::omm_messages_from_tree(&tree));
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
            Err(_) if !looks_like_orbital_elements(text) => Err(format_catalogue_error_response(text)),
            Err(fault) => realign_tle(text).ok_or_else(|| fault.to_string()),
        }
    }
}

/// Deserializes the `tle` field, which is either a string or an orbit mean-elements message (OMM) pasted as a
/// map.
pub(super) fn deserialize_tle<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<TwoLineElementSet>, D::Error> {
    struct TleVisitor;

    impl<'de> Visitor<'de> for TleVisitor {
        type Value = Option<TwoLineElementSet>;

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

/// Converts an orbit mean-elements message (OMM) into a two-line element set. Fails unless `messages`
/// contains exactly one message.
fn from_omm_messages(messages: &[omm::OmmFields]) -> Result<TwoLineElementSet, String> {
    match messages {
        [] => Err("the orbit data (OMM) has no MEAN_MOTION field: download the data again".to_owned()),
        [message] => {
            let [line1, line2] = omm::to_tle_lines(message)
                .map_err(|reason| format!("in the OMM of {}, {reason}", omm::satellite_name(message)))?;
            Ok(TwoLineElementSet(line1, line2))
        }
        _ => Err(multiple_satellites_error(messages.len(), messages.iter().map(omm::satellite_name))),
    }
}

/// Extracts the orbital elements from a parsed JSON document that contains an orbit mean-elements message
/// (OMM). Returns `None` for any other document.
pub(super) fn orbital_elements_from_tree(tree: &YamlNode) -> Option<Result<TwoLineElementSet, String>> {
    let messages = omm::omm_messages_from_tree(tree);
    (!messages.is_empty()).then(|| from_omm_messages(&messages))
}

fn multiple_satellites_error<'a>(count: usize, names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.take(LISTED_SATELLITES_MAX).collect();
    format!(
        "found elements of {count} satellites ({}…), but a node is one satellite: {CATALOGUE_ADVICE}",
        names.join(", ")
    )
}

/// Returns whether `text` appears to contain orbital elements, valid or not.
pub(super) fn looks_like_orbital_elements(text: &str) -> bool {
    let words = || text.split_whitespace();
    let is_number = |word: &str| word.bytes().filter(u8::is_ascii_digit).count() > 2;
    omm::is_omm(text)
        || words().zip(words().skip(1)).any(|(digit, next)| matches!(digit, "1" | "2") && is_number(next))
}

/// Builds the error message for the case that a satellite catalogue returned an error or a web page instead
/// of orbital elements.
pub(super) fn format_catalogue_error_response(text: &str) -> String {
    let text = text.trim();
    if text.starts_with('<') {
        return "this is a web page, not orbital elements: fetch the two-line text or the OMM".to_owned();
    }
    // The first line of JSON may contain only a bracket.
    let lines = if text.starts_with(['{', '[']) { QUOTED_CATALOGUE_ERROR_CHARS_MAX } else { 1 };
    let first_lines: Vec<&str> = text.lines().take(lines).map(str::trim).collect();
    let shown: String = first_lines.join(" ").chars().take(QUOTED_CATALOGUE_ERROR_CHARS_MAX).collect();
    format!(
        "expected orbital elements, but found {shown:?}: query the catalogue again, later or with another \
         catalogue number"
    )
}

/// The column range of each field of a TLE line, as (start, exclusive end).
type TleFieldColumns = [(usize, usize)];

const TLE_LINE1_COLUMNS: &TleFieldColumns =
    &[(2, 8), (9, 17), (18, 32), (33, 43), (44, 52), (53, 61), (62, 63), (64, 69)];
const TLE_LINE2_COLUMNS: &TleFieldColumns =
    &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 69)];
/// The column ranges of the second TLE line when the revolution number is short, so that a space separates it
/// from the mean motion.
const TLE_LINE2_COLUMNS_WITH_SHORT_REVOLUTION_NUMBER: &TleFieldColumns =
    &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 63), (63, 69)];
/// Combined width of the last three fields of the second TLE line (mean motion, revolution number and
/// checksum), which form one word when no space separates them.
const TLE_LINE2_LAST_THREE_FIELDS_WIDTH: usize = 17;
/// Maximum number of words in one satellite's TLE, including its name.
const TLE_WORDS_MAX: usize = 48;

/// Restores the column layout of a two-line element set (TLE) whose spaces, line breaks or line order were
/// changed. The result is verified with the TLE checksums, which ignore spaces.
fn realign_tle(text: &str) -> Option<TwoLineElementSet> {
    let words: Vec<&str> = text.split_whitespace().take(TLE_WORDS_MAX + 1).collect();
    if words.len() > TLE_WORDS_MAX {
        return None;
    }
    let line = |digit: &str, columns: &TleFieldColumns| {
        let starts = (0..words.len()).filter(|at| words[*at] == digit);
        starts
            .filter_map(|at| align_tle_words(words.get(at..=at + columns.len())?, columns))
            .collect::<Vec<_>>()
    };
    let (firsts, seconds) = (
        line("1", TLE_LINE1_COLUMNS),
        [line("2", TLE_LINE2_COLUMNS), line("2", TLE_LINE2_COLUMNS_WITH_SHORT_REVOLUTION_NUMBER)].concat(),
    );
    let mut pairs = firsts.iter().flat_map(|first| seconds.iter().map(move |second| (first, second)));
    let (line1, line2) = pairs.find(|(first, second)| {
        Elements::parse_all(&format!("{first}\n{second}")).is_ok_and(|sets| sets.len() == 1)
    })?;
    Some(TwoLineElementSet(line1.clone(), line2.clone()))
}

/// Lays out `words` in the columns of a TLE line. All fields except the launch designator are right-aligned.
fn align_tle_words(words: &[&str], columns: &TleFieldColumns) -> Option<String> {
    let mut line = words.first()?.to_string();
    for (word, (start, end)) in words[1..].iter().zip(columns) {
        let is_launch = (*start, *end) == (9, 17);
        // A shorter word is only the mean motion, which would parse as a different number if right-aligned.
        if end - start == TLE_LINE2_LAST_THREE_FIELDS_WIDTH
            && word.len() + 1 < TLE_LINE2_LAST_THREE_FIELDS_WIDTH
        {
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
