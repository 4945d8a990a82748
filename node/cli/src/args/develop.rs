//! The arguments of `orbweave dev` and `orbweave inspect`.

use super::{OutputArg, RegistryArgs};
use clap::Args;
use std::ffi::OsString;
use std::path::PathBuf;

/// Arguments of `orbweave dev`.
#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Directory that contains orbweave.yaml
    #[arg(value_name = "DIR", default_value = ".")]
    pub project: PathBuf,
    /// Serve HTTP on this port of 127.0.0.1 [default: a free port]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Build as `orbweave build` does, with optimisations and without debug information
    #[arg(long)]
    pub release: bool,
    /// First delete the data that earlier runs of a project with an SQLite database have kept
    #[arg(long)]
    pub reset: bool,
    /// Flags of `orbweave up` for the temporary node, such as --allow-network=127.0.0.1/32
    #[arg(last = true, value_name = "NODE_FLAGS")]
    pub node_flags: Vec<OsString>,
    /// Run as the temporary node, with its state below this directory
    #[arg(long, hide = true, value_name = "DIR")]
    pub temporary_node: Option<PathBuf>,
}

/// Arguments of `orbweave inspect`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// A `.wasm` file, or a registry image such as registry.example/team/app:1.2
    #[arg(value_name = "FILE")]
    pub component: PathBuf,
    #[command(flatten)]
    pub registries: RegistryArgs,
    #[command(flatten)]
    pub output: OutputArg,
}
