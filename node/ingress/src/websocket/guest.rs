//! The guest's side of one connection: sends its events to a replica, and applies the responses.

use super::session::EventHandler;
use crate::attempt::{HttpCall, from_wire_headers, to_wire_headers};
use crate::body::{self, Held, Holding, IngressBody};
use crate::channels::{CONNECTION_PREFIX, Confirmation, Ending, Membership, OUTBOX_BYTES_MAX};
use crate::dispatch::{self, Answer, DispatchError};
use crate::failure::CallFailure;
use crate::fair_permits::{ClientAddress, FairPermit};
use crate::forwarded::comma_separated_header_items;
use crate::mesh::Mesh;
use crate::node_down::abort_on_node_down;
use crate::record::RequestRecord;
use crate::routing::RoutingState;
use crate::table::RouteEntry;
use crate::traffic::TrafficCounter;
use crate::websocket_protocol::headers::{EVENTS_TYPE, has_events};
use crate::websocket_protocol::{Event, Kind};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_LENGTH, HOST, SEC_WEBSOCKET_EXTENSIONS};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use orbweave_model::{NodeId, wire};
use serde::Deserialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Time for which events wait for a replica that can take them. It covers the replacement of a lost node.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(60);
/// The first and the longest delay before events are sent again.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// Maximum number of a connection's `Meta-*` headers.
const META_HEADERS_MAX: usize = 32;
/// Maximum size of a connection's `Meta-*` headers.
const META_BYTES_MAX: usize = 8 * 1024;

pub struct Guest<M> {
    mesh: M,
    membership: Arc<Membership>,
    client: Option<ClientAddress>,
    /// The request without its headers.
    call: HttpCall,
    /// The headers, encoded. A header map is several times as large, and keeps hyper's read buffer alive.
    headers: Box<[u8]>,
    meta: Vec<(HeaderName, HeaderValue)>,
    deadline: Duration,
    is_idempotent: bool,
    /// With GRIP, the prefix that marks a message for the client.
    message_prefix: Option<String>,
    keep_alive_interval: Option<Duration>,
    /// Whether the guest has closed the connection or failed. It then gets only the last event.
    has_ended: bool,
}

/// A control message of GRIP.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase", deny_unknown_fields)]
enum Control {
    Subscribe { channel: String },
    Unsubscribe { channel: String },
}

impl<M: Mesh> Guest<M> {
    pub fn new(
        mesh: &M,
        entry: &RouteEntry,
        call: &HttpCall,
        membership: Arc<Membership>,
        client: Option<ClientAddress>,
    ) -> Self {
        let mut headers = to_wire_headers(&call.headers);
        // Each request starts its own trace.
        headers.retain(|header| !matches!(header.name.as_str(), "traceparent" | "tracestate"));
        Self {
            mesh: mesh.clone(),
            membership,
            client,
            call: HttpCall { headers: HeaderMap::new(), ..call.clone() },
            headers: wire::encode(&headers).into(),
            meta: Vec::new(),
            deadline: entry.deadline,
            is_idempotent: entry.idempotent(),
            message_prefix: None,
            keep_alive_interval: None,
            has_ended: false,
        }
    }

    /// Sends `OPEN`. The response has the status 200 if the guest has accepted the connection.
    pub async fn open(&mut self, call: HttpCall, id: &str) -> Result<Answer, DispatchError> {
        // First, so that the guest can push to the connection as soon as it knows its ID.
        if let Ok(Some(confirmation)) = self.membership.subscribe(&format!("{CONNECTION_PREFIX}{id}")) {
            confirmation.wait().await;
        }
        let mut answer =
            self.send(&call, Bytes::from_static(b"OPEN\r\n"), Instant::now() + self.deadline, true).await?.0;
        if !answer.response.status().is_success() {
            return Ok(answer);
        }
        let failed = |failure| DispatchError { failure, attempt_count: answer.attempt };
        let mut events =
            self.read_events(&mut answer.response, answer.target.node()).await.map_err(failed)?;
        if !Event::take_from(&mut events).is_ok_and(|event| event.kind == Kind::Open) {
            return Err(failed(invalid_response("its response to OPEN does not start with OPEN")));
        }
        self.message_prefix = message_prefix(answer.response.headers());
        self.apply(answer.response.headers(), events).await.map_err(failed)?;
        *answer.response.status_mut() = StatusCode::OK;
        Ok(answer)
    }

