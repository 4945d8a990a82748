//! Shares CPU time between guests: time slices, the epoch clock, and a thread pool for long computations.

pub(crate) mod fair;
pub(crate) mod offload;
pub(crate) mod recent;
pub(crate) mod slice;
pub(crate) mod stopwatch;
pub(crate) mod ticker;
