//! Pushes a component to a registry.

use super::super::reference::Reference;
use super::exchange::RegistryRequestError;
use super::image::{Described, IMAGE_MANIFEST_MEDIA_TYPE};
use super::retry::RetryCounter;
use super::transfer::Transfer;
use super::{PlainHttp, RegistryClient, sha256_digest};
use bytes::Bytes;
use orbweave_failure::Failure;
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Body, Client, Response, StatusCode, Url};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Size of each chunk of an upload that is passed to the connection.
const UPLOAD_CHUNK_BYTES: usize = 32 << 10;
/// Interval between updates of the upload's progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The result of pushing an image.
pub struct Pushed {
    /// The digest of the image.
    pub digest: String,
}

/// Pushes a component with its image configuration and manifest.
pub async fn push(
    reference: &Reference,
    component: Bytes,
    described: &Described,
    plain_http: &PlainHttp,
) -> Result<Pushed, Failure> {
    let mut registry = RegistryClient::open(reference, plain_http, true)?;
    registry.upload_blob(component).await?;
    registry.upload_blob(described.config.clone().into()).await?;
    let manifest = described.manifest.to_json();
    let (path, digest) = (format!("manifests/{}", reference.version()), sha256_digest(&manifest));
    let response = registry
        .send(&path, |http, url| {
            http.put(url).header(CONTENT_TYPE, IMAGE_MANIFEST_MEDIA_TYPE).body(manifest.clone())
        })
        .await?;
    if !response.status().is_success() {
        return Err(registry.failure_from_error_response(&format!("to accept {reference}"), response).await);
    }
    Ok(Pushed { digest })
}

impl RegistryClient {
    /// Uploads a blob, unless the registry already has it. Each retry starts a new upload session, because a
    /// failed session cannot be resumed.
    async fn upload_blob(&mut self, bytes: Bytes) -> Result<(), Failure> {
        let (digest, mut retries) = (sha256_digest(&bytes), RetryCounter::default());
        while self.send(&format!("blobs/{digest}"), Client::head).await?.status() != StatusCode::OK {
            let mut url = self.start_upload().await?;
            url.query_pairs_mut().append_pair("digest", &digest);
            let outcome = self.send_blob(url, &bytes).await?;
            match self.accept_response_or_wait_for_retry(outcome, &mut retries).await? {
                Some(response) if response.status().is_success() => break,
                Some(response) => {
                    return Err(self
                        .failure_from_error_response(
                            &format!("to accept the component of {}", self.reference),
                            response,
                        )
                        .await);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Starts an upload, and returns the URL to send the blob to.
    async fn start_upload(&mut self) -> Result<Url, Failure> {
        let response =
            self.send("blobs/uploads/", |http, url| http.post(url).header(CONTENT_LENGTH, 0)).await?;
        if response.status() != StatusCode::ACCEPTED {
            return Err(self
                .failure_from_error_response(&format!("to accept {}", self.reference), response)
                .await);
        }
        let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        let location =
            location.ok_or_else(|| self.invalid_response_failure(&"the upload location is missing"))?;
        response.url().join(location).map_err(|e| self.invalid_response_failure(&e))
    }

    async fn send_blob(
        &mut self,
        url: Url,
        bytes: &Bytes,
    ) -> Result<Result<Response, RegistryRequestError>, Failure> {
        let sent = Arc::clone(&self.upload_bytes_sent);
        let mut transfer = Transfer::new(format!("pushing {}", self.reference), bytes.len() as u64);
        let put = |http: &Client, url| {
            let request = http.put(url).header(CONTENT_TYPE, "application/octet-stream");
            request.header(CONTENT_LENGTH, bytes.len()).body(counting_body(bytes, Arc::clone(&sent)))
        };
        let mut uploading = std::pin::pin!(self.send_authorized(url, &put));
        loop {
            tokio::select! {
                outcome = &mut uploading => return outcome,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => transfer.set_progress(sent.load(Ordering::Relaxed)),
            }
        }
    }
}

/// Creates a body that adds the size of each chunk to `sent` as the chunk is read.
fn counting_body(bytes: &Bytes, sent: Arc<AtomicU64>) -> Body {
    let starts = (0..bytes.len()).step_by(UPLOAD_CHUNK_BYTES);
    let chunks: Vec<Bytes> =
        starts.map(|at| bytes.slice(at..bytes.len().min(at + UPLOAD_CHUNK_BYTES))).collect();
    Body::wrap_stream(futures::stream::iter(chunks.into_iter().map(move |chunk| {
        sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        Ok::<_, Infallible>(chunk)
    })))
}
