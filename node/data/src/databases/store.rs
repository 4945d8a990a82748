//! The stores on which databases run.

use super::health::Health;
use super::{DatabaseId, mirrors};
use crate::driver::{Operation, StoreDriver};
use crate::keyvalue::unexpected_outcome_error;
use orbweave_core::DataHistory;
use orbweave_core::durability::StoreError as MeshError;
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::WorkloadName;
use orbweave_sqlite::{Reply, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// The start of a voter's reason for refusing a write that exceeds the store's size. Released voters send only text.
const FULL_PREFIX: &str = "the store is full";

/// A `mesh` store, as the core routes it.
#[derive(Clone)]
pub(super) struct HomeStore {
    driver: StoreDriver,
    id: Arc<DatabaseId>,
    /// Operations fail once the store has another history. There, they could delete keys that are in use.
    history: Option<DataHistory>,
    health: Arc<Health>,
}

/// A mirrored database: this node's whole copy if it has one, and otherwise the mirror as it is. The keys of a version
/// never change, so a read of the mirror is either correct or fails.
pub(super) struct MirrorStore {
    pub copies: Arc<mirrors::Copies>,
    pub workload: WorkloadName,
    pub name: String,
    pub mirror: HomeStore,
}

impl HomeStore {
    pub fn new(
        driver: &StoreDriver,
        id: &DatabaseId,
        history: Option<DataHistory>,
        health: Arc<Health>,
    ) -> Self {
        Self { driver: driver.clone(), id: Arc::new(id.clone()), history, health }
    }

    fn execute<T: 'static>(
        &self,
        operation: StoreOperation,
        within: Duration,
        extract: impl FnOnce(StoreOutcome) -> Option<T> + Send + 'static,
    ) -> Reply<T> {
        let Self { driver, id, history, health } = self.clone();
        Box::pin(async move {
            let request =
                StoreRequest { workload: id.workload.clone(), store: id.store.clone(), operation, within };
            let outcome = driver.host().execute(Operation { request, upload_holders: None, history }).await;
            outcome.and_then(|outcome| extract(outcome).ok_or_else(unexpected_outcome_error)).map_err(
                |error| {
                    if error == Operation::other_history_error() {
                        health.mark_replaced();
                    }
                    match error {
                        MeshError::Indeterminate(reason) => StoreError::Indeterminate(reason),
                        MeshError::Refused(reason) if reason.starts_with(FULL_PREFIX) => {
                            StoreError::Full(reason)
                        }
                        MeshError::Refused(reason) | MeshError::NotApplied(reason) => {
                            // The database's own error starts with this word.
                            StoreError::NotApplied(reason.trim_start_matches("unavailable: ").to_owned())
                        }
                    }
                },
            )
        })
    }
}

impl Store for HomeStore {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        let health = self.history.map(|_| (Arc::clone(&self.health), keys.clone()));
        self.execute(StoreOperation::Get(keys), timeout, move |outcome| {
            let StoreOutcome::Values(values) = outcome else { return None };
            health.into_iter().for_each(|(health, keys)| health.observe(&keys, &values));
            Some(values)
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Reply<()> {
        self.execute(StoreOperation::Set(changes), timeout, |outcome| {
            (outcome == StoreOutcome::Done).then_some(())
        })
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Reply<bool> {
        self.execute(StoreOperation::Swap(key, expected, value), timeout, |outcome| match outcome {
            StoreOutcome::Swapped(is_swapped) => Some(is_swapped),
            _ => None,
        })
    }

    fn list(&self, after: Option<String>, timeout: Duration) -> Reply<(Vec<String>, Option<String>)> {
        self.execute(StoreOperation::Keys(after), timeout, |outcome| match outcome {
            StoreOutcome::Keys(keys, next) => Some((keys, next)),
            _ => None,
        })
    }
}

impl Store for MirrorStore {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        match self.copies.serving(&self.workload, &self.name) {
            Some(follower) => follower.get(keys, timeout),
            None => self.mirror.get(keys, timeout),
        }
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Reply<()> {
        self.mirror.set(changes, timeout)
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Reply<bool> {
        self.mirror.swap(key, expected, value, timeout)
    }

    fn list(&self, after: Option<String>, timeout: Duration) -> Reply<(Vec<String>, Option<String>)> {
        self.mirror.list(after, timeout)
    }
}
