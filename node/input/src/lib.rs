//! What people hand to a mesh, read and checked before anything is signed or sent: [`manifest`]s, and
//! the [`component`]s that they name, from files and registries. What is wrong with it is a
//! [`Failure`] that says what to do, in the [`words`] in which all of the program speaks.

#[doc(hidden)]
pub mod address;
pub mod component;
pub mod exit_status;
mod failure;
pub mod manifest;
mod nearest;
pub mod words;

pub use failure::Failure;
pub use nearest::nearest;
