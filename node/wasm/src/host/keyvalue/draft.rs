//! Implements `wasi:keyvalue@0.2.0-draft`.

use super::{Bucket, Error, StoreResult};
use crate::instance::state::InstanceState;
use generated::wasi::keyvalue::{atomics, batch, store};
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker, Resource};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/deps/keyvalue.wit",
        world: "wasi:keyvalue/imports",
        imports: { default: async | trappable },
        with: { "wasi:keyvalue/store.bucket": crate::host::keyvalue::Bucket },
        trappable_error_type: { "wasi:keyvalue/store.error" => crate::host::keyvalue::Error },
    });
}

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    store::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    atomics::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    batch::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)
}

impl store::Host for InstanceState {
    async fn open(&mut self, identifier: String) -> StoreResult<Resource<Bucket>> {
        self.open_store(&identifier)
    }

    fn convert_error(&mut self, error: Error) -> Result<store::Error> {
        Ok(match error {
            Error::NoSuchStore => store::Error::NoSuchStore,
            Error::Other(message) => store::Error::Other(message),
        })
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
        cursor: Option<u64>,
    ) -> StoreResult<store::KeyResponse> {
        let (keys, cursor) = self.read_key_page(&bucket, cursor).await?;
        Ok(store::KeyResponse { keys, cursor })
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> Result<()> {
        self.resource_table().delete(bucket)?;
        Ok(())
    }
}

impl atomics::Host for InstanceState {
    async fn increment(&mut self, bucket: Resource<Bucket>, key: String, delta: u64) -> StoreResult<u64> {
        let (store, timeout) = self.store_and_timeout(&bucket)?;
        let delta = i64::try_from(delta).map_err(|_| format!("the increment {delta} is too large"))?;
        let sum = store.add(key, delta, timeout).await?;
        Ok(u64::try_from(sum).map_err(|_| {
            format!("the counter is negative ({sum}), which this version of `wasi:keyvalue` cannot represent")
        })?)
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
