//! The recipients of a message.

use crate::messaging::custody::Share;
use crate::messaging::{Message, MessageAddress};
use orbweave_model::{NodeId, WorkloadName};
use std::fmt;

/// One recipient of a message. Each target is routed independently.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DeliveryTarget {
    /// Any one replica of this workload.
    Workload(WorkloadName),
    /// An instance of the given workload, on the given node, that is waiting for a reply.
    Inbox(NodeId, WorkloadName),
    /// A placeholder for subscribing workloads that have not been determined yet. It excludes the workloads
    /// that are already separate targets of the message.
    UnresolvedSubscribers,
}

impl DeliveryTarget {
    /// Converts `share`, the wire form of a set of subscribers, to the targets of `message`.
    pub fn from_wire_subscribers(message: &Message, share: &Share) -> Vec<Self> {
        let one = |workload: &WorkloadName| match message.destination() {
            MessageAddress::Topic(_) => Self::Workload(workload.clone()),
            MessageAddress::Inbox { node, .. } => Self::Inbox(*node, workload.clone()),
        };
        share
            .subscribers
            .iter()
            .map(one)
            .chain(share.all_but.iter().map(|_| Self::UnresolvedSubscribers))
            .collect()
    }

    /// Converts targets to their wire form, a `Share`. `all_but` lists the workloads that are excluded from
    /// `UnresolvedSubscribers`.
    pub fn to_wire_subscribers<'a>(
        targets: impl IntoIterator<Item = &'a Self>,
        all_but: &[WorkloadName],
    ) -> Share {
        let mut share = Share::default();
        for target in targets {
            match target {
                Self::Workload(workload) | Self::Inbox(_, workload) => {
                    share.subscribers.push(workload.clone())
                }
                Self::UnresolvedSubscribers => share.all_but = Some(all_but.to_vec()),
            }
        }
        share
    }

    /// Returns the target's workload, if it is known.
    pub fn workload(&self) -> Option<&WorkloadName> {
        match self {
            Self::Workload(workload) | Self::Inbox(_, workload) => Some(workload),
            Self::UnresolvedSubscribers => None,
        }
    }
}

/// Formats the target. Distinct targets produce distinct strings.
impl fmt::Display for DeliveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Workload(workload) => workload.fmt(f),
            Self::Inbox(node, workload) => write!(f, "{node}/{workload}"),
            Self::UnresolvedSubscribers => f.write_str("*"),
        }
    }
}
