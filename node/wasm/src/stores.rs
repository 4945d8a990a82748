//! `wasi:keyvalue` in both drafts in use, over the stores that the driver provides ([`Stores`]) and
//! the data that exclusive work has of its own ([`Data`](crate::Data)).

mod draft;
mod draft2;

pub(crate) use draft2::{imports_spin_get_many, link_spin_get_many};

use crate::data::Exclusive;
use crate::data::Later;
use crate::limit;
use crate::links::patience;
use crate::state::State;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

/// The interfaces, without their version.
pub(crate) const INTERFACES: &[&str] =
    &["wasi:keyvalue/atomics", "wasi:keyvalue/batch", "wasi:keyvalue/store"];
/// The versions.
pub(crate) const VERSIONS: &[&str] = &["0.2.0-draft", "0.2.0-draft2"];

/// The store that a component opens without a name.
const DEFAULT: &str = "default";

/// The stores of one workload.
pub trait Stores: Send + Sync {
    /// The store of this name; none if the manifest names none.
    fn open(&self, name: &str) -> Option<Arc<dyn Store>>;
}

/// Keys and what a page of them is followed by: none after the last.
pub type KeyPage = (Vec<String>, Option<u64>);

/// Values by their keys. Nothing takes longer than `within`: an error in words comes before.
pub trait Store: Send + Sync {
    /// The values of some keys, in their order.
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>>;
    /// Sets some keys, or deletes them.
    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()>;
    /// Adds to a number, which is 0 where there is none; the new one.
    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64>;
    /// Sets a key if it still has this value, and says whether it had.
    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool>;
    /// Some keys, from the beginning or from where the page before ended.
    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage>;
}

/// A store that a guest has open.
pub struct Bucket(Arc<dyn Store>);

/// What a guest is told.
pub enum Error {
    /// There is no store of this name.
    NoSuchStore,
    /// In words.
    Other(String),
}

impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// What an instance has in the host's memory of values that it may swap.
#[derive(Default)]
pub(crate) struct SwapBytes(usize);

impl SwapBytes {
    fn take(&mut self, bytes: usize) -> std::result::Result<(), String> {
        let sum = self.0.saturating_add(bytes);
        if sum > limit::SWAPS_BYTES_MAX {
            let most = limit::SWAPS_BYTES_MAX >> 20;
            return Err(format!("values of more than {most} MiB wait to be swapped: drop some `cas` first"));
        }
        self.0 = sum;
        Ok(())
    }

    fn free(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

type Answer<T> = std::result::Result<T, Error>;

/// Links the interfaces. Whether a component may import them is judged before.
pub(crate) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    draft::add_to_linker(linker)?;
    draft2::add_to_linker(linker)
}

impl State {
    fn open_store(&mut self, name: &str) -> Answer<Resource<Bucket>> {
        let service = self.service();
        let name = if name.is_empty() { DEFAULT } else { name };
        let own = service.data.as_ref().filter(|_| name == DEFAULT);
        let store = match own {
            Some(data) => Some(Arc::new(Exclusive::new(data, &service.swaps)) as Arc<dyn Store>),
            None => {
                let (opened, providers) = self.providers();
                opened.store(providers, name)
            }
        };
        let Some(store) = store else {
            self.service()
                .logs
                .host(format!("it has no store {name:?}: name it in `uses.keyvalue` of the manifest"));
            return Err(Error::NoSuchStore);
        };
        self.resources().push(Bucket(store)).map_err(|e| Error::Other(e.to_string()))
    }

    /// An open store, and how long it may take.
    fn store_of(&mut self, bucket: &Resource<Bucket>) -> Answer<(Arc<dyn Store>, Duration)> {
        let within = patience(self);
        let Bucket(store) = self.resources().get(bucket).map_err(|e| Error::Other(e.to_string()))?;
        Ok((Arc::clone(store), within))
    }

    async fn value_of(&mut self, bucket: &Resource<Bucket>, key: String) -> Answer<Option<Vec<u8>>> {
        let (store, within) = self.store_of(bucket)?;
        Ok(store.get(vec![key], within).await?.pop().flatten())
    }

    async fn pairs_of(
        &mut self,
        bucket: &Resource<Bucket>,
        keys: Vec<String>,
    ) -> Answer<Vec<(String, Option<Vec<u8>>)>> {
        let (store, within) = self.store_of(bucket)?;
        let values = store.get(keys.clone(), within).await?;
        Ok(keys.into_iter().zip(values).collect())
    }

    async fn values_of(
        &mut self,
        bucket: &Resource<Bucket>,
        keys: Vec<String>,
    ) -> Answer<Vec<Option<(String, Vec<u8>)>>> {
        let pairs = self.pairs_of(bucket, keys).await?;
        Ok(pairs.into_iter().map(|(key, value)| Some((key, value?))).collect())
    }

    async fn change(
        &mut self,
        bucket: &Resource<Bucket>,
        changes: impl IntoIterator<Item = (String, Option<Vec<u8>>)>,
    ) -> Answer<()> {
        let (store, within) = self.store_of(bucket)?;
        Ok(store.set(changes.into_iter().collect(), within).await?)
    }

    async fn keys_of(&mut self, bucket: &Resource<Bucket>, from: Option<u64>) -> Answer<KeyPage> {
        let (store, within) = self.store_of(bucket)?;
        Ok(store.keys(from, within).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_wait_to_be_swapped_are_bounded_together() {
        let mut swaps = SwapBytes::default();
        let half = limit::SWAPS_BYTES_MAX / 2;
        swaps.take(half).unwrap();
        swaps.take(half).unwrap();
        assert!(swaps.take(1).unwrap_err().contains("drop some"));
        swaps.free(half);
        swaps.take(1).unwrap();
    }
}
