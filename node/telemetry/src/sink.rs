//! The point through which all telemetry leaves a node: sampling, redaction and the queues.

use crate::access_log::{self, AccessEntry};
use crate::config::Config;
use crate::metric::Metrics;
use crate::otlp::{self, Source};
use crate::queue::{Queue, QueueState, Signal};
use opentelemetry_proto::tonic::common::v1::{AnyValue, any_value::Value};
use opentelemetry_proto::tonic::logs::v1::LogRecord;
pub use opentelemetry_proto::tonic::logs::v1::SeverityNumber as Severity;
use orbweave_model::Wall;
use orbweave_wasm::TraceContext;
use prost::Message;
use std::num::NonZeroU128;

const ACCESS_LOG_QUEUE_BYTES: usize = 8 << 20;
/// Maximum length of the name, an attribute or the error of one of the node's spans.
const TEXT_BYTES_MAX: usize = 256;

/// Removes the secrets of the named workload from a text.
type Redactor = Box<dyn Fn(&str, String) -> String + Send + Sync>;

#[derive(Default)]
pub struct Sink {
    pub(crate) config: Config,
    queues: [Option<Queue>; Signal::ALL.len()],
    redactor: Option<Redactor>,
    started_ns: u64,
}

impl Sink {
    pub fn new(config: Config, redact: impl Fn(&str, String) -> String + Send + Sync + 'static) -> Self {
        let queues = Signal::ALL.map(|signal| match signal {
            Signal::AccessLog => config.access_log.as_ref().map(|_| Queue::new(ACCESS_LOG_QUEUE_BYTES)),
            _ => config.collector(signal).map(|_| Queue::new(config.buffer_bytes / config.collectors.len())),
        });
        // Report an unwritable file before the first request.
        if let Some((path, queue)) =
            config.access_log.as_ref().zip(queues[Signal::AccessLog as usize].as_ref())
        {
            let failure = access_log::append(path, &[]).err();
            queue.lock().error = failure.map(|error| format!("cannot write to {}: {error}", path.display()));
        }
        Self { config, queues, redactor: Some(Box::new(redact)), started_ns: otlp::now_ns() }
    }

    pub fn log_access(&self, mut entry: AccessEntry) {
        let ms = otlp::now_ns() / 1_000_000;
        entry.time = format!("{}.{:03}Z", Wall(ms).to_string().replace(' ', "T"), ms % 1_000);
        let [caller, workload] =
            [&entry.caller, &entry.workload].map(|name| name.as_deref().unwrap_or_default());
        for text in [&mut entry.host, &mut entry.path] {
            *text = self.clean(workload, self.redact(caller, std::mem::take(text)));
        }
        let mut line = serde_json::to_vec(&entry).unwrap_or_default();
        line.push(b'\n');
        line.shrink_to_fit();
        self.push(Signal::AccessLog, Source::default(), line);
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn is_enabled(&self, signal: Signal) -> bool {
        self.queue(signal).is_some()
    }

    /// Returns the error of a signal's latest export, if it failed.
    pub fn export_error(&self, signal: Signal) -> Option<String> {
        self.queue(signal)?.lock().error.clone()
    }

    /// Exports a line that is already redacted. `service` is a workload, or empty for the node.
    pub fn log(&self, service: &str, severity: Severity, text: &str, attributes: &[(&str, &str)]) {
        if !self.is_enabled(Signal::Logs) {
            return;
        }
        let ((trace_id, span_id), now) = (otlp::ids(TraceContext::current()), otlp::now_ns());
        let record = LogRecord {
            time_unix_nano: now,
            observed_time_unix_nano: now,
            severity_number: severity.into(),
            body: Some(AnyValue { value: Some(Value::StringValue(text.to_owned())) }),
            attributes: attributes.iter().map(|(key, value)| otlp::text(key, (*value).to_owned())).collect(),
            trace_id,
            span_id,
            ..LogRecord::default()
        };
        self.push(Signal::Logs, Source { service: service.into(), scope: None }, record.encode_to_vec());
    }

    /// Counts records that were lost before they reached their queue.
    pub fn count_overflow(&self, signal: Signal, count: u64) {
        if let Some(queue) = self.queue(signal) {
            queue.lock().overflowed += count;
        }
    }

    pub fn export_metrics(&self, metrics: &Metrics) {
        let now = otlp::now_ns();
        let records = metrics.0.iter().flat_map(|metric| otlp::encode_metric(metric, self.started_ns, now));
        records.for_each(|record| self.push(Signal::Metrics, Source::default(), record));
    }

    pub(crate) fn should_sample(&self, trace_id: NonZeroU128, is_parent_sampled: Option<bool>) -> bool {
        // The last seven bytes of a trace ID are the random ones (W3C Trace Context, level 2).
        const RANGE: u64 = 1 << 56;
        let by_ratio = || trace_id.get() as u64 % RANGE < (self.config.sample_ratio * RANGE as f64) as u64;
        self.is_enabled(Signal::Traces)
            && is_parent_sampled.filter(|_| self.config.follows_parent).unwrap_or_else(by_ratio)
    }

    pub(crate) fn queue(&self, signal: Signal) -> Option<&Queue> {
        self.queues[signal as usize].as_ref()
    }

    pub(crate) fn push(&self, signal: Signal, source: Source, record: Vec<u8>) {
        if let Some(queue) = self.queue(signal) {
            queue.push((source, record));
        }
    }

    pub(crate) fn redact(&self, workload: &str, text: String) -> String {
        match &self.redactor {
            Some(redact) if !workload.is_empty() => redact(workload, text),
            _ => text,
        }
    }

    /// Redacts a text, and then shortens it. In the other order, the start of a secret could remain.
    pub(crate) fn clean(&self, workload: &str, text: String) -> String {
        let mut text = self.redact(workload, text);
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text
    }

    /// Reduces an error to one redacted line, without a backtrace.
    pub(crate) fn summarise_error(&self, workload: &str, error: &str) -> String {
        let cause = error.split("; error while executing").next().unwrap_or_default();
        self.clean(workload, cause.lines().next().unwrap_or_default().to_owned())
    }

    pub(crate) fn write_metrics(&self, out: &mut Metrics) {
        let each = |reason: Option<&'static str>, read: fn(&QueueState) -> u64| {
            Signal::ALL.into_iter().filter_map(move |signal| {
                let mut labels = vec![("signal", signal.label().to_owned())];
                labels.extend(reason.map(|reason| ("reason", reason.to_owned())));
                Some((labels, read(&self.queue(signal)?.lock()) as f64))
            })
        };
        out.counter("orbweave_telemetry_exported", "Telemetry records exported", each(None, |q| q.exported));
        let dropped = each(Some("buffer-full"), |q| q.overflowed + q.spool_overflowed)
            .chain(each(Some("rejected"), |q| q.rejected))
            .chain(each(Some("guest-limit"), |q| q.over_limit));
        out.counter("orbweave_telemetry_dropped", "Telemetry records dropped", dropped);
        let buffered = each(None, |q| q.bytes as u64 + q.spooled_bytes);
        out.gauge("orbweave_telemetry_buffered_bytes", "Telemetry that is waiting for export", buffered);
    }
}
