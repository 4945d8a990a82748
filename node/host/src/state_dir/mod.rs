//! The state directory: re-exports `orbweave-dir`, and adds the repairs that need the database.

#[doc(hidden)]
pub mod admission_grants;
pub mod membership;

pub use orbweave_dir::*;
