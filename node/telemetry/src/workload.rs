//! The measurements of one workload on one node.

use crate::health::{Windows, failing_window};
use crate::histogram::Histogram;
use crate::metric::{Labels, Metric, Metrics, Samples};
use crate::recent::{Recent, WorkloadReport};
use crate::series::Series;
use crate::sink::Sink;
use crate::span::{Span, SpanKind};
use orbweave_wasm::{ResourceUsage, TraceContext};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The reason why a guest runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    Http,
    Call,
    Message,
    Task,
}

impl Trigger {
    pub const ALL: [Self; 4] = [Self::Http, Self::Call, Self::Message, Self::Task];

    pub fn label(self) -> &'static str {
        ["http", "call", "message", "task"][self as usize]
    }
}

pub struct WorkloadTelemetry {
    pub(crate) name: Arc<str>,
    pub(crate) sink: Arc<Sink>,
    pub(crate) usage: Arc<ResourceUsage>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    recent: Recent,
    /// The numbers of requests and of failed requests, by trigger.
    totals: [(u64, u64); Trigger::ALL.len()],
    http_requests: Series<3>,
    invocations: Series<2>,
    operations: Series<4>,
    sampled_cpu_time: Duration,
    revision: Option<u64>,
}

impl State {
    fn record_request(&mut self, trigger: Trigger, duration: Duration, error: Option<&str>) {
        let (requests, failures) = &mut self.totals[trigger as usize];
        (*requests, *failures) = (*requests + 1, *failures + u64::from(error.is_some()));
        self.recent.current.received.record(duration, error.is_some());
        self.recent.current.outcomes.record(error);
    }
}

impl WorkloadTelemetry {
    pub(crate) fn new(name: &str, sink: Arc<Sink>, now_s: u64) -> Self {
        let state = Mutex::new(State { recent: Recent::starting_at(now_s), ..State::default() });
        Self { name: name.into(), sink, usage: Arc::default(), state }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Records a request as its sender saw it, after any retries.
    pub fn record_request(&self, trigger: Trigger, duration: Duration, error: Option<&str>) {
        let error = error.map(|error| self.sink.summarise_error(&self.name, error));
        self.lock().record_request(trigger, duration, error.as_deref());
    }

    /// Like [`Self::record_request`]. `labels` are the method, the status and the type of the error.
    pub fn record_http_request(&self, labels: [&str; 3], duration: Duration, error: Option<&str>) {
        let error = error.map(|error| self.sink.summarise_error(&self.name, error));
        let mut state = self.lock();
        state.http_requests.record(labels, duration);
        state.record_request(Trigger::Http, duration, error.as_deref());
    }

    pub fn record_caller(&self, caller: &str, trigger: Trigger) {
        self.lock().recent.record_caller(caller, trigger.label());
    }

    pub(crate) fn record_invocation(&self, labels: [&str; 2], duration: Duration, has_failed: bool) {
        let mut state = self.lock();
        state.invocations.record(labels, duration);
        state.recent.current.handled.record(duration, has_failed);
    }

    pub(crate) fn record_operation(&self, labels: [&str; 4], duration: Duration) {
        self.lock().operations.record(labels, duration);
    }

    /// Starts a span of this workload, if `parent` is sampled.
    pub(crate) fn span(
        &self,
        parent: Option<TraceContext>,
        kind: SpanKind,
        name: impl FnOnce() -> String,
    ) -> Span {
        Span::child(&self.sink, &self.name, parent, kind, name)
    }

    /// Removes this workload's secrets from `text`.
    pub fn redact(&self, text: String) -> String {
        self.sink.redact(&self.name, text)
    }

    /// Sets the number that identifies the running revision. The failures of an earlier one no longer count towards health.
    pub(crate) fn set_revision(&self, revision: u64) {
        let mut state = self.lock();
        if state.revision.replace(revision).is_some_and(|previous| previous != revision) {
            state.recent.reset_health();
        }
    }

    /// Ends an interval of one second. `now_s` is monotonic, and `minute` counts from the Unix epoch.
    pub fn end_interval(&self, now_s: u64, minute: u64) {
        let (cpu_time, mut state) = (self.usage.cpu_time(), self.lock());
        state.recent.current.cpu_time = cpu_time.saturating_sub(state.sampled_cpu_time);
        state.recent.current.memory_bytes = self.usage.take_peak_memory_bytes();
        state.sampled_cpu_time = cpu_time;
        state.recent.end_interval(now_s, minute);
    }

    pub fn report(&self, with_history: bool) -> WorkloadReport {
        self.lock().recent.report(with_history)
    }

    pub fn health(&self) -> Windows {
        self.lock().recent.health()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the metrics of `workloads` to `out`.
pub(crate) fn write_metrics(workloads: &[(Labels, &WorkloadTelemetry)], out: &mut Metrics) {
    type Histograms = Vec<(Labels, Histogram)>;
    let mut histogram = |name, help, read: fn(&State) -> Histograms| {
        let samples = workloads.iter().flat_map(|(own, workload)| {
            let series = read(&workload.lock());
            series.into_iter().map(|(labels, histogram)| ([own.clone(), labels].concat(), histogram))
        });
        out.0.push(Metric { name, help, samples: Samples::Histogram(samples.collect()) });
    };
    histogram("http_server_request_duration_seconds", "HTTP requests that this node received", |state| {
        state.http_requests.labelled(["http.request.method", "http.response.status_code", "error.type"])
    });
    histogram("orbweave_invocation_duration_seconds", "Runs of guests on this node", |state| {
        state.invocations.labelled(["trigger", "error.type"])
    });
    histogram(
        "orbweave_operation_duration_seconds",
        "Operations of guests on stores and other resources",
        |state| state.operations.labelled(["kind", "operation", "target", "error.type"]),
    );

    let by_trigger = |read: fn((u64, u64)) -> u64| {
        workloads.iter().flat_map(move |(own, workload)| {
            let totals =
                Trigger::ALL.into_iter().zip(workload.lock().totals).filter(|(_, total)| total.0 > 0);
            totals.map(move |(trigger, total)| {
                ([own.clone(), vec![("trigger", trigger.label().to_owned())]].concat(), read(total) as f64)
            })
        })
    };
    let help = "Requests, calls and message deliveries that started at this node";
    out.counter("orbweave_workload_requests", help, by_trigger(|total| total.0));
    out.counter("orbweave_workload_failures", "Those requests that failed", by_trigger(|total| total.1));

    let each = |read: fn(&WorkloadTelemetry) -> f64| {
        workloads.iter().map(move |(labels, w)| (labels.clone(), read(w)))
    };
    let degraded = each(|w| failing_window(&w.health()).is_some().into());
    out.gauge(
        "orbweave_workload_degraded",
        "Whether many recent requests through this node failed",
        degraded,
    );
    out.counter(
        "orbweave_workload_cpu_seconds",
        "CPU time of guests",
        each(|w| w.usage.cpu_time().as_secs_f64()),
    );
    let memory = each(|w| w.lock().recent.memory_bytes() as f64);
    out.gauge("orbweave_workload_memory_bytes", "Peak linear memory of guests in the last 5 s", memory);
    let queued = each(|w| w.usage.queued_calls() as f64);
    out.gauge("orbweave_workload_queued_requests", "Requests that are waiting for an instance", queued);
    let waited = each(|w| w.usage.queue_time().as_secs_f64());
    out.counter("orbweave_workload_queue_seconds", "Time that requests have waited for an instance", waited);
}
