//! What can be said of workloads, and of nodes as places for them.

use super::{OutputArg, RegistryArgs};
use clap::{Args, Subcommand};
use orbweave_input::manifest::quantity::{self, Span};
use orbweave_model::uses::SharedName;
use orbweave_model::{WorkloadName, limit};
use std::path::PathBuf;
use std::str::FromStr;

/// `deploy`
#[derive(Debug, Args)]
pub struct DeployArgs {
    /// What to deploy
    #[command(flatten)]
    pub source: SourceArgs,
    /// Wait until every replica runs, and say what keeps those that do not
    #[arg(long)]
    pub wait: bool,
    /// How long to wait; what is deployed stays so when the time is over
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
    /// The operator's key, which signs what should run [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// How to say what was done
    #[command(flatten)]
    pub output: OutputArg,
}

/// A manifest and the release of its component: of `deploy` and `plan`.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// The manifest, in YAML (`orbweave schema` prints its fields); '-' is standard input
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    /// Replace ${NAME} in the manifest's values by variables of the environment
    #[arg(long)]
    pub expand_env: bool,
    /// The publisher's key, which signs the release [default: publisher.key of the state directory]
    #[arg(long, value_name = "FILE", conflicts_with = "release")]
    pub key: Option<PathBuf>,
    /// The component's release, from `orbweave sign` [default: a new one, signed with the publisher's key]
    #[arg(long, value_name = "FILE")]
    pub release: Option<PathBuf>,
    /// How registries are asked.
    #[command(flatten)]
    pub registries: RegistryArgs,
}

/// `plan`
#[derive(Debug, Args)]
pub struct PlanArgs {
    /// What would be deployed
    #[command(flatten)]
    pub source: SourceArgs,
    /// How to say what would change
    #[command(flatten)]
    pub output: OutputArg,
}

/// `why`
#[derive(Debug, Args)]
pub struct WhyArgs {
    /// The workload; without a slot, the first one that does not run
    #[arg(value_name = "WORKLOAD[/SLOT]")]
    pub what: SlotArg,
    /// How to say it
    #[command(flatten)]
    pub output: OutputArg,
}

/// A workload, or one slot of it: `hello` or `hello/2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotArg {
    /// The workload.
    pub workload: WorkloadName,
    /// The slot.
    pub slot: Option<u32>,
}

impl FromStr for SlotArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, slot) = match text.split_once('/') {
            Some((name, slot)) => {
                let slot =
                    slot.parse().map_err(|_| format!("{slot:?} is no slot: write a number from 0 on"))?;
                (name, Some(slot))
            }
            None => (text, None),
        };
        Ok(Self { workload: name.parse().map_err(|e| format!("{e}"))?, slot })
    }
}

/// `rollout`
#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Tell how far the last change of a workload is
    Status(RolloutArgs),
    /// Let no further replica begin
    Pause(RolloutChangeArgs),
    /// Go on
    Resume(RolloutChangeArgs),
    /// Go back to what ran before
    Undo(RolloutChangeArgs),
}

/// `rollout status`
#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// The workload
    pub name: WorkloadName,
    /// Wait until it is over; fails if it was rolled back
    #[arg(long)]
    pub wait: bool,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
    /// How to say it
    #[command(flatten)]
    pub output: OutputArg,
}

/// `rollout pause`, `resume` and `undo`
#[derive(Debug, Args)]
pub struct RolloutChangeArgs {
    /// The workload
    pub name: WorkloadName,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// The publisher's key, for `undo`, which signs a release anew [default: publisher.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

/// `cordon` and `uncordon`
#[derive(Debug, Args)]
pub struct CordonArgs {
    /// The node, by name or by the beginning of its id
    pub node: String,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// `drain`
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// The node, by name or by the beginning of its id
    pub node: String,
    /// Wait until stopping the node loses neither data nor a quorum; otherwise fail, and list what is at risk
    #[arg(long)]
    pub wait: bool,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// The flags of `drain` that [`DrainArgs`] lacks.
#[derive(Debug, Args)]
pub(crate) struct DrainFlags {
    /// For short maintenance: keep the node's copies of data in place, unless it is down for an hour
    #[arg(long)]
    pub keep_data: bool,
}

/// `scale`
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// The workload
    pub name: WorkloadName,
    /// How many replicas shall run, at least one: `orbweave delete` ends a workload
    #[arg(value_parser = replicas)]
    pub replicas: u32,
    /// Wait until every replica runs, and say what keeps those that do not
    #[arg(long)]
    pub wait: bool,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// How to say what was done
    #[command(flatten)]
    pub output: OutputArg,
}

fn replicas(text: &str) -> Result<u32, String> {
    quantity::replicas(text, 1..=limit::REPLICAS_MAX).map_err(|error| match text.parse() {
        Ok(0) => format!("{error}; to end the workload, write `orbweave delete NAME`"),
        _ => error.to_string(),
    })
}

/// `voters`
#[derive(Debug, Args)]
pub struct VotersArgs {
    /// The workload, or shared:NAME[.NAMESPACE]
    #[arg(value_parser = SharedName::parse_owner)]
    pub name: WorkloadName,
    /// Replace voters that are dead or out of service now, without the usual delay
    #[arg(long, conflicts_with = "to")]
    pub replace: bool,
    /// Move to these nodes: 1 to 5, best 3 or 5; for exclusive work, of one zone
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub to: Vec<String>,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// How to list
    #[command(flatten)]
    pub output: OutputArg,
}

/// The flags of `voters` that [`VotersArgs`] lacks.
#[derive(Debug, Args)]
pub(crate) struct VotersFlags {
    /// Wait until the new voters have all data
    #[arg(long)]
    pub wait: bool,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
}
