//! Object containers in S3 buckets. Requests use the workload's HTTP client, so its address checks and
//! connection limits apply.

mod credentials;
mod list;
mod transport;

use super::parts::UploadPartReader;
use crate::connect::WorkloadEgress;
use crate::health::{AccessKind, ProviderHealth};
use crate::http::WorkloadHttpClient;
use crate::limit;
use crate::tls::TlsClient;
use credentials::S3CredentialProvider;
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
use transport::S3Transport;

/// The region used if neither the manifest nor the host name specifies one. Most servers accept it.
const DEFAULT_REGION: &str = "us-east-1";
/// Minimum interval between checks that the bucket exists. The checks are needed because a missing object and
/// a missing bucket produce the same error.
const BUCKET_EXISTENCE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A client for an S3 bucket, or for the keys under a prefix in a bucket.
#[derive(Clone)]
pub(crate) struct BucketClient(Arc<BucketClientInner>);

struct BucketClientInner {
    s3_client: AmazonS3,
    address: S3Address,
    region: String,
    credentials: Option<Arc<S3CredentialProvider>>,
    transport: S3Transport,
    egress: Arc<WorkloadEgress>,
    upload_part_permits: Arc<Semaphore>,
    health: Arc<ProviderHealth>,
    /// The time at which the bucket was last confirmed to exist.
    bucket_last_confirmed_at: Mutex<Option<Instant>>,
}

