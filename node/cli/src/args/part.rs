//! Arguments of `orbweave part`.

use super::{OutputArg, RegistryArgs};
use clap::{Args, Subcommand};
use orbweave_input::manifest::field::Version;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::WorkloadName;
use std::path::PathBuf;

/// The subcommands of `orbweave part`.
#[derive(Debug, Subcommand)]
pub(crate) enum PartCommand {
    /// List the workloads that use a part, with its version in each
    Ls(PartListArgs),
    /// Replace a part in all workloads that use it, without their manifests
    Update(Box<PartUpdateArgs>),
}

/// Arguments of `orbweave part ls`.
#[derive(Debug, Args)]
pub(crate) struct PartListArgs {
    /// Name of the part [default: all parts]
    pub name: Option<WorkloadName>,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave part update`.
#[derive(Debug, Args)]
pub(crate) struct PartUpdateArgs {
    /// Name of the part
    pub name: WorkloadName,
    /// The new part's `.wasm` file, or its image in a registry
    #[arg(value_name = "FILE")]
    pub component: PathBuf,
    /// Version of the new part
    #[arg(long = "version", id = "part_version", value_name = "VERSION")]
    pub version: Version,
    /// The part's release, created by `orbweave sign` [default: sign the part with the publisher key]
    #[arg(long, value_name = "FILE")]
    pub release: Option<PathBuf>,
    /// Update only this workload; may be repeated
    #[arg(long, value_name = "WORKLOAD", conflicts_with = "except")]
    pub only: Vec<WorkloadName>,
    /// Do not update this workload; may be repeated
    #[arg(long, value_name = "WORKLOAD")]
    pub except: Vec<WorkloadName>,
    /// Check that the part fits each workload, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait until all replicas run the new part
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait for all workloads; a timeout does not undo the update
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = Span::of_call)]
    pub timeout: Span,
    /// Publisher key file for signing the workloads' releases [default: publisher.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Operator key file for signing the workloads [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// Registry options.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}
