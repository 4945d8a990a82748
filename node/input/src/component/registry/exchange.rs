//! One HTTP exchange with a registry. It times out on silence only, however long it takes as a whole.

use super::innermost;
use bytes::Bytes;
use reqwest::{Client, Request, Response};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

/// The longest time without a byte sent or received.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The end of an upload may wait in buffers, and the registry then stores it. This allows as many times longer.
const AFTER_UPLOAD: u32 = 4;

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("it was silent for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("{}", innermost(.0))]
    Failed(#[from] reqwest::Error),
}

impl ExchangeError {
    pub fn is_timeout(&self) -> bool {
        !matches!(self, Self::Failed(error) if !error.is_timeout())
    }

    /// Whether an established connection broke, so that a retry may succeed.
    pub fn is_interruption(&self) -> bool {
        matches!(self, Self::Failed(error) if !error.is_connect() && !error.is_redirect() && !error.is_builder())
    }
}

/// Sends a request. `sent` counts the bytes of its body that the connection has taken.
pub async fn execute(http: &Client, request: Request, sent: &AtomicU64) -> Result<Response, ExchangeError> {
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
