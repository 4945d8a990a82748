//! Message addresses: a topic, for all its subscribers, or an inbox, for one instance that awaits a reply.

use super::PublishError;
use super::topic::{INBOX_SCHEME, Topic};
use orbweave_model::{NodeId, WorkloadName};
use std::fmt;

const INBOX_BYTES_WITHOUT_NAME: usize = 92;

/// Returns the address at which an instance of `workload` on `node` receives replies. `number` must be unique
/// among that workload's inboxes in use on that node.
pub fn inbox(node: NodeId, workload: &WorkloadName, number: u64) -> String {
    MessageAddress::Inbox { node, workload: workload.clone(), inbox_number: number }.to_string()
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageAddress {
    Topic(Topic),
    Inbox { node: NodeId, workload: WorkloadName, inbox_number: u64 },
}

impl MessageAddress {
    /// Parses an address supplied by a guest.
    pub fn parse(text: &str) -> Result<Self, PublishError> {
        match text.strip_prefix(INBOX_SCHEME).and_then(Self::parse_inbox) {
            Some(inbox) if text.len() <= super::TOPIC_BYTES_MAX => Ok(inbox),
            _ => Ok(Self::Topic(text.parse()?)),
        }
    }

    /// Returns about the length of the address as text.
    pub fn len(&self) -> usize {
        match self {
            Self::Topic(topic) => topic.as_str().len(),
            Self::Inbox { workload, .. } => INBOX_BYTES_WITHOUT_NAME + workload.as_str().len(),
        }
    }

    /// Parses an inbox address of the form `//node/workload/number`.
    pub fn parse_inbox(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("//")?.split('/');
        let (node, workload) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let number = parts.next()?.parse().ok()?;
        parts.next().is_none().then_some(Self::Inbox { node, workload, inbox_number: number })
    }
}

/// Formats the address as guests see it.
impl fmt::Display for MessageAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(topic) => topic.fmt(f),
            Self::Inbox { node, workload, inbox_number: number } => {
                write!(f, "{INBOX_SCHEME}//{node}/{workload}/{number}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_address_round_trips_and_malformed_ones_are_rejected() {
        let (node, workload) = (NodeId([7; 32]), "shop".parse::<WorkloadName>().unwrap());
        let text = inbox(node, &workload, 3);
        assert_eq!(
            MessageAddress::parse(&text),
            Ok(MessageAddress::Inbox { node, workload, inbox_number: 3 })
        );
        assert_eq!(
            MessageAddress::parse("orders.new"),
            Ok(MessageAddress::Topic("orders.new".parse().unwrap()))
        );
        for wrong in
            [format!("{text}/1"), text.replace("shop", "Shop"), "dtn://07/shop/3".into(), "dtn:none".into()]
        {
            assert!(MessageAddress::parse(&wrong).is_err(), "{wrong}");
        }
    }
}
