//! Key-value operations on a JetStream bucket. The bucket is the stream `KV_NAME`, and a key's value is the
//! last message on the subject `$KV.NAME.KEY`.
//!
//! The key-value API of `async-nats` is not used, because it reads from any replica, its listings miss keys
//! that are being written, and its errors do not indicate whether a write may have been applied.

use super::connection::{Connection, Dialer};
use crate::limit;
use crate::stores::link::{AccessKind, ReconnectingStoreClient, StoreRequestError};
use crate::stores::{SizeLimitError, check_key_lengths};
use async_nats::{HeaderMap, StatusCode};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// JetStream error code for "no message found".
const MESSAGE_NOT_FOUND_CODE: u64 = 10_037;
const STREAM_NOT_FOUND_CODE: u64 = 10_059;
const STORAGE_FAILED_CODE: u64 = 10_077;
const OUT_OF_RESOURCES_CODES: [u64; 3] = [10_002, 10_023, 10_047];
const WRONG_LAST_SEQUENCE_CODE: u64 = 10_071;
/// JetStream error code for a conditional write while another write to the same key is being replicated.
/// Servers before version 2.11 return `WRONG_LAST_SEQUENCE_CODE` instead.
const CONCURRENT_WRITE_CODE: u64 = 10_164;

/// The first server version that is safe for conditional writes on replicated buckets. Earlier ones can
/// accept two writes with the same revision.
const FIRST_VERSION_WITH_SAFE_CONDITIONAL_WRITES: [u64; 3] = [2, 9, 21];
const OPERATION_HEADER: &str = "KV-Operation";
/// Maximum number of concurrent reads per operation.
const CONCURRENT_READS_MAX: usize = 32;

/// A handle for one operation on a bucket, with the operation's deadline.
pub(super) struct BucketOperation {
    pub client: Arc<ReconnectingStoreClient<Dialer>>,
    pub deadline: Instant,
}

/// A key's value and the revision of its last change. The revision is 0 if the key was never written.
pub(super) struct KeyEntry {
    pub value: Option<Vec<u8>>,
    revision: u64,
}

impl BucketOperation {
    pub async fn get_values(&self, keys: &[String]) -> Result<Vec<Option<Vec<u8>>>, String> {
        keys.iter().try_for_each(|key| self.validate_key(key))?;
        let (mut entries, mut values, mut bytes) = (std::pin::pin!(self.read_entries(keys)), Vec::new(), 0);
        while let Some(KeyEntry { value, .. }) = entries.try_next().await? {
            bytes += value.as_ref().map_or(0, Vec::len);
            if bytes > limit::ANSWER_BYTES_MAX {
                return Err(self.client.format_error(&SizeLimitError::ResponseTooLarge.to_string()));
            }
            values.push(value);
        }
        Ok(values)
    }

    /// Applies the changes one by one. If one fails, the earlier ones remain applied.
    pub async fn apply_changes(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), String> {
        changes.iter().try_for_each(|(key, _)| self.validate_key(key))?;
        for (done, (key, value)) in changes.into_iter().enumerate() {
            let earlier = if done > 0 { "; earlier keys have been written" } else { "" };
            self.write_key(&key, value.map(Bytes::from), None).await.map_err(|error| error + earlier)?;
        }
        Ok(())
    }

    pub async fn increment(&self, key: &str, delta: i64) -> Result<i64, String> {
        self.validate_key(key)?;
        loop {
            let KeyEntry { value, revision } = self.read_entry(key).await?;
            let number = value.map_or(Some(0), |value| std::str::from_utf8(&value).ok()?.parse::<i64>().ok());
            let number = number
                .ok_or_else(|| self.client.format_error(&format!("the value of {key:?} is not a number")))?;
            let too_large = || self.client.format_error(&format!("incrementing {key:?} would overflow"));
            let sum = number.checked_add(delta).ok_or_else(too_large)?;
            if self.write_key(key, Some(sum.to_string().into()), Some(revision)).await? {
                return Ok(sum);
            }
        }
    }

