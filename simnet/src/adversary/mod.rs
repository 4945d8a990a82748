//! Those who mean harm: strangers, and members that lie. Each is a file of its own
//! here; this is what the engine asks of it.

mod liar;
pub(crate) mod mutate;
mod names;
mod stranger;

pub use crate::cluster::adversary::Adversary;
pub use crate::schedule::adversaries::{LIARS, LIARS_DRAWN, STRANGERS};
pub use liar::{LIES, Liar, Lie};
pub use names::by_name;
pub use stranger::{NOISES, Noise, Stranger};
