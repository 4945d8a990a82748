//! The events of release 0.3.0.

use crate::interface as current;
use orbweave_model::{InstanceId, NodeId, WorkloadName};
use std::time::Duration;

macro_rules! event_kinds {
    ($($kind:ident)*) => {
        /// The kind of an [`Event`].
        #[deprecated(note = "use `interface::EventKind`")]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum EventKind {
            $($kind),*
        }

        impl EventKind {
            /// All event kinds.
            pub const ALL: [Self; 41] = [$(Self::$kind),*];
        }

        impl From<EventKind> for current::EventKind {
            fn from(kind: EventKind) -> Self {
                match kind {
                    $(EventKind::$kind => Self::$kind),*
                }
            }
        }
    };
}

event_kinds! {
    LinkUp LinkDown MemberUp MemberSuspect MemberDown WorkloadAccepted WorkloadDeleted OfferSent OfferAccepted
    OfferRefused Claim ClaimReleased FetchStarted FetchDone FetchFailed Compiled Started Failed Drained
    Stopped ReleaseRefused RecordRefused SelfDoubt SelfDoubtOver Cordon Quota RolledBack ZoneUp ZoneLost
    ZoneSplit Allotted HandedOver JobRefused JobOver Clock Twin DiskFailed DiskBack MessagesWait
    MessageExpired MessageDropped
}

/// An observation, decision or action that a node reports.
#[deprecated(note = "use `interface::Event`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    pub text: String,
    pub cause: Option<String>,
    pub workload: Option<WorkloadName>,
    pub slot: Option<u32>,
    pub epoch: Option<u64>,
    pub instance: Option<InstanceId>,
    pub about: Option<NodeId>,
    pub took: Option<Duration>,
}

impl Event {
    /// Converts an event, unless its kind is newer than this type.
    #[doc(hidden)]
    pub fn from_current(event: &current::Event) -> Option<Self> {
        let kind = EventKind::ALL.into_iter().find(|kind| event.kind == (*kind).into())?;
        let current::Event { text, cause, workload, slot, epoch, instance, about, took, .. } = event.clone();
        Some(Self { kind, text, cause, workload, slot, epoch, instance, about, took })
    }

    pub fn new(kind: EventKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
            cause: None,
            workload: None,
            slot: None,
            epoch: None,
            instance: None,
            about: None,
            took: None,
        }
    }

    pub fn about(mut self, node: NodeId) -> Self {
        self.about = Some(node);
        self
    }

    pub fn because(mut self, cause: impl Into<String>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    pub fn of(mut self, workload: &WorkloadName) -> Self {
        self.workload = Some(workload.clone());
        self
    }

    pub fn slot(mut self, slot: u32) -> Self {
        self.slot = Some(slot);
        self
    }

    pub fn epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self
    }

    pub fn instance(mut self, instance: InstanceId) -> Self {
        self.instance = Some(instance);
        self
    }

    pub fn took(mut self, took: Duration) -> Self {
        self.took = Some(took);
        self
    }
}

impl From<Event> for current::Event {
    fn from(Event { kind, text, cause, workload, slot, epoch, instance, about, took }: Event) -> Self {
        Self { kind: kind.into(), text, cause, workload, slot, epoch, instance, about, took }
    }
}
