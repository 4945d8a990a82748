//! `scaling`: compares scaling with a fixed number of replicas.

use clap::Args;
use orbweave_model::uses::Autoscale;
use orbweave_simnet::scaling::{Replay, Totals, parse_trace, replicas_for_peak};
use std::path::PathBuf;

const REPLICAS_MIN: u32 = 2;

#[derive(Debug, Args)]
pub struct ScalingArguments {
    /// A trace with the columns app, func, end_timestamp and duration
    file: PathBuf,
    /// The seed of the mesh
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The manifest's `targetLoad`
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u32).range(1..=100))]
    target_load: u32,
    /// The manifest's `downAfter`, in seconds
    #[arg(long, default_value_t = 300)]
    down_after_s: u32,
}

pub fn compare(arguments: &ScalingArguments) -> Result<bool, String> {
    let text = std::fs::read_to_string(&arguments.file).map_err(|error| error.to_string());
    let trace = text
        .and_then(|text| parse_trace(&text))
        .map_err(|error| format!("{}: {error}", arguments.file.display()))?;
    let peak = replicas_for_peak(&trace).max(REPLICAS_MIN);
    let down_after_ms = u64::from(arguments.down_after_s) * 1_000;
    let autoscale =
        Autoscale { replicas_max: peak, target_load_percent: arguments.target_load, down_after_ms };
    println!("replicas  requests  shed  waiting seconds  replica-seconds  most replicas");
    let runs = [
        (format!("{REPLICAS_MIN} to {peak}"), REPLICAS_MIN, Some(autoscale)),
        (peak.to_string(), peak, None),
        (REPLICAS_MIN.to_string(), REPLICAS_MIN, None),
    ];
    for (name, replicas, autoscale) in runs {
        let Totals { requests, shed, waiting_time, replica_time, replicas_max } =
            Replay::new(arguments.seed, replicas, autoscale).run_trace(&trace);
        let (waiting, running) = (waiting_time.as_secs(), replica_time.as_secs());
        println!("{name:<8}  {requests:>8}  {shed:>4}  {waiting:>15}  {running:>15}  {replicas_max:>13}");
    }
    Ok(true)
}
