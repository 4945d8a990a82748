//! The `messages` section of a manifest, with the settings of topics and of their delivery.

use super::Messages;
use super::field;
use super::messages::TOPIC_PATTERN;
use super::quantity::Span;
use orbweave_core::messages::settings::{DeliverySettings, TOPIC_LIFETIME_MAX, TopicSettings};
use orbweave_core::messages::{FILTERS_MAX, TOPIC_BYTES_MAX, TopicFilter, Topics};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::fmt;
use std::time::Duration;

/// Minimum lifetime of a topic's messages.
const LIFETIME_MIN: Duration = Duration::from_secs(1);
/// Maximum value of `attempts`.
const ATTEMPTS_MAX: u32 = 10_000;

/// The topics that a workload publishes and subscribes to. A topic is a sequence of dot-separated words, such
/// as `orders.new`. `*` matches any one word, and a trailing `>` matches one or more words.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "Messages")]
#[non_exhaustive]
pub struct Messaging {
    /// The topics that the component may publish to. A message gets the settings of the first matching entry
    /// that has any.
    #[serde(deserialize_with = "deserialize_published")]
    #[schemars(with = "Vec<PublishEntry>", length(max = FILTERS_MAX))]
    pub publish: Vec<PublishedTopic>,
    /// The topics that the workload subscribes to.
    #[serde(deserialize_with = "field::deserialize_topic_filters")]
    #[schemars(
        with = "Vec<String>",
        length(max = FILTERS_MAX),
        inner(regex(pattern = TOPIC_PATTERN), length(min = 1, max = TOPIC_BYTES_MAX))
    )]
    pub subscribe: Vec<TopicFilter>,
    /// Whether the messages of one publishing replica and topic are handled one after another, in order.
    ordered: bool,
    /// The replicas that receive each message [default: one-replica].
    deliver_to: DeliverTo,
    /// The number of failed deliveries after which a message is set aside [default: 10 if `ordered`, otherwise
    /// no limit].
    #[serde(deserialize_with = "deserialize_attempts")]
    #[schemars(range(min = 1, max = ATTEMPTS_MAX))]
    attempts: Option<u32>,
}

/// A topic that the component may publish to.
#[derive(JsonSchema)]
#[schemars(untagged)]
enum PublishEntry {
    /// A topic with the default settings.
    Plain(#[schemars(regex(pattern = TOPIC_PATTERN), length(min = 1, max = TOPIC_BYTES_MAX))] String),
    /// A topic with its own settings.
    WithSettings(PublishedTopic),
}

/// A topic with the settings of its messages.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PublishedTopic {
    /// The topic, which may have wildcards.
    #[schemars(with = "String", regex(pattern = TOPIC_PATTERN), length(min = 1, max = TOPIC_BYTES_MAX))]
    topic: TopicFilter,
    /// The time after which an undelivered message expires, from 1s to 400d. The default covers the planned
    /// partition.
    #[serde(default, deserialize_with = "deserialize_lifetime")]
    #[schemars(with = "Option<String>", regex(pattern = field::DURATION_PATTERN))]
    lifetime: Option<Span>,
    /// Messages of a higher priority are sent first [default: normal].
    #[serde(default)]
    priority: Option<Priority>,
    /// Whether a full queue refuses new messages or drops its oldest [default: refuse].
    #[serde(default)]
    when_full: Option<WhenFull>,
}

/// The priority of a topic's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
enum Priority {
    Bulk = 0,
    Normal = 1,
    Expedited = 2,
}

/// The behaviour of a full queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
enum WhenFull {
    Refuse,
    DropOldest,
}

/// The replicas that receive each message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
enum DeliverTo {
    #[default]
    OneReplica,
    EachSite,
    EachReplica,
}

impl Messaging {
    /// Returns whether no topics are listed.
    pub fn is_empty(&self) -> bool {
        self.publish.is_empty() && self.subscribe.is_empty()
    }

    /// Converts the section into the form that is stored in the workload's record. Returns `None` if it has no
    /// topics.
    pub fn as_agreed(&self) -> Option<Topics> {
        let mut topics = self.topics().as_agreed()?;
        topics.settings = self.publish.iter().filter_map(PublishedTopic::settings).collect();
        topics.delivery = self.delivery();
        Some(topics)
    }

    /// Returns whether anything is set apart from the topics.
    pub(super) fn has_settings(&self) -> bool {
        self.delivery().is_some() || self.publish.iter().any(|entry| entry.settings().is_some())
    }

