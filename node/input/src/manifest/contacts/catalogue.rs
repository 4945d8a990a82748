//! Selects one satellite from a catalogue: a file of two-line element sets (TLE) or orbit mean-elements
//! messages (OMM). Only the selected entry is validated, so that a damaged neighbour does not matter.

use super::elements::{self, TwoLineElementSet};
use super::omm;
use crate::manifest::{ManifestError, text};
use orbweave_contact::{Elements, TLE_SETS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a catalogue. The list of all tracked objects takes about half of this as JSON.
const CATALOGUE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of satellites that an error suggests.
const SUGGESTIONS_MAX: usize = 5;
/// Number of characters of a name that are compared for suggestions, and shown.
const NAME_CHARS_MAX: usize = 64;
/// The letters that stand for 10 to 33 at the start of a five-character catalogue number.
const ALPHA5_LETTERS: &str = "ABCDEFGHJKLMNPQRSTUVWXYZ";

/// Reads and decodes a catalogue.
pub(super) fn read_text(path: &Path) -> Result<String, ManifestError> {
    let shown = path.display();
    let bytes = read_regular_file(path).map_err(|error| {
        ManifestError::new(format!("{shown} cannot be read: {error}"))
            .help("give the path of a TLE or OMM file, absolute or relative to the contacts file")
    })?;
    if bytes.len() as u64 > CATALOGUE_BYTES_MAX {
        return Err(ManifestError::new(format!("{shown} is larger than {} MiB", CATALOGUE_BYTES_MAX >> 20))
            .help("download fewer satellites, or download them as TLE or CSV"));
    }
    // An invalid byte spoils only the entry that contains it.
    text::decode(&bytes).or_else(|error| {
        let lossy = String::from_utf8_lossy(&bytes).into_owned();
        match omm::is_omm(&lossy) || lossy.lines().any(|line| is_tle_line(line, "2 ")) {
            true => Ok(lossy),
            false => {
                Err(ManifestError { message: format!("in {shown}, {}", error.message), place: None, ..error })
            }
        }
    })
}

fn read_regular_file(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a pipe could block for ever.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(CATALOGUE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the elements of the satellite with the name or catalogue number `wanted`. Of several entries for
/// that satellite, returns the newest valid one. `path` is used in errors.
pub(super) fn select(text: &str, path: &Path, wanted: &str) -> Result<TwoLineElementSet, ManifestError> {
    let mut search = Search {
        name: normalize_name(wanted),
        number: parse_catalogue_number(wanted.trim()),
        ..Search::default()
    };
    if omm::is_omm(text) {
        search_omm_messages(text, &mut search);
    } else {
        search_tle_sets(text, &mut search);
    }
    let (path, wanted) = (path.display(), wanted.chars().take(NAME_CHARS_MAX).collect::<String>());
    if search.matches.len() > 1 {
        let found = search.matches.values().map(|found| &found.satellite);
        let message = format!("{} satellites in {path} match {wanted:?}", search.matches.len());
        let help = format!("write the catalogue number of one: {}", format_satellites(found));
        return Err(ManifestError::new(message).help(help));
    }
    if let Some((_, Match { satellite, elements })) = search.matches.pop_first() {
        return elements.map(|(_, elements)| elements).map_err(|reason| {
            ManifestError::new(format!("the entry of {satellite} in {path} is invalid: {reason}"))
                .help("download the catalogue again")
        });
    }
    Err(match (search.others.len(), search.near_matches()) {
        (0, _) if text.trim().is_empty() => {
            ManifestError::new(format!("{path} is empty")).help("download the catalogue again")
        }
        (0, _) => {
            ManifestError::new(format!("in {path}, {}", elements::format_catalogue_error_response(text)))
        }
        (count, near) => ManifestError::new(format!(
            "{wanted:?} is not among the {count} satellites in {path}"
        ))
        .help(match near.is_empty() {
            true => format!("write a name or catalogue number: {}", format_satellites(search.others.iter())),
            false => format!("the nearest matches are {}", format_satellites(near.into_iter())),
        }),
    })
}

/// The name and the catalogue number of an entry. Either may be missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Satellite {
    name: String,
    number: Option<u32>,
}

impl std::fmt::Display for Satellite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.name.escape_debug();
        match self.number {
            Some(number) if self.name.is_empty() => write!(f, "{number}"),
            Some(number) => write!(f, "{name} ({number})"),
            None => write!(f, "{name}"),
        }
    }
}

/// The best entry of a matching satellite.
struct Match {
    satellite: Satellite,
    /// The epoch in nanoseconds and the elements, or the reason why the entry is invalid.
    elements: Result<(i128, TwoLineElementSet), String>,
}

/// The state of a search through the entries of a catalogue.
#[derive(Default)]
struct Search {
    name: String,
    number: Option<u32>,
    /// The matching satellites, by catalogue number.
    matches: BTreeMap<Option<u32>, Match>,
    others: BTreeSet<Satellite>,
}

