//! From a client's request to its answer, and failures as answers.

use super::arrival::{self, via};
use super::attempt::HttpCall;
use super::body::{self, BodyError, Held, Holding, IngressBody};
use super::dispatch::{self, Answer, GaveUp};
use super::failure::{CallFailure, without_backtrace};
use super::forwarded::Sender;
use super::lost::while_alive;
use super::mesh::Mesh;
use super::proxies::TrustedProxies;
use super::slow::discarded;
use super::table::{MESH_SUFFIX, RouteEntry};
use super::target::Target;
use super::traffic::Count;
use super::upload;
use super::way::Way;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, RETRY_AFTER, VIA};
use http::uri::Scheme;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use orbweave_model::limit;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The replica that answered: the first digits of its node's id, and its slot.
pub const REPLICA_HEADER: &str = "orbweave-replica";
/// Which attempt the answer came from: 1 when the first replica gave it.
pub const ATTEMPTS_HEADER: &str = "orbweave-attempts";
/// One word for the failure, on answers that are not a guest's.
pub const ERROR_HEADER: &str = "orbweave-error";

/// Answers one request as it came from a client.
pub async fn answer<M: Mesh>(
    mesh: &M,
    sender: Sender,
    proxies: &TrustedProxies,
    request: Request<Incoming>,
) -> Response<IngressBody> {
    let (asks_first, version) = (request.headers().contains_key(EXPECT), request.version());
    let (mut parts, body) = request.into_parts();
    let body = body.map_err(BodyError::from).boxed_unsync();
    let (body, upload_end) = if version == Version::HTTP_2 { upload::End::of(body) } else { (body, None) };
    let body = discarded(body, asks_first);
    let response = match arrival::admit(&mut parts, sender, proxies) {
        Ok(()) => answer_with(mesh, Request::from_parts(parts, body)).await,
        Err((status, text)) => {
            mesh.traffic().count(Count::Request);
            plain(status, text)
        }
    };
    match upload_end {
        Some(end) => end.before_that_of(response).await,
        None if version < Version::HTTP_2 => body::with_its_length(response),
        None => response,
    }
}

/// Answers one request that was admitted, whatever its body came in.
pub async fn answer_with<M: Mesh>(mesh: &M, request: Request<IngressBody>) -> Response<IngressBody> {
    let traffic = mesh.traffic();
    traffic.count(Count::Request);
    let Ok(permit) = traffic.requests.clone().try_acquire_owned() else {
        traffic.count(Count::Error);
        let busy = CallFailure::NoCapacity("this node has too many requests at once".to_owned());
        return refusal(&GaveUp { failure: busy, attempts: 0 });
    };
    let response = match handle(mesh, request).await {
        Ok(answer) => passed_on(mesh, answer),
        Err(Refused::Mesh(gave_up)) => {
            traffic.count(Count::Error);
            refusal(&gave_up)
        }
        Err(Refused::Client(status, text)) => plain(status, text),
    };
    response.map(|body| body::guarded(body, permit))
}

/// Why there is no answer of a guest.
enum Refused {
    /// The mesh could not answer.
    Mesh(GaveUp),
    /// The request is not one to answer.
    Client(StatusCode, String),
}

impl From<GaveUp> for Refused {
    fn from(gave_up: GaveUp) -> Self {
        Self::Mesh(gave_up)
    }
}

async fn handle<M: Mesh>(mesh: &M, request: Request<IngressBody>) -> Result<Answer, Refused> {
    let arrived = Instant::now();
    let (parts, body) = request.into_parts();
    let host = parts.headers.get(HOST).and_then(|h| h.to_str().ok()).map(str::to_owned);
    let routes = mesh.routes();
    let Some(entry) = routes.find(host.as_deref(), parts.uri.path()) else {
        if let Some(failure) = routes.incomplete() {
            return Err(GaveUp { failure, attempts: 0 }.into());
        }
        return Err(Refused::Client(
            StatusCode::NOT_FOUND,
            no_such_service(host.as_deref(), parts.uri.path()),
        ));
    };
    if declared_length(&parts.headers).is_some_and(|n| n > limit::BODY_BYTES_MAX as u64) {
        return Err(too_large());
    }
    let mut headers = parts.headers;
    headers.remove(HOST);
    let call = HttpCall {
        workload: entry.name.clone(),
        method: parts.method,
        target: parts.uri.path_and_query().map_or("/", |t| t.as_str()).to_owned(),
        https: parts.extensions.get() == Some(&Scheme::HTTPS),
        authority: host.filter(|h| !h.is_empty()).unwrap_or_else(|| format!("{}{MESH_SUFFIX}", entry.name)),
        headers,
    };
    let deadline = arrived + entry.deadline;
    if entry.idempotent() {
        repeatable(mesh, entry, call, body, deadline).await
    } else {
        let body = if call.headers.contains_key(EXPECT) { upload::with_leave(body).await } else { body };
        let (body, too_long) = body::limited(body, limit::BODY_BYTES_MAX);
        // Boxed: it is large, and would be copied with each future around it.
        let once = Box::pin(dispatch::once(mesh, entry, &call, body, Way::FROM_HERE, deadline));
        tokio::select! {
            biased;
            () = too_long => Err(too_large()),
            answer = once => Ok(answer.map_err(GaveUp::unrepeated)?),
        }
    }
}

