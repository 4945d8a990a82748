//! Records a client's request in the metrics, the trace and the access log.

use super::body::{self, BodyError, BodyObserver, IngressBody};
use super::failure::CallFailure;
use super::fair_permits::{ClientAddress, FairPermit};
use super::table::RouteEntry;
use http::header::HOST;
use http::request::Parts;
use http::uri::Scheme;
use http::{Response, StatusCode};
use orbweave_telemetry::health::CALLER_TIMEOUT_MIN;
use orbweave_telemetry::{
    AccessEntry, Signal, Sink, Span, SpanKind, Telemetry, Trigger, WorkloadTelemetry, method_label,
    read_traceparent, write_traceparent,
};
use std::sync::Arc;
use std::time::Instant;

/// The status that proxies conventionally log if the client left before the response.
const CLIENT_LEFT: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => unreachable!(),
};

/// A request in progress. It is recorded when this is dropped, which is when its response has ended.
pub struct RequestRecord {
    /// The request's share of the node's limit on concurrent requests.
    pub permit: Option<FairPermit>,
    started: Instant,
    span: Span,
    method: &'static str,
    status: StatusCode,
    /// The type and the description of a failure.
    error: Option<(&'static str, String)>,
    workload: Option<Arc<WorkloadTelemetry>>,
    caller: Option<Arc<WorkloadTelemetry>>,
    access: Option<Box<(Arc<Sink>, AccessEntry)>>,
}

impl RequestRecord {
    /// Starts the request's span, and names it as the parent in the request's `traceparent`.
    pub fn start(telemetry: &Telemetry, parts: &mut Parts) -> Self {
        let (sink, method, parent) =
            (telemetry.sink(), method_label(&parts.method), read_traceparent(&parts.headers));
        let caller = parts.extensions.remove::<Arc<WorkloadTelemetry>>();
        let mut span = match caller {
            Some(_) => Span::child(sink, &Arc::default(), parent, SpanKind::Server, || method.to_owned()),
            None => Span::root(sink, parent, SpanKind::Server, || method.to_owned()),
        };
        if span.context() != parent {
            write_traceparent(&mut parts.headers, span.context());
            span.set_text("http.request.method", method);
            span.set_text("url.scheme", parts.extensions.get().map_or("http", Scheme::as_str));
        }
        let access = sink.is_enabled(Signal::AccessLog).then(|| {
            let entry = AccessEntry {
                client: parts.extensions.get().map(|ClientAddress(address)| *address),
                caller: caller.as_ref().map(|caller| caller.name().to_string()),
                method,
                host: parts
                    .headers
                    .get(HOST)
                    .and_then(|host| host.to_str().ok())
                    .unwrap_or_default()
                    .to_owned(),
                path: parts.uri.path().to_owned(),
                trace_id: span.context().map(|context| format!("{:032x}", context.trace_id)),
                ..AccessEntry::default()
            };
            Box::new((Arc::clone(sink), entry))
        });
        let (started, status) = (Instant::now(), CLIENT_LEFT);
        Self { permit: None, started, span, method, status, error: None, workload: None, caller, access }
    }

    pub fn set_route(&mut self, telemetry: &Telemetry, entry: &RouteEntry) {
        let workload = self.workload.insert(telemetry.workload(entry.name.as_str()));
        if let Some(caller) = &self.caller {
            workload.record_caller(caller.name(), Trigger::Http);
        }
        let route = entry.http.as_ref().and_then(|http| http.path.as_deref()).unwrap_or("/");
        self.span.extend_name(entry.name.as_str());
        self.span.set_text("http.route", route);
        self.span.set_text("orbweave.workload", entry.name.as_str());
    }

    pub fn set_replica(&mut self, replica: &str, attempt: u32) {
        self.span.set_text("orbweave.replica", replica);
        self.span.set_number("orbweave.attempts", attempt.into());
        if let Some(access) = &mut self.access {
            access.1.replica = Some(replica.to_owned());
        }
    }

    pub fn set_failure(&mut self, failure: &CallFailure) {
        self.error = failure.health_error().map(|error| (failure.word(), error));
    }

    /// Attaches this record to the response's body.
    pub fn finish(mut self, response: Response<IngressBody>) -> Response<IngressBody> {
        self.status = response.status();
        if self.status.is_server_error() && self.error.is_none() {
            self.error = Some(("server-error", format!("the service responded with {}", self.status)));
        }
        response.map(|body| body::observed(body, self))
    }
}

impl BodyObserver for RequestRecord {
    fn on_data(&mut self, bytes: usize) {
        if let Some(access) = &mut self.access {
            access.1.response_bytes += bytes as u64;
        }
    }

    fn on_error(&mut self, error: &BodyError) {
        self.error = Some(("incomplete-response", format!("the response is incomplete: {error}")));
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        let duration = self.started.elapsed();
        if self.status == CLIENT_LEFT && duration >= CALLER_TIMEOUT_MIN {
            self.error = Some(("caller-timeout", "the client stopped waiting for a response".to_owned()));
        }
        let (error_type, error) = self.error.take().unzip();
        self.span.set_number("http.response.status_code", self.status.as_u16().into());
        if let Some(error_type) = error_type {
            self.span.fail(error_type, "");
        }
        if let Some(workload) = &self.workload {
            let labels = [self.method, self.status.as_str(), error_type.unwrap_or_default()];
            workload.record_http_request(labels, duration, error.as_deref());
        }
        if let Some(access) = self.access.take() {
            let (sink, entry) = *access;
            sink.log_access(AccessEntry {
                status: self.status.as_u16(),
                error: error_type,
                duration_ms: duration.as_micros() as f64 / 1e3,
                workload: self.workload.as_ref().map(|workload| workload.name().to_string()),
                ..entry
            });
        }
    }
}
