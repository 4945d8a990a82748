//! S3 buckets. Requests go through the workloads' HTTP client, with its address checks and connection limits.

mod credentials;
mod list;
mod transport;

use super::parts::PartSplitter;
use crate::connect::Exit;
use crate::health::{Access, Health};
use crate::http::Client;
use crate::limit;
use crate::tls::Tls;
use credentials::Credentials;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use list::ListError;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as Key;
use object_store::{
    BackoffConfig, Error, GetOptions, GetRange, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    RetryConfig,
};
use orbweave_model::provider_url::S3Address;
use orbweave_model::uses::ContainerUse;
use orbweave_wasm::{Chunks, Container, Later, Names, Object, ObjectInfo};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use transport::Transport;

/// The region where neither the manifest nor the host names one. Most servers accept it.
const REGION: &str = "us-east-1";
/// A missing object and a missing bucket look the same, so the bucket is checked, at most so often.
const BUCKET_CHECK_EVERY: Duration = Duration::from_secs(60);

/// A bucket, or the keys below a prefix in one.
#[derive(Clone)]
pub(crate) struct Bucket(Arc<Shared>);

struct Shared {
    store: AmazonS3,
    address: S3Address,
    region: String,
    credentials: Option<Arc<Credentials>>,
    transport: Transport,
    exit: Arc<Exit>,
    parts: Arc<Semaphore>,
    health: Arc<Health>,
    /// When the bucket was last seen to exist.
    seen: Mutex<Option<Instant>>,
}

impl Bucket {
    /// Call it within a tokio runtime. None if this node cannot read the address.
    pub(super) fn new(
        (name, used): (&str, &ContainerUse),
        (exit, tls): (&Arc<Exit>, &Arc<Tls>),
        secrets: &Path,
        parts: &Arc<Semaphore>,
    ) -> Option<Self> {
        let url = used.s3.as_ref()?;
        let address: S3Address = url.parse().ok()?;
        let transport = Transport(Client::new(address.server.destination().into_iter().collect(), exit, tls));
        let region = used.region.as_deref().or(address.region.as_deref()).unwrap_or(REGION).to_owned();
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(2),
            base: 2.0,
        };
        let retry = RetryConfig {
            backoff,
            max_retries: limit::BUCKET_RETRIES_MAX,
            retry_timeout: limit::BUCKET_ANSWER,
        };
        // In virtual-hosted style the client takes the endpoint as it is, and needs no name.
        let builder = AmazonS3Builder::new()
            .with_endpoint(&address.bucket_url)
            .with_virtual_hosted_style_request(true)
            .with_bucket_name("bucket")
            .with_allow_http(true)
            .with_region(&region)
            .with_retry(retry)
            .with_disable_bulk_delete(true)
            .with_http_connector(transport.clone());
        let credentials = used.secret.as_ref().map(|secret| {
            let secret = (secrets.to_owned(), secret.clone());
            Arc::new(Credentials { secret, server: address.server.clone(), exit: Arc::clone(exit) })
        });
        let builder = match credentials.clone() {
            Some(credentials) => builder.with_credentials(credentials),
            None => builder.with_skip_signature(true),
        };
        Some(Self(Arc::new(Shared {
            store: builder.build().ok()?,
            address,
            region,
            credentials,
            transport,
            exit: Arc::clone(exit),
            parts: Arc::clone(parts),
            health: Health::of(&exit.providers, format!("blobstore.{name}"), url),
            seen: Mutex::default(),
        })))
    }

    /// Fails unless the bucket exists and its login may list it.
    pub async fn check(&self) -> Result<(), String> {
        self.page(None, 1).await.map(drop).map_err(|error| error.to_string())
    }

    /// Fails if the server is down or has no such bucket. Some servers give objects, but no lists.
    pub async fn probe(&self) -> Result<(), String> {
        match self.page(None, 1).await {
            Ok(_) | Err(ListError::Denied) => self.0.health.responded(None),
            Err(ListError::Other(_)) => {}
            Err(error) => return Err(self.failed(error.to_string(), None)),
        }
        *self.0.seen.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        Ok(())
    }

    /// The result for the guest, where "not found" is None unless the bucket is missing.
    async fn found<T>(&self, result: Result<T, Error>) -> Result<Option<T>, String> {
        let Err(Error::NotFound { .. }) = result else { return self.noted(Access::Read, result).map(Some) };
        self.0.health.responded(Some(Access::Read));
        let seen = *self.0.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.is_none_or(|at| at.elapsed() >= BUCKET_CHECK_EVERY) {
            self.probe().await?;
        }
        Ok(None)
    }

    /// The result of a write, for which "not found" concerns the bucket.
    async fn written<T>(&self, result: Result<T, Error>) -> Result<T, String> {
        if let Err(Error::NotFound { .. }) = result {
            self.probe().await?;
        }
        self.noted(Access::Write, result)
    }

    /// Notes the server's health, and words an error. Servers repeat the login's key when they refuse it, so
    /// those messages are replaced.
    fn noted<T>(&self, access: Access, result: Result<T, Error>) -> Result<T, String> {
        result.inspect(|_| self.0.health.responded(Some(access))).map_err(|error| match error {
            Error::NotFound { .. } => "the object or its upload was deleted meanwhile".to_owned(),
            Error::Precondition { .. } => "the object was changed while it was read".to_owned(),
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                self.failed("the server refused it: see its login in `secret`".to_owned(), Some(access))
            }
            error => match innermost(&error) {
                // The response to a bad session token repeats the token.
                text if ["Token</Code>", "<Code>Token", "<Token"].iter().any(|part| text.contains(part)) => {
                    self.failed("the server refused the session token: renew it in `secret`".to_owned(), None)
                }
                text => self.failed(text, None),
            },
        })
    }

    fn failed(&self, reason: String, refused: Option<Access>) -> String {
        self.0.health.failed(&reason, refused);
        reason
    }

    fn key(&self, name: &str) -> Result<Key, String> {
        let whole = format!("{}{name}", self.0.address.prefix);
        let key = Key::parse(&whole).ok().filter(|key| !name.is_empty() && key.as_ref() == whole);
        key.ok_or_else(|| {
            format!(
                "{name:?} is no name for a bucket: it has an empty part between `/`, `..` or a control character"
            )
        })
    }

    async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, String> {
        self.found(self.0.store.head(&self.key(name)?).await).await
    }

    async fn write(self, key: Key, chunks: Chunks) -> Result<(), String> {
        let Shared { store, exit, parts, .. } = &*self.0;
        let room = exit.share.part().await.zip(Arc::clone(parts).acquire_owned().await.ok());
        let _room: (OwnedSemaphorePermit, OwnedSemaphorePermit) = room.ok_or("the node is stopping")?;
        let mut parts = PartSplitter::new(chunks, limit::PART_BYTES);
        let mut part = parts.next().await?;
        if part.len() < limit::PART_BYTES {
            return self.written(store.put(&key, part.into()).await).await.map(drop);
        }
        let mut guard = Upload(None);
        let upload = guard.0.insert(self.written(store.put_multipart(&key).await).await?);
        while !part.is_empty() {
            let is_last = part.len() < limit::PART_BYTES;
            self.noted(Access::Write, upload.put_part(part.into()).await)?;
            if is_last {
                break;
            }
            part = parts.next().await?;
        }
        self.noted(Access::Write, upload.complete().await)?;
        guard.0 = None;
        Ok(())
    }

    /// The bytes of a range, by one request after another for parts of it.
    fn read(self, meta: ObjectMeta, range: Range<u64>) -> Chunks {
        stream::try_unfold(range.start, move |at| {
            let (bucket, key, etag) = (self.clone(), meta.location.clone(), meta.e_tag.clone());
            let end = range.end.min(at.saturating_add(limit::BUCKET_RANGE_BYTES));
            async move {
                if at >= end {
                    return Ok(None);
                }
                let range = Some(GetRange::Bounded(at..end));
                let options = GetOptions { range, if_match: etag, ..GetOptions::default() };
                let result = bucket.noted(Access::Read, bucket.0.store.get_opts(&key, options).await)?;
                Ok::<_, String>(Some((
                    result.into_stream().map(move |chunk| bucket.noted(Access::Read, chunk)),
                    end,
                )))
            }
        })
        .try_flatten()
        .boxed()
    }

    /// One page of the names that guests can use: neither folder markers nor keys such as `a//b`.
    async fn names(&self, token: Option<&str>) -> Result<list::Page, String> {
        let (keys, next) = match self.page(token, limit::KEYS_LISTED_MAX).await {
            Ok(page) => page,
            Err(denied @ ListError::Denied) => return Err(denied.to_string()),
            Err(error) => return Err(self.failed(error.to_string(), None)),
        };
        self.0.health.responded(None);
        let names = keys.iter().filter_map(|key| key.strip_prefix(&self.0.address.prefix));
        Ok((names.filter(|name| self.key(name).is_ok()).map(str::to_owned).collect(), next))
    }
}

