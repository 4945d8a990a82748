//! Client for a key-value store that is replicated on voters in the mesh.

use crate::driver::{Operation, StoreDriver};
use futures::FutureExt;
use orbweave_core::durability::StoreError;
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_providers::Cursors;
use orbweave_wasm::{KeyPage, Later, Store};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A handle to one `mesh` key-value store. Clones share their state.
#[derive(Clone)]
pub struct SharedStore(Arc<Inner>);

struct Inner {
    driver: StoreDriver,
    workload: WorkloadName,
    store_name: String,
    page_cursors: Mutex<Cursors<String>>,
}

impl SharedStore {
    /// Creates a handle to the store named `store` of a workload.
    pub fn new(driver: &StoreDriver, workload: WorkloadName, store: String) -> Self {
        Self(Arc::new(Inner {
            driver: driver.clone(),
            workload,
            store_name: store,
            page_cursors: Mutex::default(),
        }))
    }

    pub(crate) async fn execute(
        &self,
        operation: StoreOperation,
        holders: Option<Vec<NodeId>>,
        timeout: Duration,
    ) -> Result<StoreOutcome, StoreError> {
        let Inner { driver, workload, store_name: store, .. } = &*self.0;
        let request =
            StoreRequest { workload: workload.clone(), store: store.clone(), operation, within: timeout };
        driver.host().execute(Operation { request, upload_holders: holders, history: None }).await
    }

    /// Returns the values of `keys`, in the same order.
    pub async fn get_values(
        &self,
        keys: Vec<String>,
        timeout: Duration,
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        match self.execute(StoreOperation::Get(keys), None, timeout).await? {
            StoreOutcome::Values(values) => Ok(values),
            _ => Err(unexpected_outcome_error()),
        }
    }

    /// Sets or deletes keys. Each change is applied independently.
    pub async fn write(
        &self,
        changes: Vec<(String, Option<Vec<u8>>)>,
        timeout: Duration,
    ) -> Result<(), StoreError> {
        expect_done_outcome(self.execute(StoreOperation::Set(changes), None, timeout).await?)
    }

    /// Returns a sorted page of the keys after `after`, and the cursor of the next page if there is one.
    pub async fn list(
        &self,
        after: Option<String>,
        timeout: Duration,
    ) -> Result<(Vec<String>, Option<String>), StoreError> {
        match self.execute(StoreOperation::Keys(after.clone()), None, timeout).await? {
            StoreOutcome::Keys(mut keys, next) => {
                // The core treats an empty cursor as the start, and lists the empty key again.
                keys.retain(|key| Some(key) != after.as_ref());
                Ok((keys, next))
            }
            _ => Err(unexpected_outcome_error()),
        }
    }
}

pub(crate) fn expect_done_outcome(outcome: StoreOutcome) -> Result<(), StoreError> {
    if outcome == StoreOutcome::Done { Ok(()) } else { Err(unexpected_outcome_error()) }
}

pub(crate) fn unexpected_outcome_error() -> StoreError {
    StoreError::Indeterminate("the store's response does not match the requested operation".to_owned())
}

/// Boxes a future and converts its error to the string that guests receive.
pub(crate) fn into_guest_future<T>(
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Later<T> {
    work.map(|result| result.map_err(|error| error.to_string())).boxed()
}

impl Store for SharedStore {
    fn get(&self, keys: Vec<String>, timeout: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        let store = self.clone();
        into_guest_future(async move { store.get_values(keys, timeout).await })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, timeout: Duration) -> Later<()> {
        let store = self.clone();
        into_guest_future(async move { store.write(changes, timeout).await })
    }

    fn add(&self, key: String, delta: i64, timeout: Duration) -> Later<i64> {
        let store = self.clone();
        into_guest_future(async move {
            match store.execute(StoreOperation::Add(key, delta), None, timeout).await? {
                StoreOutcome::Number(number) => Ok(number),
                _ => Err(unexpected_outcome_error()),
            }
        })
    }

    fn swap(&self, key: String, expected: Option<Vec<u8>>, value: Vec<u8>, timeout: Duration) -> Later<bool> {
        let store = self.clone();
        into_guest_future(async move {
            match store.execute(StoreOperation::Swap(key, expected, value), None, timeout).await? {
                StoreOutcome::Swapped(is_swapped) => Ok(is_swapped),
                _ => Err(unexpected_outcome_error()),
            }
        })
    }

    fn keys(&self, from: Option<u64>, timeout: Duration) -> Later<KeyPage> {
        let store = self.clone();
        into_guest_future(async move {
            let cursors = || store.0.page_cursors.lock().unwrap_or_else(PoisonError::into_inner);
            let after = from.map(|page| cursors().get(page)).transpose().map_err(StoreError::Refused)?;
            let (keys, next) = store.list(after, timeout).await?;
            Ok((keys, next.map(|last| cursors().keep(last))))
        })
    }
}
