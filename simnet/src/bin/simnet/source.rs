//! Generates the scenario for a seed.

use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{RunOptions, Schedule};

/// The kind of scenario that seeds generate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    General,
    Paths,
    Stores,
}

/// Generator of a scenario from a seed.
pub struct ScenarioGenerator {
    pub options: RunOptions,
    pub mode: Mode,
}

impl ScenarioGenerator {
    pub fn generate(&self, seed: u64) -> Scenario {
        let RunOptions { nodes, faults } = &self.options;
        match self.mode {
            Mode::General => Schedule::draw_with_messages(seed, *nodes, faults).into(),
            Mode::Paths => Scenario::draw(seed, *nodes, faults),
            Mode::Stores => Scenario::draw_data(seed, faults),
        }
    }
}