    /// Sends events as a request that is recorded like a client's, and applies the response.
    async fn exchange(&mut self, events: Bytes) -> Result<(), CallFailure> {
        let (give_up_at, permits) =
            (Instant::now() + REPLICA_WAIT_MAX, self.membership.event_permits.clone());
        let _turn = timeout_at(give_up_at, permits.acquire()).await.map_err(|_| too_many_requests())?;
        let (mut parts, ()) = Request::new(()).into_parts();
        (parts.method, parts.uri) = (Method::POST, self.call.target.parse().unwrap_or_default());
        let headers = minicbor::decode(&self.headers).unwrap_or_default();
        parts.headers = from_wire_headers(headers).unwrap_or_default();
        parts.headers.extend(self.meta.iter().cloned());
        parts.headers.extend(HeaderValue::from_str(&self.call.authority).map(|host| (HOST, host)));
        self.client.map(|client| parts.extensions.insert(client));
        self.call.https.then(|| parts.extensions.insert(Scheme::HTTPS));
        let traffic = self.mesh.traffic().clone();
        traffic.increment_counter(TrafficCounter::Request);
        let mut record = RequestRecord::start(traffic.telemetry(), &mut parts);
        self.mesh
            .routes()
            .workload(&self.call.workload)
            .inspect(|entry| record.set_route(traffic.telemetry(), entry));
        parts.headers.remove(HOST);
        let call = HttpCall { headers: parts.headers, ..self.call.clone() };
        let mut status = Response::new(body::full(""));
        let result = async {
            let (mut answer, permit) =
                self.send(&call, events, give_up_at, false).await.map_err(|e| e.failure)?;
            let events = self.read_events(&mut answer.response, answer.target.node()).await?;
            drop(permit);
            self.apply(answer.response.headers(), events).await
        };
        let result = result.await;
        if let Err(failure) = &result {
            traffic.increment_counter(TrafficCounter::Error);
            record.set_failure(failure);
            *status.status_mut() = failure.status();
        }
        drop(record.finish(status));
        result
    }

