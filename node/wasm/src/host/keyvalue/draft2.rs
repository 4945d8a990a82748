//! Implements `wasi:keyvalue@0.2.0-draft2`, which has string cursors, signed counters and compare-and-swap.

use super::{Bucket, Error, StoreResult};
use crate::instance::state::InstanceState;
use generated::wasi::keyvalue::{atomics, batch, store};
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, HasSelf, Linker, Resource, Type};
use wasmtime::{Engine, Result, StoreContextMut};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/deps/keyvalue-draft2.wit",
        world: "wasi:keyvalue/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:keyvalue/store.bucket": crate::host::keyvalue::Bucket,
            "wasi:keyvalue/atomics.cas": crate::host::keyvalue::draft2::PendingCompareAndSwap,
        },
        trappable_error_type: { "wasi:keyvalue/store.error" => crate::host::keyvalue::Error },
    });
}

/// A pending compare-and-swap operation: a key and the value that it is expected to have.
pub struct PendingCompareAndSwap {
    store: std::sync::Arc<dyn crate::providers::keyvalue::Store>,
    key: String,
    expected_value: Option<Vec<u8>>,
}

impl PendingCompareAndSwap {
    fn size_bytes(&self) -> usize {
        self.key.len() + self.expected_value.as_ref().map_or(0, Vec::len)
    }
}

impl InstanceState {
    fn register_compare_and_swap(
        &mut self,
        swap: PendingCompareAndSwap,
    ) -> std::result::Result<Resource<PendingCompareAndSwap>, String> {
        let bytes = swap.size_bytes();
        self.compare_and_swap_memory().reserve(bytes)?;
        self.resource_table().push(swap).map_err(|e| {
            self.compare_and_swap_memory().release(bytes);
            e.to_string()
        })
    }

    fn take_compare_and_swap(
        &mut self,
        cas: Resource<PendingCompareAndSwap>,
    ) -> Result<PendingCompareAndSwap> {
        let swap = self.resource_table().delete(cas)?;
        self.compare_and_swap_memory().release(swap.size_bytes());
        Ok(swap)
    }
}

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    store::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    atomics::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    batch::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)
}

const BATCH_INTERFACE: &str = "wasi:keyvalue/batch@0.2.0-draft2";
const GET_MANY_FUNCTION: &str = "get-many";

/// Returns whether a component imports Spin's variant of `get-many`, which has the same interface version as
/// the standard function but a different type. Spin's variant returns each key with an optional value,
/// whereas the standard returns optional pairs.
pub(crate) fn imports_spin_get_many(component: &Component, engine: &Engine) -> bool {
    let element = || {
        let imports = component.component_type();
        let ComponentItem::ComponentInstance(batch) = imports.get_import(engine, BATCH_INTERFACE)?.ty else {
            return None;
        };
        let ComponentItem::ComponentFunc(function) = batch.get_export(engine, GET_MANY_FUNCTION)?.ty else {
            return None;
        };
        let Type::Result(result) = function.results().next()? else { return None };
        let Type::List(list) = result.ok()? else { return None };
        Some(list.ty())
    };
    matches!(element(), Some(Type::Tuple(_)))
}

/// Replaces the standard `wasi:keyvalue` `get-many` function in `linker` with the variant that the Spin
/// framework uses.
pub(crate) fn link_spin_get_many(linker: &mut Linker<InstanceState>) -> Result<()> {
    linker.allow_shadowing(true);
    // Reopening a linker instance clears it, so all of its functions must be defined again.
    let mut batch = linker.instance(BATCH_INTERFACE)?;
    type Context<'a> = StoreContextMut<'a, InstanceState>;
    batch.func_wrap_async(
        GET_MANY_FUNCTION,
        |mut store: Context<'_>, (bucket, keys): (Resource<Bucket>, Vec<String>)| {
            Box::new(async move {
                let pairs = store.data_mut().read_keys_with_optional_values(&bucket, keys).await;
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

impl store::Host for InstanceState {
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

impl store::HostBucket for InstanceState {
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
        self.resource_table().delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for InstanceState {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: i64) -> StoreResult<i64> {
        let (store, timeout) = self.store_and_timeout(&bucket)?;
        Ok(store.add(key, delta, timeout).await?)
    }

    async fn swap(
        &mut self,
        cas: Resource<PendingCompareAndSwap>,
        value: Vec<u8>,
    ) -> Result<std::result::Result<(), atomics::CasError>> {
        let timeout = crate::instance::state::outbound_timeout(self);
        let PendingCompareAndSwap { store, key, expected_value: expected } =
            self.take_compare_and_swap(cas)?;
        let failed = |message: String| Ok(Err(atomics::CasError::StoreError(store::Error::Other(message))));
        match store.swap(key.clone(), expected, value, timeout).await {
            Ok(true) => return Ok(Ok(())),
            Ok(false) => {}
            Err(message) => return failed(message),
        }
        match store.get(vec![key.clone()], timeout).await {
            Ok(mut current) => {
                let expected = current.pop().flatten();
                match self.register_compare_and_swap(PendingCompareAndSwap {
                    store,
                    key,
                    expected_value: expected,
                }) {
                    Ok(next) => Ok(Err(atomics::CasError::CasFailed(next))),
                    Err(message) => failed(message),
                }
            }
            Err(message) => failed(message),
        }
    }
}

impl atomics::HostCas for InstanceState {
    async fn new(
        &mut self,
        bucket: Resource<Bucket>,
        key: String,
    ) -> StoreResult<Resource<PendingCompareAndSwap>> {
        let expected = self.read_value(&bucket, key.clone()).await?;
        let (store, _) = self.store_and_timeout(&bucket)?;
        Ok(self.register_compare_and_swap(PendingCompareAndSwap { store, key, expected_value: expected })?)
    }

    async fn current(&mut self, cas: Resource<PendingCompareAndSwap>) -> StoreResult<Option<Vec<u8>>> {
        let swap = self.resource_table().get(&cas).map_err(|e| Error::Other(e.to_string()))?;
        Ok(swap.expected_value.clone())
    }

    async fn drop(&mut self, cas: Resource<PendingCompareAndSwap>) -> Result<()> {
        self.take_compare_and_swap(cas)?;
        Ok(())
    }
}

impl batch::Host for InstanceState {
    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> StoreResult<Vec<Option<(String, Vec<u8>)>>> {
        self.read_optional_entries(&bucket, keys).await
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
