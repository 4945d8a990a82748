//! Implements all supported versions of `wasi:config/store`, which differ only in name.

use crate::component::interfaces::config::{CONFIG_INTERFACE, CONFIG_VERSIONS};
use crate::instance::state::InstanceState;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Linker, Lower};

/// The error type of `wasi:config/store`. This implementation never returns an error.
#[derive(ComponentType, Lower)]
#[component(variant)]
enum ConfigError {
    #[component(name = "upstream")]
    #[expect(dead_code, reason = "part of the interface")]
    Upstream(String),
    #[component(name = "io")]
    #[expect(dead_code, reason = "part of the interface")]
    Io(String),
}

/// Adds `wasi:config/store` to `linker`. A component's permission to import it is checked separately, before
/// it starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    for version in CONFIG_VERSIONS {
        let mut store = linker.instance(&format!("{CONFIG_INTERFACE}@{version}"))?;
        store.func_wrap("get", |store, (key,): (String,)| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, ConfigError>(config.as_ref().and_then(|config| config.get(&key))),))
        })?;
        store.func_wrap("get-all", |store, (): ()| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, ConfigError>(config.as_ref().map(|config| config.all()).unwrap_or_default()),))
        })?;
    }
    Ok(())
}
