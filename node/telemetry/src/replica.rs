//! Measures the runs of a replica's guests.

use crate::health::CALLER_TIMEOUT_MIN;
use crate::span::{Span, SpanKind};
use crate::workload::{Trigger, WorkloadTelemetry};
use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use orbweave_wasm::{CallError, TraceContext};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The outcomes of one replica, by which a rollout judges its revision.
pub struct ReplicaTelemetry {
    workload: Arc<WorkloadTelemetry>,
    successes: AtomicU32,
    /// The number of failures, and the latest error.
    failures: Mutex<(u32, String)>,
}

impl ReplicaTelemetry {
    pub fn new(workload: Arc<WorkloadTelemetry>) -> Arc<Self> {
        Arc::new(Self { workload, successes: AtomicU32::new(0), failures: Mutex::default() })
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
        Invocation {
            replica: Arc::clone(self),
            trigger,
            span,
            started: Instant::now(),
            timeout,
            is_behind_queue: workload.usage.queued_calls() > 0,
            outcome: Outcome::Unfinished,
        }
    }

    /// Returns the successes, the failures and the latest error since the previous call.
    pub fn take_outcomes(&self) -> (u32, u32, String) {
        let (failures, error) =
            std::mem::take(&mut *self.failures.lock().unwrap_or_else(PoisonError::into_inner));
        (self.successes.swap(0, Relaxed), failures, error)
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
        let (error_type, has_failed) = match &mut self.outcome {
            Outcome::Unfinished => ("cancelled", false),
            Outcome::Succeeded => {
                self.replica.successes.fetch_add(1, Relaxed);
                ("", false)
            }
            Outcome::Failed { error_type, message, is_revision_at_fault } => {
                self.span.fail(error_type, message);
                if *is_revision_at_fault {
                    let mut failures = self.replica.failures.lock().unwrap_or_else(PoisonError::into_inner);
                    *failures = (failures.0.saturating_add(1), std::mem::take(message));
                }
                (*error_type, true)
            }
        };
        self.replica.workload.record_invocation([self.trigger.label(), error_type], duration, has_failed);
    }
}
