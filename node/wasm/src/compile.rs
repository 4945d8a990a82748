//! Compiles components to machine code in a child process, or loads them from the cache.

pub(crate) mod child;
pub(crate) mod engine;
pub(crate) mod loaded;
pub(crate) mod loader;
pub(crate) mod parent;
pub(crate) mod pool_size;
pub(crate) mod progress;
pub(crate) mod request;
