//! Implements all supported versions of `wasi:config`, which differ only in name, and Spin's variables.

use crate::component::interfaces::config::{CONFIG_INTERFACE, CONFIG_RUNTIME, CONFIG_VERSIONS};
use crate::component::interfaces::import_name;
use crate::component::interfaces::spin::{VARIABLES_2, VARIABLES_3};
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

/// The error type of Spin's variables.
#[derive(ComponentType, Lower)]
#[component(variant)]
enum VariableError {
    #[component(name = "invalid-name")]
    #[expect(dead_code, reason = "part of the interface")]
    InvalidName(String),
    #[component(name = "undefined")]
    Undefined(String),
    #[component(name = "provider")]
    #[expect(dead_code, reason = "part of the interface")]
    Provider(String),
    #[component(name = "other")]
    #[expect(dead_code, reason = "part of the interface")]
    Other(String),
}

/// Adds the configuration interfaces to `linker`. A component's permission to import them is checked
/// separately, before it starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    let stores = CONFIG_VERSIONS.iter().map(|version| (CONFIG_INTERFACE, *version));
    for (interface, version) in stores.chain([CONFIG_RUNTIME]) {
        let mut store = linker.instance(&import_name(interface, version))?;
        store.func_wrap("get", |store, (key,): (String,)| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, ConfigError>(config.as_ref().and_then(|config| config.get(&key))),))
        })?;
        store.func_wrap("get-all", |store, (): ()| {
            let config = &store.data().service().providers.config;
            Ok((Ok::<_, ConfigError>(config.as_ref().map(|config| config.all()).unwrap_or_default()),))
        })?;
    }
    let mut variables = linker.instance(&import_name(VARIABLES_2.0, VARIABLES_2.1))?;
    variables.func_wrap("get", |store, (name,): (String,)| Ok((read_variable(store.data(), &name),)))?;
    if concurrent {
        let mut variables = linker.instance(&import_name(VARIABLES_3.0, VARIABLES_3.1))?;
        variables.func_wrap_concurrent("get", |accessor, (name,): (String,)| {
            Box::pin(async move { Ok((accessor.with(|mut access| read_variable(access.get(), &name)),)) })
        })?;
    }
    Ok(())
}

fn read_variable(state: &InstanceState, name: &str) -> std::result::Result<String, VariableError> {
    let value = state.service().providers.config.as_ref().and_then(|config| config.get(name));
    value.ok_or_else(|| {
        VariableError::Undefined(format!(
            "no variable named {name:?}: add it to `uses.config` or `uses.secrets`"
        ))
    })
}
