//! `wasi:keyvalue@0.2.0-draft2`: cursors are text, numbers have a sign, and there is compare-and-swap.

use super::{Answer, Bucket, Error};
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

/// A value that shall be replaced if it is still there.
pub struct Swap {
    store: std::sync::Arc<dyn crate::providers::keyvalue::Store>,
    key: String,
    was: Option<Vec<u8>>,
}

impl Swap {
    fn bytes(&self) -> usize {
        self.key.len() + self.was.as_ref().map_or(0, Vec::len)
    }
}

impl State {
    fn keep_swap(&mut self, swap: Swap) -> std::result::Result<Resource<Swap>, String> {
        let bytes = swap.bytes();
        self.swaps().take(bytes)?;
        self.resources().push(swap).map_err(|e| {
            self.swaps().free(bytes);
            e.to_string()
        })
    }

    fn end_swap(&mut self, cas: Resource<Swap>) -> Result<Swap> {
        let swap = self.resources().delete(cas)?;
        self.swaps().free(swap.bytes());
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

/// Whether a component imports `get-many` as Spin declares it under the same version: it returns each key with an
/// optional value, where the standard returns optional pairs.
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

/// Replaces `get-many` by Spin's form.
pub(crate) fn link_spin_get_many(linker: &mut Linker<State>) -> Result<()> {
    linker.allow_shadowing(true);
    // Opening an instance again empties it.
    let mut batch = linker.instance(BATCH)?;
    type Context<'a> = StoreContextMut<'a, State>;
    batch.func_wrap_async(
        GET_MANY,
        |mut store: Context<'_>, (bucket, keys): (Resource<Bucket>, Vec<String>)| {
            Box::new(async move {
                let pairs = store.data_mut().pairs_of(&bucket, keys).await;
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
    async fn open(&mut self, identifier: String) -> Answer<Resource<Bucket>> {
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
            Error::Other(why) => Self::Other(why),
        }
    }
}

impl store::HostBucket for State {
    async fn get(&mut self, bucket: Resource<Bucket>, key: String) -> Answer<Option<Vec<u8>>> {
        self.value_of(&bucket, key).await
    }

    async fn set(&mut self, bucket: Resource<Bucket>, key: String, value: Vec<u8>) -> Answer<()> {
        self.change(&bucket, [(key, Some(value))]).await
    }

    async fn delete(&mut self, bucket: Resource<Bucket>, key: String) -> Answer<()> {
        self.change(&bucket, [(key, None)]).await
    }

    async fn exists(&mut self, bucket: Resource<Bucket>, key: String) -> Answer<bool> {
        Ok(self.value_of(&bucket, key).await?.is_some())
    }

    async fn list_keys(
        &mut self,
        bucket: Resource<Bucket>,
        cursor: Option<String>,
    ) -> Answer<store::KeyResponse> {
        let from =
            cursor.map(|text| text.parse().map_err(|_| format!("{text:?} is no cursor of this store")));
        let (keys, cursor) = self.keys_of(&bucket, from.transpose()?).await?;
        Ok(store::KeyResponse { keys, cursor: cursor.map(|cursor| cursor.to_string()) })
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> Result<()> {
        self.resources().delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for State {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: i64) -> Answer<i64> {
        let (store, within) = self.store_of(&bucket)?;
        Ok(store.add(key, delta, within).await?)
    }

    async fn swap(
        &mut self,
        cas: Resource<Swap>,
        value: Vec<u8>,
    ) -> Result<std::result::Result<(), atomics::CasError>> {
        let within = crate::instance::state::patience(self);
        let Swap { store, key, was } = self.end_swap(cas)?;
        let failed = |why: String| Ok(Err(atomics::CasError::StoreError(store::Error::Other(why))));
        match store.swap(key.clone(), was, value, within).await {
            Ok(true) => return Ok(Ok(())),
            Ok(false) => {}
            Err(why) => return failed(why),
        }
        match store.get(vec![key.clone()], within).await {
            Ok(mut now) => {
                let was = now.pop().flatten();
                match self.keep_swap(Swap { store, key, was }) {
                    Ok(next) => Ok(Err(atomics::CasError::CasFailed(next))),
                    Err(why) => failed(why),
                }
            }
            Err(why) => failed(why),
        }
    }
}

impl atomics::HostCas for State {
    async fn new(&mut self, bucket: Resource<Bucket>, key: String) -> Answer<Resource<Swap>> {
        let was = self.value_of(&bucket, key.clone()).await?;
        let (store, _) = self.store_of(&bucket)?;
        Ok(self.keep_swap(Swap { store, key, was })?)
    }

    async fn current(&mut self, cas: Resource<Swap>) -> Answer<Option<Vec<u8>>> {
        let swap = self.resources().get(&cas).map_err(|e| Error::Other(e.to_string()))?;
        Ok(swap.was.clone())
    }

    async fn drop(&mut self, cas: Resource<Swap>) -> Result<()> {
        self.end_swap(cas)?;
        Ok(())
    }
}

impl batch::Host for State {
    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> Answer<Vec<Option<(String, Vec<u8>)>>> {
        self.values_of(&bucket, keys).await
    }

    async fn set_many(&mut self, bucket: Resource<Bucket>, entries: Vec<(String, Vec<u8>)>) -> Answer<()> {
        self.change(&bucket, entries.into_iter().map(|(key, value)| (key, Some(value)))).await
    }

    async fn delete_many(&mut self, bucket: Resource<Bucket>, keys: Vec<String>) -> Answer<()> {
        self.change(&bucket, keys.into_iter().map(|key| (key, None))).await
    }
}