impl BucketClient {
    /// Creates a client, or returns `None` if this node cannot parse the address. Must be called within a
    /// tokio runtime.
    pub(super) fn new(
        (name, used): (&str, &ContainerUse),
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
        secrets: &Path,
        parts: &Arc<Semaphore>,
    ) -> Option<Self> {
        let url = used.s3.as_ref()?;
        let address: S3Address = url.parse().ok()?;
        let transport = S3Transport(WorkloadHttpClient::new(
            address.server.destination().into_iter().collect(),
            egress,
            tls,
        ));
        let region =
            used.region.as_deref().or(address.region.as_deref()).unwrap_or(DEFAULT_REGION).to_owned();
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
        // In virtual-hosted style the client uses the endpoint unchanged, so the bucket name is a dummy.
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
            Arc::new(S3CredentialProvider {
                credentials_ref: secret,
                server: address.server.clone(),
                egress: Arc::clone(egress),
            })
        });
        let builder = match credentials.clone() {
            Some(credentials) => builder.with_credentials(credentials),
            None => builder.with_skip_signature(true),
        };
        Some(Self(Arc::new(BucketClientInner {
            s3_client: builder.build().ok()?,
            address,
            region,
            credentials,
            transport,
            egress: Arc::clone(egress),
            upload_part_permits: Arc::clone(parts),
            health: ProviderHealth::get_or_create(&egress.provider_health, format!("blobstore.{name}"), url),
            bucket_last_confirmed_at: Mutex::default(),
        })))
    }

    /// Checks that the bucket exists and that the credentials may list it.
    pub async fn check_list_access(&self) -> Result<(), String> {
        self.list_page(None, 1).await.map(drop).map_err(|error| error.to_string())
    }

    /// Checks that the server is up and has the bucket. A denied listing is not an error, because some
    /// servers allow reading objects but not listing them.
    pub async fn check_bucket_exists(&self) -> Result<(), String> {
        match self.list_page(None, 1).await {
            Ok(_) | Err(ListError::AccessDenied) => self.0.health.record_response(None),
            Err(ListError::Other(_)) => {}
            Err(error) => return Err(self.record_failure(error.to_string(), None)),
        }
        *self.0.bucket_last_confirmed_at.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Instant::now());
        Ok(())
    }

    /// Converts the result of an S3 read into the result for the guest. A missing object becomes `None`, but
    /// a missing bucket is an error.
    async fn handle_read_result<T>(&self, result: Result<T, Error>) -> Result<Option<T>, String> {
        let Err(Error::NotFound { .. }) = result else {
            return self.record_health_and_convert_error(AccessKind::Read, result).map(Some);
        };
        self.0.health.record_response(Some(AccessKind::Read));
        let seen = *self.0.bucket_last_confirmed_at.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.is_none_or(|at| at.elapsed() >= BUCKET_EXISTENCE_CHECK_INTERVAL) {
            self.check_bucket_exists().await?;
        }
        Ok(None)
    }

    /// Converts the result of an S3 write into the result for the guest. After a "not found" error, checks
    /// whether the bucket exists.
    async fn handle_write_result<T>(&self, result: Result<T, Error>) -> Result<T, String> {
        if let Err(Error::NotFound { .. }) = result {
            self.check_bucket_exists().await?;
        }
        self.record_health_and_convert_error(AccessKind::Write, result)
    }

    /// Updates the server's health status with a request's result, and converts any error into a message.
    /// Authentication errors get a fixed message, because the server's own message may contain the access
    /// key.
    fn record_health_and_convert_error<T>(
        &self,
        access: AccessKind,
        result: Result<T, Error>,
    ) -> Result<T, String> {
        result.inspect(|_| self.0.health.record_response(Some(access))).map_err(|error| match error {
            Error::NotFound { .. } => "the object or its upload was deleted during the operation".to_owned(),
            Error::Precondition { .. } => "the object was changed while it was read".to_owned(),
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => self.record_failure(
                "the server refused the request: check the credentials in `secret`".to_owned(),
                Some(access),
            ),
            error => match root_cause_message(&error) {
                // The response to an invalid session token echoes the token.
                text if ["Token</Code>", "<Code>Token", "<Token"].iter().any(|part| text.contains(part)) => {
                    self.record_failure(
                        "the server refused the session token: renew the token in `secret`".to_owned(),
                        None,
                    )
                }
                text => self.record_failure(text, None),
            },
        })
    }

    fn record_failure(&self, reason: String, refused: Option<AccessKind>) -> String {
        self.0.health.record_failure(&reason, refused);
        reason
    }

    fn object_key(&self, name: &str) -> Result<Key, String> {
        let full_name = format!("{}{name}", self.0.address.key_prefix);
        let key = Key::parse(&full_name).ok().filter(|key| !name.is_empty() && key.as_ref() == full_name);
        key.ok_or_else(|| {
            format!(
                "{name:?} is not a valid object name in a bucket: it contains an empty segment between `/`, \
                 `..` or a control character"
            )
        })
    }

    async fn fetch_object_metadata(&self, name: &str) -> Result<Option<ObjectMeta>, String> {
        self.handle_read_result(self.0.s3_client.head(&self.object_key(name)?).await).await
    }

    async fn write_object(self, key: Key, chunks: Chunks) -> Result<(), String> {
        let BucketClientInner { s3_client: store, egress, upload_part_permits: parts, .. } = &*self.0;
        let permits = egress
            .resource_quota
            .acquire_upload_part_permit()
            .await
            .zip(Arc::clone(parts).acquire_owned().await.ok());
        let _permits: (OwnedSemaphorePermit, OwnedSemaphorePermit) = permits.ok_or("the node is stopping")?;
        let mut parts = UploadPartReader::new(chunks, limit::PART_BYTES);
        let mut part = parts.next().await?;
        if part.len() < limit::PART_BYTES {
            return self.handle_write_result(store.put(&key, part.into()).await).await.map(drop);
        }
        let mut guard = AbortUploadOnDrop(None);
        let upload = guard.0.insert(self.handle_write_result(store.put_multipart(&key).await).await?);
        while !part.is_empty() {
            let is_last = part.len() < limit::PART_BYTES;
            self.record_health_and_convert_error(AccessKind::Write, upload.put_part(part.into()).await)?;
            if is_last {
                break;
            }
            part = parts.next().await?;
        }
        self.record_health_and_convert_error(AccessKind::Write, upload.complete().await)?;
        guard.0 = None;
        Ok(())
    }

    /// Streams a byte range of an object, using consecutive range requests.
    fn read_range(self, meta: ObjectMeta, range: Range<u64>) -> Chunks {
        stream::try_unfold(range.start, move |at| {
            let (bucket, key, etag) = (self.clone(), meta.location.clone(), meta.e_tag.clone());
            let end = range.end.min(at.saturating_add(limit::BUCKET_RANGE_BYTES));
            async move {
                if at >= end {
                    return Ok(None);
                }
                let range = Some(GetRange::Bounded(at..end));
                let options = GetOptions { range, if_match: etag, ..GetOptions::default() };
                let result = bucket.record_health_and_convert_error(
                    AccessKind::Read,
                    bucket.0.s3_client.get_opts(&key, options).await,
                )?;
                Ok::<_, String>(Some((
                    result
                        .into_stream()
                        .map(move |chunk| bucket.record_health_and_convert_error(AccessKind::Read, chunk)),
                    end,
                )))
            }
        })
        .try_flatten()
        .boxed()
    }

    /// Lists one page of object names. Skips keys that guests cannot use, such as directory markers and
    /// `a//b`.
    async fn list_names(&self, token: Option<&str>) -> Result<list::ObjectKeyPage, String> {
        let (keys, next) = match self.list_page(token, limit::KEYS_LISTED_MAX).await {
            Ok(page) => page,
            Err(denied @ ListError::AccessDenied) => return Err(denied.to_string()),
            Err(error) => return Err(self.record_failure(error.to_string(), None)),
        };
        self.0.health.record_response(None);
        let names = keys.iter().filter_map(|key| key.strip_prefix(&self.0.address.key_prefix));
        Ok((names.filter(|name| self.object_key(name).is_ok()).map(str::to_owned).collect(), next))
    }
}

