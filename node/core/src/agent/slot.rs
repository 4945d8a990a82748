//! A slot that is assigned to this node, and its instances.

use orbweave_model::{Hash, InstanceId, Mono, PublicKey, Resources};
use orbweave_scheduler::rivals::Phase;

/// The startup stage of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Fetching,
    Compiling,
    Starting,
    Running,
}

/// An instance that is running or starting.
#[derive(Debug)]
pub(super) struct Instance {
    pub id: InstanceId,
    pub run_key: Hash,
    pub generation: u64,
    pub component: Hash,
    pub publisher: PublicKey,
    pub need: Resources,
    pub stage: Stage,
    /// When startup began or, once the instance is running, when it started to run.
    pub since: Mono,
}

/// A slot that is assigned to this node.
#[derive(Debug)]
pub(crate) struct AssignedSlot {
    pub epoch: u64,
    pub score: i64,
    pub phase: Phase,
    /// Whether the claim on this slot is not yet durable.
    pub staged: bool,
    /// When the slot entered its current phase.
    pub since: Mono,
    /// Resources required by the revision most recently selected for this slot.
    pub(super) need: Resources,
    /// The running instance. Boxed, like `next`, because a node may hold thousands of slots with only one
    /// instance each.
    pub(super) current: Option<Box<Instance>>,
    /// The starting instance, which replaces `current` once it is running.
    pub(super) next: Option<Box<Instance>>,
    pub(super) retry_at: Option<Mono>,
    /// Whether the slot has ever run on this node, including before a restart.
    pub(super) has_run: bool,
    pub(super) drain_deadline: Option<Mono>,
    /// Number of consecutive failures of the most recently attempted generation.
    pub(super) failures: u32,
    pub(super) attempted_generation: u64,
    /// When the instance will count as settled, if a rollout is waiting for it.
    pub(super) settles_at: Option<Mono>,
    /// The mark of the revision that has settled; `failed` holds the mark of a revision whose rollout failed.
    /// See [`super::rollout`].
    pub(super) settled: Option<u64>,
    pub(super) failed: Option<u64>,
    /// The mark of the revision being rolled out, and the number of times that its instances failed in this
    /// slot.
    pub(super) rollout_failures: Option<(u64, u32)>,
}

impl AssignedSlot {
    pub fn new(epoch: u64, score: i64, need: Resources, staged: bool, since: Mono) -> Self {
        Self {
            epoch,
            score,
            phase: Phase::Preparing,
            staged,
            since,
            need,
            current: None,
            next: None,
            retry_at: None,
            has_run: false,
            drain_deadline: None,
            failures: 0,
            attempted_generation: 0,
            settles_at: None,
            settled: None,
            failed: None,
            rollout_failures: None,
        }
    }

    /// Returns the resources reserved for this slot. While one instance replaces another, the larger
    /// requirement counts. A slot that is waiting for a retry keeps its reservation.
    pub fn reserved_resources(&self) -> Resources {
        let retried = self.retry_at.map(|_| self.need);
        let needs = self.instances().map(|instance| instance.need).chain(retried);
        needs.reduce(|one, other| one.or_more(&other)).unwrap_or(self.need)
    }

    /// Returns the slot's instances, starting with the running one.
    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.current.iter().chain(&self.next).map(|instance| &**instance)
    }

    pub fn instance_ids(&self) -> impl Iterator<Item = InstanceId> {
        self.instances().map(|instance| instance.id)
    }

    /// Returns the running instance, unless the slot is draining.
    pub fn running(&self) -> Option<InstanceId> {
        let current = self.current.as_ref().filter(|current| current.stage == Stage::Running);
        current.filter(|_| self.phase != Phase::Draining).map(|current| current.id)
    }

    /// Returns whether an instance is running or starting.
    pub fn has_instance(&self) -> bool {
        self.current.is_some() || self.next.is_some()
    }

    /// Returns the number of consecutive failures and the time of the next attempt, if a retry is scheduled.
    pub fn pending_retry(&self) -> Option<(u32, Mono)> {
        self.retry_at.map(|at| (self.failures, at))
    }

    /// Returns the earliest of the slot's retry, drain and settle deadlines.
    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.retry_at.into_iter().chain(self.drain_deadline).chain(self.settles_at).min()
    }

    /// Returns the name of the slot's current stage, for display.
    pub fn stage_name(&self) -> &'static str {
        match (self.phase, self.instances().next().map(|instance| instance.stage)) {
            (Phase::Draining, _) => "Draining",
            (_, None) => "Claimed",
            (_, Some(Stage::Fetching)) => "Fetching",
            (_, Some(Stage::Compiling)) => "Compiling",
            (_, Some(Stage::Starting)) => "Starting",
            (_, Some(Stage::Running)) => "Running",
        }
    }
}
