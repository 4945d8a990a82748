//! Converts the spans and log records that guests submit through `wasi:otel`.

use crate::otlp::{self, Source};
use crate::queue::Signal;
use crate::workload::WorkloadTelemetry;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, ArrayValue, KeyValue, KeyValueList};
use opentelemetry_proto::tonic::logs::v1::LogRecord;
use opentelemetry_proto::tonic::trace::v1::span::{Event, Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::{Span, Status, status::StatusCode};
use orbweave_wasm::{TraceContext, otel};
use prost::Message;
use serde_json::Value as Json;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum size of a span or log record.
const RECORD_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of all records of one replica in a second.
const BYTES_PER_SECOND_MAX: usize = 2 << 20;
/// The size that is charged for a record and for each of its attributes, events and links, besides their text.
const ITEM_BYTES: usize = 64;
/// Maximum nesting of a value. Deeper parts become text, because collectors reject deeply nested messages.
const VALUE_DEPTH_MAX: u32 = 8;

/// Exports the telemetry of one replica's guests.
pub struct GuestExporter {
    workload: Arc<WorkloadTelemetry>,
    is_program: bool,
    write_line: Box<dyn Fn(String) + Send + Sync>,
    /// The start of the current second, and the bytes submitted since.
    usage: Mutex<(Instant, usize)>,
}

impl GuestExporter {
    /// `write_line` receives each log record as text. A program may start traces; other guests join their call's.
    pub fn new(
        workload: Arc<WorkloadTelemetry>,
        is_program: bool,
        write_line: impl Fn(String) + Send + Sync + 'static,
    ) -> Self {
        Self {
            workload,
            is_program,
            write_line: Box::new(write_line),
            usage: Mutex::new((Instant::now(), 0)),
        }
    }

    /// Returns whether a record is within the limits, and otherwise counts it as dropped.
    fn admit(&self, signal: Signal, bytes: usize) -> bool {
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        if usage.0.elapsed() >= Duration::from_secs(1) {
            *usage = (Instant::now(), 0);
        }
        let fits = bytes <= RECORD_BYTES_MAX && usage.1 + bytes <= BYTES_PER_SECOND_MAX;
        if fits {
            usage.1 += bytes;
        } else if let Some(queue) = self.workload.sink.queue(signal) {
            queue.lock().over_limit += 1;
        }
        fits
    }

    fn push(&self, signal: Signal, scope: Option<otel::InstrumentationScope>, record: &impl Message) {
        let scope = scope.map(|scope| (self.text(scope.name), self.text(scope.version.unwrap_or_default())));
        let source = Source {
            service: Arc::clone(&self.workload.name),
            scope: Some(Box::new(scope.unwrap_or_default())),
        };
        self.workload.sink.push(signal, source, record.encode_to_vec());
    }

    fn text(&self, text: String) -> String {
        self.workload.redact(text)
    }

    /// Parses a value. It is redacted before, which covers numbers, and after, which covers escaped strings.
    fn json(&self, text: String) -> Json {
        let text = self.text(text);
        self.redact_strings(serde_json::from_str(&text).unwrap_or(Json::String(text)))
    }

    fn redact_strings(&self, json: Json) -> Json {
        match json {
            Json::String(text) => self.text(text).into(),
            Json::Array(items) => items.into_iter().map(|item| self.redact_strings(item)).collect(),
            Json::Object(fields) => {
                fields.into_iter().map(|(key, item)| (self.text(key), self.redact_strings(item))).collect()
            }
            other => other,
        }
    }

    fn attributes(&self, attributes: Vec<otel::KeyValue>) -> Vec<KeyValue> {
        attributes.into_iter().map(|pair| key_value(self.text(pair.key), self.json(pair.value), 0)).collect()
    }
}

impl otel::GuestTelemetry for GuestExporter {
    fn should_sample(&self, root: TraceContext) -> bool {
        self.is_program && self.workload.sink.should_sample(root.trace_id, None)
    }

    fn export_span(&self, span: otel::SpanData) {
        if !self.workload.sink.is_enabled(Signal::Traces) || !self.admit(Signal::Traces, span_bytes(&span)) {
            return;
        }
        let ids = |trace_id: &str, span_id: &str| otlp::ids(TraceContext::from_hex(trace_id, span_id, true));
        let (trace_id, span_id) = ids(&span.span_context.trace_id, &span.span_context.span_id);
        let events = span.events.into_iter().map(|event| Event {
            time_unix_nano: nanoseconds(event.time),
            name: self.text(event.name),
            attributes: self.attributes(event.attributes),
            ..Event::default()
        });
        let links = span.links.into_iter().map(|link| {
            let (trace_id, span_id) = ids(&link.span_context.trace_id, &link.span_context.span_id);
            Link { trace_id, span_id, attributes: self.attributes(link.attributes), ..Link::default() }
        });
        let kind = match span.span_kind {
            otel::SpanKind::Client => SpanKind::Client,
            otel::SpanKind::Server => SpanKind::Server,
            otel::SpanKind::Producer => SpanKind::Producer,
            otel::SpanKind::Consumer => SpanKind::Consumer,
            otel::SpanKind::Internal => SpanKind::Internal,
        };
        let (code, message) = match span.status {
            otel::Status::Unset => (StatusCode::Unset, String::new()),
            otel::Status::Ok => (StatusCode::Ok, String::new()),
            otel::Status::Error(message) => (StatusCode::Error, self.text(message)),
        };
        let record = Span {
            trace_id,
            span_id,
            parent_span_id: ids(&span.span_context.trace_id, &span.parent_span_id).1,
            name: self.text(span.name),
            kind: kind.into(),
            start_time_unix_nano: nanoseconds(span.start_time),
            end_time_unix_nano: nanoseconds(span.end_time),
            attributes: self.attributes(span.attributes),
            dropped_attributes_count: span.dropped_attributes,
            events: events.collect(),
            dropped_events_count: span.dropped_events,
            links: links.filter(|link| !link.trace_id.is_empty()).collect(),
            dropped_links_count: span.dropped_links,
            status: Some(Status { message, code: code.into() }),
            ..Span::default()
        };
        self.push(Signal::Traces, Some(span.instrumentation_scope), &record);
    }

    fn export_log(&self, log: otel::LogRecord) {
        let [severity, body, event] =
            [log.severity_text, log.body, log.event_name].map(Option::unwrap_or_default);
        let attributes = log.attributes.unwrap_or_default();
        let text_bytes = severity.len()
            + body.len()
            + event.len()
            + log.instrumentation_scope.as_ref().map_or(0, scope_bytes);
        if !self.admit(Signal::Logs, text_bytes + item_bytes(&attributes)) {
            return;
        }
        let (severity_text, body) = (self.text(severity), self.json(body));
        let line = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        (self.write_line)(format!("{severity_text} {line}").trim_start().to_owned());
        let own = log
            .trace_id
            .zip(log.span_id)
            .and_then(|(trace, span)| TraceContext::from_hex(&trace, &span, true));
        let (trace_id, span_id) = otlp::ids(own.or_else(TraceContext::current));
        let record = LogRecord {
            time_unix_nano: log.timestamp.map_or(0, nanoseconds),
            observed_time_unix_nano: log.observed_timestamp.map_or_else(otlp::now_ns, nanoseconds),
            severity_number: log.severity_number.map_or(0, i32::from),
            severity_text,
            body: Some(any_value(body, 0)),
            attributes: self.attributes(attributes),
            event_name: self.text(event),
            trace_id,
            span_id,
            ..LogRecord::default()
        };
        self.push(Signal::Logs, log.instrumentation_scope, &record);
    }
}

fn any_value(json: Json, depth: u32) -> AnyValue {
    let value = match json {
        Json::Null => return AnyValue::default(),
        Json::Bool(value) => Value::BoolValue(value),
        Json::Number(n) => {
            n.as_i64().map_or_else(|| Value::DoubleValue(n.as_f64().unwrap_or_default()), Value::IntValue)
        }
        Json::String(text) => Value::StringValue(text),
        nested if depth >= VALUE_DEPTH_MAX => Value::StringValue(nested.to_string()),
        Json::Array(items) => Value::ArrayValue(ArrayValue {
            values: items.into_iter().map(|item| any_value(item, depth + 1)).collect(),
        }),
        Json::Object(fields) => {
            let values = fields.into_iter().map(|(key, item)| key_value(key, item, depth + 1)).collect();
            Value::KvlistValue(KeyValueList { values })
        }
    };
    AnyValue { value: Some(value) }
}

fn key_value(key: String, value: Json, depth: u32) -> KeyValue {
    KeyValue { key, value: Some(any_value(value, depth)), ..KeyValue::default() }
}

fn nanoseconds(time: otel::Datetime) -> u64 {
    time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanoseconds.into())
}

fn span_bytes(span: &otel::SpanData) -> usize {
    let events = span.events.iter().map(|event| event.name.len() + item_bytes(&event.attributes));
    let parts: usize = events.chain(span.links.iter().map(|link| item_bytes(&link.attributes))).sum();
    let message = if let otel::Status::Error(message) = &span.status { message.len() } else { 0 };
    span.name.len()
        + message
        + parts
        + item_bytes(&span.attributes)
        + scope_bytes(&span.instrumentation_scope)
}

fn item_bytes(attributes: &[otel::KeyValue]) -> usize {
    ITEM_BYTES + attributes.iter().map(|pair| ITEM_BYTES + pair.key.len() + pair.value.len()).sum::<usize>()
}

fn scope_bytes(scope: &otel::InstrumentationScope) -> usize {
    scope.name.len() + scope.version.as_ref().map_or(0, String::len)
}
