//! Measures the runs of a replica's guests.

use crate::health::CALLER_TIMEOUT_MIN;
use crate::span::{Span, SpanKind};
use crate::workload::{Trigger, WorkloadTelemetry};
use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use orbweave_wasm::{CallError, TraceContext};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The outcomes of one replica, by which a rollout judges its revision, and its load.
pub struct ReplicaTelemetry {
    workload: Arc<WorkloadTelemetry>,
    state: Mutex<State>,
}

/// The runs of a replica in some period.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReplicaOutcomes {
    pub successes: u32,
    /// The failures that the revision may have caused, and the latest error.
    pub failures: u32,
    pub error: String,
    /// The runs that were refused, or timed out, because of overload.
    pub shed: u32,
    /// The sum of the times for which runs were waiting or running.
    pub busy_time: Duration,
}

struct State {
    outcomes: ReplicaOutcomes,
    unfinished_runs: u32,
    /// The time up to which `busy_time` is counted. Without unfinished runs, the last one ended then.
    counted_until: Instant,
}

impl State {
    fn count_until(&mut self, now: Instant) {
        self.outcomes.busy_time += now.saturating_duration_since(self.counted_until) * self.unfinished_runs;
        self.counted_until = self.counted_until.max(now);
    }
}

impl ReplicaTelemetry {
    pub fn new(workload: Arc<WorkloadTelemetry>) -> Arc<Self> {
        let state =
            State { outcomes: ReplicaOutcomes::default(), unfinished_runs: 0, counted_until: Instant::now() };
        Arc::new(Self { workload, state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time since the replica last ran, or since it started.
    pub fn idle_time(&self) -> Duration {
        let state = self.lock();
        if state.unfinished_runs == 0 { state.counted_until.elapsed() } else { Duration::ZERO }
    }

    pub fn workload(&self) -> &Arc<WorkloadTelemetry> {
        &self.workload
    }

    /// Starts to measure a run, which is recorded when the result is dropped. A task starts a trace.
    pub fn start(
        self: &Arc<Self>,
        trigger: Trigger,
        parent: Option<TraceContext>,
        name: &str,
        timeout: Duration,
    ) -> Invocation {
        let workload = &self.workload;
        let span = match trigger {
            Trigger::Http | Trigger::Call => workload.span(parent, SpanKind::Server, || name.to_owned()),
            Trigger::Message => workload.span(parent, SpanKind::Consumer, || format!("process {name}")),
            Trigger::Task => Span::root(&workload.sink, None, SpanKind::Internal, || format!("task {name}")),
        };
        let (started, mut state) = (Instant::now(), self.lock());
        state.count_until(started);
        state.unfinished_runs += 1;
        Invocation {
            replica: Arc::clone(self),
            trigger,
            span,
            started,
            timeout,
            is_behind_queue: workload.usage.queued_calls() > 0,
            is_shed: false,
            outcome: Outcome::Unfinished,
        }
    }

    /// Returns the outcomes since the previous call.
    pub fn take_outcomes(&self) -> ReplicaOutcomes {
        let mut state = self.lock();
        if state.unfinished_runs > 0 {
            state.count_until(Instant::now());
        }
        std::mem::take(&mut state.outcomes)
    }
}

/// One run of a guest.
pub struct Invocation {
    pub span: Span,
    replica: Arc<ReplicaTelemetry>,
    trigger: Trigger,
    started: Instant,
    timeout: Duration,
    /// Whether others were already waiting for an instance. A timeout is then put down to overload.
    is_behind_queue: bool,
    is_shed: bool,
    outcome: Outcome,
}

enum Outcome {
    Unfinished,
    Succeeded,
    Failed { error_type: &'static str, message: String, is_revision_at_fault: bool },
}

impl Invocation {
    pub fn set_result<T>(&mut self, result: &Result<T, CallError>) {
        match result {
            Ok(_) => self.outcome = Outcome::Succeeded,
            Err(error) => self.set_error(error),
        }
    }

    pub fn set_error(&mut self, error: &CallError) {
        let error_type = if error.ended_by_host() { "stopped" } else { error.code() };
        let is_overload =
            error.is_node_out_of_memory() || self.is_behind_queue && *error == CallError::DeadlineExceeded;
        self.is_shed = is_overload || *error == CallError::NoCapacity;
        self.fail(
            error_type,
            &error.to_string(),
            !(error.nothing_ran() || error.ended_by_host() || is_overload),
        );
    }

    pub fn set_response(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.span.set_number("http.response.status_code", status.as_u16().into());
        self.outcome = Outcome::Succeeded;
        if status.is_server_error() {
            // A maintenance page must not be rolled back.
            let is_deliberate =
                status == StatusCode::SERVICE_UNAVAILABLE && headers.contains_key(RETRY_AFTER);
            self.fail("server-error", &format!("the service responded with {status}"), !is_deliberate);
        }
    }

    pub fn set_exit(&mut self, result: &Result<i32, CallError>) {
        match result {
            Ok(0) => self.outcome = Outcome::Succeeded,
            Ok(status) => self.fail("exit-status", &format!("exit status {status}"), true),
            Err(error) => self.set_error(error),
        }
    }

    /// Removes the workload's secrets from `text`.
    pub fn redact(&self, text: String) -> String {
        self.replica.workload.redact(text)
    }

    fn fail(&mut self, error_type: &'static str, message: &str, is_revision_at_fault: bool) {
        let workload = &self.replica.workload;
        let message = workload.sink.summarise_error(&workload.name, message);
        self.outcome = Outcome::Failed { error_type, message, is_revision_at_fault };
    }
}

impl Drop for Invocation {
    fn drop(&mut self) {
        let duration = self.started.elapsed();
        // The caller's timer can fire just before the guest's.
        if matches!(self.outcome, Outcome::Unfinished) && duration >= self.timeout - self.timeout / 10 {
            self.set_error(&CallError::DeadlineExceeded);
        }
        if matches!(self.outcome, Outcome::Unfinished)
            && duration >= CALLER_TIMEOUT_MIN
            && self.trigger != Trigger::Task
        {
            self.fail("caller-timeout", "the caller stopped waiting for a response", !self.is_behind_queue);
        }
        let mut state = self.replica.lock();
        state.count_until(self.started + duration);
        state.unfinished_runs -= 1;
        let outcomes = &mut state.outcomes;
        outcomes.shed = outcomes.shed.saturating_add(self.is_shed.into());
        let (error_type, has_failed) = match &mut self.outcome {
            Outcome::Unfinished => ("cancelled", false),
            Outcome::Succeeded => {
                outcomes.successes = outcomes.successes.saturating_add(1);
                ("", false)
            }
            Outcome::Failed { error_type, message, is_revision_at_fault } => {
                self.span.fail(error_type, message);
                if *is_revision_at_fault {
                    (outcomes.failures, outcomes.error) =
                        (outcomes.failures.saturating_add(1), std::mem::take(message));
                }
                (*error_type, true)
            }
        };
        drop(state);
        self.replica.workload.record_invocation([self.trigger.label(), error_type], duration, has_failed);
    }
}
