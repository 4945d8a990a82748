//! The state directory: re-exports `orbweave-dir`, and adds the repairs that need the database.

pub mod membership;

pub use orbweave_dir::*;
