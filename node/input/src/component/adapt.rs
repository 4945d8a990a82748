//! Converts a core module to a component by wrapping it in the adapter for its WASI version. The output is
//! deterministic, so a module's existing signatures stay valid. A different adapter version produces
//! different bytes, and therefore a different release.

use super::module::{CoreModuleInfo, Kind, WASI_PREVIEW_0_MODULE, WASI_PREVIEW_1_MODULE};
use super::wrap::AdapterPatcher;
use super::{empty_io, preview0, relocate};
use crate::exit_status;
use orbweave_failure::Failure;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER as COMMAND, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as REACTOR,
};
use wit_component::ComponentEncoder;

/// A component that was converted from a core WebAssembly module.
pub struct AdaptedComponent {
    /// The component's binary.
    pub component_bytes: Vec<u8>,
    /// A description of the original module, for messages.
    pub module_description: &'static str,
}

/// Converts a core module to a component, or fails with the reason why it cannot be converted.
pub fn adapt_core_module(bytes: &[u8]) -> Result<AdaptedComponent, Failure> {
    let module = CoreModuleInfo::read(bytes)
        .map_err(|e| Failure::new(format!("invalid WebAssembly: {e}")).fix("rebuild the module"))?;
    let kind = module.detect_module_kind()?;
    let component = encode_component(bytes, &module, kind).map_err(|why| {
        Failure::new(format!("cannot convert this core module to a component: {why}")).fix(
            "build the program as a component: `cargo build --release --target wasm32-wasip2`, or with your \
             toolchain's WASI 0.2 target",
        )
    })?;
    let module_description = match kind {
        Kind::Program => "a program for WASI preview 1",
        Kind::Library => "a core module with an embedded component type",
    };
    Ok(AdaptedComponent { component_bytes: component, module_description })
}

fn encode_component(bytes: &[u8], module: &CoreModuleInfo, kind: Kind) -> Result<Vec<u8>, String> {
    // The HTTP-only proxy adapter is not used: no WASI interface is denied, so it would only remove access to
    // the environment.
    let adapter = match kind {
        Kind::Program => COMMAND,
        Kind::Library => REACTOR,
    };
    let adapter = exit_status::adapter(adapter)?;
    let name = if module.imports.iter().any(|(from, _)| from == WASI_PREVIEW_0_MODULE) {
        WASI_PREVIEW_0_MODULE
    } else {
        WASI_PREVIEW_1_MODULE
    };
    let adapter =
        patch_adapter(&adapter, name).map_err(|e| format!("cannot build the adapter for {name}: {e}"))?;
    let relocated = if module.has_component_type { None } else { relocate::relocate_program(bytes) };
    let bytes = relocated.as_deref().unwrap_or(bytes);
    // The encoder panics on modules that break toolchain conventions, which an arbitrary file may do.
    let encoded = std::panic::catch_unwind(|| {
        let encoder = ComponentEncoder::default().validate(true).module(bytes);
        encoder
            .and_then(|encoder| encoder.adapter(name, &adapter))
            .and_then(|mut encoder| encoder.encode())
            .map_err(|e| format!("{e:#}"))
    });
    encoded.unwrap_or_else(|_| {
        Err("the WASI adapter crashed on the module, which is probably malformed".to_owned())
    })
}

/// Adds compatibility wrappers to the WASI adapter, for a module that imports WASI under the module name
/// `name`.
fn patch_adapter(adapter: &[u8], name: &str) -> Result<Vec<u8>, wasm_encoder::reencode::Error> {
    let mut adapter = AdapterPatcher::read(adapter)?;
    empty_io::add_descriptor_checks(&mut adapter);
    if name == WASI_PREVIEW_0_MODULE {
        preview0::add_preview0_wrappers(&mut adapter);
    }
    adapter.finish()
}
