//! Simulated adversaries: unauthenticated peers and Byzantine members. Each has its own file; this module
//! defines the interface that the engine uses.

mod byzantine;
pub(crate) mod mutate;
mod names;
mod unauthenticated;

#[allow(deprecated)]
pub use crate::compat::Adversary;
pub use crate::schedule::adversaries::{LIARS, LIARS_DRAWN, STRANGERS};
pub use byzantine::{LIES, Liar, Lie};
pub use names::by_name;
pub use unauthenticated::{NOISES, Noise, Stranger};
