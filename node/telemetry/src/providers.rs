//! Measures and traces the operations of guests, by wrapping their providers.
//!
//! Keys, object names, paths and error texts are not recorded, because they are the application's data.

mod sql;

use crate::span::{Span, SpanKind, method_label, read_traceparent, write_traceparent};
use crate::workload::WorkloadTelemetry;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http::{Request, Response};
use orbweave_wasm::{
    Answer, Answered, Chunks, Container, Containers, Data, HostBindings, HttpBody, HttpClient, HttpFailure,
    ImportedFunction, KeyPage, Later, Message, Messaging, MessagingError, Names, Object, ObjectInfo, Store,
    Stores, Timeouts, TraceContext, Urgency,
};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

const KEYVALUE: &str = "keyvalue";
const BLOBSTORE: &str = "blobstore";

/// A provider whose operations are recorded.
pub struct Observed<P: ?Sized> {
    inner: Arc<P>,
    workload: Arc<WorkloadTelemetry>,
    /// The name of the store, container or interface in the manifest.
    target: Arc<str>,
}

impl WorkloadTelemetry {
    /// Wraps one provider.
    pub fn observe<P: ?Sized>(self: &Arc<Self>, target: &str, inner: Arc<P>) -> Arc<Observed<P>> {
        Arc::new(Observed { inner, workload: Arc::clone(self), target: target.into() })
    }

    /// Wraps all of a component's providers but its links, and counts its resources for this workload.
    pub fn observe_bindings(self: &Arc<Self>, bindings: &mut HostBindings<'_>) {
        let providers = &mut bindings.providers;
        providers.usage = Arc::clone(&self.usage);
        providers.stores = providers.stores.take().map(|inner| self.observe("", inner) as _);
        providers.containers = providers.containers.take().map(|inner| self.observe("", inner) as _);
        providers.sqlite = providers.sqlite.take().map(|inner| self.observe("", inner) as _);
        providers.postgres = providers.postgres.take().map(|inner| self.observe("", inner) as _);
        providers.http = providers.http.take().map(|inner| self.observe("", inner) as _);
        bindings.data = bindings.data.take().map(|inner| self.observe("default", inner) as _);
        bindings.messaging = bindings.messaging.take().map(|inner| self.observe("", inner) as _);
    }
}

impl<P: ?Sized> Observed<P> {
    fn start(&self, kind: &'static str, name: &'static str) -> Operation {
        let mut span = self
            .workload
            .span(TraceContext::current(), SpanKind::Client, || format!("{name} {}", self.target));
        span.set_text("db.system.name", kind);
        span.set_text("db.operation.name", name);
        span.set_text("db.collection.name", &self.target);
        self.start_with_span(kind, name, span)
    }

    fn start_messaging(&self, name: &'static str, topic: &str) -> Operation {
        let mut span =
            self.workload.span(TraceContext::current(), SpanKind::Producer, || format!("{name} {topic}"));
        span.set_text("messaging.system", "orbweave");
        span.set_text("messaging.destination.name", topic);
        self.start_with_span("messaging", name, span)
    }

    fn start_call(&self, function: &str) -> Operation {
        let mut span = self
            .workload
            .span(TraceContext::current(), SpanKind::Client, || format!("{}.{function}", self.target));
        span.set_text("rpc.method", function);
        self.start_with_span("interface", "call", span)
    }

    fn start_with_span(&self, kind: &'static str, name: &'static str, span: Span) -> Operation {
        let (workload, target) = (Arc::clone(&self.workload), Arc::clone(&self.target));
        Operation { workload, kind, name, target, span, started: Instant::now(), error_type: "cancelled" }
    }
}

/// An operation in progress, which is recorded when it is dropped.
struct Operation {
    workload: Arc<WorkloadTelemetry>,
    kind: &'static str,
    name: &'static str,
    target: Arc<str>,
    span: Span,
    started: Instant,
    error_type: &'static str,
}

impl Operation {
    /// Calls `begin` in the context of this operation's span, and records the result of its future.
    fn run<T: 'static, E: 'static>(
        self,
        begin: impl FnOnce() -> BoxFuture<'static, Result<T, E>>,
    ) -> BoxFuture<'static, Result<T, E>> {
        TraceContext::scope(self.span.context(), begin).inspect(|result| self.finish(result.is_ok())).boxed()
    }

    fn finish(mut self, has_succeeded: bool) {
        self.error_type = if has_succeeded { "" } else { "failed" };
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if !self.error_type.is_empty() {
            self.span.fail(self.error_type, "");
        }
        self.workload
            .record_operation([self.kind, self.name, &self.target, self.error_type], self.started.elapsed());
    }
}

