//! Released types that could not grow, as adapters to their successors. No other module uses them.

#![allow(deprecated, missing_docs)]

pub mod event;
pub(crate) mod io;
pub mod letter;
pub(crate) mod wire;
