//! Runs with a cloud, ships and a factory: one service per site, and mirrors in both directions.
//!
//! The cloud writes prices, which every site reads from its mirror. Each site records sales, which the cloud mirrors.
//! Only the cloud can admit nodes. A seed draws a sequence of [episodes](episodes), and the [clients](clients) check
//! every response.

mod clients;
mod episodes;
mod fleet;
pub mod messages;
pub mod requests;
pub mod rollouts;
pub mod traffic;

use crate::dice::Dice;
use clients::Clients;
use fleet::Fleet;
use std::collections::BTreeMap;
use std::fmt;

/// A broken rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The rule's name.
    pub checker: &'static str,
    /// What was observed.
    pub words: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.words)
    }
}

type Checked<T = ()> = Result<T, Failure>;

fn fail<T>(checker: &'static str, words: String) -> Checked<T> {
    Err(Failure { checker, words })
}

/// The result of one seed.
#[derive(Debug)]
pub struct Outcome {
    /// The first broken rule.
    pub failure: Option<Failure>,
    /// How often each episode and each kind of response occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// The episodes and the last events of the nodes.
    pub story: String,
}

struct SitesRun {
    fleet: Fleet,
    clients: Clients,
    dice: Dice,
    log: String,
}

/// Runs one seed.
pub fn run(seed: u64) -> Outcome {
    let mut dice = Dice::new(seed).child(60);
    let mut run = SitesRun {
        fleet: Fleet::draw(seed, &mut dice),
        clients: Clients::new(dice.child(1)),
        dice,
        log: String::new(),
    };
    let failure = run.run_episodes().err();
    let story = if failure.is_some() { run.log + &run.fleet.describe() } else { String::new() };
    Outcome { failure, counts: run.clients.counts, story }
}
