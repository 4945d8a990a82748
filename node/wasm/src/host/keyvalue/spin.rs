//! Implements Spin's key-value interfaces: `fermyon:spin/key-value@2.0.0`, and its concurrent successor
//! `spin:key-value/key-value@3.0.0`.

use super::{Bucket, Error, StoreResult};
use crate::component::interfaces::spin::{KEY_VALUE_2, KEY_VALUE_3};
use crate::instance::state::InstanceState;
use crate::providers::keyvalue::Store;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{
    ComponentNamedList, ComponentType, FutureReader, Lift, Linker, LinkerInstance, Lower, Resource,
    ResourceType, StreamReader,
};

/// Maximum memory of a key listing. Spin's interfaces have no cursor, so all keys are collected first.
const LISTING_BYTES_MAX: usize = 16 << 20;

/// The error type of both interfaces.
#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
enum SpinError {
    #[component(name = "store-table-full")]
    StoreTableFull,
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

impl From<Error> for SpinError {
    fn from(error: Error) -> Self {
        match error {
            Error::NoSuchStore => Self::NoSuchStore,
            Error::Other(message) => Self::Other(message),
        }
    }
}

/// A started store operation. It does not borrow the instance, so a guest's other tasks can run meanwhile.
type Operation<T> = futures::future::BoxFuture<'static, StoreResult<T>>;
type Handle = Resource<Bucket>;

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    let mut interface = linker.instance(&format!("{}@{}", KEY_VALUE_2.0, KEY_VALUE_2.1))?;
    link_common_functions(&mut interface, false)?;
    link(&mut interface, false, "[method]store.get-keys", |state, (handle,): (Handle,)| {
        on_store(state, &handle, list_keys)
    })?;
    if !concurrent {
        return Ok(());
    }
    let mut interface = linker.instance(&format!("{}@{}", KEY_VALUE_3.0, KEY_VALUE_3.1))?;
    link_common_functions(&mut interface, true)?;
    interface.func_wrap_concurrent("[method]store.get-keys", |accessor, (handle,): (Handle,)| {
        Box::pin(async move {
            let listing = accessor.with(|mut access| on_store(access.get(), &handle, list_keys));
            let (keys, outcome) = match listing.await {
                Ok(keys) => (keys, Ok(())),
                Err(error) => (Vec::new(), Err(SpinError::from(error))),
            };
            accessor.with(|mut access| {
                let keys = StreamReader::<String>::new(&mut access, keys)?;
                let outcome = std::future::ready(Ok::<_, wasmtime::Error>(outcome));
                Ok(((keys, FutureReader::new(&mut access, outcome)?),))
            })
        })
    })
}

/// Links the items that differ between the interfaces only in whether they are async.
fn link_common_functions(interface: &mut LinkerInstance<'_, InstanceState>, is_async: bool) -> Result<()> {
    interface.resource("store", ResourceType::host::<Bucket>(), |mut store, index| {
        store.data_mut().resource_table().delete(Handle::new_own(index))?;
        Ok(())
    })?;
    link(interface, is_async, "[static]store.open", |state, (label,): (String,)| {
        Box::pin(std::future::ready(state.open_store(&label)))
    })?;
    link(interface, is_async, "[method]store.get", |state, (handle, key): (Handle, String)| {
        on_store(state, &handle, move |store, timeout| async move {
            Ok(store.get(vec![key], timeout).await?.pop().flatten())
        })
    })?;
    link(interface, is_async, "[method]store.exists", |state, (handle, key): (Handle, String)| {
        on_store(state, &handle, move |store, timeout| async move {
            Ok(store.get(vec![key], timeout).await?.pop().flatten().is_some())
        })
    })?;
    link(
        interface,
        is_async,
        "[method]store.set",
        |state, (handle, key, value): (Handle, String, Vec<u8>)| {
            on_store(state, &handle, move |store, timeout| store.set(vec![(key, Some(value))], timeout))
        },
    )?;
    link(interface, is_async, "[method]store.delete", |state, (handle, key): (Handle, String)| {
        on_store(state, &handle, move |store, timeout| store.set(vec![(key, None)], timeout))
    })
}

/// Links a function that calls `start`, and returns the result of the operation to the guest.
fn link<P, T>(
    interface: &mut LinkerInstance<'_, InstanceState>,
    is_async: bool,
    name: &str,
    start: fn(&mut InstanceState, P) -> Operation<T>,
) -> Result<()>
where
    P: ComponentNamedList + Lift + Send + Sync + 'static,
    T: Lower + Send + Sync + 'static,
{
    if is_async {
        interface.func_wrap_concurrent(name, move |accessor, params: P| {
            Box::pin(async move {
                let operation = accessor.with(|mut access| start(access.get(), params));
                Ok((operation.await.map_err(SpinError::from),))
            })
        })
    } else {
        interface.func_wrap_async(name, move |mut store, params: P| {
            let operation = start(store.data_mut(), params);
            Box::new(async move { Ok((operation.await.map_err(SpinError::from),)) })
        })
    }
}

/// Starts `operation` on the store behind `handle`.
fn on_store<T: 'static, F: Future<Output = std::result::Result<T, String>> + Send + 'static>(
    state: &mut InstanceState,
    handle: &Handle,
    operation: impl FnOnce(Arc<dyn Store>, Duration) -> F,
) -> Operation<T> {
    let started = state.store_and_timeout(handle).map(|(store, timeout)| operation(store, timeout));
    Box::pin(async move { started?.await.map_err(Error::Other) })
}

async fn list_keys(store: Arc<dyn Store>, timeout: Duration) -> std::result::Result<Vec<String>, String> {
    let (mut keys, mut bytes, mut cursor) = (Vec::new(), 0, None);
    loop {
        let (page, next) = store.keys(cursor, timeout).await?;
        bytes += page.iter().map(|key| key.len() + size_of::<String>()).sum::<usize>();
        if bytes > LISTING_BYTES_MAX {
            return Err(format!(
                "the store's keys exceed {} MiB: list them in pages with wasi:keyvalue",
                LISTING_BYTES_MAX >> 20
            ));
        }
        keys.extend(page);
        cursor = next;
        if cursor.is_none() {
            return Ok(keys);
        }
    }
}
