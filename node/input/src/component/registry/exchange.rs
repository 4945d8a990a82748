//! One HTTP exchange with a registry. It has an idle timeout, but no limit on its total duration.

use super::root_cause_message;
use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Client, Method, Request, Response};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum time that a registry request may go without sending or receiving a byte.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Factor by which the idle timeout is extended once an upload has started. The last bytes may still be in
/// buffers, and the registry needs time to store the blob.
const UPLOAD_IDLE_TIMEOUT_MULTIPLIER: u32 = 4;
const REDIRECTS_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
pub enum RegistryRequestError {
    #[error("the request timed out after {} s without any data", .0.as_secs())]
    IdleTimeout(Duration),
    #[error("more than {REDIRECTS_MAX} redirects")]
    TooManyRedirects,
    #[error("{}", root_cause_message(.0))]
    Http(#[from] reqwest::Error),
}

/// The reason that a TLS handshake failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    /// The server uses TLS, but its certificate was rejected.
    CertificateRejected,
    /// The server's response is not TLS.
    NotTls,
}

impl RegistryRequestError {
    /// Classifies a failed TLS handshake. reqwest has no type for these errors, so this inspects rustls's message.
    pub fn tls_failure(&self) -> Option<TlsFailure> {
        let Self::Http(error) = self else { return None };
        let message = root_cause_message(error);
        if message.contains("certificate") {
            Some(TlsFailure::CertificateRejected)
        } else if message.contains("InvalidContentType") || message.contains("corrupt message") {
            Some(TlsFailure::NotTls)
        } else {
            None
        }
    }

    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::IdleTimeout(_)) || matches!(self, Self::Http(error) if error.is_timeout())
    }

    /// Returns whether an established connection broke, so that a retry may succeed.
    pub fn is_connection_interrupted(&self) -> bool {
        matches!(self, Self::Http(error) if !error.is_connect() && !error.is_builder())
    }
}

/// Sends a request and follows redirects. `sent` counts the body bytes passed to the connection.
///
/// Automatic redirects must be disabled in the HTTP client. Otherwise the client would leak the credentials
/// when a third-party host redirects to one of its own URLs.
pub async fn execute_with_redirects(
    http: &Client,
    mut request: Request,
    sent: &AtomicU64,
) -> Result<Response, RegistryRequestError> {
    for _ in 0..=REDIRECTS_MAX {
        // A streamed body cannot be sent again.
        let copy = request.try_clone();
        let response = execute_once(http, request, sent).await?;
        match copy.and_then(|copy| build_redirected_request(copy, &response)) {
            Some(next) => request = next,
            None => return Ok(response),
        }
    }
    Err(RegistryRequestError::TooManyRedirects)
}

/// Returns the next request if `response` is a redirect. Credentials are never sent to another origin.
fn build_redirected_request(mut request: Request, response: &Response) -> Option<Request> {
    let target = request.url().join(response.headers().get(LOCATION)?.to_str().ok()?).ok()?;
    match response.status().as_u16() {
        303 if request.method() != Method::HEAD => {
            (*request.method_mut(), *request.body_mut()) = (Method::GET, None);
            request.headers_mut().remove(CONTENT_TYPE);
            request.headers_mut().remove(CONTENT_LENGTH);
        }
        301..=303 | 307 | 308 => {}
        _ => return None,
    }
    if target.origin() != request.url().origin() {
        request.headers_mut().remove(AUTHORIZATION);
        // The form sent to a token service contains a refresh token.
        let is_empty = request.body().and_then(|body| body.as_bytes()).is_none_or(<[u8]>::is_empty);
        if request.method() == Method::POST && !is_empty {
            return None;
        }
    }
    *request.url_mut() = target;
    Some(request)
}

async fn execute_once(
    http: &Client,
    request: Request,
    sent: &AtomicU64,
) -> Result<Response, RegistryRequestError> {
    let mut response = std::pin::pin!(http.execute(request));
    let mut idle_periods = 0;
    loop {
        let before = sent.load(Relaxed);
        if let Ok(response) = timeout(IDLE_TIMEOUT, &mut response).await {
            return Ok(response?);
        }
        idle_periods = if sent.load(Relaxed) == before { idle_periods + 1 } else { 0 };
        if idle_periods >= if before > 0 { UPLOAD_IDLE_TIMEOUT_MULTIPLIER } else { 1 } {
            return Err(RegistryRequestError::IdleTimeout(IDLE_TIMEOUT * idle_periods));
        }
    }
}

/// Reads the next chunk of a body, subject to the idle timeout.
pub async fn read_chunk(response: &mut Response) -> Result<Option<Bytes>, RegistryRequestError> {
    Ok(timeout(IDLE_TIMEOUT, response.chunk())
        .await
        .map_err(|_| RegistryRequestError::IdleTimeout(IDLE_TIMEOUT))??)
}

/// Reads a whole body. Returns `None` if it exceeds `max` bytes.
pub async fn read_body(mut response: Response, max: usize) -> Result<Option<Vec<u8>>, RegistryRequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = read_chunk(&mut response).await? {
        if body.len() + chunk.len() > max {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}
