//! The standard input and output of guests, and service logs.

pub(crate) mod log;
pub(crate) mod output;
pub(crate) mod streams;
