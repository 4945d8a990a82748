//! A stream of log lines or events that, when followed, continues after the node restarts.

use crate::output;
use orbweave_api::client::{Item, Lines};
use orbweave_api::types::Status;
use orbweave_api::{Client, ClientError};
use orbweave_model::NodeId;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

pub struct EntryStream<'a, T> {
    client: &'a Client,
    path: String,
    follow: bool,
    /// Returns an entry's node and time.
    origin: fn(&T) -> (NodeId, u64),
    lines: Lines,
    /// The time of each node's last entry, and its number among the entries of that millisecond: on this
    /// connection, and on earlier ones.
    positions: BTreeMap<NodeId, (u64, u64)>,
    earlier_positions: BTreeMap<NodeId, (u64, u64)>,
}

impl<'a, T: DeserializeOwned> EntryStream<'a, T> {
    pub async fn open(
        client: &'a Client,
        path: String,
        follow: bool,
        origin: fn(&T) -> (NodeId, u64),
    ) -> Result<Self, ClientError> {
        let lines = client.lines(&path).await?;
        Ok(Self {
            client,
            path,
            follow,
            origin,
            lines,
            positions: BTreeMap::new(),
            earlier_positions: BTreeMap::new(),
        })
    }

    pub async fn next(&mut self) -> Result<Option<Item<T>>, ClientError> {
        loop {
            match self.lines.next().await {
                Ok(Some(Item::Value(entry))) if !self.advance(&entry) => {}
                Err(error @ ClientError::Malformed(_)) => return Err(error),
                Ok(None) | Err(_) if self.follow => self.reconnect().await?,
                item => return item,
            }
        }
    }

    /// Returns whether the entry is new.
    fn advance(&mut self, entry: &T) -> bool {
        let (node, at_ms) = (self.origin)(entry);
        let position = self.positions.entry(node).or_default();
        *position = if at_ms > position.0 { (at_ms, 1) } else { (position.0, position.1 + 1) };
        self.earlier_positions.get(&node).is_none_or(|earlier| *position > *earlier)
    }

    async fn reconnect(&mut self) -> Result<(), ClientError> {
        output::note("(the connection to the node was lost; waiting for it to return)");
        self.earlier_positions.append(&mut self.positions);
        let lost_at = Instant::now();
        self.lines = loop {
            tokio::time::sleep(RECONNECT_DELAY).await;
            match self.client.lines(&self.path).await {
                Ok(lines) => break lines,
                Err(error @ ClientError::Refused(_)) => return Err(error),
                Err(_) => {}
            }
        };
        // All entries of a node that has restarted are new, even if its clock is now earlier.
        if let Ok(status) = self.client.get::<Status>("/v1/status").await
            && Duration::from_millis(status.uptime_ms) <= lost_at.elapsed()
        {
            self.earlier_positions.remove(&status.node);
        }
        output::note("(connected again)");
        Ok(())
    }
}
