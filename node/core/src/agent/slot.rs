//! A slot that is assigned to this node, and its instances.

use super::programs::ProgramExits;
use orbweave_model::{Hash, InstanceId, Mono, PublicKey, Resources};
use orbweave_scheduler::rivals::Phase;

/// The startup stage of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartupStage {
    Fetching,
    Compiling,
    Starting,
    Running,
}

/// An instance that is running or starting.
#[derive(Debug)]
pub(super) struct Instance {
    pub id: InstanceId,
    pub revision_hash: Hash,
    pub generation: u64,
    pub component: Hash,
    /// The publishers of the component and of its parts.
    pub publishers: Vec<PublicKey>,
    pub required_resources: Resources,
    pub stage: StartupStage,
    /// When startup began or, once the instance is running, when it started to run.
    pub started_at: Mono,
}

/// A slot that is assigned to this node.
#[derive(Debug)]
pub(crate) struct AssignedSlot {
    pub epoch: u64,
    pub placement_score: i64,
    pub phase: Phase,
    /// Whether the claim on this slot is not yet durable.
    pub is_claim_pending: bool,
    /// When the slot entered its current phase.
    pub phase_entered_at: Mono,
    /// Resources required by the revision most recently selected for this slot.
    pub(super) required_resources: Resources,
    /// The running instance. It is boxed, like `next_instance`, to save memory: a node may hold thousands of
    /// slots that each have only one instance.
    pub(super) current_instance: Option<Box<Instance>>,
    /// The starting instance, which replaces `current_instance` once it is running.
    pub(super) next_instance: Option<Box<Instance>>,
    pub(super) retry_at: Option<Mono>,
    /// When the fetch of the starting instance counts as slow.
    pub(super) fetch_overdue_at: Option<Mono>,
    /// Whether the slot has ever run on this node, including before a restart.
    pub(super) has_run_on_this_node: bool,
    /// Whether the newest revision may not fit, so that the slot starts the previous one if it becomes empty.
    pub(super) resumes_previous_revision: bool,
    /// Whether the site deviated when the slot was last evaluated.
    pub(super) is_deviating: bool,
    /// The deviation that did not start in the empty slot, and whether the revision before it is being tried.
    pub(super) failed_deviation: Option<(Hash, bool)>,
    pub(super) drain_deadline: Option<Mono>,
    /// Number of consecutive failures of the most recently attempted generation.
    pub(super) consecutive_failures: u32,
    pub(super) last_attempted_generation: u64,
    /// The revision of that generation.
    pub(super) last_attempted_revision: Option<Hash>,
    /// The recent exits of that generation, if it is a program.
    pub(super) program_exits: Option<Box<ProgramExits>>,
    /// When the instance will count as settled, if a rollout is waiting for it.
    pub(super) settles_at: Option<Mono>,
    /// The [mark](super::rollout::mark) that identifies the revision that has settled in this slot.
    /// `failed_revision_mark` likewise identifies a revision whose rollout failed.
    pub(super) settled_revision_mark: Option<u64>,
    pub(super) failed_revision_mark: Option<u64>,
    /// The [mark](super::rollout::mark) that identifies the revision being rolled out, and the number of
    /// times that instances of that revision failed in this slot.
    pub(super) revision_mark_and_failure_count: Option<(u64, u32)>,
}

impl AssignedSlot {
    pub fn new(epoch: u64, score: i64, need: Resources, staged: bool, since: Mono) -> Self {
        Self {
            epoch,
            placement_score: score,
            phase: Phase::Preparing,
            is_claim_pending: staged,
            phase_entered_at: since,
            required_resources: need,
            current_instance: None,
            next_instance: None,
            retry_at: None,
            fetch_overdue_at: None,
            has_run_on_this_node: false,
            resumes_previous_revision: false,
            is_deviating: false,
            failed_deviation: None,
            drain_deadline: None,
            consecutive_failures: 0,
            last_attempted_generation: 0,
            last_attempted_revision: None,
            program_exits: None,
            settles_at: None,
            settled_revision_mark: None,
            failed_revision_mark: None,
            revision_mark_and_failure_count: None,
        }
    }

    /// Returns the resources reserved for this slot. While one instance replaces another, the larger
    /// requirement counts. A slot that is waiting for a retry keeps its reservation.
    pub fn reserved_resources(&self) -> Resources {
        let retried = self.retry_at.map(|_| self.required_resources);
        let needs = self.instances().map(|instance| instance.required_resources).chain(retried);
        needs.reduce(|one, other| one.or_more(&other)).unwrap_or(self.required_resources)
    }

    /// Returns the slot's instances, starting with the running one.
    pub(super) fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.current_instance.iter().chain(&self.next_instance).map(|instance| &**instance)
    }

    pub fn components(&self) -> impl Iterator<Item = Hash> {
        self.instances().map(|instance| instance.component)
    }

    pub fn instance_ids(&self) -> impl Iterator<Item = InstanceId> {
        self.instances().map(|instance| instance.id)
    }

    /// Returns the running instance, unless the slot is draining.
    pub fn running_instance_id(&self) -> Option<InstanceId> {
        let current = self.current_instance.as_ref().filter(|current| current.stage == StartupStage::Running);
        current.filter(|_| self.phase != Phase::Draining).map(|current| current.id)
    }

    /// Returns whether an instance is running or starting.
    pub fn has_instance(&self) -> bool {
        self.current_instance.is_some() || self.next_instance.is_some()
    }

    /// Returns the number of consecutive failures and the time of the next attempt, if a retry is scheduled.
    pub fn pending_retry(&self) -> Option<(u32, Mono)> {
        self.retry_at.map(|at| (self.consecutive_failures, at))
    }

    /// Returns the earliest of the slot's retry, drain, settle and fetch deadlines.
    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.retry_at
            .into_iter()
            .chain(self.drain_deadline)
            .chain(self.settles_at)
            .chain(self.fetch_overdue_at)
            .min()
    }

    /// Returns the name of the slot's current stage, for display.
    pub fn stage_name(&self) -> &'static str {
        match (self.phase, self.instances().next().map(|instance| instance.stage)) {
            (Phase::Draining, _) => "Draining",
            (_, None) => "Claimed",
            (_, Some(StartupStage::Fetching)) => "Fetching",
            (_, Some(StartupStage::Compiling)) => "Compiling",
            (_, Some(StartupStage::Starting)) => "Starting",
            (_, Some(StartupStage::Running)) => "Running",
        }
    }
}
