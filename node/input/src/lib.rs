//! What people hand to a mesh, read and checked before anything is signed or sent: [`manifest`]s, and
//! the [`component`]s that they name, from files and registries. What is wrong with it is a
//! [`Failure`](orbweave_failure::Failure) that says what to do, in the [`words`] in which all of the program speaks.

#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod browser;
pub mod component;
pub mod exit_status;
mod location;
pub mod manifest;
mod nearest;
pub mod words;

pub use nearest::nearest;
