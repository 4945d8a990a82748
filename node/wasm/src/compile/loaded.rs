//! The result of loading a component.

use crate::component::outline::Outline;
use crate::files::Packed;
use orbweave_model::Hash;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::component::Component;

/// A component as machine code, ready to be started. Nothing of it has run.
#[derive(Clone)]
pub struct Loaded {
    pub(crate) component: Component,
    pub(crate) name: String,
    pub(crate) outline: Arc<Outline>,
    pub(crate) assets: Option<Packed>,
    pub(crate) hash: Hash,
    pub(crate) from_cache: bool,
    pub(crate) compile: Duration,
    pub(crate) bytes: u64,
}

impl Loaded {
    /// The BLAKE3 hash of the component.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// Whether it came from the cache.
    pub fn from_cache(&self) -> bool {
        self.from_cache
    }

    /// How long compiling took, or reading the cache.
    pub fn compile_time(&self) -> Duration {
        self.compile
    }

    /// The size of its machine code.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}
