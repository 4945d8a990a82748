//! Looks up adversaries by the names that schedules and scenario files use.

use super::{LIES, Liar, NOISES, Stranger};
use crate::dice::Dice;
use crate::hooks::Adversary;
use crate::schedule::adversaries::{LIARS, STRANGERS};

const _: () = assert!(STRANGERS.len() == NOISES.len() && LIARS.len() == LIES.len());

/// Creates the adversary with this name, or returns `None` if the name is unknown. A Byzantine member
/// controls the node on `host`.
pub fn by_name(name: &str, seed: u64, host: usize) -> Option<Box<dyn Adversary>> {
    let rng = Dice::new(seed);
    let index_in = |names: &[&str]| names.iter().position(|known| *known == name);
    if let Some(noise) = index_in(&STRANGERS).and_then(|i| NOISES.get(i)) {
        return Some(Box::new(Stranger::new(rng, *noise)));
    }
    let lie = index_in(&LIARS).and_then(|i| LIES.get(i))?;
    Some(Box::new(Liar::new(rng, host, *lie)))
}
