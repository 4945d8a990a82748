//! Generates the scenario for a seed.

use orbweave_simnet::schedule::Scenario;
use orbweave_simnet::{RunOptions, Schedule};

/// The kind of scenario that seeds generate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScenarioKind {
    General,
    NetworkPaths,
    StoredData,
    Database,
}

/// A generator that derives a random scenario from a seed.
pub struct ScenarioGenerator {
    pub options: RunOptions,
    pub kind: ScenarioKind,
}

impl ScenarioGenerator {
    pub fn generate(&self, seed: u64) -> Scenario {
        let RunOptions { nodes, faults } = &self.options;
        match self.kind {
            ScenarioKind::General => Schedule::draw_with_messages(seed, *nodes, faults).into(),
            ScenarioKind::NetworkPaths => Scenario::generate_with_paths(seed, *nodes, faults),
            ScenarioKind::StoredData => Scenario::generate_with_stored_data(seed, faults),
            ScenarioKind::Database => Scenario::generate_with_database(seed, faults),
        }
    }
}
