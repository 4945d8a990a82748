//! What a bucket is to NATS: a stream `KV_NAME`, with the last message of each subject `$KV.NAME.KEY` as its value.

use super::client::Client;
use super::protocol::Message;
use crate::limit;
use crate::stores::{Cursors, TooMuch};
use data_encoding::BASE64;
use futures::{StreamExt, stream};
use orbweave_wasm::KeyPage;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Errors of JetStream, by their numbers.
const NO_MESSAGE: u64 = 10_037;
const NO_STREAM: u64 = 10_059;
const WRONG_LAST_SEQUENCE: u64 = 10_071;

const OPERATION: &str = "KV-Operation";
const MARKER: &str = "Nats-Marker-Reason";
/// A list that nobody reads is forgotten by the server after this.
const LIST_IDLE_NS: u64 = 300_000_000_000;
/// Keys of one operation that are asked for without waiting for an answer.
const READS_AT_ONCE: usize = 16;

pub(super) struct Bucket {
    pub client: Arc<Client>,
    pub name: String,
    pub lists: Lists,
}

/// Lists of keys that guests still read: a consumer of the stream for each, and how much is left.
pub(super) type Lists = Arc<Mutex<Cursors<List>>>;

pub(super) struct List {
    consumer: String,
    left: u64,
}

/// A key's value, and the revision of its last change; 0 if there was none.
struct Entry {
    value: Option<Vec<u8>>,
    revision: u64,
}

