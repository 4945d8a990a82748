//! What can be said of secrets and providers. Texts that may hold a password are not parsed here: errors would repeat them.

use super::OutputArg;
use clap::{Args, Subcommand};
use orbweave_model::WorkloadName;
use std::path::PathBuf;

/// `secret`
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Set a secret from standard input; running workloads get the new value
    Set(SecretSetArgs),
    /// List the secrets, without their values
    #[command(alias = "list")]
    Ls(OutputArg),
    /// Delete a secret from all nodes
    Rm(SecretRemoveArgs),
}

/// `secret set`
#[derive(Debug, Args)]
pub struct SecretSetArgs {
    /// Its name, as in `uses.secrets` of manifests
    pub name: String,
    /// Refused with the reason
    #[arg(hide = true)]
    pub value: Vec<String>,
    /// Read the value from this file
    #[arg(short, long, value_name = "FILE", alias = "from-file")]
    pub file: Option<PathBuf>,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// `secret rm`
#[derive(Debug, Args)]
pub struct SecretRemoveArgs {
    /// Its name
    pub name: String,
    /// Also if workloads use it
    #[arg(long)]
    pub force: bool,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// `provider`
#[derive(Debug, Subcommand)]
pub enum ProviderCommand {
    /// List the stores and containers of a workload, and their providers
    #[command(alias = "list")]
    Ls(ProviderListArgs),
    /// Give a store or a container another provider, while requests run
    Set(ProviderSetArgs),
    /// Complete a `provider set` that was interrupted
    Resume(ProviderArgs),
    /// Stay with the old provider, unless the data has moved already
    Cancel(ProviderArgs),
}

/// `provider ls`
#[derive(Debug, Args)]
pub struct ProviderListArgs {
    /// The workload
    pub name: WorkloadName,
    /// How to say it
    #[command(flatten)]
    pub output: OutputArg,
}

/// What every change of a provider takes.
#[derive(Debug, Args)]
pub struct ProviderArgs {
    /// The workload
    pub name: WorkloadName,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// How to say what was done
    #[command(flatten)]
    pub output: OutputArg,
}

/// `provider set`
#[derive(Debug, Args)]
pub struct ProviderSetArgs {
    /// The workload
    #[command(flatten)]
    pub workload: ProviderArgs,
    /// `keyvalue=` and mesh, mesh:SIZE, memory, redis://HOST or nats://HOST/BUCKET; or `blobstore=` and mesh, mesh:SIZE
    /// or https://HOST/BUCKET. One of several is `keyvalue.NAME=`. A map as in a manifest will do too
    #[arg(value_name = "WHAT=PROVIDER")]
    pub provider: String,
    /// The secret with the provider's login
    #[arg(long, value_name = "NAME")]
    pub secret: Option<String>,
    /// Copy the keys first; no acknowledged write is lost
    #[arg(long)]
    pub copy: bool,
    /// Delete the keys that the new provider has
    #[arg(long, requires = "copy")]
    pub overwrite: bool,
    /// Do not ask the nodes: neither whether they reach the provider, nor how a copy under way ended
    #[arg(long, conflicts_with = "copy")]
    pub force: bool,
}
