//! A node's two wasmtime engines, each with its linker.
//!
//! Support for concurrent tasks makes a call on a fresh instance one third more expensive, even if it is
//! unused. Components without async functions, streams or futures, which includes all WASI 0.2 components,
//! therefore run on an engine without that support. The concurrent engine is created when the first component
//! needs it.

use super::linker;
use crate::compile::engine;
use crate::compile::pool_size::InstancePoolSize;
use crate::cpu::ticker::EpochTicker;
use crate::instance::state::InstanceState;
use std::sync::OnceLock;
use wasmtime::Engine;
use wasmtime::component::Linker;

/// A node's two wasmtime engines: one with and one without support for concurrent component tasks.
pub(crate) struct WasmtimeEngines {
    non_concurrent_engine: EngineWithLinker,
    concurrent_engine: OnceLock<Result<EngineWithLinker, String>>,
}

/// An engine with its linker and compatibility hash.
pub(crate) struct EngineWithLinker {
    pub(crate) engine: Engine,
    pub(crate) linker: Linker<InstanceState>,
    /// Hash of the engine settings that compiled code must match to be loaded.
    pub(crate) compatibility_hash: [u8; 32],
    pub(crate) pool_size: InstancePoolSize,
}

impl WasmtimeEngines {
    pub(crate) fn new(instances_max: u32) -> wasmtime::Result<Self> {
        Ok(Self {
            non_concurrent_engine: EngineWithLinker::new(
                InstancePoolSize::for_this_process(instances_max),
                false,
            )?,
            concurrent_engine: OnceLock::new(),
        })
    }

    /// Returns the engine with or without support for concurrent tasks. The concurrent engine is created on
    /// first use.
    pub(crate) fn get_or_create(
        &self,
        concurrent: bool,
        ticker: &EpochTicker,
    ) -> Result<&EngineWithLinker, String> {
        if !concurrent {
            return Ok(&self.non_concurrent_engine);
        }
        let result = self.concurrent_engine.get_or_init(|| {
            let host = EngineWithLinker::new(self.non_concurrent_engine.pool_size, true)
                .map_err(|e| format!("cannot start the engine for concurrent components: {e:#}"))?;
            ticker.add_engine(&host.engine);
            Ok(host)
        });
        result.as_ref().map_err(Clone::clone)
    }

    pub(crate) fn non_concurrent_engine(&self) -> &EngineWithLinker {
        &self.non_concurrent_engine
    }
}

impl EngineWithLinker {
    /// Creates the engine with a pool of the given size, or with a smaller one if that cannot be reserved.
    fn new(mut pool_size: InstancePoolSize, concurrent: bool) -> wasmtime::Result<Self> {
        let engine = loop {
            match engine::create_execution_engine(pool_size, concurrent) {
                Ok(engine) => break engine,
                Err(error) => {
                    let advice =
                        "cannot reserve the address space for instances: raise `ulimit -v` to 64 GiB";
                    pool_size = pool_size.with_half_the_memories().ok_or_else(|| error.context(advice))?;
                    pool_size.record_as_fallback();
                    tracing::warn!(
                        "cannot reserve enough virtual memory (see `ulimit -v`): trying a smaller pool of \
                         {} instances",
                        pool_size.instance_count
                    );
                }
            }
        };
        Ok(Self {
            linker: linker::build_linker(&engine, concurrent)?,
            compatibility_hash: engine::compatibility_hash(&engine),
            engine,
            pool_size,
        })
    }
}
