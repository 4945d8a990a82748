//! The provider trait for outgoing HTTP requests.

use futures::future::BoxFuture;
use http::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

pub use wasmtime_wasi_http::{Error as HttpError, WasiBody as HttpBody};

/// Timeouts of an outgoing HTTP request. The guest specifies them, and the host caps them at the time that
/// remains for the guest's call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeouts {
    /// Timeout for establishing a connection.
    pub connect: Duration,
    /// Timeout for the first byte of the response, after connecting.
    pub first_byte: Duration,
    /// Timeout between two chunks of the response body.
    pub between_bytes: Duration,
    /// Time for which the guest may leave a response from the mesh unread. Set by the host.
    #[doc(hidden)]
    pub unread: Duration,
}

impl Timeouts {
    /// Creates a value with all timeouts set to `within`.
    pub fn each(within: Duration) -> Self {
        Self { connect: within, first_byte: within, between_bytes: within, unread: within }
    }
}

/// The error of a failed outgoing request.
#[derive(Debug)]
pub struct HttpFailure {
    /// The error code returned to the guest.
    pub code: HttpError,
    /// Optional details for the workload's log.
    pub why: Option<String>,
}

impl From<HttpError> for HttpFailure {
    fn from(code: HttpError) -> Self {
        Self { code, why: None }
    }
}

/// Sends the HTTP requests of one workload. Dropping the returned future cancels the request.
pub trait HttpClient: Send + Sync {
    /// Sends a request whose URI includes a scheme and host. The response body may still be streaming when
    /// the future resolves.
    fn send(
        &self,
        request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Result<Response<HttpBody>, HttpFailure>>;
}

/// An HTTP request extension that identifies the sending instance. Its semaphore has one permit, which
/// reserves one connection exclusively for that instance.
#[derive(Debug, Clone)]
pub struct CallingInstance(pub Arc<Semaphore>);

impl Default for CallingInstance {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}