/// A guard that aborts a multipart upload when dropped.
struct AbortUploadOnDrop(Option<Box<dyn MultipartUpload>>);

impl Drop for AbortUploadOnDrop {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move { timeout(limit::BUCKET_ANSWER, upload.abort()).await });
        }
    }
}

/// Returns the truncated message of an error's root cause.
fn root_cause_message(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string().chars().take(limit::BUCKET_ERROR_CHARS_MAX).collect()
}

impl Container for BucketClient {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let (bucket, key) = (self.clone(), self.object_key(&name));
        async move { bucket.write_object(key?, chunks).await }.boxed()
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let bucket = self.clone();
        async move {
            let Some(meta) = bucket.fetch_object_metadata(&name).await? else { return Ok(None) };
            let range = range.start.min(meta.size)..range.end.min(meta.size);
            let size_bytes = range.end.saturating_sub(range.start);
            Ok(Some(Object { size_bytes, chunks: bucket.read_range(meta, range) }))
        }
        .boxed()
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let bucket = self.clone();
        let info =
            |meta: ObjectMeta| ObjectInfo { size_bytes: meta.size, written: meta.last_modified.into() };
        async move { Ok(bucket.fetch_object_metadata(&name).await?.map(info)) }.boxed()
    }

    fn list(&self) -> Names {
        let bucket = self.clone();
        let pages = stream::try_unfold(Some(None::<String>), move |token| {
            let bucket = bucket.clone();
            async move {
                let Some(token) = token else { return Ok(None) };
                let (names, next) = bucket.list_names(token.as_deref()).await?;
                Ok::<_, String>(Some((stream::iter(names).map(Ok), next.map(Some))))
            }
        });
        pages.try_flatten().boxed()
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        let bucket = self.clone();
        async move {
            let keys = names.iter().map(|name| bucket.object_key(name)).collect::<Result<Vec<_>, _>>()?;
            let mut deleted =
                bucket.0.s3_client.delete_stream(stream::iter(keys.into_iter().map(Ok)).boxed());
            while let Some(result) = deleted.next().await {
                bucket.handle_read_result(result).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