/// Holds the body and sends it as often as it takes.
async fn repeatable<M: Mesh>(
    mesh: &M,
    entry: &RouteEntry,
    mut call: HttpCall,
    body: IngressBody,
    deadline: Instant,
) -> Result<Answer, Refused> {
    let held = Held::new(mesh.traffic().held.clone(), limit::BODY_BYTES_MAX).collect(body);
    let (bytes, _share) = match timeout_at(deadline, held).await {
        Ok(Ok(Holding::Whole(bytes, share))) => (bytes, share),
        Ok(Ok(Holding::NoRoom(_))) => {
            let failure = CallFailure::NoCapacity("this node holds too many bodies at once".to_owned());
            return Err(GaveUp { failure, attempts: 0 }.into());
        }
        Ok(Ok(Holding::TooLong(_))) => return Err(too_large()),
        Ok(Err(e)) => {
            return Err(Refused::Client(StatusCode::BAD_REQUEST, format!("the body broke off: {e}")));
        }
        Err(_) => {
            let text = "the body did not arrive in time".to_owned();
            return Err(Refused::Client(StatusCode::REQUEST_TIMEOUT, text));
        }
    };
    // The body is whole now, however it came in. Only this header tells a guest on another node its length.
    if !bytes.is_empty() || call.headers.contains_key(CONTENT_LENGTH) {
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes.len()));
    }
    Ok(dispatch::repeatable(mesh, Arc::new(call), bytes, entry.deadline, deadline).await?)
}

fn declared_length(headers: &http::HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn too_large() -> Refused {
    Refused::Client(StatusCode::PAYLOAD_TOO_LARGE, body::too_long())
}

fn no_such_service(host: Option<&str>, path: &str) -> String {
    let shown = |text: &str| text.chars().take(200).collect::<String>();
    format!(
        "no service here answers for host {:?} and path {:?}.\n\
         A request finds its service by the Host header (without port, in any case) and by the longest \
         path that its route names. A workload without a route is reached by `orbweave call` alone.\n\
         `orbweave get` lists the workloads and their routes.",
        shown(host.unwrap_or("")),
        shown(path),
    )
}

/// The guest's answer, with who gave it.
fn passed_on<M: Mesh>(mesh: &M, answer: Answer) -> Response<IngressBody> {
    let node = answer.target.node();
    let mut response = match node == mesh.id() {
        true => answer.response,
        false => answer.response.map(|body| while_alive(mesh, node, body)),
    };
    // RFC 9110, section 8.6. Clients of HTTP/2 take a length that no body follows for an error.
    if response.status() == StatusCode::NO_CONTENT {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    let replica = match answer.target {
        Target::Replica(replica) => format!("{}/{}", node.short(), replica.slot),
        Target::Beyond { .. } => format!("{}/beyond", node.short()),
    };
    if let Ok(value) = HeaderValue::try_from(replica) {
        response.headers_mut().insert(const { HeaderName::from_static(REPLICA_HEADER) }, value);
    }
    response
        .headers_mut()
        .insert(const { HeaderName::from_static(ATTEMPTS_HEADER) }, HeaderValue::from(answer.attempt));
    response.headers_mut().append(VIA, via(Version::HTTP_11));
    response
}

/// A failure of the mesh as an answer.
fn refusal(gave_up: &GaveUp) -> Response<IngressBody> {
    let status = gave_up.failure.status();
    let mut response = plain(status, for_clients(&gave_up.failure));
    let headers = response.headers_mut();
    headers.insert(ERROR_HEADER, HeaderValue::from_static(gave_up.failure.word()));
    headers.insert(ATTEMPTS_HEADER, HeaderValue::from(gave_up.attempts));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

fn for_clients(failure: &CallFailure) -> String {
    without_backtrace(&failure.to_string()).to_owned()
}

fn plain(status: StatusCode, text: String) -> Response<IngressBody> {
    let mut response = Response::new(body::full(text + "\n"));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(ERROR_HEADER, HeaderValue::from_static(word(status)));
    response
}

/// One word for what is wrong with a client's request.
fn word(status: StatusCode) -> &'static str {
    match status {
        StatusCode::NOT_FOUND => "no-route",
        StatusCode::REQUEST_TIMEOUT => "deadline-exceeded",
        StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => "too-large",
        StatusCode::NOT_IMPLEMENTED => "not-implemented",
        _ => "bad-request",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_learns_why_a_guest_stopped_and_not_where() {
        let trap = "wasm trap: unreachable; error while executing at wasm backtrace:\n    0: shop!pay";
        let said = for_clients(&CallFailure::Trapped(trap.to_owned()));
        assert_eq!(said, "the guest stopped: wasm trap: unreachable");
    }
}
