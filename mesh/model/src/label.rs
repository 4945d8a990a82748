//! Node labels, and label selectors in Kubernetes syntax.

use crate::limit;
use crate::word::Word;
use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The prefix of labels that count only if they are in the node's certificate.
#[doc(hidden)]
pub const TRUSTED_LABEL_PREFIX: &str = "trusted.orbweave.dev/";

/// An error from parsing a label or selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    /// The input does not have the form `key=value`.
    #[error("{0:?} is not a label: write key=value")]
    Shape(String),
    /// A key or value is empty, is too long, or contains an invalid character.
    #[error(
        "{0:?} is not a valid label key or value: use 1 to {max} letters, digits, '-', '_', '.', '/'",
        max = limit::LABEL_BYTES_MAX
    )]
    Word(String),
    /// The input is not a valid selector condition.
    #[error(
        "{0:?} is not a condition: write key, !key, key=value, key!=value, key in (a, b) or key notin (a, \
         b)"
    )]
    Condition(String),
    /// A limit was exceeded. Contains the limit and the name of the counted items.
    #[error("more than {0} {1}")]
    TooMany(usize, &'static str),
}

fn validate_label_text(text: &str) -> Result<&str, LabelError> {
    let is_valid = !text.is_empty()
        && text.len() <= limit::LABEL_BYTES_MAX
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_./".contains(&b));
    if is_valid { Ok(text) } else { Err(LabelError::Word(text.chars().take(80).collect())) }
}

/// A `key=value` label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    /// The label's key: the part before the `=`.
    pub key: String,
    /// The label's value: the part after the `=`.
    pub value: String,
}

impl FromStr for Label {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        let (key, value) =
            text.split_once('=').ok_or_else(|| LabelError::Shape(text.chars().take(80).collect()))?;
        Ok(Self { key: validate_label_text(key)?.to_owned(), value: validate_label_text(value)?.to_owned() })
    }
}

/// The labels of a node, sorted by key. They are stored in a list, which is faster to search than a tree for
/// so few entries. Speed matters because scheduling looks up a label for every candidate node and selector
/// condition.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
#[schemars(with = "BTreeMap<String, String>")]
pub struct Labels(Box<[(Word, Word)]>);

impl Labels {
    /// Returns the value for `key`.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.value(Word::new(key)).map(Word::as_str)
    }

    /// Returns the value for `key`, like [`Labels::get`], but takes a prepared [`Word`], which is faster for
    /// repeated lookups.
    #[inline]
    pub fn value(&self, key: Word<&str>) -> Option<&Word> {
        self.0.iter().find(|(other, _)| *other == key).map(|(_, value)| value)
    }

    /// Iterates over the keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns these labels, with the trusted ones replaced by those of the node's certificate.
    #[doc(hidden)]
    #[must_use]
    pub fn with_trusted(&self, certified: &Labels) -> Self {
        let is_trusted = |(key, _): &(&str, &str)| key.starts_with(TRUSTED_LABEL_PREFIX);
        let all = certified.iter().filter(is_trusted).chain(self.iter().filter(|label| !is_trusted(label)));
        all.take(limit::LABELS_MAX)
            .map(|(key, value)| Label { key: key.into(), value: value.into() })
            .collect()
    }

    /// Returns the number of labels.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no labels.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<Label> for Labels {
    /// Collects labels. If several have the same key, the last one wins.
    fn from_iter<I: IntoIterator<Item = Label>>(labels: I) -> Self {
        let by_key: BTreeMap<String, String> = labels.into_iter().map(|l| (l.key, l.value)).collect();
        by_key.into()
    }
}

impl From<BTreeMap<String, String>> for Labels {
    fn from(labels: BTreeMap<String, String>) -> Self {
        let words = |(key, value): (String, String)| (Word::new(key.into()), Word::new(value.into()));
        Self(labels.into_iter().map(words).collect())
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (key, value)) in self.iter().enumerate() {
            write!(f, "{}{key}={value}", if i == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl<C> Encode<C> for Labels {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.map(self.len() as u64)?;
        self.iter().try_for_each(|(key, value)| e.str(key)?.str(value)?.ok())
    }
}

impl Serialize for Labels {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(d).map(Self::from)
    }
}

impl<'b, C> Decode<'b, C> for Labels {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        let mut map = BTreeMap::new();
        for entry in d.map_iter::<&str, &str>()? {
            let (key, value) = entry?;
            if map.len() == limit::LABELS_MAX {
                return Err(minicbor::decode::Error::message("too many labels"));
            }
            let key = validate_label_text(key).map_err(minicbor::decode::Error::message)?;
            let value = validate_label_text(value).map_err(minicbor::decode::Error::message)?;
            map.insert(key.to_owned(), value.to_owned());
        }
        Ok(map.into())
    }
}

/// A label selector: a list of conditions that must all hold, such as
/// `tier=edge, zone in (north, south), !spot`.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
#[schemars(with = "String")]
pub struct Selector {
    terms: Vec<SelectorTerm>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SelectorTerm {
    Exists(Word),
    DoesNotExist(Word),
    In(Word, Vec<Word>),
    NotIn(Word, Vec<Word>),
}

impl SelectorTerm {
    #[inline]
    fn matches(&self, labels: &Labels) -> bool {
        let value = |key: &Word| labels.value(key.borrow());
        match self {
            SelectorTerm::Exists(key) => value(key).is_some(),
            SelectorTerm::DoesNotExist(key) => value(key).is_none(),
            SelectorTerm::In(key, values) => value(key).is_some_and(|value| values.contains(value)),
            SelectorTerm::NotIn(key, values) => !value(key).is_some_and(|value| values.contains(value)),
        }
    }
}

impl SelectorTerm {
    /// Returns whether this term rules out `other`, so that no node can satisfy both. Callers must check both
    /// orders.
    fn excludes(&self, other: &SelectorTerm) -> bool {
        match (self, other) {
            (SelectorTerm::DoesNotExist(a), SelectorTerm::Exists(b) | SelectorTerm::In(b, _)) => a == b,
            (SelectorTerm::In(a, values), SelectorTerm::In(b, others)) => {
                a == b && !values.iter().any(|v| others.contains(v))
            }
            (SelectorTerm::In(a, values), SelectorTerm::NotIn(b, others)) => {
                a == b && values.iter().all(|v| others.contains(v))
            }
            _ => false,
        }
    }
}

impl Selector {
    /// Returns whether `labels` satisfy every condition.
    #[inline]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.terms.iter().all(|t| t.matches(labels))
    }

