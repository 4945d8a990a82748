//! Arguments of the `secret` and `provider` subcommands. Values that may contain a password are not parsed here,
//! because clap would print them in its errors.

use super::OutputArg;
use clap::{Args, Subcommand};
use orbweave_model::{Selector, WorkloadName};
use std::path::PathBuf;

/// Subcommands of `orbweave secret`.
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Set a secret from standard input or a file; running workloads get the new value
    Set(SecretSetArgs),
    /// List secrets, without their values
    #[command(alias = "list")]
    Ls(OutputArg),
    /// Delete a secret from all nodes
    Rm(SecretRemoveArgs),
}

/// Arguments of `orbweave secret set`.
#[derive(Debug, Args)]
pub struct SecretSetArgs {
    /// Secret name, as in a manifest's `uses.secrets`
    pub name: String,
    /// Catches a value on the command line, so that the error can explain why that is unsafe
    #[arg(hide = true)]
    pub value: Vec<String>,
    /// Read the value from this file
    #[arg(short, long, value_name = "FILE", alias = "from-file")]
    pub file: Option<PathBuf>,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// Give the value only to nodes with these labels; '' lifts the restriction [default: as before]
    #[arg(long, value_name = "SELECTOR")]
    pub requires: Option<Selector>,
}

/// Arguments of `orbweave secret rm`.
#[derive(Debug, Args)]
pub struct SecretRemoveArgs {
    /// Secret name
    pub name: String,
    /// Delete the secret even if workloads use it
    #[arg(long)]
    pub force: bool,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// Subcommands of `orbweave provider`.
#[derive(Debug, Subcommand)]
pub enum ProviderCommand {
    /// List a workload's stores and containers with their providers
    #[command(alias = "list")]
    Ls(ProviderListArgs),
    /// Change the provider of a store or container while the workload keeps serving
    Set(ProviderSetArgs),
    /// Resume an interrupted `provider set`
    Resume(ProviderArgs),
    /// Cancel a provider change and keep the old provider, unless the data has already moved
    Cancel(ProviderArgs),
}

/// Arguments of `orbweave provider ls`.
#[derive(Debug, Args)]
pub struct ProviderListArgs {
    /// Workload name
    pub name: WorkloadName,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments shared by `provider set`, `resume` and `cancel`.
#[derive(Debug, Args)]
pub struct ProviderArgs {
    /// Workload name
    pub name: WorkloadName,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave provider set`.
#[derive(Debug, Args)]
pub struct ProviderSetArgs {
    /// Workload name
    #[command(flatten)]
    pub workload: ProviderArgs,
    /// New provider: `keyvalue=` followed by mesh, mesh:SIZE, memory, redis://HOST or nats://HOST/BUCKET; or
    /// `blobstore=` followed by mesh, mesh:SIZE or https://HOST/BUCKET. If the workload has several, select one with
    /// `keyvalue.NAME=` or `blobstore.NAME=`. The provider can also be a YAML map, as in a manifest
    #[arg(value_name = "WHAT=PROVIDER")]
    pub provider: String,
    /// Secret that contains the provider's credentials
    #[arg(long, value_name = "NAME")]
    pub secret: Option<String>,
    /// Copy a key-value store's data before switching; no acknowledged write is lost
    #[arg(long)]
    pub copy: bool,
    /// Delete existing keys in the new provider before copying
    #[arg(long, requires = "copy")]
    pub overwrite: bool,
    /// Switch without checking that the nodes can reach the provider, or how a copy in progress ended
    #[arg(long, conflicts_with = "copy")]
    pub force: bool,
}
