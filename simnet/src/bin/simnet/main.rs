//! `simnet`: runs scenarios and seeds against the production core, in virtual time.
//!
//! The library contains the simulation logic. This program provides the clock, file access, threads (one run
//! per thread) and terminal output.

#[macro_use]
mod print;

mod emulate;
mod fleet;
mod generator;
mod heap;
mod multi_seed;
mod plants;
mod plot;
mod read;
mod scaling;
mod shrinking;
mod single_seed;
mod sites;
mod swarm;
mod threads;
mod wall_clock;

use clap::{Args, Parser, Subcommand};
use generator::{ScenarioGenerator, ScenarioKind};
use orbweave_simnet::schedule::{Scenario, TIME_MAX_S};
use orbweave_simnet::{FaultOptions, RunOptions};
use std::path::PathBuf;
use std::process::ExitCode;

/// Simulate many nodes in virtual time, deterministically from one seed.
#[derive(Parser)]
#[command(name = "simnet", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a scenario file
    Run(RunArguments),
    /// Run a scenario file on real processes, and compare the results with a simulation
    Emulate(emulate::EmulateArguments),
    /// Run a scenario printed by `shrink`, with the seed that it contains
    Replay(ReplayArguments),
    /// Run many seeds, each with randomly generated faults
    Swarm(SwarmArguments),
    /// Run many seeds with sites, long outages and mirrors
    Sites(sites::SitesArguments),
    /// Run many seeds with ordered messages, lost disks and offline sites
    Messages(sites::SitesArguments),
    /// Run many seeds in which a service scales and is updated under load
    Requests(sites::SitesArguments),
    /// Run many seeds in which two clouds update a few leaves in waves
    Rollouts(sites::SitesArguments),
    /// Run such rollouts with few and with many leaves, and compare what a leaf costs
    LeafCost(sites::LeafCostArguments),
    /// Measure the traffic with which a mirror catches up
    MirrorTraffic(sites::TrafficArguments),
    /// Replay a trace of invocations through a partition, with scaling and with fixed numbers of replicas
    Scaling(scaling::ScalingArguments),
    /// Print the scenario that a seed generates
    Draw(SeedArguments),
    /// Reduce a failing seed to a short scenario
    Shrink {
        /// A scenario file that fails with the seed; defaults to the seed's random scenario
        #[arg(conflicts_with_all = ["nodes", "faults_s", "options", "paths", "stores", "databases"])]
        file: Option<PathBuf>,
        #[command(flatten)]
        seeded: SeedArguments,
    },
    /// Run a scenario file and plot its timeline
    Plot(PlotArguments),
    /// Inject known defects into the nodes and count the seeds needed to detect each
    Plants(plants::DefectSearchArguments),
    /// Compare the scheduling of jobs on satellites with first-fit and with an oracle
    Jobs(fleet::JobsArguments),
    /// Measure the real time that a node needs to assign a job to a satellite
    Planning(fleet::PlanningArguments),
}

#[derive(Args)]
struct RunArguments {
    /// The scenario, in TOML
    file: PathBuf,
    /// The seed; defaults to the one in the file
    #[arg(long)]
    seed: Option<u64>,
    /// A range of seeds, such as `0..20`; prints each result, then the worst measurements of all
    #[arg(long, value_parser = read::parse_seed_range, conflicts_with_all = ["seed", "trace"])]
    seeds: Option<std::ops::Range<u64>>,
    /// Number of concurrent runs with --seeds; defaults to the number of processors
    #[arg(long, requires = "seeds", value_parser = read::parse_concurrent_run_count)]
    jobs: Option<usize>,
    #[command(flatten)]
    output: OutputArguments,
}

#[derive(Args)]
struct ReplayArguments {
    /// The scenario, in TOML
    file: PathBuf,
    /// Inject this defect, as `plants` does
    #[arg(long, value_name = "NAME")]
    inject: Option<String>,
    #[command(flatten)]
    output: OutputArguments,
}

#[derive(Args)]
struct PlotArguments {
    /// The scenario, in TOML
    file: PathBuf,
    /// The seed; defaults to the one in the file
    #[arg(long)]
    seed: Option<u64>,
    /// The SVG file to write
    #[arg(long, value_name = "FILE", default_value = "story.svg")]
    out: PathBuf,
}

#[derive(Args)]
struct OutputArguments {
    /// Print only the result, as one line of JSON
    #[arg(long)]
    json: bool,
    /// Write the events of all nodes to this file, in chronological order
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
}