    /// Returns whether `labels` satisfy the conditions on trusted labels.
    #[doc(hidden)]
    pub fn matches_trusted(&self, labels: &Labels) -> bool {
        use SelectorTerm::{DoesNotExist, Exists, In, NotIn};
        self.terms.iter().all(|term| {
            let (Exists(key) | DoesNotExist(key) | In(key, _) | NotIn(key, _)) = term;
            !key.as_str().starts_with(TRUSTED_LABEL_PREFIX) || term.matches(labels)
        })
    }

    /// Returns each condition in its canonical form.
    #[doc(hidden)]
    pub fn conditions(&self) -> impl Iterator<Item = String> {
        self.terms.iter().map(ToString::to_string)
    }

    /// Returns the first condition that `labels` do not satisfy, formatted as text.
    pub fn first_unmet(&self, labels: &Labels) -> Option<String> {
        self.terms.iter().find(|t| !t.matches(labels)).map(ToString::to_string)
    }

    /// Returns two conditions that contradict each other, formatted as text, if there are any.
    pub fn contradiction(&self) -> Option<(String, String)> {
        let pairs =
            self.terms.iter().enumerate().flat_map(|(i, a)| self.terms[i + 1..].iter().map(move |b| (a, b)));
        pairs
            .into_iter()
            .find(|(a, b)| a.excludes(b) || b.excludes(a))
            .map(|(a, b)| (a.to_string(), b.to_string()))
    }

    /// Returns whether the selector has no conditions.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Parses a condition and adds it to the selector.
    pub fn and(&mut self, condition: &str) -> Result<(), LabelError> {
        if self.terms.len() >= limit::SELECTOR_TERMS_MAX {
            return Err(LabelError::TooMany(limit::SELECTOR_TERMS_MAX, "conditions"));
        }
        self.terms.push(condition.parse()?);
        Ok(())
    }
}

impl FromStr for Selector {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        let mut selector = Self::default();
        for condition in split_outside_parentheses(text) {
            selector.and(condition)?;
        }
        Ok(selector)
    }
}

/// Splits `text` at commas, except for those inside `in (…)`.
fn split_outside_parentheses(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_i32;
    text.split(move |c| {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        c == ',' && depth == 0
    })
    .map(str::trim)
    .filter(|part| !part.is_empty())
}

impl FromStr for SelectorTerm {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        let bad = || LabelError::Condition(text.chars().take(80).collect());
        let word = |text: &str| validate_label_text(text.trim()).map(Word::from);
        let text = text.trim();
        if let Some(key) = text.strip_prefix('!') {
            return Ok(SelectorTerm::DoesNotExist(word(key)?));
        }
        if let Some((head, list)) = text.split_once('(') {
            let list = list.strip_suffix(')').ok_or_else(bad)?;
            let values = list.split(',').map(word).collect::<Result<Vec<_>, _>>()?;
            if values.len() > limit::SELECTOR_VALUES_MAX {
                return Err(LabelError::TooMany(limit::SELECTOR_VALUES_MAX, "values"));
            }
            return match head.split_whitespace().collect::<Vec<_>>()[..] {
                [key, "in"] => Ok(SelectorTerm::In(word(key)?, values)),
                [key, "notin"] => Ok(SelectorTerm::NotIn(word(key)?, values)),
                _ => Err(bad()),
            };
        }
        if let Some((key, value)) = text.split_once("!=") {
            return Ok(SelectorTerm::NotIn(word(key)?, vec![word(value)?]));
        }
        if let Some((key, value)) = text.split_once('=') {
            let value = value.strip_prefix('=').unwrap_or(value);
            return Ok(SelectorTerm::In(word(key)?, vec![word(value)?]));
        }
        Ok(SelectorTerm::Exists(word(text).map_err(|_| bad())?))
    }
}

impl fmt::Display for SelectorTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |values: &[Word]| values.iter().map(Word::as_str).collect::<Vec<_>>().join(", ");
        match self {
            SelectorTerm::Exists(key) => write!(f, "{key}"),
            SelectorTerm::DoesNotExist(key) => write!(f, "!{key}"),
            SelectorTerm::In(key, values) if values.len() == 1 => write!(f, "{key}={}", values[0]),
            SelectorTerm::NotIn(key, values) if values.len() == 1 => write!(f, "{key}!={}", values[0]),
            SelectorTerm::In(key, values) => write!(f, "{key} in ({})", list(values)),
            SelectorTerm::NotIn(key, values) => write!(f, "{key} notin ({})", list(values)),
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, term) in self.terms.iter().enumerate() {
            write!(f, "{}{term}", if i == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

// A selector is encoded as text, so that users, manifests and the wire format share one syntax.
impl<C> Encode<C> for Selector {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.str(&self.to_string())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Selector {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        d.str()?.parse().map_err(minicbor::decode::Error::message)
    }
}

impl Serialize for Selector {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
    }
}
