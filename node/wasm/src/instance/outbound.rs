//! Sends guests' outgoing HTTP requests, made through `wasi:http` 0.2 and 0.3. The node supplies the client
//! ([`HttpClient`]). Without a client, every request is denied.

use super::leftovers::CallBodies;
use crate::providers::http::{CallingInstance, HttpBody, HttpClient, HttpError, HttpFailure, Timeouts};
use crate::stdio::log::ServiceLog;
use http::{HeaderName, Request, Response};
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, RequestOptions, WasiHttpHooks};

/// The `wasi:http` hooks that send one instance's outgoing requests.
#[derive(Default)]
pub(crate) struct OutboundHttpHooks {
    pub(super) http_access: Option<OutboundHttpAccess>,
    /// The request extension that identifies this instance to the HTTP client. Created when the instance
    /// sends its first request.
    caller_identity: Option<CallingInstance>,
    /// `None` if the instance ends with its call.
    pub(super) call_bodies: Option<CallBodies>,
}

pub(super) struct OutboundHttpAccess {
    pub client: Arc<dyn HttpClient>,
    pub logs: Arc<ServiceLog>,
    /// Upper limit for the timeouts of an outgoing request. It is recomputed from the call's remaining time
    /// whenever the guest uses `wasi:http`.
    pub timeout_max: Duration,
    /// The workload's limit on the duration of a call.
    pub call_time: Duration,
}

static FORBIDDEN_HEADERS: [HeaderName; 9] = DEFAULT_FORBIDDEN_HEADERS;

type SendResult = wasmtime_wasi_http::Result<(
    Response<HttpBody>,
    Box<dyn Future<Output = wasmtime_wasi_http::Result<()>> + Send>,
)>;

impl WasiHttpHooks for OutboundHttpHooks {
    /// Returns whether guests may not set the header `name`. Equivalent to the default implementation, but
    /// without an allocation per header.
    fn is_forbidden_header(&mut self, name: &HeaderName) -> bool {
        FORBIDDEN_HEADERS.contains(name)
    }

    fn send_request(
        &mut self,
        mut request: Request<HttpBody>,
        options: Option<RequestOptions>,
        _read: Box<dyn Future<Output = wasmtime_wasi_http::Result<()>> + Send>,
    ) -> Box<dyn Future<Output = SendResult> + Send> {
        let Some(OutboundHttpAccess { client, logs, timeout_max, call_time }) = &self.http_access else {
            return Box::new(ready(Err(HttpError::HttpRequestDenied)));
        };
        let options = options.unwrap_or_default();
        let cap_timeout = |requested: Option<Duration>| requested.unwrap_or(*timeout_max).min(*timeout_max);
        let timeouts = Timeouts {
            connect: cap_timeout(options.connect_timeout),
            first_byte: cap_timeout(options.first_byte_timeout),
            between_bytes: cap_timeout(options.between_bytes_timeout),
            unread: *call_time,
        };
        request.extensions_mut().insert(self.caller_identity.get_or_insert_default().clone());
        let (sent, logs) = (client.send(request, timeouts), Arc::clone(logs));
        let call_bodies = self.call_bodies.clone();
        Box::new(async move {
            match sent.await {
                Ok(mut response) => {
                    if let Some(bodies) = call_bodies {
                        response = response.map(|body| bodies.limit_to_call(body));
                    }
                    // The client drives the connection itself.
                    Ok((response, Box::new(ready(Ok(()))) as Box<_>))
                }
                Err(HttpFailure { code, why: details }) => {
                    details.into_iter().for_each(|details| {
                        logs.log_host_message(format!("an outgoing request failed: {details}"))
                    });
                    Err(code)
                }
            }
        })
    }
}
