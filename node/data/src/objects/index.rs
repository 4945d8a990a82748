//! The index of a container: a shared store with one register for each object.

use crate::Driver;
use crate::keyvalue::{SharedStore, done, mismatch};
use orbweave_core::durability::StoreError;
use orbweave_core::object::{self, ObjectChange, ObjectEntry};
use orbweave_core::register::{KEYS_AT_ONCE_MAX, StoreOperation, StoreOutcome};
use orbweave_model::{Hash, NodeId, UploadId, WorkloadName};
use std::time::Duration;

/// The timeout of an operation. Most callers have this long, so they receive the reason for a failure.
pub const WITHIN: Duration = Duration::from_secs(5);

/// The index of one container.
#[derive(Clone)]
pub struct Index(SharedStore);

impl Index {
    /// The index of a workload's container.
    pub fn new(driver: &Driver, workload: WorkloadName, container: &str) -> Self {
        Self(SharedStore::new(driver, workload, object::index_of(container)))
    }

    /// Registers an upload. Returns its maximum size.
    pub async fn begin(&self, name: String, upload: UploadId) -> Result<u64, StoreError> {
        let begin = StoreOperation::Change(vec![(name, ObjectChange::Begin(upload))]);
        match self.0.operate(begin, None, WITHIN).await? {
            StoreOutcome::Number(room) => u64::try_from(room).map_err(|_| mismatch()),
            _ => Err(mismatch()),
        }
    }

    /// Makes an upload the object, provided that `holders` are a quorum of the current voters.
    pub async fn finish(
        &self,
        name: String,
        (upload, size, hash): (UploadId, u64, Hash),
        holders: Vec<NodeId>,
    ) -> Result<(), StoreError> {
        let finish = StoreOperation::Change(vec![(name, ObjectChange::Finish(upload, size, hash))]);
        done(self.0.operate(finish, Some(holders), WITHIN).await?)
    }

    /// Changes objects, each independently.
    pub async fn change(&self, changes: Vec<(String, ObjectChange)>) -> Result<(), StoreError> {
        for changes in changes.chunks(KEYS_AT_ONCE_MAX) {
            done(self.0.operate(StoreOperation::Change(changes.to_vec()), None, WITHIN).await?)?;
        }
        Ok(())
    }

    /// The entries of at most [`KEYS_AT_ONCE_MAX`] objects.
    pub async fn entries(&self, names: Vec<String>) -> Result<Vec<ObjectEntry>, StoreError> {
        let values = self.0.values(names, WITHIN).await?;
        let entries = values.into_iter().map(|value| ObjectEntry::decode(value.as_deref()));
        entries.collect::<Result<_, _>>().map_err(|e| StoreError::Refused(e.to_string()))
    }

    /// The entry of one object.
    pub async fn entry(&self, name: String) -> Result<ObjectEntry, StoreError> {
        Ok(self.entries(vec![name]).await?.pop().unwrap_or_default())
    }

    /// A page of the names after `after`, and the cursor of the next page if there is one.
    pub async fn names(&self, after: Option<String>) -> Result<(Vec<String>, Option<String>), StoreError> {
        self.0.list(after, WITHIN).await
    }
}
