//! Measures the latency between replicas and the sites that they should be near.
//!
//! Workloads of three replicas, each with a target site, are placed until the fleet is half full. Some sites
//! are oversubscribed, so later replicas go elsewhere. The optimum is the solution of a transportation
//! problem that places all workloads together, with at most one replica of a workload per node.
//!
//! As in `node/core`, a replica's placer is at the target site, so it knows the round-trip time to every
//! other node.

use crate::ids::Ids;
use crate::placing::best;
use crate::sites::Sites;
use good_lp::{
    Expression, ProblemVariables, ResolutionError, Solution, SolverModel, constraint, default_solver,
    variable,
};
use orbweave_model::{Labels, Resources, Selector};
use orbweave_scheduler::candidate::{Candidate, Need, RoundTrip};
use orbweave_scheduler::policy::{Near, Policy, Target};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;
use std::collections::BTreeMap;

const REPLICAS: u32 = 3;
/// Number of replicas that a node can hold.
const PLACES: u32 = 4;
/// Number of runs, each with different popular sites.
const ROUNDS: u8 = 10;

/// Mean round-trip times between replicas and their target sites.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Distance {
    pub matrix: &'static str,
    pub least_ms: f64,
    pub chosen_ms: f64,
}

pub fn measure(sites: &Sites) -> Result<Distance, ResolutionError> {
    let mut mean = Distance { matrix: sites.name, ..Distance::default() };
    for round in 0..ROUNDS {
        let mut rng = ChaCha8Rng::from_seed([round; 32]);
        let wanted = wanted(sites, &mut rng);
        let part = 1.0 / (f64::from(ROUNDS) * f64::from(REPLICAS) * wanted.len() as f64);
        mean.least_ms += part * least(sites, &wanted)?;
        mean.chosen_ms += part * chosen(sites, &wanted, &mut rng);
    }
    Ok(mean)
}

/// Picks a random target site for each workload.
fn wanted(sites: &Sites, rng: &mut ChaCha8Rng) -> Vec<usize> {
    let mut by_favour: Vec<usize> = (0..sites.count()).collect();
    by_favour.shuffle(rng);
    let workloads = sites.nodes() as u32 * PLACES / REPLICAS / 2;
    let mut draw = || rng.random_range(0..sites.count());
    // Take the lower of two draws, so that the first site is picked twice as often as the average.
    (0..workloads).map(|_| by_favour[draw().min(draw())]).collect()
}

/// Places all replicas with the placement algorithm and returns the sum of their round-trip times, in
/// milliseconds.
fn chosen(sites: &Sites, wanted: &[usize], rng: &mut ChaCha8Rng) -> f64 {
    let (ids, labels, requires) = (Ids::new(sites.nodes()), Labels::default(), Selector::default());
    let mut loads = vec![0_u32; sites.nodes()];
    let mut sum_ms = 0.0;
    for (number, &site) in wanted.iter().enumerate() {
        let workload = format!("near-{number}");
        let to = Target::Labels(format!("site={site}").parse().expect("a condition"));
        let policy = Policy { near: vec![Near { to, within_ms: None }], ..Policy::default() };
        let mut held = vec![0_u32; sites.nodes()];
        for slot in 0..REPLICAS {
            let candidate = |node: usize| {
                let near_us = (sites.round_trip_ms(sites.site_of(node), site) * 1_000.0) as u32;
                Candidate {
                    held: held[node],
                    load: loads[node],
                    near_us: vec![RoundTrip::Measured(near_us)],
                    ..Candidate::new(ids.of(node), &labels, places(PLACES - loads[node]))
                }
            };
            let candidates: Vec<Candidate> = (0..sites.nodes()).map(candidate).collect();
            let need = Need {
                workload: &workload,
                slot,
                requires: &requires,
                resources: places(1),
                policy: &policy,
                imports: &[],
            };
            let node = ids.index(best(need, &candidates, rng).expect("half of the fleet is free"));
            loads[node] += 1;
            held[node] += 1;
            sum_ms += sites.round_trip_ms(sites.site_of(node), site);
        }
    }
    sum_ms
}

fn places(instances: u32) -> Resources {
    Resources { instances, ..Resources::default() }
}

/// Returns the lowest possible sum of round-trip times, in milliseconds.
fn least(sites: &Sites, wanted: &[usize]) -> Result<f64, ResolutionError> {
    let mut workloads: BTreeMap<usize, u32> = BTreeMap::new();
    for site in wanted {
        *workloads.entry(*site).or_default() += 1;
    }
    let mut variables = ProblemVariables::new();
    let (mut sum_ms, mut rules) = (Expression::default(), Vec::new());
    let mut held = vec![Expression::default(); sites.count()];
    for (site, count) in workloads {
        let mut placed = Expression::default();
        for (at, held) in held.iter_mut().enumerate() {
            let here = variables.add(variable().clamp(0, count * sites.nodes_each as u32));
            sum_ms.add_mul(sites.round_trip_ms(at, site), here);
            placed += here;
            *held += here;
        }
        rules.push(constraint!(placed == count * REPLICAS));
    }
    let places = sites.nodes_each as u32 * PLACES;
    rules.extend(held.into_iter().map(|held| constraint!(held <= places)));
    let solution = variables.minimise(&sum_ms).using(default_solver).with_all(rules).solve()?;
    Ok(solution.eval(&sum_ms))
}
