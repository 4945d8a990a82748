//! YAML as a tree in which every key and value knows its line and column.
//!
//! Scalars stay text: what a field takes decides how it is read, so `version: 1.10`
//! stays `1.10` and `country: no` stays `no`.

use super::broken;
use super::characters::Stray;
use super::error::ManifestError;
use serde_saphyr::granit_parser::{Event, Marker, Options, Parser, ScalarStyle, Span, StrInput};
use std::collections::HashMap;

/// The largest manifest.
pub(super) const MANIFEST_BYTES_MAX: usize = 256 * 1024;
/// How deep one may nest.
const DEPTH_MAX: usize = 16;

/// A line and a column, both counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
}

impl Place {
    /// A parser counts columns from 0.
    pub(super) fn of(marker: &Marker) -> Self {
        Self { line: marker.line(), column: marker.col() + 1 }
    }

    /// Where a text ends that begins here.
    pub(super) fn after(self, text: &str) -> Self {
        match text.rsplit_once('\n') {
            Some((lines, last)) => {
                Self { line: self.line + 1 + lines.matches('\n').count(), column: 1 + last.chars().count() }
            }
            None => Self { column: self.column + text.chars().count(), ..self },
        }
    }
}

/// A value and where it begins.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) place: Place,
    pub(super) value: Value,
    /// Of a scalar: what may be wrong with it, should it not be accepted.
    pub(super) stray: Option<Stray>,
}

#[derive(Debug)]
pub(super) enum Value {
    Null,
    /// Text and whether it was written without quotes.
    Scalar(String, bool),
    List(Vec<Node>),
    Map(Vec<(Key, Node)>),
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) place: Place,
    pub(super) name: String,
    pub(super) stray: Option<Stray>,
}

impl Node {
    /// The value of a key, where this is a map that has it.
    pub(super) fn get(&self, name: &str) -> Option<&Node> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|(key, _)| key.name == name).map(|(_, node)| node)
    }

    /// The same, taken out.
    pub(super) fn take(&mut self, name: &str) -> Option<Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        let place = entries.iter().position(|(key, _)| key.name == name)?;
        Some(entries.remove(place).1)
    }

    /// The entries of a list that a key has.
    pub(super) fn items(&self, name: &str) -> &[Node] {
        match self.get(name).map(|node| &node.value) {
            Some(Value::List(items)) => items,
            _ => &[],
        }
    }

    /// The text of a scalar.
    pub(super) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(text, _) => Some(text),
            _ => None,
        }
    }
}

impl Value {
    /// For messages: what was found.
    pub(super) fn describe(&self) -> String {
        match self {
            Value::Null => "nothing".into(),
            Value::Scalar(text, _) => {
                let shown: String = text.chars().take(60).collect();
                format!("{shown:?}")
            }
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a map".into(),
        }
    }
}

/// Reads exactly one document.
pub(super) fn parse(text: &str) -> Result<Node, ManifestError> {
    let (document, next) = parse_first(text)?;
    match next {
        Some(place) => Err(second_document(place)),
        None => Ok(document),
    }
}

pub(super) fn second_document(place: Place) -> ManifestError {
    ManifestError::at(place, "a second document begins here").help("give each its own file")
}

/// Reads the first document, and says where another one begins. One in which nothing is, as after
/// a closing `---`, is none.
pub(super) fn parse_first(text: &str) -> Result<(Node, Option<Place>), ManifestError> {
    first_document(text, false)
}

/// The first document with the YAML that a manifest does not take: only to tell whose it is. An alias
/// is not followed, so that a small text makes no large tree.
pub(super) fn outline(text: &str) -> Option<Node> {
    first_document(text, true).ok().map(|(document, _)| document)
}

fn first_document(text: &str, is_lenient: bool) -> Result<(Node, Option<Place>), ManifestError> {
    check_size(text)?;
    let mut events = Events { text, parser: parser(text), is_lenient };
    let mut document: Option<Node> = None;
    let mut begins = Place { line: 1, column: 1 };
    while let Some((event, span)) = events.next()? {
        match event {
            Event::StreamEnd => break,
            Event::DocumentStart(..) => begins = place_of(&span),
            event if is_node(&event) && !is_nothing(&event) => match document {
                Some(document) => return Ok((document, Some(begins))),
                None => document = Some(events.node(event, &span, 0)?),
            },
            _ => {}
        }
    }
    document.map(|document| (document, None)).ok_or_else(|| ManifestError::new("the manifest is empty"))
}

