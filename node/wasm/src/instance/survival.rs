//! Detects a component that does not survive reuse.
//!
//! Any component may fail now and then. A failure is attributed to reuse only if no instance has ever
//! completed that many calls, and it repeats. Until one instance has completed two calls, only one call at a
//! time runs in a reused instance, so that few calls fail.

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
    fn record_failure(&self, call_number: u32) -> bool {
        call_number > self.completed_calls_max.load(Relaxed).max(1)
            && self.failure_count.fetch_add(1, Relaxed) + 1 >= FAILURES_MAX
            && !self.has_fallen_back.swap(true, Relaxed)
    }
}

/// One call of a service with reuse. It counts as failed if it is dropped without a result.
pub(super) struct ObservedCall<'a> {
    service: &'a ServiceState,
    /// The position of the call among those of its instance, from 1.
    pub call_number: u32,
    is_trial: bool,
    has_failed: bool,
}

impl<'a> ObservedCall<'a> {
    pub(super) fn new(service: &'a ServiceState) -> Self {
        let survival = &service.instance_pool.survival;
        let is_trial = !survival.is_proven() && survival.try_start_trial();
        Self { service, call_number: 1, is_trial, has_failed: true }
    }

    /// Returns whether the call may run in an instance that has been used before.
    pub(super) fn may_reuse(&self) -> bool {
        self.is_trial || self.survival().is_proven()
    }

    /// Sets the call's position in its instance. A call in a fresh instance is no trial.
    pub(super) fn start(&mut self, call_number: u32) {
        self.call_number = call_number;
        if call_number == 1 {
            self.end_trial();
        }
    }

    pub(super) fn record_success(mut self) {
        self.survival().record_success(self.call_number);
        self.has_failed = false;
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
        let Self { service, call_number, .. } = *self;
        if self.has_failed && !service.call_permits.is_closed() && self.survival().record_failure(call_number)
        {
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