    /// Sends events, and again as long as no guest can have read them. A handshake has a permit already, and its
    /// client does not wait for a replica.
    async fn send(
        &self,
        call: &HttpCall,
        events: Bytes,
        give_up_at: Instant,
        is_handshake: bool,
    ) -> Result<(Answer, Option<FairPermit>), DispatchError> {
        let mut delay = RETRY_DELAYS.0;
        loop {
            let (mut call, (body, is_taken)) = (call.clone(), revocable_body(events.clone()));
            call.headers.insert(CONTENT_LENGTH, events.len().into());
            let error = match self.attempt(call, body, is_handshake).await {
                Ok(sent) => return Ok(sent),
                Err(error) => error,
            };
            let was_read = is_taken.swap(true, Relaxed);
            let may_repeat = match &error.failure {
                CallFailure::NoReplica(_) | CallFailure::NoCapacity(_) => !is_handshake,
                CallFailure::DeadlineExceeded(_) => !was_read,
                failure if failure.untouched() => true,
                failure => failure.worth_repeating() && (self.is_idempotent || !was_read),
            };
            if !may_repeat || Instant::now() + delay >= give_up_at {
                return Err(error);
            }
            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAYS.1);
        }
    }

    async fn attempt(
        &self,
        mut call: HttpCall,
        body: IngressBody,
        has_permit: bool,
    ) -> Result<(Answer, Option<FairPermit>), DispatchError> {
        let (mesh, routes) = (&self.mesh, self.mesh.routes());
        let failed = |failure| DispatchError { failure, attempt_count: 0 };
        let entry = routes
            .workload(&call.workload)
            .filter(|_| mesh.traffic().channels().route(&call.workload).is_some());
        let entry = entry.ok_or_else(|| failed(CallFailure::NoSuchWorkload(call.workload.clone())))?;
        let (namespace, name) = routes.isolation().namespaces.split(entry.name.as_str());
        let sender = (None::<&str>, self.membership.client);
        let permit =
            (!has_permit).then(|| mesh.traffic().client_request_permits.try_acquire(namespace, name, sender));
        let permit = permit.map(|permit| permit.ok_or_else(|| failed(too_many_requests()))).transpose()?;
        let deadline = Instant::now() + self.deadline;
        let answer =
            dispatch::send_at_most_once(mesh, entry, &mut call, body, RoutingState::LOCAL_ORIGIN, deadline);
        Ok((answer.await?, permit))
    }

    /// Takes the body of a response, which must be events.
    async fn read_events(
        &self,
        response: &mut Response<IngressBody>,
        node: NodeId,
    ) -> Result<Bytes, CallFailure> {
        let (status, has_events) = (response.status(), has_events(response.headers()));
        if !status.is_success() {
            return Err(invalid_response(format!("it responded to events with {status}")));
        }
        let body =
            abort_on_node_down(&self.mesh, node, std::mem::replace(response.body_mut(), body::full("")));
        let held = Held::new(self.mesh.traffic().body_buffer_budget_kib.clone(), OUTBOX_BYTES_MAX);
        match timeout(self.deadline, held.collect(body)).await {
            Ok(Ok(Holding::Whole(events, _))) if has_events || events.is_empty() => Ok(events),
            Ok(Ok(Holding::Whole(..))) => Err(invalid_response(format!("its response is not {EVENTS_TYPE}"))),
            Ok(Ok(Holding::TooLong(_))) => {
                Err(invalid_response(format!("its events exceed {OUTBOX_BYTES_MAX} bytes")))
            }
            Ok(Ok(Holding::NoRoom(_))) => {
                Err(CallFailure::NoCapacity("this node has no memory left".to_owned()))
            }
            Ok(Err(error)) => Err(CallFailure::within_body(node, &error)),
            Err(_) => Err(CallFailure::DeadlineExceeded(self.deadline)),
        }
    }

    /// Applies a response. A subscription is in effect before any message that follows it is sent.
    async fn apply(&mut self, headers: &HeaderMap, mut events: Bytes) -> Result<(), CallFailure> {
        self.apply_headers(headers)?;
        let mut confirmations: Vec<Confirmation> = Vec::new();
        while !events.is_empty() && !self.has_ended {
            let Event { kind, content } = Event::take_from(&mut events).map_err(invalid_response)?;
            let content = match (&self.message_prefix, kind) {
                (_, Kind::Open) => continue,
                (Some(_), Kind::Text | Kind::Binary) if content.starts_with(b"c:") => {
                    confirmations.extend(self.control(&content[2..])?);
                    continue;
                }
                (Some(prefix), Kind::Text | Kind::Binary) => content
                    .strip_prefix(prefix.as_bytes())
                    .ok_or_else(|| invalid_response("with GRIP, a message must start with m: or c:"))?,
                _ => &content,
            };
            futures::future::join_all(confirmations.drain(..).map(Confirmation::wait)).await;
            self.has_ended = matches!(kind, Kind::Close | Kind::Disconnect);
            let Membership { channels, outbox, .. } = &*self.membership;
            match kind {
                Kind::Disconnect => outbox.close(Ending::Guest, ""),
                _ => outbox.push(channels.message(kind, content).map_err(invalid_response)?),
            }
            tokio::task::coop::consume_budget().await;
        }
        self.membership.channels.limit_memory();
        futures::future::join_all(confirmations.into_iter().map(Confirmation::wait)).await;
        Ok(())
    }

    fn control(&self, json: &[u8]) -> Result<Option<Confirmation>, CallFailure> {
        match serde_json::from_slice(json)
            .map_err(|error| invalid_response(format!("invalid control: {error}")))?
        {
            // A leaf keeps the pushes to its own connections, so nobody else may listen to them.
            Control::Subscribe { channel } if channel.starts_with(CONNECTION_PREFIX) => {
                Err(invalid_response(format!("a channel's name must not start with `{CONNECTION_PREFIX}`")))
            }
            Control::Subscribe { channel } => self.membership.subscribe(&channel).map_err(invalid_response),
            Control::Unsubscribe { channel } => {
                self.membership.unsubscribe(|other| other == channel);
                Ok(None)
            }
        }
    }

    fn apply_headers(&mut self, headers: &HeaderMap) -> Result<(), CallFailure> {
        for (name, value) in headers.iter().filter(|(name, _)| name.as_str().starts_with("set-meta-")) {
            let name = name.as_str()["set-".len()..].parse::<HeaderName>().map_err(invalid_response)?;
            self.meta.retain(|(other, _)| *other != name);
            self.meta.extend((!value.is_empty()).then(|| (name, value.clone())));
        }
        let bytes: usize = self.meta.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        if self.meta.len() > META_HEADERS_MAX || bytes > META_BYTES_MAX {
            self.meta.clear();
            return Err(invalid_response(format!(
                "meta data exceeds {META_HEADERS_MAX} headers or {META_BYTES_MAX} bytes"
            )));
        }
        if let Some(value) = headers.get("keep-alive-interval") {
            let seconds =
                value.to_str().ok().and_then(|text| text.parse::<u32>().ok()).filter(|seconds| *seconds > 0);
            self.keep_alive_interval = seconds.map(|seconds| Duration::from_secs(seconds.into()));
        }
        Ok(())
    }
}

