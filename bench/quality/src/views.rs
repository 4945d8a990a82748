//! Each placer's view of the other nodes' state.
//!
//! Time is counted in task arrivals, at 100 per second. This models a burst: at the trace's real pace, over
//! months, every view would be fresh. Each task is placed before the next one arrives.

use crate::fleet::{Figures, Node};
use serde::Serialize;
use std::collections::BTreeMap;

const ARRIVALS_A_SECOND: usize = 100;
/// How long the metrics in a candidate's response stay valid: three seconds, counted in arrivals.
const ANSWER_LASTS: usize = 3 * ARRIVALS_A_SECOND;
/// Interval at which nodes exchange metrics: two seconds, counted in arrivals.
const FIGURES_EVERY: usize = 2 * ARRIVALS_A_SECOND;
/// Number of neighbours on each side of the ring from which a node receives metrics: those it watches, and
/// those that watch it.
const WATCHED: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Sight {
    /// Placers see the current state of all nodes.
    True,
    /// Placers see metrics of all nodes that are up to two seconds old, plus recent responses to their
    /// offers.
    Late,
    /// As in `node/core`: a placer sees metrics only from the few nodes that it watches or that watch it,
    /// plus recent responses to its offers. It assumes that all other nodes are idle.
    Told,
}

impl Sight {
    pub const ALL: [Self; 3] = [Self::True, Self::Late, Self::Told];

    pub fn about(self) -> &'static str {
        match self {
            Self::True => "choice on the true state",
            Self::Late => "choice on figures up to 2 s old",
            Self::Told => "choice on what nodes are told",
        }
    }
}

/// The views of all placers. Nodes are identified by index.
pub struct Views {
    sight: Sight,
    now: usize,
    idle: Vec<Figures>,
    figures: Vec<Figures>,
    /// Time and metrics of the latest response, by placer and candidate.
    answers: BTreeMap<(usize, usize), (usize, Figures)>,
}

impl Views {
    pub fn new(sight: Sight, fleet: &[Node]) -> Self {
        let idle: Vec<Figures> = fleet.iter().map(Node::figures).collect();
        Self { sight, now: 0, figures: idle.clone(), idle, answers: BTreeMap::new() }
    }

    /// Advances time by one task arrival.
    pub fn advance(&mut self, fleet: &[Node]) {
        self.now += 1;
        if self.now.is_multiple_of(FIGURES_EVERY) {
            self.figures = fleet.iter().map(Node::figures).collect();
        }
    }

    pub fn answer(&mut self, placer: usize, candidate: usize, figures: Figures) {
        self.answers.insert((placer, candidate), (self.now, figures));
    }

    /// Returns the state of every node as seen by `placer`.
    pub fn of(&self, placer: usize, fleet: &[Node]) -> Vec<Figures> {
        let mut view = match self.sight {
            Sight::True => return fleet.iter().map(Node::figures).collect(),
            Sight::Late => self.figures.clone(),
            Sight::Told => self.told(placer),
        };
        for ((_, candidate), (at, figures)) in self.answers.range((placer, 0)..(placer + 1, 0)) {
            if at + ANSWER_LASTS > self.now {
                view[*candidate] = *figures;
            }
        }
        view[placer] = fleet[placer].figures();
        view
    }

    fn told(&self, placer: usize) -> Vec<Figures> {
        let (mut view, nodes) = (self.idle.clone(), self.idle.len());
        let first = placer + nodes - WATCHED;
        for near in (first..=first + 2 * WATCHED).map(|place| place % nodes) {
            view[near] = self.figures[near];
        }
        view
    }
}
