//! Implements `wasi:keyvalue@0.2.0-draft2`, which has string cursors, signed counters and compare-and-swap.

use super::{Bucket, Error, StoreResult};
use crate::instance::state::State;
use generated::wasi::keyvalue::{atomics, batch, store};
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, HasSelf, Linker, Resource, Type};
use wasmtime::{Engine, Result, StoreContextMut};

mod generated {
    wasmtime::component::bindgen!({
        path: "../../wit/deps/keyvalue-draft2.wit",
        world: "wasi:keyvalue/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:keyvalue/store.bucket": crate::host::keyvalue::Bucket,
            "wasi:keyvalue/atomics.cas": crate::host::keyvalue::draft2::Swap,
        },
        trappable_error_type: { "wasi:keyvalue/store.error" => crate::host::keyvalue::Error },
    });
}

/// A pending compare-and-swap operation: a key and the value that it is expected to have.
pub struct Swap {
    store: std::sync::Arc<dyn crate::providers::keyvalue::Store>,
    key: String,
    expected: Option<Vec<u8>>,
}

impl Swap {
    fn bytes(&self) -> usize {
        self.key.len() + self.expected.as_ref().map_or(0, Vec::len)
    }
}

impl State {
    fn insert_swap(&mut self, swap: Swap) -> std::result::Result<Resource<Swap>, String> {
        let bytes = swap.bytes();
        self.swap_bytes().reserve(bytes)?;
        self.resources().push(swap).map_err(|e| {
            self.swap_bytes().release(bytes);
            e.to_string()
        })
    }

    fn remove_swap(&mut self, cas: Resource<Swap>) -> Result<Swap> {
        let swap = self.resources().delete(cas)?;
        self.swap_bytes().release(swap.bytes());
        Ok(swap)
    }
}

pub(super) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    store::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    atomics::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    batch::add_to_linker::<State, HasSelf<State>>(linker, |state| state)
}

const BATCH: &str = "wasi:keyvalue/batch@0.2.0-draft2";
const GET_MANY: &str = "get-many";

/// Returns whether a component imports Spin's variant of `get-many`, which has the same version as the
/// standard one. It returns each key with an optional value, whereas the standard returns optional pairs.
pub(crate) fn imports_spin_get_many(component: &Component, engine: &Engine) -> bool {
    let element = || {
        let imports = component.component_type();
        let ComponentItem::ComponentInstance(batch) = imports.get_import(engine, BATCH)?.ty else {
            return None;
        };
        let ComponentItem::ComponentFunc(function) = batch.get_export(engine, GET_MANY)?.ty else {
            return None;
        };
        let Type::Result(result) = function.results().next()? else { return None };
        let Type::List(list) = result.ok()? else { return None };
        Some(list.ty())
    };
    matches!(element(), Some(Type::Tuple(_)))
}

/// Replaces `get-many` with Spin's variant.
pub(crate) fn link_spin_get_many(linker: &mut Linker<State>) -> Result<()> {
    linker.allow_shadowing(true);
    // Reopening a linker instance clears it, so all of its functions must be defined again.
    let mut batch = linker.instance(BATCH)?;
    type Context<'a> = StoreContextMut<'a, State>;
    batch.func_wrap_async(
        GET_MANY,
        |mut store: Context<'_>, (bucket, keys): (Resource<Bucket>, Vec<String>)| {
            Box::new(async move {
                let pairs = store.data_mut().read_pairs(&bucket, keys).await;
                Ok((pairs.map_err(store::Error::from),))
            })
        },
    )?;
    batch.func_wrap_async("set-many", |mut store: Context<'_>, (bucket, entries)| {
        Box::new(async move {
            Ok((batch::Host::set_many(store.data_mut(), bucket, entries).await.map_err(store::Error::from),))
        })
    })?;
    batch.func_wrap_async("delete-many", |mut store: Context<'_>, (bucket, keys)| {
        Box::new(async move {
            Ok((batch::Host::delete_many(store.data_mut(), bucket, keys).await.map_err(store::Error::from),))
        })
    })
}

impl store::Host for State {
    async fn open(&mut self, identifier: String) -> StoreResult<Resource<Bucket>> {
        self.open_store(&identifier)
    }