/// A multipart upload. It is aborted if this is dropped while it holds one.
struct Upload(Option<Box<dyn MultipartUpload>>);

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move { timeout(limit::BUCKET_ANSWER, upload.abort()).await });
        }
    }
}

/// The root cause of an error, shortened.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string().chars().take(limit::BUCKET_ERROR_CHARS_MAX).collect()
}

impl Container for Bucket {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let (bucket, key) = (self.clone(), self.key(&name));
        async move { bucket.write(key?, chunks).await }.boxed()
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let bucket = self.clone();
        async move {
            let Some(meta) = bucket.head(&name).await? else { return Ok(None) };
            let range = range.start.min(meta.size)..range.end.min(meta.size);
            let size_bytes = range.end.saturating_sub(range.start);
            Ok(Some(Object { size_bytes, chunks: bucket.read(meta, range) }))
        }
        .boxed()
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let bucket = self.clone();
        let info =
            |meta: ObjectMeta| ObjectInfo { size_bytes: meta.size, written: meta.last_modified.into() };
        async move { Ok(bucket.head(&name).await?.map(info)) }.boxed()
    }

    fn list(&self) -> Names {
        let bucket = self.clone();
        let pages = stream::try_unfold(Some(None::<String>), move |token| {
            let bucket = bucket.clone();
            async move {
                let Some(token) = token else { return Ok(None) };
                let (names, next) = bucket.names(token.as_deref()).await?;
                Ok::<_, String>(Some((stream::iter(names).map(Ok), next.map(Some))))
            }
        });
        pages.try_flatten().boxed()
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        let bucket = self.clone();
        async move {
            let keys = names.iter().map(|name| bucket.key(name)).collect::<Result<Vec<_>, _>>()?;
            let mut deleted = bucket.0.store.delete_stream(stream::iter(keys.into_iter().map(Ok)).boxed());
            while let Some(result) = deleted.next().await {
                bucket.found(result).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
