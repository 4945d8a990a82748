//! Topics, topic filters, and the topics that a workload's specification allows.

use super::settings::{DeliverySettings, TopicSettings};
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Maximum length, in bytes, of a topic or topic filter.
pub const TOPIC_BYTES_MAX: usize = 255;
/// Maximum number of publish filters, and of subscribe filters, per workload.
pub const FILTERS_MAX: usize = 64;
/// Prefix of an [inbox](super::inbox) address. A topic may not start with it.
pub(crate) const INBOX_SCHEME: &str = "dtn:";

/// The wildcard that matches exactly one word of a topic.
const SINGLE_WILDCARD: &str = "*";
/// The wildcard that matches one or more remaining words of a topic.
const TAIL_WILDCARD: &str = ">";

/// The subject of a message: words separated by dots, such as `orders.new`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(String);

/// A pattern that matches topics. `*` matches one word and a final `>` matches one or more, as in `orders.*`
/// and `sensors.>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Serialize, Deserialize)]
#[cbor(transparent)]
#[serde(try_from = "String", into = "String")]
pub struct TopicFilter(#[n(0)] String);

/// The reason a string is not a valid topic or topic filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// The topic is empty or too long.
    #[error("a topic must be 1 to {TOPIC_BYTES_MAX} bytes long, but this one is {0} bytes long")]
    Length(usize),
    /// The topic has two consecutive dots, or starts or ends with a dot.
    #[error("the topic {0:?} has an empty word: separate words with single dots, as in orders.new")]
    EmptyWord(String),
    /// The topic contains an invalid character.
    #[error("the topic {0:?} contains {1:?}, but only visible ASCII characters are allowed")]
    Character(String, char),
    /// The topic has a wildcard where none is allowed.
    #[error(
        "the topic {0:?} misuses a wildcard: * must be a whole word, > must be the last word, and a message \
         cannot be published to a topic with a wildcard"
    )]
    Wildcard(String),
    /// The string is an inbox address.
    #[error("{0:?} is an inbox address, not a topic")]
    Address(String),
}

fn validate_syntax(text: &str) -> Result<(), TopicError> {
    if !(1..=TOPIC_BYTES_MAX).contains(&text.len()) {
        return Err(TopicError::Length(text.len()));
    }
    if let Some(other) = text.chars().find(|c| !c.is_ascii_graphic()) {
        return Err(TopicError::Character(text.to_owned(), other));
    }
    if text.starts_with(INBOX_SCHEME) {
        return Err(TopicError::Address(text.to_owned()));
    }
    if text.split('.').any(str::is_empty) {
        return Err(TopicError::EmptyWord(text.to_owned()));
    }
    Ok(())
}

impl Topic {
    /// Returns the topic as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Topic {
    type Err = TopicError;

