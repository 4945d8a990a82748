//! The topics of a manifest's `messages` section, without their settings.

use super::field;
use orbweave_core::messages::{FILTERS_MAX, TOPIC_BYTES_MAX, TopicFilter, Topics};
use schemars::JsonSchema;
use serde::Deserialize;

/// JSON Schema pattern for a topic: visible ASCII characters.
pub(super) const TOPIC_PATTERN: &str = "^[!-~]+$";

/// The topics that a workload publishes and subscribes to. A topic is a sequence of dot-separated words, such
/// as `orders.new`. `*` matches any one word, and a trailing `>` matches one or more words.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Messages {
    /// The topics that the component may publish to.
    #[serde(deserialize_with = "field::deserialize_topic_filters")]
    #[schemars(
        with = "Vec<String>",
        length(max = FILTERS_MAX),
        inner(regex(pattern = TOPIC_PATTERN), length(min = 1, max = TOPIC_BYTES_MAX))
    )]
    pub publish: Vec<TopicFilter>,
    /// The topics that the workload subscribes to. Each message is delivered to one of its replicas.
    #[serde(deserialize_with = "field::deserialize_topic_filters")]
    #[schemars(
        with = "Vec<String>",
        length(max = FILTERS_MAX),
        inner(regex(pattern = TOPIC_PATTERN), length(min = 1, max = TOPIC_BYTES_MAX))
    )]
    pub subscribe: Vec<TopicFilter>,
}

impl Messages {
    /// Returns whether no topics are listed.
    pub fn is_empty(&self) -> bool {
        self.publish.is_empty() && self.subscribe.is_empty()
    }

    /// Converts the topics into the form that is stored in the workload's record. Returns `None` if there are
    /// none.
    pub fn as_agreed(&self) -> Option<Topics> {
        let mut topics = Topics::default();
        (topics.publishes, topics.subscribes) = (self.publish.clone(), self.subscribe.clone());
        (!self.is_empty()).then_some(topics)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse_yaml;
    use super::*;

    #[test]
    fn topics_are_parsed_and_invalid_ones_are_reported_with_a_position() {
        let messages: Messages =
            parse_yaml("publish: [orders.new]\nsubscribe: [\"*.new\", orders.*, orders.>]\n").unwrap();
        let topics = messages.as_agreed().unwrap();
        assert_eq!(topics.publishes, ["orders.new".parse().unwrap()]);
        assert_eq!(topics.subscribes.len(), 3);
        assert_eq!(parse_yaml::<Messages>("{}").unwrap().as_agreed(), None);
        let parse_error = |text: &str| parse_yaml::<Messages>(text).unwrap_err().to_string();
        let error = parse_error("publish: [orders.new, \"orders..old\"]");
        assert!(error.starts_with("manifest:1:23: publish[1]: the topic \"orders..old\" has"), "{error}");
        let error = parse_error("subscribes: [orders.new]");
        assert!(error.contains("did you mean `subscribe`?"), "{error}");
        let many = vec!["a"; FILTERS_MAX + 1].join(", ");
        assert!(
            parse_error(&format!("publish: [{many}]")).contains("too many topics: 65, but the limit is 64")
        );
    }
}
