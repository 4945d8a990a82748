//! One attempt at one replica, or at a node that passes on to one: in process, or over a
//! stream to the node.

use super::body::{self, BODY_TIME_MAX, BodyError, Held, HoldTime, Holding, IngressBody, ends_with_head};
use super::failure::CallFailure;
use super::frame::{
    self, HEAD_BYTES_MAX, HEADERS_ADDED, HEADERS_MAX, Header, RequestHead, ResponseHead, WireFailure,
};
use super::mesh::{LocalService, Mesh};
use super::slow::discarded;
use super::target::Target;
use super::traffic::{Outstanding, Traffic};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::StreamKind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

/// The longest answer that is held so that a death in its middle can be repaired;
/// a longer one is passed on as it comes.
pub const RESPONSE_HELD_MAX: usize = 4 * 1024 * 1024;
/// An answer that does not say how long it is may have no end: it is held no longer than
/// this once it has begun. What was passed on cannot be repaired.
const OPEN_RESPONSE_HELD_TIME_MAX: Duration = Duration::from_millis(250);

/// A request without its body.
#[derive(Debug, Clone)]
pub struct HttpCall {
    /// The workload.
    pub workload: WorkloadName,
    /// The method.
    pub method: http::Method,
    /// Path and query.
    pub target: String,
    /// Host and port as the client named them.
    pub authority: String,
    /// Whether the client used https.
    pub https: bool,
    /// The headers, without those that end at this hop.
    pub headers: HeaderMap,
}

/// Who took the request, before the request is sent.
pub enum Ready<M: Mesh> {
    /// It runs here.
    Local(M::Service),
    /// A stream to its node is open.
    Remote(M::Send, M::Recv),
}

/// Finds the service here, or opens a stream to its node. Nothing has been asked yet.
pub async fn prepare<M: Mesh>(
    mesh: &M,
    workload: &WorkloadName,
    target: Target,
    kind: StreamKind,
    deadline: Instant,
) -> Result<Ready<M>, CallFailure> {
    let node = target.node();
    if node == mesh.id() {
        return mesh.local(workload).map(Ready::Local).ok_or(CallFailure::NotHere);
    }
    match timeout_at(deadline, mesh.open(node, kind)).await {
        Ok(Ok((send, recv))) => Ok(Ready::Remote(send, recv)),
        Ok(Err(why)) => Err(CallFailure::Unreachable { node, beyond: false, why }),
        Err(_) => {
            let why = "its link did not open in time".to_owned();
            Err(CallFailure::Unreachable { node, beyond: false, why })
        }
    }
}

/// Asks the one that is ready and reads the head of its answer, which must be there by the
/// deadline; `hold` reads the body as well, as far as it may be held.
pub async fn run<M: Mesh>(
    mesh: &M,
    call: &HttpCall,
    ready: Ready<M>,
    target: Target,
    body: IngressBody,
    deadline: Instant,
    hold: bool,
) -> Result<Response<IngressBody>, CallFailure> {
    let begun = Instant::now();
    let outstanding = mesh.traffic().begin(&call.workload, target);
    let mut response = match ready {
        Ready::Local(service) => {
            let response = local(call, &service, body, deadline).await;
            if response.is_ok() {
                mesh.traffic().answered_here(&call.workload);
            }
            response?
        }
        // Boxed: every request would copy the room that it takes.
        Ready::Remote(send, recv) => Box::pin(remote::<M>(call, target, send, recv, body, deadline)).await?,
    };
    if ends_with_head(&call.method, response.status()) {
        // A node of the first version sends a body all the same, or says that it broke off.
        drop(discarded(std::mem::replace(response.body_mut(), body::full(Bytes::new())), false));
    }
    let hold = hold.then(|| hold_time(response.headers(), deadline)).flatten();
    finish(mesh.traffic(), call, target.node(), response, outstanding, begun, hold).await
}

/// How long an answer is held; not at all if its reader waits for each piece of it.
fn hold_time(headers: &HeaderMap, deadline: Instant) -> Option<HoldTime> {
    let says = |name: &str, word: &str| {
        let value = headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        value.get(..word.len()).is_some_and(|value| value.eq_ignore_ascii_case(word.as_bytes()))
    };
    if says(CONTENT_TYPE.as_str(), "text/event-stream") || says("x-accel-buffering", "no") {
        return None;
    }
    let now = Instant::now();
    let open = !headers.contains_key(CONTENT_LENGTH);
    Some(HoldTime {
        // One that is slow still reaches its reader in time.
        until: now + deadline.saturating_duration_since(now) / 2,
        after_first: open.then_some(OPEN_RESPONSE_HELD_TIME_MAX),
    })
}