    /// Returns the settings of the subscriber, unless all have their default.
    pub(super) fn delivery(&self) -> Option<DeliverySettings> {
        let settings = DeliverySettings {
            is_ordered: self.ordered,
            to_each_site: self.deliver_to == DeliverTo::EachSite,
            to_each_replica: self.deliver_to == DeliverTo::EachReplica,
            attempts: self.attempts,
        };
        (settings != DeliverySettings::default()).then_some(settings)
    }

    /// Returns the topics without their settings.
    pub(super) fn topics(&self) -> Messages {
        let publish = self.publish.iter().map(|entry| entry.topic.clone()).collect();
        Messages { publish, subscribe: self.subscribe.clone() }
    }

    /// Replaces the topics. Those that remain keep their settings.
    pub(super) fn with_topics(&self, Messages { publish, subscribe }: Messages) -> Self {
        let entry = |topic: TopicFilter| {
            let known = self.publish.iter().find(|entry| entry.topic == topic).cloned();
            known.unwrap_or_else(|| PublishedTopic::plain(topic))
        };
        Self { publish: publish.into_iter().map(entry).collect(), subscribe, ..self.clone() }
    }
}

impl PublishedTopic {
    fn plain(topic: TopicFilter) -> Self {
        Self { topic, lifetime: None, priority: None, when_full: None }
    }

    fn settings(&self) -> Option<TopicSettings> {
        (self.lifetime.is_some() || self.priority.is_some() || self.when_full.is_some()).then(|| {
            TopicSettings {
                filter: self.topic.clone(),
                lifetime_ms: self.lifetime.map(Span::millis),
                priority: self.priority.map(|priority| priority as u8),
                drops_oldest: self.when_full == Some(WhenFull::DropOldest),
            }
        })
    }
}

impl<'de> Deserialize<'de> for PublishEntry {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct EntryVisitor;

        impl<'de> Visitor<'de> for EntryVisitor {
            type Value = PublishEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a topic, or a map with `topic` and its settings")
            }

            fn visit_str<E: Error>(self, topic: &str) -> Result<PublishEntry, E> {
                topic.parse::<TopicFilter>().map_err(E::custom)?;
                Ok(PublishEntry::Plain(topic.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PublishEntry, A::Error> {
                PublishedTopic::deserialize(serde::de::value::MapAccessDeserializer::new(map))
                    .map(PublishEntry::WithSettings)
            }
        }

        d.deserialize_any(EntryVisitor)
    }
}

fn deserialize_published<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<PublishedTopic>, D::Error> {
    let mut all: Vec<PublishedTopic> = Vec::new();
    for entry in field::deserialize_bounded_list(d, FILTERS_MAX, "topics")? {
        let entry = match entry {
            PublishEntry::Plain(topic) => PublishedTopic::plain(topic.parse().map_err(D::Error::custom)?),
            PublishEntry::WithSettings(entry) => entry,
        };
        if all.iter().any(|earlier| earlier.topic == entry.topic && *earlier != entry) {
            let topic = entry.topic;
            return Err(D::Error::custom(format!(
                "the topic {topic} is listed twice with different settings: remove one entry"
            )));
        }
        let hides = |earlier: &&PublishedTopic| {
            earlier.settings().is_some() && **earlier != entry && covers(&earlier.topic, &entry.topic)
        };
        if let Some(earlier) = all.iter().find(hides).filter(|_| entry.settings().is_some()) {
            let (topic, earlier) = (&entry.topic, &earlier.topic);
            return Err(D::Error::custom(format!(
                "the settings of {topic} would never apply, because {earlier} comes first: list {topic} before it"
            )));
        }
        all.push(entry);
    }
    Ok(all)
}

/// Returns whether `wide` matches every topic that `narrow` matches.
fn covers(wide: &TopicFilter, narrow: &TopicFilter) -> bool {
    let (mut wide, mut narrow) = (wide.as_str().split('.'), narrow.as_str().split('.'));
    loop {
        match (wide.next(), narrow.next()) {
            (Some(">"), Some(_)) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || (a == "*" && b != ">") => {}
            _ => return false,
        }
    }
}

fn deserialize_lifetime<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Span>, D::Error> {
    match field::parsed_option::<Span, D>(d)? {
        Some(lifetime) if !(LIFETIME_MIN..=TOPIC_LIFETIME_MAX).contains(&lifetime.0) => {
            let (min, max) = (Span(LIFETIME_MIN), Span(TOPIC_LIFETIME_MAX));
            Err(D::Error::custom(format!("{lifetime} is out of bounds: {min} to {max} are allowed")))
        }
        lifetime => Ok(lifetime),
    }
}

fn deserialize_attempts<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    field::number(d, 1, ATTEMPTS_MAX).map(Some)
}
