//! Implements all supported versions of `wasi:config/store`, which differ only in name.

use crate::component::interfaces::config::{INTERFACE, VERSIONS};
use crate::instance::state::State;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Linker, Lower};

/// The interface's error type. This implementation never returns an error.
#[derive(ComponentType, Lower)]
#[component(variant)]
enum Error {
    #[component(name = "upstream")]
    #[expect(dead_code, reason = "part of the interface")]
    Upstream(String),
    #[component(name = "io")]
    #[expect(dead_code, reason = "part of the interface")]
    Io(String),
}

/// Adds `wasi:config/store` to `linker`. Whether a component may import it is checked beforehand.
pub(crate) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    for version in VERSIONS {
        let mut store = linker.instance(&format!("{INTERFACE}@{version}"))?;
        store.func_wrap("get", |store, (key,): (String,)| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, Error>(config.as_ref().and_then(|config| config.get(&key))),))
        })?;
        store.func_wrap("get-all", |store, (): ()| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, Error>(config.as_ref().map(|config| config.all()).unwrap_or_default()),))
        })?;
    }
    Ok(())
}
