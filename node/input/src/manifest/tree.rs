//! Parses YAML into a tree that records the line and column of every key and value.
//!
//! Scalars are kept as strings and interpreted by the field that receives them, so `version: 1.10` stays
//! `1.10` and `country: no` stays `no`.

use super::confusables::ConfusableChar;
use super::error::ManifestError;
use super::syntax_error;
use serde_saphyr::granit_parser::{Event, Marker, Options, Parser, ScalarStyle, Span, StrInput};
use std::collections::HashMap;

/// Maximum size of a manifest.
pub(super) const MANIFEST_BYTES_MAX: usize = 256 * 1024;
/// Maximum nesting depth of a manifest.
const NESTING_DEPTH_MAX: usize = 16;

/// A position in a file. Lines and columns are counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The line number.
    pub line: usize,
    /// The column number.
    pub column: usize,
}

impl Place {
    /// Converts a parser position, whose columns are counted from 0.
    pub(super) fn from_marker(marker: &Marker) -> Self {
        Self { line: marker.line(), column: marker.col() + 1 }
    }

    /// Returns the position just after `text`, if `text` starts at this position.
    pub(super) fn advanced_by(self, text: &str) -> Self {
        match text.rsplit_once('\n') {
            Some((lines, last)) => {
                Self { line: self.line + 1 + lines.matches('\n').count(), column: 1 + last.chars().count() }
            }
            None => Self { column: self.column + text.chars().count(), ..self },
        }
    }
}

/// A YAML value and its start position.
#[derive(Debug)]
pub(super) struct YamlNode {
    pub(super) position: Place,
    pub(super) value: YamlValue,
    /// The first look-alike character in a scalar, such as a typographic quote. It is reported as the cause
    /// if the value is rejected.
    pub(super) first_confusable_char: Option<ConfusableChar>,
}

#[derive(Debug)]
pub(super) enum YamlValue {
    Null,
    /// A scalar's text, and whether it was unquoted.
    Scalar(String, bool),
    List(Vec<YamlNode>),
    Map(Vec<(YamlKey, YamlNode)>),
}

#[derive(Debug, Clone)]
pub(super) struct YamlKey {
    pub(super) position: Place,
    pub(super) name: String,
    pub(super) first_confusable_char: Option<ConfusableChar>,
}

impl YamlNode {
    /// Returns the value of the key `name`, if this node is a map that contains it.
    pub(super) fn get(&self, name: &str) -> Option<&YamlNode> {
        let YamlValue::Map(entries) = &self.value else { return None };
        entries.iter().find(|(key, _)| key.name == name).map(|(_, node)| node)
    }

    /// Removes the key `name` from this map, and returns its value.
    pub(super) fn remove_key(&mut self, name: &str) -> Option<YamlNode> {
        let YamlValue::Map(entries) = &mut self.value else { return None };
        let index = entries.iter().position(|(key, _)| key.name == name)?;
        Some(entries.remove(index).1)
    }

    /// Returns the items of the list under the key `name`, or an empty slice if there is no such list.
    pub(super) fn list_under_key(&self, name: &str) -> &[YamlNode] {
        match self.get(name).map(|node| &node.value) {
            Some(YamlValue::List(items)) => items,
            _ => &[],
        }
    }

    /// Returns the text of this node, if it is a scalar.
    pub(super) fn scalar_text(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Scalar(text, _) => Some(text),
            _ => None,
        }
    }
}

impl YamlValue {
    /// Describes the value for an error message.
    pub(super) fn describe(&self) -> String {
        match self {
            YamlValue::Null => "nothing".into(),
            YamlValue::Scalar(text, _) => {
                let shown: String = text.chars().take(60).collect();
                format!("{shown:?}")
            }
            YamlValue::List(_) => "a list".into(),
            YamlValue::Map(_) => "a map".into(),
        }
    }
}

/// Parses a text that must contain exactly one YAML document.
pub(super) fn parse(text: &str) -> Result<YamlNode, ManifestError> {
    let (document, next) = parse_first_document(text)?;
    match next {
        Some(place) => Err(second_document_error(place)),
        None => Ok(document),
    }
}

pub(super) fn second_document_error(place: Place) -> ManifestError {
    ManifestError::at_position(place, "a second YAML document starts here")
        .help("put each document in its own file")
}

/// Parses the first document, and returns the position of the second one, if any. Empty documents, such as
/// after a trailing `---`, are ignored.
pub(super) fn parse_first_document(text: &str) -> Result<(YamlNode, Option<Place>), ManifestError> {
    build_first_document_tree(text, false)
}

/// Parses the first document, tolerating YAML features that manifests do not support. Used only to identify
/// other platforms' manifests. Aliases are not expanded, so a small text cannot produce a large tree.
pub(super) fn parse_lenient(text: &str) -> Option<YamlNode> {
    build_first_document_tree(text, true).ok().map(|(document, _)| document)
}

fn build_first_document_tree(
    text: &str,
    is_lenient: bool,
) -> Result<(YamlNode, Option<Place>), ManifestError> {
    check_manifest_size(text)?;
    let mut events = TreeBuilder { source_text: text, parser: new_yaml_parser(text), is_lenient };
    let mut document: Option<YamlNode> = None;
    let mut document_start = Place { line: 1, column: 1 };
    while let Some((event, span)) = events.next_event()? {
        match event {
            Event::StreamEnd => break,
            Event::DocumentStart(..) => document_start = span_start(&span),
            event if is_yaml_node_start(&event) && !is_null(&event) => match document {
                Some(document) => return Ok((document, Some(document_start))),
                None => document = Some(events.parse_node(event, &span, 0)?),
            },
            _ => {}
        }
    }
    document.map(|document| (document, None)).ok_or_else(|| ManifestError::new("the manifest is empty"))
}