    fn from_str(text: &str) -> Result<Self, TopicError> {
        validate_syntax(text)?;
        if text.contains(['*', '>']) {
            return Err(TopicError::Wildcard(text.to_owned()));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl TopicFilter {
    /// Returns the filter as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `topic` matches this filter.
    pub fn passes(&self, topic: &Topic) -> bool {
        covers(&self.0, &topic.0)
    }
}

/// Returns whether `filter` matches a topic, or every topic that another filter matches.
pub(super) fn covers(filter: &str, topic: &str) -> bool {
    let (mut filter, mut words) = (filter.split('.'), topic.split('.'));
    loop {
        match (filter.next(), words.next()) {
            (Some(TAIL_WILDCARD), Some(_)) | (None, None) => return true,
            (Some(SINGLE_WILDCARD), Some(word)) if word != TAIL_WILDCARD => {}
            (Some(wanted), Some(word)) if wanted == word => {}
            _ => return false,
        }
    }
}

impl FromStr for TopicFilter {
    type Err = TopicError;

    fn from_str(text: &str) -> Result<Self, TopicError> {
        validate_syntax(text)?;
        let last = text.split('.').count() - 1;
        let is_valid = |(at, word): (usize, &str)| {
            word == SINGLE_WILDCARD || (word == TAIL_WILDCARD && at == last) || !word.contains(['*', '>'])
        };
        if text.split('.').enumerate().all(is_valid) {
            Ok(Self(text.to_owned()))
        } else {
            Err(TopicError::Wildcard(text.to_owned()))
        }
    }
}

impl TryFrom<String> for TopicFilter {
    type Error = TopicError;

    fn try_from(text: String) -> Result<Self, TopicError> {
        text.parse()
    }
}

impl From<TopicFilter> for String {
    fn from(filter: TopicFilter) -> Self {
        filter.0
    }
}

impl fmt::Display for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl<'b, C> Decode<'b, C> for TopicFilter {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        d.str()?.parse().map_err(minicbor::decode::Error::message)
    }
}

/// The topics that a workload may publish and subscribe to. Construct with [`Default`], which allows none,
/// then set fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct Topics {
    /// The topics that the workload's instances may publish to.
    #[n(0)]
    pub publishes: Vec<TopicFilter>,
    /// The topics that the workload subscribes to. One of its replicas receives each message.
    #[n(1)]
    pub subscribes: Vec<TopicFilter>,
    /// The settings of some of `publishes`.
    #[doc(hidden)]
    #[n(2)]
    #[cbor(skip_if = "Vec::is_empty")]
    pub settings: Vec<TopicSettings>,
    #[doc(hidden)]
    #[n(3)]
    pub delivery: Option<DeliverySettings>,
}

impl Topics {
    /// Returns whether there are no topic filters, so that the workload may neither publish nor subscribe.
    pub fn is_empty(&self) -> bool {
        self.publishes.is_empty() && self.subscribes.is_empty()
    }

    /// Returns whether the workload may publish to `topic`.
    pub fn may_publish(&self, topic: &Topic) -> bool {
        self.publishes.iter().any(|filter| filter.passes(topic))
    }

    /// Returns whether the workload subscribes to `topic`.
    pub fn subscribes_to(&self, topic: &Topic) -> bool {
        self.subscribes.iter().any(|filter| filter.passes(topic))
    }

    /// Checks the number of topic filters. If there are too many, returns the limit's description and its
    /// value.
    pub fn beyond(&self) -> Option<(&'static str, u64)> {
        let longest = self.publishes.len().max(self.subscribes.len()).max(self.settings.len());
        (longest > FILTERS_MAX)
            .then_some(("topics that a workload publishes or subscribes to", FILTERS_MAX as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_matches(filter: &str, topic: &str) -> bool {
        filter.parse::<TopicFilter>().unwrap().passes(&topic.parse().unwrap())
    }

    #[test]
    fn filters_match_the_expected_topics() {
        for (filter, topic, expected) in [
            ("orders.new", "orders.new", true),
            ("orders.new", "orders.old", false),
            ("orders.new", "orders.new.eu", false),
            ("orders.*", "orders.new", true),
            ("orders.*", "orders.new.eu", false),
            ("*.new", "orders.new", true),
            ("orders.>", "orders.new.eu", true),
            ("orders.>", "orders", false),
            (">", "orders", true),
            ("orders.*.eu", "orders.new.eu", true),
            ("orders.new.eu", "orders.new", false),
        ] {
            assert_eq!(filter_matches(filter, topic), expected, "{filter} {topic}");
        }
    }

    #[test]
    fn invalid_topics_are_rejected_with_a_reason() {
        let long = "x".repeat(TOPIC_BYTES_MAX + 1);
        for (text, why) in [
            ("", "1 to 255 bytes"),
            (&long, "this one is 256 bytes long"),
            ("a..b", "an empty word"),
            (".a", "an empty word"),
            ("a b", "visible ASCII"),
            ("ä", "visible ASCII"),
            ("a.*", "a wildcard"),
            ("a.>", "a wildcard"),
            ("dtn://a/b", "an inbox address"),
        ] {
            let error = text.parse::<Topic>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        for wrong in ["a*", "a.>.b", ">b", "*.>x"] {
            assert!(matches!(wrong.parse::<TopicFilter>(), Err(TopicError::Wildcard(_))), "{wrong}");
        }
    }
}
