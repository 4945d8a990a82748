//! Arguments of `orbweave convert`.

use super::{OutputArg, RegistryArgs};
use std::path::PathBuf;

/// Arguments of `orbweave convert`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConvertArgs {
    /// A spin.toml, a wadm application or a wasmCloud WorkloadDeployment; - for standard input
    pub file: PathBuf,
    /// Name of the service or application [default: the name in FILE]
    #[arg(long)]
    pub name: Option<String>,
    /// Host of all routes [default: the host in FILE, or any host]
    #[arg(long)]
    pub host: Option<String>,
    /// Use this file for the component NAME; may be repeated
    #[arg(long, value_name = "NAME=FILE", value_parser = parse_component)]
    pub component: Vec<(String, PathBuf)>,
    /// Pull the images, to fit the manifest to their imports
    #[arg(long)]
    pub pull: bool,
    /// Registry options.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArg,
}

fn parse_component(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, file) = text.split_once('=').ok_or("write NAME=FILE, such as api=build/api.wasm")?;
    Ok((name.to_owned(), file.into()))
}
