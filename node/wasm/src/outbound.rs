//! Outgoing HTTP of guests, by `wasi:http` 0.2 and 0.3: who sends the requests is the driver's business
//! ([`HttpClient`]). Without one each is denied.

use crate::links::patience;
use crate::log::Logs;
use crate::state::State;
use futures::future::BoxFuture;
use http::{HeaderName, Request, Response};
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, RequestOptions, WasiHttpHooks};

pub use wasmtime_wasi_http::{Error as HttpError, WasiBody as HttpBody};

/// How long a request may wait, by what the guest says and what its call has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeouts {
    /// For a connection.
    pub connect: Duration,
    /// For the beginning of the response, once it is connected.
    pub first_byte: Duration,
    /// Between two pieces of the response's body.
    pub between_bytes: Duration,
}

impl Timeouts {
    /// The same time for each.
    pub fn each(within: Duration) -> Self {
        Self { connect: within, first_byte: within, between_bytes: within }
    }
}

/// Why there is no response.
#[derive(Debug)]
pub struct HttpFailure {
    /// What the guest is told.
    pub code: HttpError,
    /// What its log is told beside, where there is more to say.
    pub why: Option<String>,
}

impl From<HttpError> for HttpFailure {
    fn from(code: HttpError) -> Self {
        Self { code, why: None }
    }
}

/// Sends the HTTP requests of one workload. Dropping what it returns ends the request.
pub trait HttpClient: Send + Sync {
    /// Sends a request whose URI names scheme and host. The response's body may still come.
    fn send(
        &self,
        request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>>;
}

/// An extension of a request that identifies the sending instance. Its one permit is the instance's right to a
/// connection that other instances cannot use up.
#[derive(Debug, Clone)]
pub struct Caller(pub Arc<Semaphore>);

impl Default for Caller {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

/// The hooks of one instance.
#[derive(Default)]
pub(crate) struct Outbound {
    granted: Option<Granted>,
    /// Created with the first request.
    caller: Option<Caller>,
}

struct Granted {
    client: Arc<dyn HttpClient>,
    logs: Arc<Logs>,
    /// What the call had left when it turned to `wasi:http`.
    left: Duration,
}

impl State {
    /// Called before the guest is served by `wasi:http`.
    pub(crate) fn prepare_outbound(&mut self) {
        if self.service().providers.http.is_none() {
            return;
        }
        let left = patience(self);
        let service = self.service();
        let granted = service.providers.http.clone().map(|client| Granted {
            client,
            logs: Arc::clone(&service.logs),
            left,
        });
        self.outbound().granted = granted;
    }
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
