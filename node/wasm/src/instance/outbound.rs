//! Outgoing HTTP of guests, by `wasi:http` 0.2 and 0.3: who sends the requests is the driver's business
//! ([`HttpClient`]). Without one each is denied.

use crate::providers::http::{Caller, HttpBody, HttpClient, HttpError, HttpFailure, Timeouts};
use crate::stdio::log::Logs;
use http::{HeaderName, Request, Response};
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, RequestOptions, WasiHttpHooks};

/// The hooks of one instance.
#[derive(Default)]
pub(crate) struct Outbound {
    pub(super) granted: Option<Granted>,
    /// Created with the first request.
    caller: Option<Caller>,
}

pub(super) struct Granted {
    pub client: Arc<dyn HttpClient>,
    pub logs: Arc<Logs>,
    /// What the call had left when it turned to `wasi:http`.
    pub left: Duration,
}

static FORBIDDEN_HEADERS: [HeaderName; 9] = DEFAULT_FORBIDDEN_HEADERS;

type Sent = wasmtime_wasi_http::Result<(
    Response<HttpBody>,
    Box<dyn Future<Output = wasmtime_wasi_http::Result<()>> + Send>,
)>;

impl WasiHttpHooks for Outbound {
    /// As by default, without its allocation for each header.
    fn is_forbidden_header(&mut self, name: &HeaderName) -> bool {
        FORBIDDEN_HEADERS.contains(name)
    }

    fn send_request(
        &mut self,
        mut request: Request<HttpBody>,
        options: Option<RequestOptions>,
        _read: Box<dyn Future<Output = wasmtime_wasi_http::Result<()>> + Send>,
    ) -> Box<dyn Future<Output = Sent> + Send> {
        let Some(Granted { client, logs, left }) = &self.granted else {
            return Box::new(ready(Err(HttpError::HttpRequestDenied)));
        };
        let options = options.unwrap_or_default();
        let within = |asked: Option<Duration>| asked.unwrap_or(*left).min(*left);
        let timeouts = Timeouts {
            connect: within(options.connect_timeout),
            first_byte: within(options.first_byte_timeout),
            between_bytes: within(options.between_bytes_timeout),
        };
        request.extensions_mut().insert(self.caller.get_or_insert_default().clone());
        let (sent, logs) = (client.send(request, timeouts), Arc::clone(logs));
        Box::new(async move {
            match sent.await {
                // The connection is driven by whoever sent it.
                Ok(response) => Ok((response, Box::new(ready(Ok(()))) as Box<_>)),
                Err(HttpFailure { code, why }) => {
                    why.into_iter().for_each(|why| logs.host(format!("a request failed: {why}")));
                    Err(code)
                }
            }
        })
    }
}
