//! The node's own spans, and their W3C context in HTTP headers.

use crate::otlp::{self, Source};
use crate::queue::Signal;
use crate::series::OTHER;
use crate::sink::Sink;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1 as proto;
use orbweave_wasm::TraceContext;
use prost::Message;
pub use proto::span::SpanKind;
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;

static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// A span, which is exported when it is dropped. One that is not sampled only passes its context on.
pub struct Span {
    context: Option<TraceContext>,
    recording: Option<Box<Recording>>,
}

struct Recording {
    sink: Arc<Sink>,
    /// The workload, or an empty name for the node.
    service: Arc<str>,
    data: proto::Span,
}

impl Span {
    /// Starts the span of a request that enters the mesh, and decides whether its trace is sampled.
    pub fn root(
        sink: &Arc<Sink>,
        parent: Option<TraceContext>,
        kind: SpanKind,
        name: impl FnOnce() -> String,
    ) -> Self {
        let (is_tracing, needs_id) = (sink.is_enabled(Signal::Traces), sink.is_enabled(Signal::AccessLog));
        if !is_tracing && (parent.is_some() || !needs_id) {
            return Self { context: parent, recording: None };
        }
        let random = || NonZeroU128::new(fastrand::u128(..)).unwrap_or(NonZeroU128::MIN);
        let trace_id = parent.map_or_else(random, |parent| parent.trace_id);
        if sink.should_sample(trace_id, parent.map(|parent| parent.is_sampled)) {
            return Self::record(sink, Arc::default(), trace_id, parent, kind, name());
        }
        // Without a context, the request needs no header.
        let span_id = parent.map(|parent| parent.span_id).or_else(|| needs_id.then(random_span_id));
        Self {
            context: span_id.map(|span_id| TraceContext { trace_id, span_id, is_sampled: false }),
            recording: None,
        }
    }

    /// Starts a span that is sampled if its parent is.
    pub fn child(
        sink: &Arc<Sink>,
        service: &Arc<str>,
        parent: Option<TraceContext>,
        kind: SpanKind,
        name: impl FnOnce() -> String,
    ) -> Self {
        match parent.filter(|parent| parent.is_sampled && sink.is_enabled(Signal::Traces)) {
            Some(context) => Self::record(sink, Arc::clone(service), context.trace_id, parent, kind, name()),
            None => Self { context: parent, recording: None },
        }
    }

    fn record(
        sink: &Arc<Sink>,
        service: Arc<str>,
        trace_id: NonZeroU128,
        parent: Option<TraceContext>,
        kind: SpanKind,
        name: String,
    ) -> Self {
        let context = TraceContext { trace_id, span_id: random_span_id(), is_sampled: true };
        let (trace_id, span_id) = otlp::ids(Some(context));
        let data = proto::Span {
            trace_id,
            span_id,
            parent_span_id: otlp::ids(parent).1,
            name: sink.clean(&service, name),
            kind: kind.into(),
            start_time_unix_nano: otlp::now_ns(),
            ..proto::Span::default()
        };
        Self {
            context: Some(context),
            recording: Some(Box::new(Recording { sink: Arc::clone(sink), service, data })),
        }
    }

    /// Returns the context that children of this span get.
    pub fn context(&self) -> Option<TraceContext> {
        self.context
    }

    /// Adds a word to the span's name.
    pub fn extend_name(&mut self, word: &str) {
        if let Some(span) = &mut self.recording {
            span.data.name.extend([" ", word]);
        }
    }

    pub fn set_text(&mut self, key: &str, text: &str) {
        if let Some(span) = &mut self.recording {
            span.data.attributes.push(otlp::text(key, span.sink.clean(&span.service, text.to_owned())));
        }
    }

    pub fn set_number(&mut self, key: &str, number: i64) {
        if let Some(span) = &mut self.recording {
            span.data.attributes.push(otlp::attribute(key, Value::IntValue(number)));
        }
    }

    pub fn fail(&mut self, error_type: &str, message: &str) {
        self.set_text("error.type", error_type);
        if let Some(span) = &mut self.recording {
            let message = span.sink.summarise_error(&span.service, message);
            span.data.status = Some(proto::Status { message, code: proto::status::StatusCode::Error.into() });
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(mut span) = self.recording.take() {
            span.data.end_time_unix_nano = otlp::now_ns().max(span.data.start_time_unix_nano);
            span.sink.push(
                Signal::Traces,
                Source { service: span.service, scope: None },
                span.data.encode_to_vec(),
            );
        }
    }
}

fn random_span_id() -> NonZeroU64 {
    NonZeroU64::new(fastrand::u64(..)).unwrap_or(NonZeroU64::MIN)
}

pub fn read_traceparent(headers: &HeaderMap) -> Option<TraceContext> {
    TraceContext::parse(headers.get(&TRACEPARENT)?.to_str().ok()?)
}

/// Sets the `traceparent` header, if there is a context.
pub fn write_traceparent(headers: &mut HeaderMap, context: Option<TraceContext>) {
    if let Some(Ok(value)) = context.map(|context| HeaderValue::try_from(context.to_string())) {
        // Only a map that is already at its maximum size refuses it.
        let _ = headers.try_insert(&TRACEPARENT, value);
    }
}

/// Returns a method's name if it is a standard one, so that clients cannot create label values.
pub fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "POST", "PUT", "DELETE", "HEAD", "PATCH", "OPTIONS", "QUERY", "TRACE", "CONNECT"];
    known.into_iter().find(|known| *known == method.as_str()).unwrap_or(OTHER)
}