    pub async fn compare_and_swap(
        &self,
        key: &str,
        expected: Option<&[u8]>,
        value: Bytes,
    ) -> Result<bool, String> {
        self.validate_key(key)?;
        loop {
            let entry = self.read_entry(key).await?;
            if entry.value.as_deref() != expected {
                return Ok(false);
            }
            if self.write_key(key, Some(value.clone()), Some(entry.revision)).await? {
                return Ok(true);
            }
        }
    }

    pub fn read_entries<'a>(
        &'a self,
        keys: &'a [String],
    ) -> impl Stream<Item = Result<KeyEntry, String>> + 'a {
        stream::iter(0..keys.len()).map(|at| self.read_entry(&keys[at])).buffered(CONCURRENT_READS_MAX)
    }

    /// Reads a key's entry from the stream's leader.
    async fn read_entry(&self, key: &str) -> Result<KeyEntry, String> {
        let query = &json!({ "last_by_subj": self.subject_for_key(key) });
        let read = |connection: Arc<Connection>| async move {
            let response =
                self.call_stream_api(&connection, "MSG.GET", query, &[MESSAGE_NOT_FOUND_CODE]).await?;
            let Ok(response) = response else { return Ok(KeyEntry { value: None, revision: 0 }) };
            let message = &response["message"];
            let bytes = |field: &str| {
                BASE64
                    .decode(message[field].as_str().unwrap_or_default().as_bytes())
                    .map_err(|_| malformed_response_fault())
            };
            let value = (!is_deletion(&bytes("hdrs")?)).then_some(bytes("data")?);
            Ok(KeyEntry { value, revision: message["seq"].as_u64().ok_or_else(malformed_response_fault)? })
        };
        self.client.request((AccessKind::Read, self.deadline), read).await
    }

    /// Requests information about the bucket's JetStream stream (`STREAM.INFO`) from the server.
    pub async fn fetch_stream_info(&self, query: &Value) -> Result<Value, String> {
        let read = |connection: Arc<Connection>| async move {
            self.call_stream_api(&connection, "INFO", query, &[])
                .await?
                .map_err(|_| malformed_response_fault())
        };
        self.client.request((AccessKind::Read, self.deadline), read).await
    }

    /// Writes a key, or deletes it if `value` is `None`. If `revision` is given, returns `false` without
    /// writing unless it is the key's current revision.
    async fn write_key(
        &self,
        key: &str,
        value: Option<Bytes>,
        revision: Option<u64>,
    ) -> Result<bool, String> {
        let mut headers = HeaderMap::new();
        if value.is_none() {
            headers.insert(OPERATION_HEADER, "DEL");
        }
        if let Some(revision) = revision {
            headers.insert("Nats-Expected-Last-Subject-Sequence", revision.to_string());
        }
        let (subject, headers, payload) = (&self.subject_for_key(key), &headers, &value.unwrap_or_default());
        let write = |connection: Arc<Connection>| async move {
            let mut conflicts: &[u64] = &[];
            if revision.is_some() {
                self.check_server_version(&connection).await?;
                conflicts = &[WRONG_LAST_SEQUENCE_CODE, CONCURRENT_WRITE_CODE];
            }
            self.parse_response(
                connection.request(subject, headers.clone(), payload.clone()).await?,
                conflicts,
            )
        };
        let response = self.client.request((AccessKind::Write, self.deadline), write).await?;
        if response == Err(CONCURRENT_WRITE_CODE) {
            // Reads return the old revision until the other write is committed.
            sleep(Duration::from_millis(2)).await;
        }
        Ok(response.is_ok())
    }

    /// Fails if this server's version cannot safely perform conditional writes on the bucket.
    async fn check_server_version(&self, connection: &Connection) -> Result<(), StoreRequestError> {
        let numbers = connection
            .server_version
            .split(['.', '-', '+'])
            .take(3)
            .map(|number| number.parse().unwrap_or(0));
        if numbers.ge(FIRST_VERSION_WITH_SAFE_CONDITIONAL_WRITES) {
            return Ok(());
        }
        if connection.is_bucket_replicated.get().is_none() {
            let info = self
                .call_stream_api(connection, "INFO", &json!({}), &[])
                .await
                .map_err(StoreRequestError::into_unsent_write_fault)?;
            let replicas = info.ok().and_then(|info| info["config"]["num_replicas"].as_u64());
            let _ = connection.is_bucket_replicated.set(replicas.ok_or_else(malformed_response_fault)? > 1);
        }
        if connection.is_bucket_replicated.get() == Some(&false) {
            return Ok(());
        }
        Err(StoreRequestError::ServerUnusable(format!(
            "nats-server {} can lose increments and compare-and-swaps on a bucket with replicas: upgrade to 2.9.21 \
             or later, or use a bucket with one replica",
            connection.server_version
        )))
    }

    /// Calls a JetStream API action on the bucket's stream.
    async fn call_stream_api(
        &self,
        connection: &Connection,
        action: &str,
        query: &Value,
        expected: &[u64],
    ) -> Result<Result<Value, u64>, StoreRequestError> {
        let subject = format!("$JS.API.STREAM.{action}.KV_{}", self.client.dialer.bucket_name);
        self.parse_response(
            connection.request(&subject, HeaderMap::new(), query.to_string().into()).await?,
            expected,
        )
    }

    /// Parses a JetStream response. The inner result is its content, or one of the `expected` error codes.
    fn parse_response(
        &self,
        response: async_nats::Message,
        expected: &[u64],
    ) -> Result<Result<Value, u64>, StoreRequestError> {
        let bucket = &self.client.dialer.bucket_name;
        if response.status == Some(StatusCode::NO_RESPONDERS) {
            return Err(StoreRequestError::Unavailable(format!(
                "no server responds for the bucket {bucket}: it does not exist, has no leader, or JetStream is off"
            )));
        }
        let response: Value =
            serde_json::from_slice(&response.payload).map_err(|_| malformed_response_fault())?;
        let error = &response["error"];
        if error.is_null() {
            return Ok(Ok(response));
        }
        let reason = error["description"].as_str().unwrap_or("the server refused the request").to_owned();
        Err(match error["err_code"].as_u64().unwrap_or_default() {
            code if expected.contains(&code) => return Ok(Err(code)),
            // A server that has just started may not have loaded its streams yet.
            STREAM_NOT_FOUND_CODE => StoreRequestError::Unavailable(format!(
                "the server has no bucket {bucket}: create it with `nats kv add`"
            )),
            code if code == STORAGE_FAILED_CODE || OUT_OF_RESOURCES_CODES.contains(&code) => {
                StoreRequestError::ServerUnusable(reason)
            }
            _ if error["code"].as_u64().is_some_and(|status| status >= 500) => {
                StoreRequestError::Unavailable(reason)
            }
            _ => StoreRequestError::Rejected(reason),
        })
    }

    pub fn subject_for_key(&self, key: &str) -> String {
        format!("$KV.{}.{key}", self.client.dialer.bucket_name)
    }

    /// Rejects keys that other NATS clients reject, because a key becomes part of a subject.
    fn validate_key(&self, key: &str) -> Result<(), String> {
        check_key_lengths([key].into_iter())
            .map_err(|too_long| self.client.format_error(&too_long.to_string()))?;
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-/_=.".contains(&b);
        if key.bytes().all(is_allowed) && key.split('.').all(|part| !part.is_empty()) {
            return Ok(());
        }
        let rule = "use only letters, digits, `-`, `/`, `_` and `=`, with single `.` separators";
        Err(self.client.format_error(&format!("{key:?} is not a valid NATS key: {rule}")))
    }
}

/// Returns whether a stored message's headers mark its key as deleted. Newer servers use a separate marker
/// for expiry.
fn is_deletion(headers: &[u8]) -> bool {
    String::from_utf8_lossy(headers).lines().filter_map(|line| line.split_once(':')).any(|(name, value)| {
        name.eq_ignore_ascii_case("Nats-Marker-Reason")
            || (name.eq_ignore_ascii_case(OPERATION_HEADER) && ["DEL", "PURGE"].contains(&value.trim()))
    })
}

fn malformed_response_fault() -> StoreRequestError {
    StoreRequestError::Interrupted("the server's response is not a valid JetStream response".to_owned())
}
