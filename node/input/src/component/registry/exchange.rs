//! One HTTP exchange with a registry. It times out on silence only, however long it takes as a whole.

use super::innermost;
use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Client, Method, Request, Response};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

/// The longest time without a byte sent or received.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The end of an upload may wait in buffers, and the registry then stores it. This allows as many times longer.
const AFTER_UPLOAD: u32 = 4;
const REDIRECTS_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("it was silent for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("it redirects more than {REDIRECTS_MAX} times")]
    Redirects,
    #[error("{}", innermost(.0))]
    Failed(#[from] reqwest::Error),
}

/// The reason that a TLS handshake failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    /// The server uses TLS, but its certificate was rejected.
    Certificate,
    /// The server's response is not TLS.
    NotTls,
}

impl ExchangeError {
    /// Classifies a failed TLS handshake. reqwest has no type for these errors, so this inspects rustls's message.
    pub fn tls_failure(&self) -> Option<TlsFailure> {
        let Self::Failed(error) = self else { return None };
        let message = innermost(error);
        if message.contains("certificate") {
            Some(TlsFailure::Certificate)
        } else if message.contains("InvalidContentType") || message.contains("corrupt message") {
            Some(TlsFailure::NotTls)
        } else {
            None
        }
    }

    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Silent(_)) || matches!(self, Self::Failed(error) if error.is_timeout())
    }

    /// Whether an established connection broke, so that a retry may succeed.
    pub fn is_interruption(&self) -> bool {
        matches!(self, Self::Failed(error) if !error.is_connect() && !error.is_builder())
    }
}

/// Sends a request, and follows redirects. `sent` counts the bytes of its body that the connection has taken.
///
/// The client must not follow them itself: it restores the login when another host redirects to itself.
pub async fn execute(
    http: &Client,
    mut request: Request,
    sent: &AtomicU64,
) -> Result<Response, ExchangeError> {
    for _ in 0..=REDIRECTS_MAX {
        // A streamed body cannot be sent again.
        let copy = request.try_clone();
        let response = execute_once(http, request, sent).await?;
        match copy.and_then(|copy| redirected(copy, &response)) {
            Some(next) => request = next,
            None => return Ok(response),
        }
    }
    Err(ExchangeError::Redirects)
}

/// The request that follows this response, if it is a redirect. Another origin gets no credentials.
fn redirected(mut request: Request, response: &Response) -> Option<Request> {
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
        // A form for a token service holds a refresh token.
        let is_empty = request.body().and_then(|body| body.as_bytes()).is_none_or(<[u8]>::is_empty);
        if request.method() == Method::POST && !is_empty {
            return None;
        }
    }
    *request.url_mut() = target;
    Some(request)
}

async fn execute_once(http: &Client, request: Request, sent: &AtomicU64) -> Result<Response, ExchangeError> {
    let mut response = std::pin::pin!(http.execute(request));
    let mut silent_periods = 0;
    loop {
        let before = sent.load(Relaxed);
        if let Ok(response) = timeout(SILENCE_MAX, &mut response).await {
            return Ok(response?);
        }
        silent_periods = if sent.load(Relaxed) == before { silent_periods + 1 } else { 0 };
        if silent_periods >= if before > 0 { AFTER_UPLOAD } else { 1 } {
            return Err(ExchangeError::Silent(SILENCE_MAX * silent_periods));
        }
    }
}

/// The next chunk of a body.
pub async fn chunk(response: &mut Response) -> Result<Option<Bytes>, ExchangeError> {
    Ok(timeout(SILENCE_MAX, response.chunk()).await.map_err(|_| ExchangeError::Silent(SILENCE_MAX))??)
}

/// A whole body. None if it has more than `max` bytes.
pub async fn read_whole(mut response: Response, max: usize) -> Result<Option<Vec<u8>>, ExchangeError> {
    let mut body = Vec::new();
    while let Some(chunk) = chunk(&mut response).await? {
        if body.len() + chunk.len() > max {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}
