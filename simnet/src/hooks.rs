//! The traits through which other code observes a run, or attacks it.

pub use crate::cluster::adversary::Adversary;
pub use crate::cluster::observe::{Checker, Observed};
