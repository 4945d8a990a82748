//! The arguments of `backup` and `restore`.

use super::{NodeArgs, OutputArg};
use clap::Args;
use orbweave_model::{PublicKey, WorkloadName};
use std::path::PathBuf;

/// Arguments of `orbweave backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Backup file to write, or '-' for standard output
    pub file: PathBuf,
    /// Key that opens the backup; created if the file does not exist. Keep it away from the mesh
    #[arg(long, value_name = "FILE", required_unless_present = "recipient")]
    pub key: Option<PathBuf>,
    /// Public half of that key, as an earlier backup printed it, so that this machine cannot read its backups
    #[arg(long, value_name = "PUBLIC-KEY", conflicts_with = "key")]
    pub recipient: Option<PublicKey>,
    /// Leave out objects, databases, secrets, components and exclusive data that cannot be read, with a warning for each
    #[arg(long)]
    pub skip_unreadable: bool,
    /// Root key to include [default: root.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub root_key: Option<PathBuf>,
    /// Admission key to include [default: admission.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub admission_key: Option<PathBuf>,
    /// Publisher key to include [default: publisher.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub publisher_key: Option<PathBuf>,
    /// Operator key to include [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file to read, or '-' for standard input
    pub file: PathBuf,
    /// Key that opens the backup
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Check that the backup is intact and that the key opens it, and change nothing
    #[arg(long)]
    pub verify_only: bool,
    /// The node's settings.
    #[command(flatten)]
    pub node: NodeArgs,
}
