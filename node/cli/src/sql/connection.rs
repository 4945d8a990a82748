//! A connection to a database: one request whose body carries statements, while its response carries results.

use crate::output;
use crate::store::data::remote::StoreClient;
use bytes::Bytes;
use data_encoding::BASE64;
use futures::StreamExt;
use futures::channel::mpsc::{self, Sender};
use orbweave_api::ClientError;
use orbweave_api::client::Pieces;
use orbweave_api::sql::{SqlBatch, SqlReply};
use orbweave_core::audit::sql::{SQL_KIND, SignedStatements};
use orbweave_failure::Failure;
use orbweave_model::{Hlc, MeshId, Wall, wire};
use orbweave_state::record::Record;
use orbweave_trust::SecretKey;
use std::time::Duration;

/// Maximum length of a reply. JSON can be six times as long as the 16 MiB of a result.
const REPLY_BYTES_MAX: usize = 128 << 20;

pub(super) struct Settings<'a> {
    pub database: StoreClient<'a>,
    /// The key that signs statements for the audit log.
    pub key: Option<SecretKey>,
    pub mesh: MeshId,
    pub is_read_only: bool,
    pub timeout: Duration,
}

impl Settings<'_> {
    pub fn only_reads(&self) -> bool {
        self.is_read_only || self.key.is_none() || !self.database.is_writable()
    }
}

/// Dropping a connection stops its statement, and rolls back its transaction.
pub(super) struct Connection<'a> {
    settings: &'a Settings<'a>,
    batches: Sender<Bytes>,
    replies: Pieces,
    /// The bytes of the next reply that have arrived.
    line: Vec<u8>,
    unread: Bytes,
    signed_count: u16,
}

impl<'a> Connection<'a> {
    pub async fn open(settings: &'a Settings<'a>) -> Result<Self, Failure> {
        let (database, (batches, body)) = (&settings.database, mpsc::channel(1));
        let flag = settings.only_reads().then_some("true");
        let path = database.build_request_path("database/statements", "readOnly", flag);
        let replies = database.client.post_stream_for_pieces(&path, body.map(Ok).boxed()).await;
        let replies = replies.map_err(|error| database.to_failure(error))?;
        Ok(Self { settings, batches, replies, line: Vec::new(), unread: Bytes::new(), signed_count: 0 })
    }

    /// Sends statements, after the replies to all earlier ones. If that fails, so does the next reply.
    pub fn send(&mut self, statements: Vec<String>) {
        let Settings { database, key, mesh, timeout, .. } = self.settings;
        // The count keeps equal statements of one millisecond apart in the audit log.
        self.signed_count = self.signed_count.wrapping_add(1);
        let record = key.as_ref().map(|key| {
            let (store, is_mirror) = (&database.info.name, database.is_mirror());
            let body = SignedStatements::new(store, is_mirror, self.settings.only_reads(), &statements);
            let time = Hlc { wall: Wall(output::now_ms()), count: self.signed_count.into() };
            let owner = database.owner_workload.as_str();
            BASE64.encode(&Record::sign(key, *mesh, SQL_KIND, owner, time, wire::encode(&body)))
        });
        let batch = SqlBatch { statements, timeout_ms: Some(timeout.as_millis() as u64), record };
        let mut line = serde_json::to_vec(&batch).unwrap_or_default();
        line.push(b'\n');
        let _ = self.batches.try_send(line.into());
    }

    /// Returns the next reply. This method is cancel safe.
    pub async fn next_reply(&mut self) -> Result<SqlReply, Failure> {
        loop {
            let end = self.unread.iter().position(|byte| *byte == b'\n');
            self.line.extend_from_slice(&self.unread.split_to(end.map_or(self.unread.len(), |end| end + 1)));
            if end.is_some() || self.line.len() > REPLY_BYTES_MAX {
                let reply = serde_json::from_slice(&std::mem::take(&mut self.line));
                return Ok(reply.map_err(|error| ClientError::Malformed(error.to_string()))?);
            }
            let ended = || Failure::new("the node has closed the connection");
            self.unread = self.replies.next().await?.ok_or_else(ended)?;
        }
    }
}
