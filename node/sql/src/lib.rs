//! The values and interfaces through which Orbweave's guests use SQL databases. Internal to Orbweave.
#![doc(hidden)]

pub mod postgres;
pub mod sqlite;