    fn convert_error(&mut self, error: Error) -> Result<store::Error> {
        Ok(error.into())
    }
}

impl From<Error> for store::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::NoSuchStore => Self::NoSuchStore,
            Error::Other(message) => Self::Other(message),
        }
    }
}

impl store::HostBucket for State {
    async fn get(&mut self, bucket: Resource<Bucket>, key: String) -> StoreResult<Option<Vec<u8>>> {
        self.read_value(&bucket, key).await
    }

    async fn set(&mut self, bucket: Resource<Bucket>, key: String, value: Vec<u8>) -> StoreResult<()> {
        self.apply_changes(&bucket, [(key, Some(value))]).await
    }

    async fn delete(&mut self, bucket: Resource<Bucket>, key: String) -> StoreResult<()> {
        self.apply_changes(&bucket, [(key, None)]).await
    }

    async fn exists(&mut self, bucket: Resource<Bucket>, key: String) -> StoreResult<bool> {
        Ok(self.read_value(&bucket, key).await?.is_some())
    }

    async fn list_keys(
        &mut self,
        bucket: Resource<Bucket>,
        cursor: Option<String>,
    ) -> StoreResult<store::KeyResponse> {
        let from = cursor
            .map(|text| text.parse().map_err(|_| format!("{text:?} is not a valid cursor for this store")));
        let (keys, cursor) = self.read_key_page(&bucket, from.transpose()?).await?;
        Ok(store::KeyResponse { keys, cursor: cursor.map(|cursor| cursor.to_string()) })
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> Result<()> {
        self.resources().delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for State {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: i64) -> StoreResult<i64> {
        let (store, timeout) = self.store_and_timeout(&bucket)?;
        Ok(store.add(key, delta, timeout).await?)
    }

    async fn swap(
        &mut self,
        cas: Resource<Swap>,
        value: Vec<u8>,
    ) -> Result<std::result::Result<(), atomics::CasError>> {
        let timeout = crate::instance::state::outbound_timeout(self);
        let Swap { store, key, expected } = self.remove_swap(cas)?;
        let failed = |message: String| Ok(Err(atomics::CasError::StoreError(store::Error::Other(message))));
        match store.swap(key.clone(), expected, value, timeout).await {
            Ok(true) => return Ok(Ok(())),
            Ok(false) => {}
            Err(message) => return failed(message),
        }
        match store.get(vec![key.clone()], timeout).await {
            Ok(mut current) => {
                let expected = current.pop().flatten();
                match self.insert_swap(Swap { store, key, expected }) {
                    Ok(next) => Ok(Err(atomics::CasError::CasFailed(next))),
                    Err(message) => failed(message),
                }
            }
            Err(message) => failed(message),
        }
    }
}

impl atomics::HostCas for State {
    async fn new(&mut self, bucket: Resource<Bucket>, key: String) -> StoreResult<Resource<Swap>> {
        let expected = self.read_value(&bucket, key.clone()).await?;
        let (store, _) = self.store_and_timeout(&bucket)?;
        Ok(self.insert_swap(Swap { store, key, expected })?)
    }

    async fn current(&mut self, cas: Resource<Swap>) -> StoreResult<Option<Vec<u8>>> {
        let swap = self.resources().get(&cas).map_err(|e| Error::Other(e.to_string()))?;
        Ok(swap.expected.clone())
    }

    async fn drop(&mut self, cas: Resource<Swap>) -> Result<()> {
        self.remove_swap(cas)?;
        Ok(())
    }
}

impl batch::Host for State {
    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> StoreResult<Vec<Option<(String, Vec<u8>)>>> {
        self.read_entries(&bucket, keys).await
    }

    async fn set_many(
        &mut self,
        bucket: Resource<Bucket>,
        entries: Vec<(String, Vec<u8>)>,
    ) -> StoreResult<()> {
        self.apply_changes(&bucket, entries.into_iter().map(|(key, value)| (key, Some(value)))).await
    }

    async fn delete_many(&mut self, bucket: Resource<Bucket>, keys: Vec<String>) -> StoreResult<()> {
        self.apply_changes(&bucket, keys.into_iter().map(|key| (key, None))).await
    }
}