impl Bucket {
    pub async fn get(&self, keys: &[String]) -> Result<Vec<Option<Vec<u8>>>, String> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        let mut entries = stream::iter(0..keys.len()).map(|at| self.entry(&keys[at])).buffered(READS_AT_ONCE);
        while let Some(entry) = entries.next().await {
            let value = entry?.value;
            bytes += value.as_ref().map_or(0, Vec::len);
            if bytes > limit::ANSWER_BYTES_MAX {
                return Err(TooMuch::Answer.into());
            }
            values.push(value);
        }
        Ok(values)
    }

    /// One after another: a server that fails in between has made the first changes.
    pub async fn set(&self, changes: &[(String, Option<Vec<u8>>)]) -> Result<(), String> {
        changes.iter().try_for_each(|(key, _)| check(key))?;
        for (key, value) in changes {
            self.publish(key, value.as_deref(), None).await?;
        }
        Ok(())
    }

    pub async fn add(&self, key: &str, delta: i64) -> Result<i64, String> {
        loop {
            let Entry { value, revision } = self.entry(key).await?;
            let number = value.map_or(Some(0), |value| std::str::from_utf8(&value).ok()?.parse::<i64>().ok());
            let number = number.ok_or_else(|| format!("the value of {key:?} is no number"))?;
            let sum =
                number.checked_add(delta).ok_or_else(|| format!("the number {key:?} would be too large"))?;
            if self.publish(key, Some(sum.to_string().as_bytes()), Some(revision)).await? {
                return Ok(sum);
            }
        }
    }

    pub async fn swap(&self, key: &str, was: Option<&[u8]>, value: &[u8]) -> Result<bool, String> {
        loop {
            let entry = self.entry(key).await?;
            if entry.value.as_deref() != was {
                return Ok(false);
            }
            if self.publish(key, Some(value), Some(entry.revision)).await? {
                return Ok(true);
            }
        }
    }

    pub async fn keys(&self, from: Option<u64>) -> Result<KeyPage, String> {
        let List { consumer, left } = match from {
            Some(from) => self.lists().take(from)?,
            None => self.begin_list().await?,
        };
        if left == 0 {
            return Ok((Vec::new(), None));
        }
        let count = limit::KEYS_LISTED_MAX.min(usize::try_from(left).unwrap_or(usize::MAX));
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.KV_{}.{consumer}", self.name);
        let ask = json!({ "batch": count, "no_wait": true }).to_string();
        let mut answers = self.client.request_many(&subject, "", ask.as_bytes(), count).await?;
        let (mut keys, prefix) = (Vec::new(), self.subject(""));
        let mut left = left;
        for _ in 0..count {
            let message = answers.next().await?;
            if let Some(status) = message.status() {
                if !["404", "408"].contains(&status) {
                    return Err(format!("the list of keys broke off ({status}): begin anew"));
                }
                // Keys were deleted for good meanwhile.
                left = 0;
                break;
            }
            left = left.saturating_sub(1);
            if !is_deleted(&message) {
                keys.extend(message.subject.strip_prefix(&prefix).map(str::to_owned));
            }
        }
        Ok((keys, (left > 0).then(|| self.lists().keep(List { consumer, left }))))
    }

    /// A list of the last message of each key, without the values.
    async fn begin_list(&self) -> Result<List, String> {
        let stream = format!("KV_{}", self.name);
        let consumer = json!({
            "stream_name": stream,
            "config": {
                "deliver_policy": "last_per_subject", "filter_subject": self.subject(">"), "ack_policy": "none",
                "headers_only": true, "mem_storage": true, "inactive_threshold": LIST_IDLE_NS,
            },
        });
        let answer = self
            .ask(&format!("$JS.API.CONSUMER.CREATE.{stream}"), "", consumer.to_string().as_bytes())
            .await?;
        let answer = answer.map_err(|(_, why)| why)?;
        let (consumer, left) = (answer["name"].as_str(), answer["num_pending"].as_u64());
        consumer.zip(left).map(|(name, left)| List { consumer: name.to_owned(), left }).ok_or_else(strange)
    }

    async fn entry(&self, key: &str) -> Result<Entry, String> {
        check(key)?;
        let ask = json!({ "last_by_subj": self.subject(key) }).to_string();
        let subject = format!("$JS.API.STREAM.MSG.GET.KV_{}", self.name);
        let message = match self.ask(&subject, "", ask.as_bytes()).await? {
            Ok(answer) => answer["message"].clone(),
            Err((NO_MESSAGE, _)) => return Ok(Entry { value: None, revision: 0 }),
            Err((_, why)) => return Err(why),
        };
        let bytes = |field: &str| BASE64.decode(message[field].as_str().unwrap_or_default().as_bytes());
        let (headers, value) =
            bytes("hdrs").and_then(|headers| Ok((headers, bytes("data")?))).map_err(|_| strange())?;
        let about = Message { headers: headers.into(), ..Message::default() };
        let revision = message["seq"].as_u64().ok_or_else(strange)?;
        Ok(Entry { value: (!is_deleted(&about)).then_some(value), revision })
    }

    /// Changes a key, if its last change has this revision; whether it had.
    async fn publish(&self, key: &str, value: Option<&[u8]>, revision: Option<u64>) -> Result<bool, String> {
        let mut headers = Vec::new();
        headers.extend(value.is_none().then(|| format!("{OPERATION}: DEL")));
        headers.extend(revision.map(|revision| format!("Nats-Expected-Last-Subject-Sequence: {revision}")));
        let answer = self.ask(&self.subject(key), &headers.join("\r\n"), value.unwrap_or_default()).await?;
        match answer {
            Ok(_) => Ok(true),
            Err((WRONG_LAST_SEQUENCE, _)) if revision.is_some() => Ok(false),
            Err((_, why)) => Err(why),
        }
    }

    /// An answer of JetStream, or the number of an error and its words.
    async fn ask(
        &self,
        subject: &str,
        headers: &str,
        payload: &[u8],
    ) -> Result<Result<Value, (u64, String)>, String> {
        let answer = self.client.request(subject, headers, payload).await?;
        let answer: Value = serde_json::from_slice(&answer.payload).map_err(|_| strange())?;
        let error = &answer["error"];
        if error.is_null() {
            return Ok(Ok(answer));
        }
        let why = match error["err_code"].as_u64() {
            Some(NO_STREAM) => format!("the server has no bucket {}: make it with `nats kv add`", self.name),
            _ => error["description"].as_str().unwrap_or("the server refused it").to_owned(),
        };
        Ok(Err((error["err_code"].as_u64().unwrap_or_default(), why)))
    }

    fn lists(&self) -> MutexGuard<'_, Cursors<List>> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn subject(&self, key: &str) -> String {
        format!("$KV.{}.{key}", self.name)
    }
}

fn is_deleted(message: &Message) -> bool {
    // Newer servers mark in their own way what expired or was removed.
    matches!(message.header(OPERATION), Some("DEL" | "PURGE")) || message.header(MARKER).is_some()
}

fn strange() -> String {
    "the server's answer is none of JetStream's".to_owned()
}

/// Refuses keys that clients of NATS refuse: a key is part of a subject.
fn check(key: &str) -> Result<(), String> {
    if key.len() > limit::KEY_BYTES_MAX {
        return Err(TooMuch::Key(key.len()).into());
    }
    let fine = |b: u8| b.is_ascii_alphanumeric() || b"-/_=.".contains(&b);
    if key.bytes().all(fine) && key.split('.').all(|part| !part.is_empty()) {
        return Ok(());
    }
    Err(format!("{key:?} is no key for NATS: it has letters, digits, `-`, `/`, `_`, `=`, and `.` in between"))
}
