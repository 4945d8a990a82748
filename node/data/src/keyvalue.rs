//! A key-value store that voters of the mesh hold.

use crate::driver::{Driver, Operation};
use futures::FutureExt;
use orbweave_core::durability::StoreError;
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_providers::Cursors;
use orbweave_wasm::{KeyPage, Later, Store};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// One store. Clones share their state.
#[derive(Clone)]
pub struct SharedStore(Arc<Inner>);

struct Inner {
    driver: Driver,
    workload: WorkloadName,
    store: String,
    cursors: Mutex<Cursors<String>>,
}

impl SharedStore {
    /// A workload's store of this name.
    pub fn new(driver: &Driver, workload: WorkloadName, store: String) -> Self {
        Self(Arc::new(Inner { driver: driver.clone(), workload, store, cursors: Mutex::default() }))
    }

    pub(crate) async fn operate(
        &self,
        operation: StoreOperation,
        holders: Option<Vec<NodeId>>,
        within: Duration,
    ) -> Result<StoreOutcome, StoreError> {
        let Inner { driver, workload, store, .. } = &*self.0;
        let request = StoreRequest { workload: workload.clone(), store: store.clone(), operation, within };
        driver.host().operate(Operation { request, holders }).await
    }

    /// The values of some keys, in the same order.
    pub async fn values(
        &self,
        keys: Vec<String>,
        within: Duration,
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        match self.operate(StoreOperation::Get(keys), None, within).await? {
            StoreOutcome::Values(values) => Ok(values),
            _ => Err(mismatch()),
        }
    }

    /// Sets or deletes some keys, each independently.
    pub async fn write(
        &self,
        changes: Vec<(String, Option<Vec<u8>>)>,
        within: Duration,
    ) -> Result<(), StoreError> {
        done(self.operate(StoreOperation::Set(changes), None, within).await?)
    }

    /// A page of the keys after `after`, in order, and the cursor of the next page if there is one.
    pub async fn list(
        &self,
        after: Option<String>,
        within: Duration,
    ) -> Result<(Vec<String>, Option<String>), StoreError> {
        match self.operate(StoreOperation::Keys(after.clone()), None, within).await? {
            StoreOutcome::Keys(mut keys, next) => {
                // The core treats an empty cursor as the start, and lists the empty key again.
                keys.retain(|key| Some(key) != after.as_ref());
                Ok((keys, next))
            }
            _ => Err(mismatch()),
        }
    }
}

pub(crate) fn done(outcome: StoreOutcome) -> Result<(), StoreError> {
    if outcome == StoreOutcome::Done { Ok(()) } else { Err(mismatch()) }
}

pub(crate) fn mismatch() -> StoreError {
    StoreError::Indeterminate("the response does not match the operation".to_owned())
}

/// Guests get errors as text.
pub(crate) fn for_guest<T>(work: impl Future<Output = Result<T, StoreError>> + Send + 'static) -> Later<T> {
    work.map(|result| result.map_err(|error| error.to_string())).boxed()
}

impl Store for SharedStore {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        let store = self.clone();
        for_guest(async move { store.values(keys, within).await })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        let store = self.clone();
        for_guest(async move { store.write(changes, within).await })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        let store = self.clone();
        for_guest(async move {
            match store.operate(StoreOperation::Add(key, delta), None, within).await? {
                StoreOutcome::Number(number) => Ok(number),
                _ => Err(mismatch()),
            }
        })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        let store = self.clone();
        for_guest(async move {
            match store.operate(StoreOperation::Swap(key, was, value), None, within).await? {
                StoreOutcome::Swapped(is_swapped) => Ok(is_swapped),
                _ => Err(mismatch()),
            }
        })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        let store = self.clone();
        for_guest(async move {
            let cursors = || store.0.cursors.lock().unwrap_or_else(PoisonError::into_inner);
            let after = from.map(|page| cursors().get(page)).transpose().map_err(StoreError::Refused)?;
            let (keys, next) = store.list(after, within).await?;
            Ok((keys, next.map(|last| cursors().keep(last))))
        })
    }
}