pub(super) fn check_size(text: &str) -> Result<(), ManifestError> {
    if text.len() <= MANIFEST_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("{} bytes are more than the {MANIFEST_BYTES_MAX} that a manifest may have", text.len());
    Err(ManifestError::new(message))
}

/// What reads a manifest as YAML.
pub(super) fn parser(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = Options::default();
    // Only so many in a row would be taken.
    options.set_emit_comments(false);
    Parser::new_from_str_with_options(text, options)
}

struct Events<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// Whether anchors, aliases, tags and repeated keys pass.
    is_lenient: bool,
}

impl<'a> Events<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, ManifestError> {
        self.parser.next_event().transpose().map_err(|error| broken::not_yaml(self.text, &error))
    }

    /// The next event inside a list or a map.
    fn inner(&mut self) -> Result<(Event<'a>, Span), ManifestError> {
        self.next()?.ok_or_else(|| ManifestError::new("the manifest ends in the middle of a value"))
    }

    fn node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<Node, ManifestError> {
        let place = place_of(span);
        if depth > DEPTH_MAX {
            return Err(ManifestError::at(place, format!("nested deeper than {DEPTH_MAX} levels")));
        }
        let mut stray = None;
        let value = match event {
            _ if is_nothing(&event) => Value::Null,
            Event::Scalar(text, style, anchor, tag) => {
                self.refuse_extras(anchor, tag.is_some(), place)?;
                stray = self.stray(span);
                Value::Scalar(text.into_owned(), style == ScalarStyle::Plain)
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.refuse_extras(anchor, tag.is_some(), place)?;
                self.list(depth)?
            }
            Event::MappingStart(_, anchor, tag) => {
                self.refuse_extras(anchor, tag.is_some(), place)?;
                self.map(depth)?
            }
            _ if self.is_lenient => Value::Null,
            _ => return Err(extra("an alias", place)),
        };
        Ok(Node { place, value, stray })
    }

    fn list(&mut self, depth: usize) -> Result<Value, ManifestError> {
        let mut items = Vec::new();
        loop {
            match self.inner()? {
                (Event::SequenceEnd, _) => return Ok(Value::List(items)),
                (event, span) if is_node(&event) => items.push(self.node(event, &span, depth + 1)?),
                _ => {}
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Value, ManifestError> {
        let mut entries: Vec<(Key, Node)> = Vec::new();
        let mut key: Option<Key> = None;
        let mut lines: HashMap<String, usize> = HashMap::new();
        loop {
            match self.inner()? {
                (Event::MappingEnd, _) => return Ok(Value::Map(entries)),
                (event, span) if is_node(&event) => match key.take() {
                    Some(key) => entries.push((key, self.node(event, &span, depth + 1)?)),
                    None => {
                        let place = place_of(&span);
                        let name = match event {
                            Event::Scalar(name, ..) => name.into_owned(),
                            Event::Alias(_) if self.is_lenient => String::new(),
                            _ => {
                                let error = ManifestError::at(place, "a field's name must be a text");
                                return Err(broken::with_cause(error, self.text, place));
                            }
                        };
                        if let Some(first) = lines.insert(name.clone(), place.line)
                            && !self.is_lenient
                        {
                            let message = format!("`{name}` is given twice, first on line {first}");
                            return Err(ManifestError::at(place, message).help("leave one"));
                        }
                        key = Some(Key { place, name, stray: self.stray(&span) });
                    }
                },
                _ => {}
            }
        }
    }

    fn refuse_extras(&self, anchor: usize, tagged: bool, place: Place) -> Result<(), ManifestError> {
        match (anchor != 0, tagged) {
            _ if self.is_lenient => Ok(()),
            (true, _) => Err(extra("an anchor", place)),
            (_, true) => Err(extra("a tag", place)),
            _ => Ok(()),
        }
    }

    /// The first character of a scalar that is probably not meant.
    fn stray(&self, span: &Span) -> Option<Stray> {
        Stray::in_value(place_of(span), span.slice(self.text)?)
    }
}

fn is_node(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar(..) | Event::SequenceStart(..) | Event::MappingStart(..) | Event::Alias(_))
}

/// Whether no value is written, or one that says so.
fn is_nothing(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar(text, ScalarStyle::Plain, 0, None) if matches!(&**text, "" | "~" | "null"))
}

fn place_of(span: &Span) -> Place {
    Place::of(&span.start)
}

fn extra(what: &str, place: Place) -> ManifestError {
    ManifestError::at(place, format!("{what} is more YAML than a manifest takes"))
        .help("write the value itself")
}
