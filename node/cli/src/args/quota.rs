//! Arguments of the `quota` subcommands.

use super::OutputArg;
use clap::{Args, Subcommand};
use orbweave_input::manifest::quantity::{self, Memory, QuantityError, Thousandths};
use orbweave_model::Namespace;
use std::path::PathBuf;

/// Subcommands of `orbweave quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List namespaces with their resource usage and quotas
    Ls(QuotaListArgs),
    /// Set a namespace's resource quota, replacing all its previous limits
    Set(QuotaSetArgs),
    /// Remove a namespace's quota
    Rm(QuotaRemoveArgs),
}

/// Arguments of `orbweave quota ls`.
#[derive(Debug, Args)]
pub struct QuotaListArgs {
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave quota set`.
#[derive(Debug, Args)]
pub struct QuotaSetArgs {
    /// Namespace, as in a manifest's `metadata.namespace`
    pub namespace: Namespace,
    /// Resource limits
    #[command(flatten)]
    pub bounds: BoundsArgs,
    /// Admission key file [default: admission.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub admission_key: Option<PathBuf>,
}

/// The limits of a quota. Omitted resources are unlimited, and at least one limit is required.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct BoundsArgs {
    /// Maximum number of replicas
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| quantity::replicas(text, 0..=u64::MAX))]
    pub replicas: Option<u64>,
    /// Maximum total CPU, in cores (`2`, `0.5`) or millicores (`500m`)
    #[arg(long, value_name = "CORES", value_parser = |text: &str| Thousandths::any(text, QuantityError::Cpu))]
    pub cpu: Option<Thousandths>,
    /// Maximum total memory, with a unit, such as `4Gi`
    #[arg(long, value_name = "BYTES", value_parser = Memory::of_many)]
    pub memory: Option<Memory>,
    /// Maximum total accelerators, in devices (`1`, `0.5`) or thousandths of a device (`500m`)
    #[arg(long, value_name = "DEVICES", value_parser = |text: &str| Thousandths::any(text, QuantityError::Accelerator))]
    pub accelerators: Option<Thousandths>,
    /// Maximum sum of the sizes of stores and containers, with a unit, such as `20Gi`
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    pub storage: Option<Memory>,
    /// Maximum size of the published messages that wait on each node, with a unit, such as `16Mi`
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    pub messages: Option<Memory>,
    /// Maximum number of unfinished jobs that each node coordinates
    #[arg(long, value_name = "COUNT")]
    pub jobs: Option<u64>,
}

/// Arguments of `orbweave quota rm`.
#[derive(Debug, Args)]
pub struct QuotaRemoveArgs {
    /// Namespace whose quota to remove
    pub namespace: Namespace,
    /// Admission key file [default: admission.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub admission_key: Option<PathBuf>,
}

fn parse_size(text: &str) -> Result<Memory, String> {
    match Memory::any(text) {
        Ok(Memory(1..1_000)) | Err(_) => {
            Err("write a size with a unit, such as 64Ki, 16Mi or 20Gi".to_owned())
        }
        Ok(size) => Ok(size),
    }
}
