//! Why a text is no YAML. A parser gives up where it can go no further, which may be lines away from
//! what is wrong: an error has one place, that of the cause where it is found.

use super::characters::{self, Stray};
use super::error::ManifestError;
use super::tree::{Place, check_size, parser};
use serde_saphyr::granit_parser::{ErrorKind, Event, ScanError};

/// Lines around an error in which its cause is looked for: a parser may give up where a value begins
/// that goes on, or only where the next field makes no sense.
const LINES_AROUND: usize = 2;

/// What a parser says of a text, as an error of a manifest.
pub(super) fn not_yaml(text: &str, error: &ScanError) -> ManifestError {
    let place = Place::of(error.marker());
    if let Some(tab) = tab(text, place, error.kind()) {
        return ManifestError::at(tab, "this is not YAML: a tab indents the line")
            .help("write spaces in its place");
    }
    with_cause(ManifestError::at(place, format!("this is not YAML: {}", error.info())), text, place)
}

/// Moves an error from where the parser was to what probably caused it, and says what that is.
pub(super) fn with_cause(error: ManifestError, text: &str, place: Place) -> ManifestError {
    match cause(text, place) {
        Some((place, cause)) => ManifestError { place: Some(place), ..error }.help(cause),
        None => error,
    }
}

/// Reads a text, and blames unusual spaces that indent it for an error that ordinary ones do not give.
/// To YAML they are part of a name, so that the text may well be YAML, but of another shape.
pub(super) fn minding_indentation<T>(
    text: &str,
    read: impl Fn(&str) -> Result<T, ManifestError>,
) -> Result<T, ManifestError> {
    read(text).map_err(|error| {
        let mut lines = text.lines().enumerate();
        let stray = lines.find_map(|(index, line)| Stray::in_line(index + 1, characters::indentation(line)));
        let Some(stray) = stray.filter(|_| check_size(text).is_ok()) else { return error };
        let mut mended = String::new();
        for line in text.split_inclusive('\n') {
            let blanks = characters::indentation(line);
            mended.push_str(&characters::as_meant(blanks));
            mended.push_str(&line[blanks.len()..]);
        }
        if read(&mended).is_err_and(|other| other == error) {
            return error;
        }
        ManifestError::at(stray.place, "only ordinary spaces indent a line").help(format!("there is {stray}"))
    })
}

/// The tab that made the parser give up at this place.
fn tab(text: &str, at: Place, kind: &ErrorKind) -> Option<Place> {
    let is_named = matches!(
        kind,
        ErrorKind::TabNotAllowed
            | ErrorKind::TabInBlockIndentation
            | ErrorKind::TabAtBlockScalarStart
            | ErrorKind::TabInIndentation
            | ErrorKind::TabInPlainScalar
            | ErrorKind::InvalidBlockEntryWhitespace
    );
    let in_line = |number: usize| {
        let line = text.lines().nth(number.checked_sub(1)?)?;
        let inner = line.trim_start_matches([' ', '\t']);
        let tab = line[..line.len() - inner.len()].find('\t')?;
        // Empty lines and comments may begin as they like, and behind blanks a text may have tabs.
        let is_content = !inner.is_empty() && !inner.starts_with('#');
        (is_content && (is_named || tab == 0)).then_some(Place { line: number, column: tab + 1 })
    };
    // Where the parser was, or in the next lines: of those before it took each tab for text.
    let (before, after) = (at.line.saturating_sub(LINES_AROUND)..at.line, at.line..=at.line + LINES_AROUND);
    after.chain(before).find_map(in_line).or(is_named.then_some(at))
}

/// What else probably broke the YAML of a text whose parser gave up at this place.
fn cause(text: &str, at: Place) -> Option<(Place, String)> {
    let has_strays = is_better_as_meant(text);
    let first = at.line.saturating_sub(LINES_AROUND).max(1);
    let near: Vec<&str> = text.lines().skip(first - 1).take(at.line - first + 1 + LINES_AROUND).collect();
    let (before, after) = near.split_at(near.len().min(at.line + 1 - first));
    let numbered = |lines: &[&str], first: usize| -> Vec<(Place, String)> {
        let lines = lines.iter().enumerate();
        lines.filter_map(|(index, line)| in_line(first + index, line, has_strays)).collect()
    };
    // The nearest one up to there, or else the next.
    numbered(before, first).pop().or_else(|| numbered(after, at.line + 1).into_iter().next())
}

/// Whether a parser comes further once quotes, spaces and the like are ordinary ones: in a text they may
/// be as they should.
fn is_better_as_meant(text: &str) -> bool {
    let gives_up = |text: &str| {
        let mut parser = parser(text);
        loop {
            match parser.next_event()? {
                Ok((Event::StreamEnd, _)) => return None,
                Ok(_) => {}
                Err(error) => return Some(error.marker().line()),
            }
        }
    };
    let meant = characters::as_meant(text);
    gives_up(text).is_some_and(|line| gives_up(&meant).is_none_or(|later| later > line))
}

fn in_line(number: usize, line: &str, has_strays: bool) -> Option<(Place, String)> {
    let line = line.split(" #").next().unwrap_or_default();
    let inner = line.trim_start_matches([' ', '\t']);
    if inner.starts_with('#') {
        return None;
    }
    let behind = |before: &str| Place { line: number, column: 1 }.after(before);
    if inner.starts_with("```") {
        let blanks = &line[..line.len() - inner.len()];
        return Some((behind(blanks), "the line is a fence of Markdown: delete it".to_owned()));
    }
    if let Some((before, _)) = line.split_once("{{") {
        let what = "the line has the {{ }} of a template: render it first, as `helm template` does";
        return Some((behind(before), what.to_owned()));
    }
    if let Some((before, _)) = line.split_once("${")
        && before.contains(['{', '['])
    {
        let what = "put \"${…}\" in quotes: within braces another one begins a map";
        return Some((behind(before), what.to_owned()));
    }
    let stray = Stray::in_line(number, line).filter(|_| has_strays)?;
    Some((stray.place, format!("there is {stray}")))
}
