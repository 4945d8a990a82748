//! The provider trait for outgoing HTTP requests.

use futures::future::BoxFuture;
use http::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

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
