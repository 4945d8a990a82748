//! The elements of one satellite out of whatever a catalogue gave: two lines with a name or without,
//! also after a web page or an editor changed their blanks and line ends, or an OMM.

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

/// Names that a message lists.
const NAMES_MAX: usize = 3;
/// So much of a notice is quoted.
const NOTICE_CHARS_MAX: usize = 100;

/// Two lines of elements.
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
                return of_messages(&omm::of_text(text));
            }
            let tree =
                tree::parse(text).map_err(|error| format!("this OMM is no JSON: {}", error.message))?;
            return of_messages(&omm::of_tree(&tree));
        }
        match Elements::parse_all(text) {
            Ok(sets) if sets.len() == 1 => {
                let mut lines = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).rev();
                let (line2, line1) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
                Ok(Self(line1.to_owned(), line2.to_owned()))
            }
            Ok(sets) if sets.is_empty() => {
                Err("there are no elements: write two lines, after `tle: |`".to_owned())
            }
            Ok(sets) => Err(several(sets.len(), sets.iter().map(|elements| elements.name.as_str()))),
            Err(_) if !is_likely(text) => Err(notice(text)),
            Err(fault) => realigned(text).ok_or_else(|| fault.to_string()),
        }
    }
}

/// Reads the field of a file: a text, or an OMM pasted as it is.
pub(super) fn field<'de, D: Deserializer<'de>>(d: D) -> Result<Option<TwoLines>, D::Error> {
    struct Either;

    impl<'de> Visitor<'de> for Either {
        type Value = Option<TwoLines>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("two lines of elements, or an OMM")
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
            of_messages(&[message]).map(Some).map_err(A::Error::custom)
        }
    }

    d.deserialize_any(Either)
}

/// The elements of the one message that there is.
fn of_messages(messages: &[omm::Message]) -> Result<TwoLines, String> {
    match messages {
        [] => Err("this is an OMM without MEAN_MOTION: fetch it again".to_owned()),
        [message] => {
            let [line1, line2] =
                omm::lines(message).map_err(|why| format!("in the OMM of {}, {why}", omm::name(message)))?;
            Ok(TwoLines(line1, line2))
        }
        _ => Err(several(messages.len(), messages.iter().map(omm::name))),
    }
}

/// The elements of a tree that is an OMM in JSON; none, where it is something else.
pub(super) fn of_tree(tree: &Node) -> Option<Result<TwoLines, String>> {
    let messages = omm::of_tree(tree);
    (!messages.is_empty()).then(|| of_messages(&messages))
}

fn several<'a>(count: usize, names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.take(NAMES_MAX).collect();
    format!(
        "there are elements of {count} satellites ({}…), and a node is one of them: leave only those of its \
         own",
        names.join(", ")
    )
}

/// Whether a text has elements in it, right or wrong.
pub(super) fn is_likely(text: &str) -> bool {
    let words = || text.split_whitespace();
    let is_number = |word: &str| word.bytes().filter(u8::is_ascii_digit).count() > 2;
    omm::is_omm(text)
        || words().zip(words().skip(1)).any(|(digit, next)| matches!(digit, "1" | "2") && is_number(next))
}

/// What a catalogue said instead of giving elements.
pub(super) fn notice(text: &str) -> String {
    let text = text.trim();
    if text.starts_with('<') {
        return "this is a web page, and no elements: fetch the text of two lines, or the OMM".to_owned();
    }
    // The first line of JSON may be a bracket alone.
    let lines = if text.starts_with(['{', '[']) { NOTICE_CHARS_MAX } else { 1 };
    let begin: Vec<&str> = text.lines().take(lines).map(str::trim).collect();
    let shown: String = begin.join(" ").chars().take(NOTICE_CHARS_MAX).collect();
    format!("there are no elements, but {shown:?}: ask the catalogue again, later or for another number")
}

/// Columns of a line: where each field begins, and before which one it ends at the latest.
type Columns = [(usize, usize)];

const LINE1: &Columns = &[(2, 8), (9, 17), (18, 32), (33, 43), (44, 52), (53, 61), (62, 63), (64, 69)];
const LINE2: &Columns = &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 69)];
/// The same with few revolutions, which stand apart from the mean motion.
const LINE2_YOUNG: &Columns = &[(2, 7), (8, 16), (17, 25), (26, 33), (34, 42), (43, 51), (52, 63), (63, 69)];
/// The mean motion with the revolutions and the checksum behind it, where no blank parts them.
const MERGED_CHARS: usize = 17;
/// Words of one satellite, its name among them.
const WORDS_MAX: usize = 48;

/// The two lines put into their columns again, whatever became of blanks, line ends and their order.
/// Their checksums, in which blanks do not count, tell whether that is right.
fn realigned(text: &str) -> Option<TwoLines> {
    let words: Vec<&str> = text.split_whitespace().take(WORDS_MAX + 1).collect();
    if words.len() > WORDS_MAX {
        return None;
    }
    let line = |digit: &str, columns: &Columns| {
        let begins = (0..words.len()).filter(|at| words[*at] == digit);
        begins.filter_map(|at| aligned(words.get(at..=at + columns.len())?, columns)).collect::<Vec<_>>()
    };
    let (firsts, seconds) = (line("1", LINE1), [line("2", LINE2), line("2", LINE2_YOUNG)].concat());
    let mut pairs = firsts.iter().flat_map(|first| seconds.iter().map(move |second| (first, second)));
    let (line1, line2) = pairs.find(|(first, second)| {
        Elements::parse_all(&format!("{first}\n{second}")).is_ok_and(|sets| sets.len() == 1)
    })?;
    Some(TwoLines(line1.clone(), line2.clone()))
}

/// Words in the columns of a line. All but the name of the launch end where their columns end.
fn aligned(words: &[&str], columns: &Columns) -> Option<String> {
    let mut line = words.first()?.to_string();
    for (word, (begins, ends)) in words[1..].iter().zip(columns) {
        let is_launch = (*begins, *ends) == (9, 17);
        // A shorter word is the mean motion alone: at the end it would read as another number.
        if ends - begins == MERGED_CHARS && word.len() + 1 < MERGED_CHARS {
            return None;
        }
        let begins = if is_launch { *begins } else { ends.checked_sub(word.len())?.max(*begins) };
        line = format!("{line:begins$}{word}");
        if line.len() > *ends {
            return None;
        }
    }
    Some(line)
}