impl<M: Mesh> EventHandler for Guest<M> {
    fn deliver(mut self: Box<Self>, events: Bytes) -> BoxFuture<'static, Box<dyn EventHandler>> {
        Box::pin(async move {
            let first = Event::take_from(&mut events.clone());
            let is_last = first.is_ok_and(|event| matches!(event.kind, Kind::Close | Kind::Disconnect));
            if (is_last || !self.has_ended)
                && let Err(failure) = self.exchange(events).await
            {
                self.has_ended = true;
                // As for requests, the cause of a trap can name what only the service's log may show.
                let (ending, reason) = match &failure {
                    CallFailure::Trapped(why) if why.starts_with(INVALID_RESPONSE) => {
                        (Ending::GuestFailed, why.as_str())
                    }
                    CallFailure::NoSuchWorkload(_) => (Ending::Deleted, failure.word()),
                    _ if failure.status() == StatusCode::SERVICE_UNAVAILABLE => {
                        (Ending::Unavailable, failure.word())
                    }
                    _ => (Ending::GuestFailed, failure.word()),
                };
                self.membership.outbox.close(ending, reason);
            }
            self as Box<dyn EventHandler>
        })
    }

    fn keep_alive_interval(&self) -> Option<Duration> {
        self.keep_alive_interval
    }
}

/// Returns a body and a flag. Whoever sets the flag first has the events: the body's reader, or the next attempt.
fn revocable_body(events: Bytes) -> (IngressBody, Arc<AtomicBool>) {
    let is_taken = Arc::<AtomicBool>::default();
    if events.is_empty() {
        return (body::full(events), is_taken);
    }
    let flag = is_taken.clone();
    let frame = futures::stream::once(async move {
        match flag.swap(true, Relaxed) {
            false => Ok(Frame::data(events)),
            true => Err("the events went to another replica".into()),
        }
    });
    (StreamBody::new(frame).boxed_unsync(), is_taken)
}

/// Returns the prefix of messages if the guest has chosen GRIP.
fn message_prefix(headers: &HeaderMap) -> Option<String> {
    let extensions = comma_separated_header_items(headers, &SEC_WEBSOCKET_EXTENSIONS);
    let mut parameters =
        extensions.map(|extension| extension.split(';').map(str::trim)).find_map(|mut parts| {
            parts.next().is_some_and(|name| name.eq_ignore_ascii_case("grip")).then_some(parts)
        })?;
    let prefix = parameters.find_map(|parameter| parameter.strip_prefix("message-prefix="));
    Some(prefix.map_or("m:", |prefix| prefix.trim_matches('"')).chars().take(32).collect())
}

const INVALID_RESPONSE: &str = "WebSocket handler failed: ";

fn invalid_response(why: impl std::fmt::Display) -> CallFailure {
    CallFailure::Trapped(format!("{INVALID_RESPONSE}{why}"))
}

fn too_many_requests() -> CallFailure {
    CallFailure::NoCapacity("this node has too many concurrent requests".to_owned())
}