async fn local<S: LocalService>(
    call: &HttpCall,
    service: &S,
    body: IngressBody,
    deadline: Instant,
) -> Result<Response<IngressBody>, CallFailure> {
    let allowed = deadline.saturating_duration_since(Instant::now());
    let request = to_request(call, body)?;
    match timeout_at(deadline, pin!(service.http(request, allowed))).await {
        Ok(response) => response.map(strip),
        Err(_) => Err(CallFailure::DeadlineExceeded(allowed)),
    }
}

async fn remote<M: Mesh>(
    call: &HttpCall,
    target: Target,
    send: M::Send,
    mut recv: M::Recv,
    body: IngressBody,
    deadline: Instant,
) -> Result<Response<IngressBody>, CallFailure> {
    let node = target.node();
    let allowed = deadline.saturating_duration_since(Instant::now());
    let head = to_head(call, &body, allowed, target.relays())?;
    // A task of its own: the replica may answer before it has read everything.
    let sending = AbortOnDropHandle::new(tokio::spawn(send_request(send, head, body)));
    let reading = frame::read_head::<ResponseHead, _>("an answer", &mut recv, HEAD_BYTES_MAX);
    let head = match timeout_at(deadline, reading).await {
        Ok(Ok(head)) => head,
        Ok(Err(e)) => return Err(CallFailure::Broken { node, why: e.to_string() }),
        Err(_) => return Err(CallFailure::DeadlineExceeded(allowed)),
    };
    if let Some(failure) = head.failure {
        return Err(CallFailure::from_wire(node, failure.code, failure.text, allowed));
    }
    // The deadline is for the answer to begin; its end is up to the guest's own time.
    let body = body::guarded(body::from_stream(recv, Instant::now() + BODY_TIME_MAX), sending);
    from_head(head, body).map_err(|error| CallFailure::Broken { node, why: error.to_string() })
}

async fn send_request<W: AsyncWrite + Unpin>(
    mut send: W,
    head: Vec<u8>,
    mut body: IngressBody,
) -> Result<(), BodyError> {
    send.write_all(&head).await?;
    while let Some(piece) = body.frame().await {
        match piece {
            Ok(piece) => {
                if let Some(bytes) = piece.data_ref() {
                    frame::write_chunk(&mut send, bytes).await?;
                }
            }
            Err(e) => {
                let why = if e.is::<LengthLimitError>() { body::too_long() } else { e.to_string() };
                let (code, text) = CallFailure::BadRequest(why).to_wire();
                frame::abort_body(&mut send, &WireFailure { code, text }).await?;
                return Err(e);
            }
        }
    }
    Ok(frame::close_body(&mut send, true).await?)
}

async fn finish(
    traffic: &Arc<Traffic>,
    call: &HttpCall,
    node: NodeId,
    response: Response<IngressBody>,
    outstanding: Outstanding,
    begun: Instant,
    hold: Option<HoldTime>,
) -> Result<Response<IngressBody>, CallFailure> {
    let (parts, body) = response.into_parts();
    let held = match hold {
        Some(_) => Held::new(traffic.held.clone(), RESPONSE_HELD_MAX).collect_for(body, hold).await,
        None => Ok(Holding::NoRoom(body)),
    };
    let body = match held {
        Ok(Holding::Whole(bytes, permit)) => body::guarded(body::full(bytes), permit),
        Ok(Holding::NoRoom(body) | Holding::TooLong(body)) => body::guarded(body, outstanding),
        Err(broken) => {
            let failure = CallFailure::within_body(node, &broken.error);
            if failure.worth_repeating() {
                return Err(failure);
            }
            // The guest failed, and would anywhere: its reader gets what there is.
            broken.into_body()
        }
    };
    traffic.took(&call.workload, begun.elapsed());
    traffic.trust_again(node);
    Ok(Response::from_parts(parts, body))
}

