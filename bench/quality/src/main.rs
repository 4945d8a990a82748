//! Compares the results of the placement algorithm with the best possible placement. Run it with
//! `cargo run --release --manifest-path bench/quality/Cargo.toml`; with `-- --json`, the last line repeats
//! the results as JSON. Nothing is timed, and the output is deterministic.
//!
//! **Demand.** The tasks of a production cluster ([`openb`]) arrive in order and never exit. Each is placed
//! as a node would place it ([`placing`]): it is offered to the best candidate, then to the next, until one
//! accepts or none is left. The benchmark reports the GPU demand placed by the algorithm on the true state,
//! by the algorithm on stale [`views`], and by best-fit on the true state ([`bestfit`]), as well as an upper
//! bound for any order ([`bound`]). All nodes are treated as one zone, although a mesh of this size would
//! have several.
//!
//! **Distance.** The round-trip time between replicas and the site that they should be near ([`latency`]).

mod bestfit;
mod bound;
mod fleet;
mod ids;
mod latency;
mod openb;
mod placing;
mod sites;
mod views;

use latency::Distance;
use openb::{Machine, Task};
use placing::Placed;
use serde::Serialize;
use views::Sight;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Quality {
    demand: Vec<Demand>,
    distance: Vec<Distance>,
}

/// Fractions of the total GPU demand that each method placed.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Demand {
    tasks: &'static str,
    bound: f64,
    best_fit: f64,
    choice: [Chosen; 3],
}

#[derive(Serialize)]
struct Chosen {
    sight: Sight,
    placed: f64,
    refusals: u32,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let machines = openb::machines();
    let lists = [("any GPU", openb::tasks(false)), ("GPUs by type", openb::tasks(true))];
    let demands = lists.into_iter().map(|(name, tasks)| demand(name, &machines, &tasks));
    let quality = Quality {
        demand: demands.collect::<Result<Vec<_>, _>>()?,
        distance: sites::all().iter().map(latency::measure).collect::<Result<Vec<_>, _>>()?,
    };
    quality.demand.iter().for_each(print_demand);
    print_distances(&quality.distance);
    if std::env::args().any(|arg| arg == "--json") {
        println!("{}", serde_json::to_string(&quality)?);
    }
    Ok(())
}

fn demand(
    name: &'static str,
    machines: &[Machine],
    tasks: &[Task],
) -> Result<Demand, good_lp::ResolutionError> {
    let all: u64 = tasks.iter().map(|task| u64::from(task.gpu_milli())).sum();
    let share = |gpu_milli: u64| gpu_milli as f64 / all as f64;
    let choice = Sight::ALL.map(|sight| {
        let Placed { gpu_milli, refusals } = placing::place(machines, tasks, sight);
        Chosen { sight, placed: share(gpu_milli), refusals }
    });
    Ok(Demand {
        tasks: name,
        bound: bound::gpu_milli(machines, tasks)? / all as f64,
        best_fit: share(bestfit::place(machines, tasks)),
        choice,
    })
}

fn print_demand(demand: &Demand) {
    let Demand { tasks, bound, best_fit, choice } = demand;
    let title = format!("OpenB, {tasks}");
    println!("{title:<34} {:>7} {:>12} {:>9}", "placed", "of best-fit", "refusals");
    println!("{:<34} {bound:>7.4}", "at most, as is proved");
    println!("{:<34} {best_fit:>7.4} {:>12.3}", "best-fit on the true state", 1.0);
    for Chosen { sight, placed, refusals } in choice {
        println!("{:<34} {placed:>7.4} {:>12.3} {refusals:>9}", sight.about(), placed / best_fit);
    }
    let [on_truth, _, as_told] = choice;
    println!("{:<34} {:>7.4}", "lost by the choice itself", best_fit - on_truth.placed);
    println!("{:<34} {:>7.4}\n", "lost by what placers do not know", on_truth.placed - as_told.placed);
}

fn print_distances(distances: &[Distance]) {
    println!("{:<34} {:>7} {:>12} {:>9}", "mean ms to what shall be near", "least", "chosen", "of least");
    for Distance { matrix, least_ms, chosen_ms } in distances {
        println!("{matrix:<34} {least_ms:>7.2} {chosen_ms:>12.2} {:>9.3}", chosen_ms / least_ms);
    }
}
