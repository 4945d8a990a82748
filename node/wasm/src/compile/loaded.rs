//! The result of loading a component.

use crate::component::outline::ComponentSummary;
use crate::files::PackedAssets;
use orbweave_model::Hash;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::component::Component;

/// A compiled component that is ready to start. None of its code has run yet.
#[derive(Clone)]
pub struct Loaded {
    pub(crate) component: Component,
    pub(crate) release_name: String,
    pub(crate) component_summary: Arc<ComponentSummary>,
    pub(crate) assets: Option<PackedAssets>,
    pub(crate) hash: Hash,
    pub(crate) from_cache: bool,
    pub(crate) compile_time: Duration,
    pub(crate) machine_code_bytes: u64,
}

impl Loaded {
    /// Returns the BLAKE3 hash of the component.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// Returns whether the machine code came from the cache.
    pub fn from_cache(&self) -> bool {
        self.from_cache
    }

    /// Returns the time spent compiling the component or reading it from the cache.
    pub fn compile_time(&self) -> Duration {
        self.compile_time
    }

    /// Returns the size of the machine code in bytes.
    pub fn bytes(&self) -> u64 {
        self.machine_code_bytes
    }
}