impl Stores for Observed<dyn Stores> {
    fn open(&self, name: &str) -> Option<Arc<dyn Store>> {
        Some(self.workload.observe(name, self.inner.open(name)?))
    }
}

impl Store for Observed<dyn Store> {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.start(KEYVALUE, "get").run(|| self.inner.get(keys, within))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        self.start(KEYVALUE, "set").run(|| self.inner.set(changes, within))
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.start(KEYVALUE, "increment").run(|| self.inner.add(key, delta, within))
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.start(KEYVALUE, "swap").run(|| self.inner.swap(key, was, value, within))
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        self.start(KEYVALUE, "list").run(|| self.inner.keys(from, within))
    }
}

impl Data for Observed<dyn Data> {
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        self.start(KEYVALUE, "get").run(|| self.inner.get(keys))
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        self.start(KEYVALUE, "set").run(|| self.inner.set(changes))
    }

    fn add(&self, key: String, delta: u64) -> Later<u64> {
        self.start(KEYVALUE, "increment").run(|| self.inner.add(key, delta))
    }

    fn keys(&self) -> Later<Vec<String>> {
        self.start(KEYVALUE, "list").run(|| self.inner.keys())
    }
}

impl Containers for Observed<dyn Containers> {
    fn open(&self, name: &str) -> Option<Arc<dyn Container>> {
        Some(self.workload.observe(name, self.inner.open(name)?))
    }
}

impl Container for Observed<dyn Container> {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        self.start(BLOBSTORE, "put").run(|| self.inner.put(name, chunks))
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        self.start(BLOBSTORE, "get").run(|| self.inner.get(name, range))
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        self.start(BLOBSTORE, "info").run(|| self.inner.info(name))
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        self.start(BLOBSTORE, "delete").run(|| self.inner.delete(names))
    }

    /// The operation ends with the first name, because the guest decides when it reads the others.
    fn list(&self) -> Names {
        let (mut operation, mut names) = (Some(self.start(BLOBSTORE, "list")), self.inner.list());
        Box::pin(futures::stream::poll_fn(move |cx| {
            let name = ready!(names.poll_next_unpin(cx));
            if let Some(operation) = operation.take() {
                operation.finish(!matches!(name, Some(Err(_))));
            }
            Poll::Ready(name)
        }))
    }
}

impl HttpClient for Observed<dyn HttpClient> {
    fn send(
        &self,
        mut request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>> {
        let method = method_label(request.method());
        let mut span = self.workload.span(TraceContext::current(), SpanKind::Client, || method.to_owned());
        span.set_text("http.request.method", method);
        span.set_text("server.address", request.uri().host().unwrap_or_default());
        // The guest's own header may be covered by a signature.
        if read_traceparent(request.headers()).is_none() {
            write_traceparent(request.headers_mut(), span.context());
        }
        // Identifies the caller to the ingress, if the request stays in the mesh.
        request.extensions_mut().insert(Arc::clone(&self.workload));
        let mut operation = self.start_with_span("http", method, span);
        Box::pin(self.inner.send(request, timeouts).inspect(move |response| {
            let status = response.as_ref().ok().map(Response::status);
            if let Some(status) = status {
                operation.span.set_number("http.response.status_code", status.as_u16().into());
            }
            operation.finish(status.is_some_and(|status| !status.is_server_error()));
        }))
    }
}

impl Messaging for Observed<dyn Messaging> {
    fn body_bytes_max(&self) -> usize {
        self.inner.body_bytes_max()
    }

    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, Result<String, MessagingError>> {
        self.start_messaging("publish", &message.topic).run(|| self.inner.publish(message, urgency, lifetime))
    }

    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Message, MessagingError>> {
        self.start_messaging("request", &topic).run(|| self.inner.request(topic, body, within))
    }
}

impl Answer for Observed<dyn Answer> {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        self.start_call(&function).run(|| self.inner.call(function, params, within))
    }

    fn call_import(&self, function: Arc<ImportedFunction>, params: Vec<u8>, within: Duration) -> Answered {
        self.start_call(&function.name).run(|| self.inner.call_import(function, params, within))
    }
}
