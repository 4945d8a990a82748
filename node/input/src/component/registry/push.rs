//! Pushes a component to a registry.

use super::super::reference::Reference;
use super::exchange::ExchangeError;
use super::image::{Described, IMAGE};
use super::retry::Retries;
use super::transfer::Transfer;
use super::{PlainHttp, Registry, digest};
use bytes::Bytes;
use orbweave_failure::Failure;
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Body, Client, Response, StatusCode, Url};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What is handed to the connection at once.
const PIECE_BYTES: usize = 32 << 10;
/// How often progress is shown.
const SHOWN_EVERY: Duration = Duration::from_millis(200);

/// What a registry has now.
pub struct Pushed {
    /// The digest of the image.
    pub digest: String,
}

/// Pushes a component with its description.
pub async fn push(
    reference: &Reference,
    component: Bytes,
    described: &Described,
    plain: &PlainHttp,
) -> Result<Pushed, Failure> {
    let mut registry = Registry::open(reference, plain, true)?;
    registry.upload(component).await?;
    registry.upload(described.config.clone().into()).await?;
    let manifest = described.manifest.to_json();
    let (path, digest) = (format!("manifests/{}", reference.version()), digest(&manifest));
    let answer = registry
        .send(&path, |http, url| http.put(url).header(CONTENT_TYPE, IMAGE).body(manifest.clone()))
        .await?;
    if !answer.status().is_success() {
        return Err(registry.refused(&format!("to take {reference}"), answer).await);
    }
    Ok(Pushed { digest })
}

impl Registry {
    /// Uploads a blob, unless the registry has it. A retry starts a new upload, since a failed one is unusable.
    async fn upload(&mut self, bytes: Bytes) -> Result<(), Failure> {
        let (digest, mut retries) = (digest(&bytes), Retries::default());
        while self.send(&format!("blobs/{digest}"), Client::head).await?.status() != StatusCode::OK {
            let mut url = self.start_upload().await?;
            url.query_pairs_mut().append_pair("digest", &digest);
            let outcome = self.send_blob(url, &bytes).await?;
            match self.settle(outcome, &mut retries).await? {
                Some(answer) if answer.status().is_success() => break,
                Some(answer) => {
                    return Err(self
                        .refused(&format!("to take the component of {}", self.reference), answer)
                        .await);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Returns where to send the blob.
    async fn start_upload(&mut self) -> Result<Url, Failure> {
        let answer =
            self.send("blobs/uploads/", |http, url| http.post(url).header(CONTENT_LENGTH, 0)).await?;
        if answer.status() != StatusCode::ACCEPTED {
            return Err(self.refused(&format!("to take {}", self.reference), answer).await);
        }
        let location = answer.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        let location = location.ok_or_else(|| self.broken(&"it does not say where to upload"))?;
        answer.url().join(location).map_err(|e| self.broken(&e))
    }

    async fn send_blob(
        &mut self,
        url: Url,
        bytes: &Bytes,
    ) -> Result<Result<Response, ExchangeError>, Failure> {
        let sent = Arc::clone(&self.sent);
        let mut transfer = Transfer::new(format!("pushing {}", self.reference), bytes.len() as u64);
        let put = |http: &Client, url| {
            let request = http.put(url).header(CONTENT_TYPE, "application/octet-stream");
            request.header(CONTENT_LENGTH, bytes.len()).body(counted(bytes, Arc::clone(&sent)))
        };
        let mut uploading = std::pin::pin!(self.send_authorized(url, &put));
        loop {
            tokio::select! {
                outcome = &mut uploading => return outcome,
                () = tokio::time::sleep(SHOWN_EVERY) => transfer.at(sent.load(Ordering::Relaxed)),
            }
        }
    }
}

/// A body that counts what was taken of it.
fn counted(bytes: &Bytes, sent: Arc<AtomicU64>) -> Body {
    let starts = (0..bytes.len()).step_by(PIECE_BYTES);
    let pieces: Vec<Bytes> = starts.map(|at| bytes.slice(at..bytes.len().min(at + PIECE_BYTES))).collect();
    Body::wrap_stream(futures::stream::iter(pieces.into_iter().map(move |piece| {
        sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Ok::<_, Infallible>(piece)
    })))
}
