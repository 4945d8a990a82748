//! An upper bound on the GPU demand that any placement can satisfy, regardless of task order. It is computed
//! by solving a linear program to optimality.
//!
//! The program considers types of machines and tasks rather than individual ones, and allows fractional
//! tasks. Any real placement, summed by type, satisfies all of its constraints, so the optimum is at least as
//! high as any real placement.
//!
//! Sums ignore that a share must fit on a single GPU: three GPUs have the capacity for five shares of 0.6,
//! but hold only three. Constraints on rounded shares partly make up for this. With the rounding rule of
//! Fekete and Schepers ("New classes of fast lower bounds for bin packing problems", 2001), shares that fit
//! on one GPU still add up to at most 1 for any k, but a share slightly above 1/(k+1) counts as 1/k.

use crate::fleet::Node;
use crate::openb::{Machine, Task};
use good_lp::{
    Expression, ProblemVariables, ResolutionError, Solution, SolverModel, constraint, default_solver,
    variable,
};
use std::collections::BTreeMap;

/// Largest rounding parameter k. Higher values do not change the result for this data.
const ROUNDINGS: u32 = 8;

/// Returns an upper bound on the GPU demand that can be placed, in thousandths of a GPU.
pub fn gpu_milli(machines: &[Machine], tasks: &[Task]) -> Result<f64, ResolutionError> {
    let (machines, tasks) = (kinds(machines), kinds(tasks));
    let mut variables = ProblemVariables::new();
    let mut rules = Vec::new();
    let mut placed = vec![Expression::default(); tasks.len()];
    for (machine, count) in machines {
        let idle = Node::new(machine);
        let (mut cpu, mut memory) = (Expression::default(), Expression::default());
        let mut gpus = vec![Expression::default(); ROUNDINGS as usize + 1];
        for ((task, _), placed) in tasks.iter().zip(&mut placed).filter(|((task, _), _)| idle.fits(task)) {
            let here = variables.add(variable().min(0));
            *placed += here;
            cpu.add_mul(part(task.cpu_milli, machine.cpu_milli), here);
            memory.add_mul(part(task.memory_mib, machine.memory_mib), here);
            for (k, gpus) in (0..).zip(&mut gpus) {
                gpus.add_mul(f64::from(task.gpus) * rounded(task.share_milli, k), here);
            }
        }
        rules.push(constraint!(cpu <= count));
        rules.push(constraint!(memory <= count));
        rules.extend(gpus.into_iter().map(|gpus| constraint!(gpus <= count * machine.gpus)));
    }
    let mut demand = Expression::default();
    for ((task, count), placed) in tasks.into_iter().zip(placed) {
        demand.add_mul(task.gpu_milli(), &placed);
        rules.push(constraint!(placed <= count));
    }
    let solution = variables.maximise(&demand).using(default_solver).with_all(rules).solve()?;
    Ok(solution.eval(&demand))
}

/// Counts the occurrences of each distinct value.
fn kinds<T: Ord>(all: &[T]) -> BTreeMap<&T, u32> {
    let mut kinds: BTreeMap<&T, u32> = BTreeMap::new();
    for one in all {
        *kinds.entry(one).or_default() += 1;
    }
    kinds
}

/// Rounds a GPU share with parameter `k`. The share is unchanged if `k` is zero, or if `k + 1` times the
/// share is a whole number of GPUs.
fn rounded(share_milli: u32, k: u32) -> f64 {
    let times = (k + 1) * share_milli;
    if k == 0 || times.is_multiple_of(1_000) { part(share_milli, 1_000) } else { part(times / 1_000, k) }
}

fn part(some: u32, whole: u32) -> f64 {
    f64::from(some) / f64::from(whole)
}
