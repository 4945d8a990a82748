//! Pulls a component from a registry.

use super::super::reference::{Reference, is_digest};
use super::exchange::{self, RegistryRequestError};
use super::image::{ACCEPTED_MEDIA_TYPES, Descriptor, Manifest};
use super::retry::RetryCounter;
use super::transfer::Transfer;
use super::{PlainHttp, RegistryClient, read_body, sanitize_for_terminal, sha256_digest};
use crate::words;
use bytes::Bytes;
use orbweave_failure::Failure;
use reqwest::header::ACCEPT;
use reqwest::{Client, Response, StatusCode};
use serde::Deserialize;

/// Maximum size of an image manifest that is downloaded. Registries must accept manifests of at least this
/// size.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Maximum size of the tag list that is fetched to suggest alternatives for an unknown tag.
const TAG_LIST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of nested indexes that are followed to find an image.
const NESTED_INDEXES_MAX: usize = 3;
/// Maximum number of tags listed in an error.
const LISTED_TAGS_MAX: usize = 10;

/// A component pulled from a registry.
pub struct Pulled {
    /// The component's binary, verified against the digest in the manifest.
    pub bytes: Bytes,
    /// The image digest that the reference resolved to.
    pub digest: String,
}

#[derive(Deserialize)]
struct TagListResponse {
    tags: Option<Vec<String>>,
}

/// Downloads the WebAssembly component that a registry image contains.
pub async fn pull(reference: &Reference, plain_http: &PlainHttp) -> Result<Pulled, Failure> {
    let mut registry = RegistryClient::open(reference, plain_http, false)?;
    let (mut manifest, digest) = registry.fetch_manifest(reference.version()).await?;
    for _ in 0..NESTED_INDEXES_MAX {
        let Some(image) = manifest.select_single_image() else { break };
        manifest = registry.fetch_manifest(registry.validated_digest(image)?).await?.0;
    }
    let layer = manifest.component(reference)?;
    let bytes = registry.fetch_layer(layer).await?;
    manifest.ignored_layers_note(reference, layer).iter().for_each(|note| words::note(note));
    Ok(Pulled { bytes, digest })
}

impl RegistryClient {
    /// Fetches the manifest with the given tag or digest, and returns it with its digest.
    async fn fetch_manifest(&mut self, version: &str) -> Result<(Manifest, String), Failure> {
        let get = |http: &Client, url| http.get(url).header(ACCEPT, ACCEPTED_MEDIA_TYPES);
        let response = self.send(&format!("manifests/{version}"), get).await?;
        let reference = &self.reference;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND if version == reference.version() => {
                return Err(self.not_found_failure().await);
            }
            _ => {
                return Err(self
                    .failure_from_error_response(&format!("to serve {reference}"), response)
                    .await);
            }
        }
        let body = read_body(response, MANIFEST_BYTES_MAX).await.map_err(|e| self.connection_failure(&e))?;
        let body = body.ok_or_else(|| {
            self.invalid_response_failure(&format!("a manifest of more than {MANIFEST_BYTES_MAX} bytes"))
        })?;
        let digest = sha256_digest(&body);
        if is_digest(version) && version != digest {
            return Err(
                self.invalid_response_failure(&format!("the manifest for {version} has the digest {digest}"))
            );
        }
        let manifest = serde_json::from_slice(&body).map_err(|e| self.invalid_response_failure(&e))?;
        Ok((manifest, digest))
    }

    /// Validates and returns a descriptor's digest, which becomes part of a URL.
    fn validated_digest<'a>(&self, descriptor: &'a Descriptor) -> Result<&'a str, Failure> {
        let unsupported = || {
            self.invalid_response_failure(&format!(
                "{} is not a SHA-256 digest",
                sanitize_for_terminal(&descriptor.digest)
            ))
        };
        is_digest(&descriptor.digest).then_some(descriptor.digest.as_str()).ok_or_else(unsupported)
    }

    async fn fetch_layer(&mut self, layer: &Descriptor) -> Result<Bytes, Failure> {
        let (path, mut retries) =
            (format!("blobs/{}", self.validated_digest(layer)?), RetryCounter::default());
        let bytes = loop {
            let response = self.send(&path, Client::get).await?;
            if response.status() != StatusCode::OK {
                return Err(self
                    .failure_from_error_response(
                        &format!("to serve the component of {}", self.reference),
                        response,
                    )
                    .await);
            }
            match self.download(response, layer.size).await {
                Ok(bytes) => break bytes,
                Err(error) => drop(self.accept_response_or_wait_for_retry(Err(error), &mut retries).await?),
            }
        };
        if bytes.len() as u64 != layer.size || sha256_digest(&bytes) != layer.digest {
            let (reference, digest) = (&self.reference, &layer.digest);
            return Err(self.invalid_response_failure(&format!(
                "the component of {reference} does not match the digest in its manifest ({digest})"
            )));
        }
        Ok(bytes.into())
    }

    /// Downloads a response body with a progress bar, stopping as soon as the body exceeds the expected
    /// `size`.
    async fn download(&self, mut response: Response, size: u64) -> Result<Vec<u8>, RegistryRequestError> {
        let (mut transfer, mut bytes) =
            (Transfer::new(format!("reading {}", self.reference), size), Vec::new());
        while bytes.len() as u64 <= size
            && let Some(chunk) = exchange::read_chunk(&mut response).await?
        {
            bytes.extend_from_slice(&chunk);
            transfer.set_progress(bytes.len() as u64);
        }
        Ok(bytes)
    }

    /// Builds the error for a missing image, listing the repository's other tags if there are any.
    async fn not_found_failure(&mut self) -> Failure {
        let failure = Failure::new(format!("{} was not found", self.reference));
        let tags = match self.send("tags/list", Client::get).await {
            Ok(response) if response.status() == StatusCode::OK => {
                read_body(response, TAG_LIST_BYTES_MAX).await.ok().flatten()
            }
            _ => None,
        };
        let tags = tags
            .and_then(|body| serde_json::from_slice::<TagListResponse>(&body).ok())
            .and_then(|list| list.tags);
        match tags.filter(|tags| !tags.is_empty()) {
            Some(tags) => {
                let listed: Vec<String> =
                    tags.iter().rev().take(LISTED_TAGS_MAX).map(|tag| sanitize_for_terminal(tag)).collect();
                failure.fix(format!("use one of the available tags: {}", listed.join(", ")))
            }
            None => failure.fix(format!(
                "correct the image name, or push the image: `orbweave push main.wasm {}`",
                self.reference
            )),
        }
    }
}
