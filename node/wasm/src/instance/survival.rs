//! Detects a component that does not survive reuse.
//!
//! Any component may fail now and then. A failure is attributed to reuse only if no instance has ever
//! completed that many calls, and it repeats in instances that were created later. Until one instance has
//! completed two calls, only one call at a time runs in a reused instance, so that few calls fail. Only for
//! such a trial does a timeout or a lost client count as a failure, because overload causes many at once.

use super::leftovers::Leftover;
use super::shared::ServiceState;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// Number of failures attributed to reuse after which a service falls back to fresh instances.
const FAILURES_MAX: u32 = 3;

/// The results of reusing the instances of one service.
#[derive(Default)]
pub(super) struct ReuseSurvival {
    /// The largest number of calls that one instance has completed.
    completed_calls_max: AtomicU32,
    /// Number of failures attributed to reuse since `completed_calls_max` last grew.
    failure_count: AtomicU32,
    /// Incremented by each failure that is attributed to reuse.
    failure_generation: AtomicU32,
    has_fallen_back: AtomicBool,
    is_trial_running: AtomicBool,
    /// One bit for each kind of [`Leftover`] that has been logged.
    logged_leftovers: AtomicU32,
}

impl ReuseSurvival {
    pub(super) fn has_fallen_back(&self) -> bool {
        self.has_fallen_back.load(Relaxed)
    }

    /// Returns whether an instance has completed more than one call.
    pub(super) fn is_proven(&self) -> bool {
        self.completed_calls_max.load(Relaxed) >= 2
    }

    /// Returns the history of a new instance.
    fn new_history(&self) -> InstanceHistory {
        InstanceHistory { completed_calls: 0, failure_generation: self.failure_generation.load(Relaxed) }
    }

    /// Returns `true` if the caller may reuse an instance of an unproven component.
    fn try_start_trial(&self) -> bool {
        !self.is_trial_running.swap(true, Relaxed)
    }

    fn record_success(&self, call_number: u32) {
        if call_number > self.completed_calls_max.load(Relaxed) {
            self.completed_calls_max.fetch_max(call_number, Relaxed);
            self.failure_count.store(0, Relaxed);
        }
    }

    /// Returns `true` if this failure causes the fallback.
    fn record_failure(&self, history: InstanceHistory, is_trial: bool) -> bool {
        // Instances that fail together count once, because an outage of a backend has the same effect.
        let generation = history.failure_generation;
        let is_first_of_generation = || {
            self.failure_generation
                .compare_exchange(generation, generation.wrapping_add(1), Relaxed, Relaxed)
                .is_ok()
        };
        history.completed_calls >= self.completed_calls_max.load(Relaxed).max(1)
            && (is_trial || is_first_of_generation())
            && self.failure_count.fetch_add(1, Relaxed) + 1 >= FAILURES_MAX
            && !self.has_fallen_back.swap(true, Relaxed)
    }
}

impl ServiceState {
    /// Returns whether the workload requests reuse, but the service has fallen back to fresh instances.
    pub(crate) fn has_reuse_failed(&self) -> bool {
        self.instance_pool.survival.has_fallen_back()
            && self.providers.reuse.as_ref().is_some_and(|policy| policy.current().is_some())
    }
}

/// The record of one instance's calls.
#[derive(Clone, Copy, Default)]
pub(super) struct InstanceHistory {
    pub completed_calls: u32,
    /// The value of [`ReuseSurvival::failure_generation`] when the instance was created.
    failure_generation: u32,
}

/// One call of a service with reuse. A trial counts as failed if it is dropped without a result.
pub(super) struct ObservedCall<'a> {
    service: &'a ServiceState,
    history: InstanceHistory,
    is_trial: bool,
    has_failed: bool,
}

impl<'a> ObservedCall<'a> {
    pub(super) fn new(service: &'a ServiceState) -> Self {
        let survival = &service.instance_pool.survival;
        let is_trial = !survival.is_proven() && survival.try_start_trial();
        Self { service, history: survival.new_history(), is_trial, has_failed: is_trial }
    }

    /// Returns whether the call may run in an instance that has been used before.
    pub(super) fn may_reuse(&self) -> bool {
        self.is_trial || self.survival().is_proven()
    }

    /// Starts the call in an instance with `history`, or in a fresh one, which is no trial.
    pub(super) fn start(&mut self, history: Option<InstanceHistory>) {
        match history {
            Some(history) => self.history = history,
            None => self.end_trial(),
        }
    }

    /// Ends the call, and returns the new history of its instance.
    pub(super) fn record_success(mut self) -> InstanceHistory {
        self.has_failed = false;
        self.history.completed_calls = self.history.completed_calls.saturating_add(1);
        self.survival().record_success(self.history.completed_calls);
        self.history
    }

    pub(super) fn record_failure(mut self) {
        self.has_failed = true;
    }

    /// Ends a call whose result says nothing about the component.
    pub(super) fn ignore(mut self) {
        self.has_failed = false;
    }

    fn end_trial(&mut self) {
        if std::mem::take(&mut self.is_trial) {
            self.survival().is_trial_running.store(false, Relaxed);
        }
    }

    fn survival(&self) -> &ReuseSurvival {
        &self.service.instance_pool.survival
    }
}

impl Drop for ObservedCall<'_> {
    fn drop(&mut self) {
        let Self { service, history, is_trial, has_failed } = *self;
        if has_failed
            && !service.call_permits.is_closed()
            && self.survival().record_failure(history, is_trial)
        {
            let call_number = history.completed_calls.saturating_add(1);
            service.instance_pool.close();
            service.logs.log_host_message(format!(
                "the component does not survive reuse: {FAILURES_MAX} instances failed on their call number \
                 {call_number}, so this replica now gives every call a fresh instance. Remove `reuse` from the \
                 manifest, or fix the component; in JavaScript, export `wasi:http/incoming-handler` instead \
                 of adding a `fetch` listener"
            ));
        }
        self.end_trial();
    }
}

/// Logs why an instance is discarded, once per replica for each reason.
pub(super) fn log_leftover(service: &ServiceState, leftover: Leftover) {
    let bit = 1 << leftover as u32;
    if service.instance_pool.survival.logged_leftovers.fetch_or(bit, Relaxed) & bit == 0 {
        service
            .logs
            .log_host_message(format!("an instance was not reused, because {leftover} (logged only once)"));
    }
}
