//! Released types that could not grow, as adapters to their successors.

#![allow(deprecated, missing_docs)]

use crate::event::{NodeEvent, NodeEventKind};
use crate::message::TopicsView;
use crate::types::{
    ExclusiveView, InstanceView, ReleaseView, RolloutView, StoresView, Verdict, WorkloadDetails, WorkloadView,
};
use crate::uses::UsesView;
use orbweave_model::{InstanceId, NodeId, Resources, Selector, WorkloadName};
use orbweave_scheduler::contract::Contract;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

macro_rules! event_kinds {
    ($($kind:ident)*) => {
        /// The kinds of event of release 0.3.0. Later kinds are `Unknown`.
        #[deprecated(note = "use `NodeEventKind`")]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        pub enum EventKind {
            $($kind,)*
            #[serde(other)]
            Unknown,
        }

        impl From<EventKind> for NodeEventKind {
            fn from(kind: EventKind) -> Self {
                match kind {
                    $(EventKind::$kind => Self::$kind,)*
                    EventKind::Unknown => Self::Unknown,
                }
            }
        }

        impl From<NodeEventKind> for EventKind {
            fn from(kind: NodeEventKind) -> Self {
                match kind {
                    $(NodeEventKind::$kind => Self::$kind,)*
                    _ => Self::Unknown,
                }
            }
        }
    };
}

event_kinds! {
    NodeReady LinkUp LinkDown PeerRefused MemberUp MemberSuspect MemberDown NodeJoined WorkloadAccepted
    WorkloadDeleted OfferSent OfferAccepted OfferRefused Claim ClaimReleased FetchStarted FetchDone
    FetchFailed Compiled Started Failed AnsweredFirstRequest Drained Stopped ReleaseRefused RecordRefused
    RequestRetried SelfDoubt SelfDoubtOver Cordon Quota RolledBack ZoneUp ZoneLost ZoneSplit Allotted
    HandedOver JobRefused JobOver Clock Twin DiskFailed DiskBack MessagesWait MessageExpired MessageDropped
    Trouble
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An observation, decision or action of a node.
#[deprecated(note = "use `NodeEvent`")]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    pub at_ms: u64,
    pub node: NodeId,
    pub kind: EventKind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    pub text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl Event {
    pub fn new(at_ms: u64, node: NodeId, kind: EventKind, text: impl Into<String>) -> Self {
        Self {
            at_ms,
            node,
            kind,
            workload: None,
            slot: None,
            epoch: None,
            instance: None,
            about: None,
            took_ms: None,
            text: text.into(),
            cause: None,
        }
    }
}

/// The full details of one workload.
#[deprecated(note = "it reports events of later kinds as `Unknown`: read the JSON of the route instead")]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Describe {
    pub workload: WorkloadView,
    pub requires: Selector,
    pub need: Resources,
    pub call_time_ms: u64,
    pub concurrency: u32,
    pub env: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<Contract>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<TopicsView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<UsesView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<ExclusiveView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stores: Option<StoresView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseView>,
    pub instances: Vec<InstanceView>,
    #[serde(default)]
    pub functions: Vec<String>,
    pub verdicts: Vec<Verdict>,
    pub events: Vec<Event>,
}

/// Converts in both directions between two structs with the same fields, of which the last changes its type.
macro_rules! convert {
    ($a:ident, $b:ident, $($same:ident)*, $other:ident => $converted:expr) => {
        convert!($a => $b, $($same)*, $other => $converted);
        convert!($b => $a, $($same)*, $other => $converted);
    };
    ($from:ident => $to:ident, $($same:ident)*, $other:ident => $converted:expr) => {
        impl From<$from> for $to {
            fn from($from { $($same,)* $other }: $from) -> Self {
                Self { $($same,)* $other: $converted }
            }
        }
    };
}

convert!(Event, NodeEvent, at_ms node workload slot epoch instance about took_ms text cause, kind => kind.into());
convert!(
    Describe, WorkloadDetails,
    workload requires need call_time_ms concurrency env partition messages uses exclusive stores rollout
    release instances functions verdicts,
    events => events.into_iter().map(Into::into).collect()
);
