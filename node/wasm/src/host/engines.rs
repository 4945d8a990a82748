//! A node's two wasmtime engines, each with its linker.
//!
//! Support for concurrent tasks makes a call on a fresh instance one third more expensive, even if it is
//! unused. Components without async functions, streams or futures, which includes all WASI 0.2 components,
//! therefore run on an engine without that support. The concurrent engine is created when the first component
//! needs it.

use super::linker;
use crate::compile::engine;
use crate::cpu::ticker::Ticker;
use crate::instance::state::State;
use std::sync::OnceLock;
use wasmtime::Engine;
use wasmtime::component::Linker;

/// A node's two engines: one with and one without support for concurrent tasks.
pub(crate) struct Hosts {
    plain: Host,
    concurrent: OnceLock<Result<Host, String>>,
    instances_max: u32,
}

/// An engine with its linker and compatibility hash.
pub(crate) struct Host {
    pub(crate) engine: Engine,
    pub(crate) linker: Linker<State>,
    /// Hash of the engine settings that compiled code must match to be loaded.
    pub(crate) compatibility: [u8; 32],
}

impl Hosts {
    pub(crate) fn new(instances_max: u32) -> wasmtime::Result<Self> {
        Ok(Self { plain: Host::new(instances_max, false)?, concurrent: OnceLock::new(), instances_max })
    }

    /// Returns the host with or without support for concurrent tasks, creating it on first use.
    pub(crate) fn get_or_create(&self, concurrent: bool, ticker: &Ticker) -> Result<&Host, String> {
        if !concurrent {
            return Ok(&self.plain);
        }
        let result = self.concurrent.get_or_init(|| {
            let host = Host::new(self.instances_max, true)
                .map_err(|e| format!("cannot start the engine for concurrent components: {e:#}"))?;
            ticker.add_engine(&host.engine);
            Ok(host)
        });
        result.as_ref().map_err(Clone::clone)
    }

    pub(crate) fn plain(&self) -> &Host {
        &self.plain
    }
}

impl Host {
    fn new(instances_max: u32, concurrent: bool) -> wasmtime::Result<Self> {
        let engine = engine::for_execution(instances_max, concurrent)?;
        Ok(Self {
            linker: linker::build_linker(&engine, concurrent)?,
            compatibility: engine::compatibility_hash(&engine),
            engine,
        })
    }
}
