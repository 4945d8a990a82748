//! The index of a container: a shared store with one register for each object.

use crate::StoreDriver;
use crate::keyvalue::{SharedStore, expect_done_outcome, unexpected_outcome_error};
use orbweave_core::durability::StoreError;
use orbweave_core::object::{self, ObjectChange, ObjectEntry};
use orbweave_core::register::{KEYS_AT_ONCE_MAX, StoreOperation, StoreOutcome};
use orbweave_model::uses::MIRROR_AGE_KEY;
use orbweave_model::{Hash, NodeId, UploadId, WorkloadName};
use std::time::Duration;

/// Timeout for an operation on a container's index. Most callers wait at least this long, so that they
/// receive the reason for a failure instead of timing out themselves.
pub const INDEX_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to a container's index, which maps each object name to its current version and pending uploads.
#[derive(Clone)]
pub struct Index(SharedStore);

impl Index {
    /// Creates a handle to the index of a workload's container.
    pub fn new(driver: &StoreDriver, workload: WorkloadName, container: &str) -> Self {
        Self(SharedStore::new(driver, workload, object::index_of(container)))
    }

    /// Registers a new upload for the object `name`, and returns the maximum size in bytes that the upload
    /// may have.
    pub async fn register_upload(&self, name: String, upload: UploadId) -> Result<u64, StoreError> {
        let begin = StoreOperation::Change(vec![(name, ObjectChange::Begin(upload))]);
        match self.0.execute(begin, None, INDEX_TIMEOUT).await? {
            StoreOutcome::Number(size_max) => u64::try_from(size_max).map_err(|_| unexpected_outcome_error()),
            _ => Err(unexpected_outcome_error()),
        }
    }

    /// Commits an upload as the object's current version, provided that `holders` are a quorum of the current
    /// voters.
    pub async fn commit_upload(
        &self,
        name: String,
        (upload, size, hash): (UploadId, u64, Hash),
        holders: Vec<NodeId>,
    ) -> Result<(), StoreError> {
        let finish = StoreOperation::Change(vec![(name, ObjectChange::Finish(upload, size, hash))]);
        expect_done_outcome(self.0.execute(finish, Some(holders), INDEX_TIMEOUT).await?)
    }

    /// Applies changes to objects, each independently.
    pub async fn apply_changes(&self, changes: Vec<(String, ObjectChange)>) -> Result<(), StoreError> {
        for changes in changes.chunks(KEYS_AT_ONCE_MAX) {
            expect_done_outcome(
                self.0.execute(StoreOperation::Change(changes.to_vec()), None, INDEX_TIMEOUT).await?,
            )?;
        }
        Ok(())
    }

    /// Returns the index entries of at most [`KEYS_AT_ONCE_MAX`] objects.
    pub async fn get_entries(&self, names: Vec<String>) -> Result<Vec<ObjectEntry>, StoreError> {
        let values = self.0.get_values(names, INDEX_TIMEOUT).await?;
        let entries = values.into_iter().map(|value| ObjectEntry::decode(value.as_deref()));
        entries.collect::<Result<_, _>>().map_err(|e| StoreError::Refused(e.to_string()))
    }

    /// Returns the age of a mirror in seconds, as text.
    pub async fn mirror_age(&self) -> Result<Vec<u8>, StoreError> {
        let values = self.0.get_values(vec![MIRROR_AGE_KEY.to_owned()], INDEX_TIMEOUT).await;
        values?.pop().flatten().ok_or_else(unexpected_outcome_error)
    }

    /// Returns the index entry of one object.
    pub async fn get_entry(&self, name: String) -> Result<ObjectEntry, StoreError> {
        Ok(self.get_entries(vec![name]).await?.pop().unwrap_or_default())
    }

    /// Returns a page of the object names after `after`, and the cursor of the next page if there is one.
    pub async fn list_names(
        &self,
        after: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), StoreError> {
        self.0.list(after, INDEX_TIMEOUT).await
    }
}