pub(super) fn check_manifest_size(text: &str) -> Result<(), ManifestError> {
    if text.len() <= MANIFEST_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the manifest has {} bytes, but the limit is {MANIFEST_BYTES_MAX}", text.len());
    Err(ManifestError::new(message))
}

/// Creates a YAML parser with the options used for manifests.
pub(super) fn new_yaml_parser(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = Options::default();
    // With comment events enabled, the parser would limit the number of consecutive comments.
    options.set_emit_comments(false);
    Parser::new_from_str_with_options(text, options)
}

struct TreeBuilder<'a> {
    source_text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// Whether anchors, aliases, tags and duplicate keys are tolerated.
    is_lenient: bool,
}

impl<'a> TreeBuilder<'a> {
    fn next_event(&mut self) -> Result<Option<(Event<'a>, Span)>, ManifestError> {
        self.parser
            .next_event()
            .transpose()
            .map_err(|error| syntax_error::from_scan_error(self.source_text, &error))
    }

    /// Returns the next event inside a list or map. Fails at the end of the input.
    fn next_required_event(&mut self) -> Result<(Event<'a>, Span), ManifestError> {
        self.next_event()?.ok_or_else(|| ManifestError::new("the manifest ends in the middle of a value"))
    }

    fn parse_node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<YamlNode, ManifestError> {
        let place = span_start(span);
        if depth > NESTING_DEPTH_MAX {
            return Err(ManifestError::at_position(
                place,
                format!("the manifest is nested deeper than {NESTING_DEPTH_MAX} levels"),
            ));
        }
        let mut confusable = None;
        let value = match event {
            _ if is_null(&event) => YamlValue::Null,
            Event::Scalar(text, style, anchor, tag) => {
                self.reject_anchor_or_tag(anchor, tag.is_some(), place)?;
                confusable = self.find_confusable(span);
                YamlValue::Scalar(text.into_owned(), style == ScalarStyle::Plain)
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.reject_anchor_or_tag(anchor, tag.is_some(), place)?;
                self.parse_list(depth)?
            }
            Event::MappingStart(_, anchor, tag) => {
                self.reject_anchor_or_tag(anchor, tag.is_some(), place)?;
                self.parse_map(depth)?
            }
            _ if self.is_lenient => YamlValue::Null,
            _ => return Err(unsupported_feature_error("an alias", place)),
        };
        Ok(YamlNode { position: place, value, first_confusable_char: confusable })
    }

    fn parse_list(&mut self, depth: usize) -> Result<YamlValue, ManifestError> {
        let mut items = Vec::new();
        loop {
            match self.next_required_event()? {
                (Event::SequenceEnd, _) => return Ok(YamlValue::List(items)),
                (event, span) if is_yaml_node_start(&event) => {
                    items.push(self.parse_node(event, &span, depth + 1)?)
                }
                _ => {}
            }
        }
    }

    fn parse_map(&mut self, depth: usize) -> Result<YamlValue, ManifestError> {
        let mut entries: Vec<(YamlKey, YamlNode)> = Vec::new();
        let mut key: Option<YamlKey> = None;
        let mut lines: HashMap<String, usize> = HashMap::new();
        loop {
            match self.next_required_event()? {
                (Event::MappingEnd, _) => return Ok(YamlValue::Map(entries)),
                (event, span) if is_yaml_node_start(&event) => match key.take() {
                    Some(key) => entries.push((key, self.parse_node(event, &span, depth + 1)?)),
                    None => {
                        let place = span_start(&span);
                        let name = match event {
                            Event::Scalar(name, ..) => name.into_owned(),
                            Event::Alias(_) if self.is_lenient => String::new(),
                            _ => {
                                let error =
                                    ManifestError::at_position(place, "a field name must be a string");
                                return Err(syntax_error::with_likely_cause(error, self.source_text, place));
                            }
                        };
                        if let Some(first) = lines.insert(name.clone(), place.line)
                            && !self.is_lenient
                        {
                            let message = format!("`{name}` is given twice, first on line {first}");
                            return Err(ManifestError::at_position(place, message)
                                .help("remove one of the two entries"));
                        }
                        key = Some(YamlKey {
                            position: place,
                            name,
                            first_confusable_char: self.find_confusable(&span),
                        });
                    }
                },
                _ => {}
            }
        }
    }

    fn reject_anchor_or_tag(&self, anchor: usize, tagged: bool, place: Place) -> Result<(), ManifestError> {
        match (anchor != 0, tagged) {
            _ if self.is_lenient => Ok(()),
            (true, _) => Err(unsupported_feature_error("an anchor", place)),
            (_, true) => Err(unsupported_feature_error("a tag", place)),
            _ => Ok(()),
        }
    }

    /// Finds the first confusable character in a scalar.
    fn find_confusable(&self, span: &Span) -> Option<ConfusableChar> {
        ConfusableChar::find_in_value(span_start(span), span.slice(self.source_text)?)
    }
}

fn is_yaml_node_start(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar(..) | Event::SequenceStart(..) | Event::MappingStart(..) | Event::Alias(_))
}

/// Returns whether the event is a null value: empty, `~` or `null`.
fn is_null(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar(text, ScalarStyle::Plain, 0, None) if matches!(&**text, "" | "~" | "null"))
}

fn span_start(span: &Span) -> Place {
    Place::from_marker(&span.start)
}

fn unsupported_feature_error(feature: &str, place: Place) -> ManifestError {
    ManifestError::at_position(place, format!("{feature} is not supported in a manifest"))
        .help("write the value itself")
}
