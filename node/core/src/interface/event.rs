//! Events that a node reports to users and tests: each decision, with its reason.

use orbweave_model::{EventKind, InstanceId, NodeId, WorkloadName};
use std::time::Duration;

/// An observation, decision or action that a node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The kind of event.
    pub kind: EventKind,
    /// A human-readable description of the event.
    pub text: String,
    /// The cause of the event, if known.
    pub cause: Option<String>,
    /// The workload that the event concerns.
    pub workload: Option<WorkloadName>,
    /// The slot that the event concerns.
    pub slot: Option<u32>,
    /// The epoch of the claim that the event concerns.
    pub epoch: Option<u64>,
    /// The instance that the event concerns.
    pub instance: Option<InstanceId>,
    /// The other node that the event concerns.
    pub about: Option<NodeId>,
    /// Duration of the reported operation.
    pub took: Option<Duration>,
}

impl Event {
    /// Creates an event with no optional fields set.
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

    /// Sets the other node that the event concerns.
    pub fn about(mut self, node: NodeId) -> Self {
        self.about = Some(node);
        self
    }

    /// Sets the cause of the event.
    pub fn because(mut self, cause: impl Into<String>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    /// Sets the workload that the event concerns.
    pub fn of(mut self, workload: &WorkloadName) -> Self {
        self.workload = Some(workload.clone());
        self
    }

    /// Sets the slot that the event concerns.
    pub fn slot(mut self, slot: u32) -> Self {
        self.slot = Some(slot);
        self
    }

    /// Sets the epoch of the claim that the event concerns.
    pub fn epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self
    }

    /// Sets the instance that the event concerns.
    pub fn instance(mut self, instance: InstanceId) -> Self {
        self.instance = Some(instance);
        self
    }

    /// Sets the duration of the reported operation.
    pub fn took(mut self, took: Duration) -> Self {
        self.took = Some(took);
        self
    }
}
