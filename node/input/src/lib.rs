//! Reads and validates user input before anything is signed or sent: [`manifest`]s, and the [`component`]s
//! that they name, from files and registries. Invalid input produces a [`Failure`](orbweave_failure::Failure)
//! with a suggested fix. [`words`] has the text formatting helpers that the whole program shares.

#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod browser;
pub mod component;
#[doc(hidden)]
pub mod convert;
pub mod exit_status;
mod location;
pub mod manifest;
mod nearest;
pub mod words;

pub use nearest::nearest;
