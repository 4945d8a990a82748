//! Implements both supported drafts of `wasi:keyvalue` and Spin's key-value interfaces, on top of the stores
//! that the node provides ([`Stores`]) and the slot store of exclusive work ([`Data`](crate::Data)).
//!
//! [`Stores`]: crate::Stores

mod draft;
mod draft2;
mod spin;

pub(crate) use draft2::{imports_spin_get_many, link_spin_get_many};

use crate::instance::state::{InstanceState, outbound_timeout};
use crate::providers::data::SlotStoreAdapter;
use crate::providers::keyvalue::{KeyPage, Store};
use std::sync::Arc;
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

/// Name of the store that is opened when a component passes an empty name.
const DEFAULT_STORE_NAME: &str = "default";

/// A guest's handle to an open store.
pub struct Bucket(Arc<dyn Store>);

/// A store error that is returned to the guest.
pub enum Error {
    /// The workload has no store with the requested name.
    NoSuchStore,
    /// Any other error, with its message.
    Other(String),
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self::Other(message)
    }
}

type StoreResult<T> = std::result::Result<T, Error>;

/// Links the key-value interfaces. A component's permission to import them is checked separately, before it
/// starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    spin::add_to_linker(linker, concurrent)?;
    draft::add_to_linker(linker)?;
    draft2::add_to_linker(linker)
}

impl InstanceState {
    fn open_store(&mut self, name: &str) -> StoreResult<Resource<Bucket>> {
        let service = self.service();
        let name = if name.is_empty() { DEFAULT_STORE_NAME } else { name };
        let slot_store = service.slot_store.as_ref().filter(|_| name == DEFAULT_STORE_NAME);
        let store = match slot_store {
            Some(data) => {
                Some(Arc::new(SlotStoreAdapter::new(data, &service.compare_and_swap_lock)) as Arc<dyn Store>)
            }
            None => {
                let (opened, providers) = self.opened_storage_and_providers();
                opened.get_or_open_store(providers, name)
            }
        };
        let Some(store) = store else {
            self.service().logs.log_host_message(format!(
                "no store named {name:?}: add it to `uses.keyvalue` in the manifest"
            ));
            return Err(Error::NoSuchStore);
        };
        self.resource_table().push(Bucket(store)).map_err(|e| Error::Other(e.to_string()))
    }

    /// Returns the store behind `bucket` and the timeout for an operation on it.
    fn store_and_timeout(&mut self, bucket: &Resource<Bucket>) -> StoreResult<(Arc<dyn Store>, Duration)> {
        let timeout = outbound_timeout(self);
        let Bucket(store) = self.resource_table().get(bucket).map_err(|e| Error::Other(e.to_string()))?;
        Ok((Arc::clone(store), timeout))
    }

    async fn read_value(&mut self, bucket: &Resource<Bucket>, key: String) -> StoreResult<Option<Vec<u8>>> {
        let (store, timeout) = self.store_and_timeout(bucket)?;
        Ok(store.get(vec![key], timeout).await?.pop().flatten())
    }

    async fn read_keys_with_optional_values(
        &mut self,
        bucket: &Resource<Bucket>,
        keys: Vec<String>,
    ) -> StoreResult<Vec<(String, Option<Vec<u8>>)>> {
        let (store, timeout) = self.store_and_timeout(bucket)?;
        let values = store.get(keys.clone(), timeout).await?;
        Ok(keys.into_iter().zip(values).collect())
    }

    async fn read_optional_entries(
        &mut self,
        bucket: &Resource<Bucket>,
        keys: Vec<String>,
    ) -> StoreResult<Vec<Option<(String, Vec<u8>)>>> {
        let pairs = self.read_keys_with_optional_values(bucket, keys).await?;
        Ok(pairs.into_iter().map(|(key, value)| Some((key, value?))).collect())
    }

    async fn apply_changes(
        &mut self,
        bucket: &Resource<Bucket>,
        changes: impl IntoIterator<Item = (String, Option<Vec<u8>>)>,
    ) -> StoreResult<()> {
        let (store, timeout) = self.store_and_timeout(bucket)?;
        Ok(store.set(changes.into_iter().collect(), timeout).await?)
    }

    async fn read_key_page(
        &mut self,
        bucket: &Resource<Bucket>,
        cursor: Option<u64>,
    ) -> StoreResult<KeyPage> {
        let (store, timeout) = self.store_and_timeout(bucket)?;
        Ok(store.keys(cursor, timeout).await?)
    }
}
