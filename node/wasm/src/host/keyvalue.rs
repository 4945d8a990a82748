//! `wasi:keyvalue` in both drafts in use, over the stores that the driver provides ([`Stores`]) and
//! the data that exclusive work has of its own ([`Data`](crate::Data)).
//!
//! [`Stores`]: crate::Stores

mod draft;
mod draft2;

pub(crate) use draft2::{imports_spin_get_many, link_spin_get_many};

use crate::instance::state::{State, patience};
use crate::providers::data::Exclusive;
use crate::providers::keyvalue::{KeyPage, Store};
use std::sync::Arc;
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

/// The store that a component opens without a name.
const DEFAULT: &str = "default";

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