#[derive(Args)]
struct SwarmArguments {
    /// The range of seeds, such as `0..1000`; the end is exclusive
    #[arg(long, value_parser = read::parse_seed_range)]
    seeds: std::ops::Range<u64>,
    /// Number of concurrent runs; defaults to the number of processors
    #[arg(long, value_parser = read::parse_concurrent_run_count)]
    jobs: Option<usize>,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
    /// Reduce failing seeds to short scenarios, and print them
    #[arg(long)]
    shrink: bool,
    #[command(flatten)]
    drawn: ScenarioGeneratorArguments,
}

#[derive(Args)]
struct SeedArguments {
    /// The seed
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    drawn: ScenarioGeneratorArguments,
}

#[derive(Args)]
struct ScenarioGeneratorArguments {
    /// Number of nodes in each run
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    nodes: u32,
    /// Duration of the fault phase in seconds; defaults to the value in --options, or 600
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=TIME_MAX_S))]
    faults_s: Option<u64>,
    /// A TOML file of fault options that replaces the defaults
    #[arg(long, value_name = "FILE")]
    options: Option<PathBuf>,
    /// Generate NAT, broken pairs, relay crashes and address changes, and run path selection on every host
    #[arg(long)]
    paths: bool,
    /// Generate joins, drains, permanent losses and revocations during key and object operations, on 3 to 6
    /// nodes
    #[arg(long, conflicts_with_all = ["paths", "nodes"])]
    stores: bool,
    /// Like --stores, while every node also commits to an SQLite database
    #[arg(long, conflicts_with_all = ["paths", "nodes", "stores"])]
    databases: bool,
}

impl ScenarioGeneratorArguments {
    fn generator(&self) -> Result<ScenarioGenerator, String> {
        let mut faults =
            self.options.as_deref().map_or(Ok(FaultOptions::default()), read::read_fault_options)?;
        faults.faults_s = self.faults_s.unwrap_or(faults.faults_s);
        faults.check()?;
        let mode = match (self.paths, self.stores) {
            (true, _) => ScenarioKind::NetworkPaths,
            (_, true) => ScenarioKind::StoredData,
            _ if self.databases => ScenarioKind::Database,
            _ => ScenarioKind::General,
        };
        let source = ScenarioGenerator { options: RunOptions { nodes: self.nodes, faults }, kind: mode };
        if self.paths {
            let Scenario { schedule, paths, .. } = source.generate(0);
            paths.map_or(Ok(()), |paths| paths.validate(&schedule))?;
        }
        Ok(source)
    }
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Run(RunArguments { file, seeds: Some(seeds), jobs, output, .. }) => {
            multi_seed::run(&file, &seeds, jobs, output.json)
        }
        Command::Run(a) => single_seed::run(&a.file, a.seed, a.output.json, a.output.trace.as_deref()),
        Command::Emulate(a) => emulate::run(&a),
        Command::Replay(a) => a
            .inject
            .as_deref()
            .map_or(Ok(()), plants::inject)
            .and_then(|()| single_seed::run(&a.file, None, a.output.json, a.output.trace.as_deref())),
        Command::Swarm(a) => a.drawn.generator().and_then(|source| {
            swarm::run(&swarm::SwarmOptions {
                seeds: a.seeds,
                thread_count: a.jobs,
                print_json: a.json,
                shrink_failures: a.shrink,
                generator: source,
            })
        }),
        Command::Draw(a) => a.drawn.generator().map(|source| {
            println!("{}", source.generate(a.seed).to_toml().trim_end());
            true
        }),
        Command::Shrink { file, seeded: a } => match file {
            Some(file) => read::read_scenario(&file),
            None => a.drawn.generator().map(|source| source.generate(a.seed)),
        }
        .and_then(|scenario| shrinking::run(a.seed, scenario)),
        Command::Plot(a) => plot::run(&a.file, a.seed, &a.out),
        Command::Sites(a) => sites::run_swarm(&a, orbweave_simnet::sites::run),
        Command::Messages(a) => sites::run_swarm(&a, orbweave_simnet::sites::messages::run),
        Command::Requests(a) => sites::run_swarm(&a, orbweave_simnet::sites::requests::run),
        Command::Rollouts(a) => sites::run_swarm(&a, orbweave_simnet::sites::rollouts::run),
        Command::LeafCost(a) => sites::compare_leaf_cost(&a),
        Command::MirrorTraffic(a) => sites::measure_traffic(&a),
        Command::Scaling(a) => scaling::compare(&a),
        Command::Plants(a) => plants::run(&a),
        Command::Jobs(a) => fleet::compare_schedulers(&a),
        Command::Planning(a) => fleet::measure_planning(&a),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("simnet: {message}");
            ExitCode::from(2)
        }
    }
}
