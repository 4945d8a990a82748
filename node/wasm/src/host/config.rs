//! `wasi:config/store` in each version in use. They differ in their names alone.

use crate::component::interfaces::config::{INTERFACE, VERSIONS};
use crate::instance::state::State;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Linker, Lower};

/// Why there is no answer: of ours there always is one.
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

/// Links the interface. Whether a component may import it is judged before.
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
