//! The two engines of a node, each with what components find on it.
//!
//! Concurrent tasks cost a fresh call a third more, whether it uses them or not. So components
//! without async functions, streams and futures, which are all of WASI 0.2, run on an engine that
//! cannot have them. The other is made when the first component comes that needs it.

use super::linker;
use crate::compile::engine;
use crate::cpu::ticker::Ticker;
use crate::instance::state::State;
use std::sync::OnceLock;
use wasmtime::Engine;
use wasmtime::component::Linker;

/// Both engines of a node.
pub(crate) struct Hosts {
    plain: Host,
    concurrent: OnceLock<Result<Host, String>>,
    instances_max: u32,
}

/// An engine, and what belongs to it alone.
pub(crate) struct Host {
    pub(crate) engine: Engine,
    pub(crate) linker: Linker<State>,
    /// What code must agree on to be loaded here.
    pub(crate) compatibility: [u8; 32],
}

impl Hosts {
    pub(crate) fn new(instances_max: u32) -> wasmtime::Result<Self> {
        Ok(Self { plain: Host::new(instances_max, false)?, concurrent: OnceLock::new(), instances_max })
    }

    /// The host for components that need concurrent tasks, or that do not.
    pub(crate) fn of(&self, concurrent: bool, ticker: &Ticker) -> Result<&Host, String> {
        if !concurrent {
            return Ok(&self.plain);
        }
        let made = self.concurrent.get_or_init(|| {
            let host = Host::new(self.instances_max, true)
                .map_err(|e| format!("the engine for concurrent components cannot start: {e:#}"))?;
            ticker.step_also(&host.engine);
            Ok(host)
        });
        made.as_ref().map_err(Clone::clone)
    }

    pub(crate) fn plain(&self) -> &Host {
        &self.plain
    }
}

impl Host {
    fn new(instances_max: u32, concurrent: bool) -> wasmtime::Result<Self> {
        let engine = engine::running(instances_max, concurrent)?;
        Ok(Self {
            linker: linker::linker(&engine, concurrent)?,
            compatibility: engine::compatibility(&engine),
            engine,
        })
    }
}
