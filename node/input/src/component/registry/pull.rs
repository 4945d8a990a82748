//! Reads a component from a registry.

use super::super::reference::{Reference, is_digest};
use super::exchange::{self, ExchangeError};
use super::image::{Descriptor, MANIFESTS, Manifest};
use super::retry::Retries;
use super::transfer::Transfer;
use super::{PlainHttp, Registry, digest, printable, read_whole};
use crate::words;
use bytes::Bytes;
use orbweave_failure::Failure;
use reqwest::header::ACCEPT;
use reqwest::{Client, Response, StatusCode};
use serde::Deserialize;

/// A manifest: what registries must take at least.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// A list of tags that is looked at to help with a wrong one.
const TAGS_BYTES_MAX: usize = 1 << 20;
/// Indexes that may lead to an image, one within the other.
const INDEXES_MAX: usize = 3;
/// Tags that an error names.
const TAGS_NAMED_MAX: usize = 10;

/// A component that a registry had.
pub struct Pulled {
    /// Its bytes, which have the digest that the image names.
    pub bytes: Bytes,
    /// The digest of the image: what its tag meant.
    pub digest: String,
}

#[derive(Deserialize)]
struct Tags {
    tags: Option<Vec<String>>,
}

/// Reads the component of an image.
pub async fn pull(reference: &Reference, plain: &PlainHttp) -> Result<Pulled, Failure> {
    let mut registry = Registry::open(reference, plain, false)?;
    let (mut manifest, digest) = registry.manifest(reference.version()).await?;
    for _ in 0..INDEXES_MAX {
        let Some(image) = manifest.only_image() else { break };
        manifest = registry.manifest(registry.digest_of(image)?).await?.0;
    }
    let layer = manifest.component(reference)?;
    let bytes = registry.layer(layer).await?;
    manifest.left_out(reference, layer).iter().for_each(|note| words::note(note));
    Ok(Pulled { bytes, digest })
}

impl Registry {
    /// The manifest with this tag or digest, and its digest.
    async fn manifest(&mut self, version: &str) -> Result<(Manifest, String), Failure> {
        let get = |http: &Client, url| http.get(url).header(ACCEPT, MANIFESTS);
        let answer = self.send(&format!("manifests/{version}"), get).await?;
        let reference = &self.reference;
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND if version == reference.version() => return Err(self.not_there().await),
            _ => return Err(self.refused(&format!("to give {reference}"), answer).await),
        }
        let body = read_whole(answer, MANIFEST_BYTES_MAX).await.map_err(|e| self.unreachable(&e))?;
        let body =
            body.ok_or_else(|| self.broken(&format!("a manifest of more than {MANIFEST_BYTES_MAX} bytes")))?;
        let digest = digest(&body);
        if is_digest(version) && version != digest {
            return Err(self.broken(&format!("what it gives for {version} has the digest {digest}")));
        }
        let manifest = serde_json::from_slice(&body).map_err(|e| self.broken(&e))?;
        Ok((manifest, digest))
    }

    /// A descriptor's digest, which becomes part of a URL.
    fn digest_of<'a>(&self, descriptor: &'a Descriptor) -> Result<&'a str, Failure> {
        let unsupported = || self.broken(&format!("{} is no SHA-256 digest", printable(&descriptor.digest)));
        is_digest(&descriptor.digest).then_some(descriptor.digest.as_str()).ok_or_else(unsupported)
    }

    async fn layer(&mut self, layer: &Descriptor) -> Result<Bytes, Failure> {
        let (path, mut retries) = (format!("blobs/{}", self.digest_of(layer)?), Retries::default());
        let bytes = loop {
            let answer = self.send(&path, Client::get).await?;
            if answer.status() != StatusCode::OK {
                return Err(self
                    .refused(&format!("to give the component of {}", self.reference), answer)
                    .await);
            }
            match self.download(answer, layer.size).await {
                Ok(bytes) => break bytes,
                Err(error) => drop(self.settle(Err(error), &mut retries).await?),
            }
        };
        if bytes.len() as u64 != layer.size || digest(&bytes) != layer.digest {
            let (reference, digest) = (&self.reference, &layer.digest);
            return Err(self.broken(&format!(
                "the component of {reference} is not the one that its manifest names ({digest})"
            )));
        }
        Ok(bytes.into())
    }

    /// Reads a body, but not much beyond the expected size.
    async fn download(&self, mut response: Response, size: u64) -> Result<Vec<u8>, ExchangeError> {
        let (mut transfer, mut bytes) =
            (Transfer::new(format!("reading {}", self.reference), size), Vec::new());
        while bytes.len() as u64 <= size
            && let Some(chunk) = exchange::chunk(&mut response).await?
        {
            bytes.extend_from_slice(&chunk);
            transfer.at(bytes.len() as u64);
        }
        Ok(bytes)
    }

    /// There is no such image: maybe there are others of its name.
    async fn not_there(&mut self) -> Failure {
        let failure = Failure::new(format!("there is no {}", self.reference));
        let tags = match self.send("tags/list", Client::get).await {
            Ok(answer) if answer.status() == StatusCode::OK => {
                read_whole(answer, TAGS_BYTES_MAX).await.ok().flatten()
            }
            _ => None,
        };
        let tags =
            tags.and_then(|body| serde_json::from_slice::<Tags>(&body).ok()).and_then(|list| list.tags);
        match tags.filter(|tags| !tags.is_empty()) {
            Some(tags) => {
                let named: Vec<String> =
                    tags.iter().rev().take(TAGS_NAMED_MAX).map(|tag| printable(tag)).collect();
                failure.fix(format!("it has the tags {}", named.join(", ")))
            }
            None => failure
                .fix(format!("correct the name, or push it: `orbweave push main.wasm {}`", self.reference)),
        }
    }
}