/// Headers that end at this hop (RFC 9110, section 7.6.1).
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Takes away what ends at this hop, and what `connection` names.
pub fn strip_hop_headers(headers: &mut HeaderMap) {
    // Most messages have none, and one look at each name is cheaper than a search for each of these.
    if !headers.keys().any(|name| HOP_BY_HOP.contains(&name.as_str())) {
        return;
    }
    let named: Vec<HeaderName> = headers
        .get_all(http::header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named {
        headers.remove(name);
    }
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
}

fn strip(mut response: Response<IngressBody>) -> Response<IngressBody> {
    strip_hop_headers(response.headers_mut());
    response
}

fn to_head(
    call: &HttpCall,
    body: &IngressBody,
    allowed: Duration,
    relays: Option<u8>,
) -> Result<Vec<u8>, CallFailure> {
    let head = RequestHead {
        workload: call.workload.clone(),
        method: call.method.to_string(),
        target: call.target.clone(),
        authority: call.authority.clone(),
        headers: wire_headers(&call.headers),
        deadline_ms: u64::try_from(allowed.as_millis()).unwrap_or(u64::MAX),
        body_bytes: hyper::body::Body::size_hint(body).exact(),
        relays,
        https: call.https.then_some(true),
    };
    frame::head_bytes(&head, HEAD_BYTES_MAX)
        .ok_or_else(|| CallFailure::BadRequest(format!("the headers are longer than {HEAD_BYTES_MAX} bytes")))
}

/// Headers as they travel.
pub fn wire_headers(headers: &HeaderMap) -> Vec<Header> {
    headers
        .iter()
        .map(|(name, value)| Header { name: name.as_str().to_owned(), value: value.as_bytes().to_vec() })
        .collect()
}

/// Why the head of a request or response from a peer is invalid.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    #[error("more than {} headers", HEADERS_MAX + HEADERS_ADDED)]
    TooManyHeaders,
    #[error("a header's name is not well formed")]
    HeaderName,
    #[error("the value of the header {name} is not well formed")]
    HeaderValue { name: HeaderName },
    #[error("the answer has neither status nor failure")]
    NoStatus,
    #[error("{status} is no HTTP status")]
    InvalidStatus { status: u16 },
    #[error("{status} is no final status")]
    InformationalStatus { status: StatusCode },
}

/// Headers as they came from a peer.
pub fn from_wire_headers(headers: Vec<Header>) -> Result<HeaderMap, HeadError> {
    if headers.len() > HEADERS_MAX + HEADERS_ADDED {
        return Err(HeadError::TooManyHeaders);
    }
    let mut map = HeaderMap::with_capacity(headers.len());
    for header in headers {
        let name: HeaderName = header.name.parse().map_err(|_| HeadError::HeaderName)?;
        let value = HeaderValue::from_bytes(&header.value)
            .map_err(|_| HeadError::HeaderValue { name: name.clone() })?;
        map.append(name, value);
    }
    strip_hop_headers(&mut map);
    Ok(map)
}

fn from_head(head: ResponseHead, body: IngressBody) -> Result<Response<IngressBody>, HeadError> {
    let status = head.status.ok_or(HeadError::NoStatus)?;
    let status = StatusCode::from_u16(status).map_err(|_| HeadError::InvalidStatus { status })?;
    if status.is_informational() {
        return Err(HeadError::InformationalStatus { status });
    }
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = from_wire_headers(head.headers.unwrap_or_default())?;
    Ok(response)
}

/// The request as the guest gets it: absolute, with its host.
pub fn to_request(call: &HttpCall, body: IngressBody) -> Result<Request<IngressBody>, CallFailure> {
    let bad =
        |e: &dyn std::fmt::Display| CallFailure::BadRequest(format!("the request is not well formed: {e}"));
    let uri = http::Uri::builder()
        .scheme(if call.https { "https" } else { "http" })
        .authority(call.authority.as_str())
        .path_and_query(call.target.as_str())
        .build()
        .map_err(|e| bad(&e))?;
    let host = HeaderValue::from_str(&call.authority).map_err(|e| bad(&e))?;
    let length = hyper::body::Body::size_hint(&body).exact();
    let mut request = Request::new(body);
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = call.headers.clone();
    request.headers_mut().insert(HOST, host);
    if let Some(length) = length.filter(|&n| n > 0) {
        request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    Ok(request)
}
