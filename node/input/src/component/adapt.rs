//! Core modules become components: the adapter of their snapshot of WASI is put around them. The same
//! module always gives the same bytes, so that what was signed of it stays as it is. Another
//! version of the adapter gives others, and so another release.

use super::module::{Kind, Module, PREVIEW_0, PREVIEW_1};
use super::wrap::Adapter;
use super::{empty_io, preview0, relocate};
use crate::exit_status;
use orbweave_failure::Failure;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER as COMMAND, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as REACTOR,
};
use wit_component::ComponentEncoder;

/// What a core module became.
pub struct Adapted {
    /// The component.
    pub component: Vec<u8>,
    /// What the module was, in words.
    pub was: &'static str,
}

/// Makes a component of a core module, or says why it cannot become one.
pub fn adapt(bytes: &[u8]) -> Result<Adapted, Failure> {
    let module = Module::read(bytes)
        .map_err(|e| Failure::new(format!("this WebAssembly is broken: {e}")).fix("build it again"))?;
    let kind = module.kind()?;
    let component = encode(bytes, &module, kind).map_err(|why| {
        Failure::new(format!("this core module cannot become a component: {why}"))
            .fix("build it as one: `cargo build --release --target wasm32-wasip2`, or as your toolchain names WASI 0.2")
    })?;
    let was = match kind {
        Kind::Program => "a program for WASI preview 1",
        Kind::Library => "a core module with its component type",
    };
    Ok(Adapted { component, was })
}

fn encode(bytes: &[u8], module: &Module, kind: Kind) -> Result<Vec<u8>, String> {
    // Where nothing of WASI is denied, the one for HTTP alone would only take the environment away.
    let adapter = match kind {
        Kind::Program => COMMAND,
        Kind::Library => REACTOR,
    };
    let adapter = exit_status::adapter(adapter)?;
    let name = if module.imports.iter().any(|(from, _)| from == PREVIEW_0) { PREVIEW_0 } else { PREVIEW_1 };
    let adapter =
        wrapped(&adapter, name).map_err(|e| format!("the adapter of {name} cannot be made: {e}"))?;
    let relocated = if module.has_component_type { None } else { relocate::program(bytes) };
    let bytes = relocated.as_deref().unwrap_or(bytes);
    // The encoder asserts what toolchains keep to; a file from anywhere need not.
    let encoded = std::panic::catch_unwind(|| {
        let encoder = ComponentEncoder::default().validate(true).module(bytes);
        encoder
            .and_then(|encoder| encoder.adapter(name, &adapter))
            .and_then(|mut encoder| encoder.encode())
            .map_err(|e| format!("{e:#}"))
    });
    encoded.unwrap_or_else(|_| Err("its parts do not fit together".to_owned()))
}

/// The adapter with what it lacks for modules that import WASI by this name.
fn wrapped(adapter: &[u8], name: &str) -> Result<Vec<u8>, wasm_encoder::reencode::Error> {
    let mut adapter = Adapter::read(adapter)?;
    empty_io::wrap(&mut adapter);
    if name == PREVIEW_0 {
        preview0::wrap(&mut adapter);
    }
    adapter.finish()
}