impl Search {
    /// Examines one entry. Calls `parse` only if the entry matches.
    fn visit(&mut self, name: &str, number: &str, parse: impl FnOnce() -> Result<TwoLineElementSet, String>) {
        let name: String = name.trim().chars().take(NAME_CHARS_MAX).collect();
        let satellite = Satellite { name, number: parse_catalogue_number(number.trim()) };
        let is_match = (self.number.is_some() && satellite.number == self.number)
            || (!self.name.is_empty() && normalize_name(&satellite.name) == self.name);
        if !is_match {
            if self.others.len() < TLE_SETS_MAX {
                self.others.insert(satellite);
            }
            return;
        }
        let elements = parse().and_then(|set| {
            let parsed = Elements::parse_all(&format!("{}\n{}", set.0, set.1)).map_err(|e| e.to_string())?;
            Ok((parsed.first().map_or(0, |elements| elements.epoch_ns), set))
        });
        let found = Match { satellite, elements };
        let epoch = |found: &Match| found.elements.as_ref().ok().map(|(epoch, _)| *epoch);
        let is_better = match self.matches.get(&found.satellite.number) {
            Some(known) => epoch(known) < epoch(&found),
            None => self.matches.len() < TLE_SETS_MAX,
        };
        if is_better {
            self.matches.insert(found.satellite.number, found);
        }
    }

    /// Returns the satellites whose name or number contains the wanted one or resembles it, nearest first.
    fn near_matches(&self) -> Vec<&Satellite> {
        let distance = |known: &str| {
            let edits = strsim::osa_distance(&self.name, known);
            let is_part = !self.name.is_empty() && known.contains(&self.name);
            (is_part || edits <= 1 + self.name.len() / 4).then_some((!is_part, edits))
        };
        let near = self.others.iter().filter_map(|satellite| {
            let known = match (self.number, satellite.number) {
                (Some(_), Some(number)) if !satellite.name.contains(&self.name) => number.to_string(),
                _ => normalize_name(&satellite.name),
            };
            Some((distance(&known)?, satellite))
        });
        let mut near: Vec<_> = near.collect();
        near.sort();
        near.into_iter().map(|(_, satellite)| satellite).collect()
    }
}

fn search_omm_messages(text: &str, search: &mut Search) {
    // A number that is cut off is still a number, so the last entry is complete only with its terminator.
    let is_terminated = text.trim_end_matches([' ', '\t']).ends_with(['\n', '>']) || omm::is_json(text);
    let mut messages = omm::messages(text).peekable();
    while let Some(message) = messages.next() {
        let is_complete = is_terminated || messages.peek().is_some();
        let field = |name: &str| message.get(name).map_or("", String::as_str);
        search.visit(field("OBJECT_NAME"), field("NORAD_CAT_ID"), || match is_complete {
            true => omm::to_tle_lines(&message).map(|[line1, line2]| TwoLineElementSet(line1, line2)),
            false => Err("the file ends in it without a line break, and may be truncated".to_owned()),
        });
    }
}

fn search_tle_sets(text: &str, search: &mut Search) {
    let lines = text.lines().map(str::trim).zip(1_usize..).filter(|(line, _)| !line.is_empty());
    let (mut lines, mut name) = (lines.peekable(), "");
    while let Some((first, line_number)) = lines.next() {
        if !is_tle_line(first, "1 ") && !is_tle_line(first, "2 ") {
            // Some catalogues prefix the name with the line number 0.
            name = first.strip_prefix("0 ").unwrap_or(first);
            continue;
        }
        let second = lines.next_if(|(line, _)| first.starts_with('1') && line.starts_with("2 "));
        let number = first.split_whitespace().nth(1).unwrap_or_default();
        // In line 1, a letter for the classification follows the number.
        search.visit(std::mem::take(&mut name), number.trim_end_matches(char::is_alphabetic), || {
            let set = format!("{first}\n{}", second.map_or("", |(line, _)| line));
            set.parse::<TwoLineElementSet>().map_err(|reason| match (Elements::parse_all(&set), second) {
                (Err(error), Some((_, second))) if error.line == 2 => {
                    format!("line {second}: {}", error.fault)
                }
                (_, None) => format!("line {line_number}: the other line of the element set is missing"),
                (Err(error), _) => format!("line {line_number}: {}", error.fault),
                (Ok(_), _) => reason,
            })
        });
    }
}

/// Returns whether `line` starts with `prefix` and a catalogue number, as a line of an element set does.
fn is_tle_line(line: &str, prefix: &str) -> bool {
    let word = line.strip_prefix(prefix).and_then(|rest| rest.split_whitespace().next());
    word.is_some_and(|word| parse_catalogue_number(word.trim_end_matches(char::is_alphabetic)).is_some())
}

/// Parses a catalogue number in decimal or in the Alpha-5 form, such as `A0123` for 100123.
fn parse_catalogue_number(text: &str) -> Option<u32> {
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse::<u32>().ok())?;
    digits(text).or_else(|| {
        let (letter, rest) = text.split_at_checked(1).filter(|(_, rest)| rest.len() == 4)?;
        let index = u32::try_from(ALPHA5_LETTERS.find(&letter.to_ascii_uppercase())?).ok()?;
        Some((index + 10) * 10_000 + digits(rest)?)
    })
}

fn normalize_name(name: &str) -> String {
    let name: String = name.trim().chars().take(NAME_CHARS_MAX).collect();
    name.split_whitespace().collect::<Vec<_>>().join(" ").to_uppercase()
}

fn format_satellites<'a>(satellites: impl ExactSizeIterator<Item = &'a Satellite>) -> String {
    let rest = if satellites.len() > SUGGESTIONS_MAX { ", …" } else { "" };
    let shown: Vec<String> = satellites.take(SUGGESTIONS_MAX).map(Satellite::to_string).collect();
    format!("{}{rest}", shown.join(", "))
}
