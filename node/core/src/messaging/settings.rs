//! What a manifest states about the messages that a workload publishes, and about those that it receives.

use super::{Topic, TopicFilter, Topics};
use minicbor::{Decode, Encode};
use std::time::Duration;

/// Maximum lifetime that a manifest can set. It exceeds the longest partition that a mesh can plan for.
pub const TOPIC_LIFETIME_MAX: Duration = Duration::from_secs(400 * 24 * 3_600);
/// Number of failed deliveries after which a message for an ordered subscriber is set aside, by default.
pub const ORDERED_ATTEMPTS: u32 = 10;

/// The settings of the messages that a workload publishes to the topics of one filter.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TopicSettings {
    #[n(0)]
    pub filter: TopicFilter,
    #[n(1)]
    pub lifetime_ms: Option<u64>,
    /// An [`Urgency`](super::Urgency), as a number.
    #[n(2)]
    pub priority: Option<u8>,
    /// Whether a full queue drops its oldest messages instead of refusing new ones.
    #[n(3)]
    pub drops_oldest: bool,
}

/// How a subscriber receives messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct DeliverySettings {
    /// Whether the messages of one publishing replica and topic are handled one after another.
    #[n(0)]
    pub is_ordered: bool,
    /// Whether a replica in each zone receives each message.
    #[n(1)]
    pub to_each_site: bool,
    /// Whether every replica receives each message.
    #[n(2)]
    pub to_each_replica: bool,
    #[n(3)]
    pub attempts: Option<u32>,
}

impl DeliverySettings {
    /// Returns the number of failed deliveries after which a message is set aside.
    pub fn attempts_max(self) -> Option<u32> {
        self.attempts.or(self.is_ordered.then_some(ORDERED_ATTEMPTS))
    }

    pub fn fans_out(self) -> bool {
        self.to_each_site || self.to_each_replica
    }
}

impl Topics {
    /// Returns the filter that allows a topic, with its settings. Filters with settings come first.
    pub(crate) fn publishing_rule(&self, topic: &Topic) -> Option<(&TopicFilter, Option<&TopicSettings>)> {
        let allowed = self.publishes.iter().find(|filter| filter.passes(topic))?;
        let settings = self.settings.iter().find(|settings| settings.filter.passes(topic));
        Some((settings.map_or(allowed, |settings| &settings.filter), settings))
    }
}
