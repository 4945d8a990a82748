//! Arguments of `contacts` and `route`.

use super::OutputArg;
use clap::{Args, Subcommand, value_parser};
use orbweave_api::contacts::{HOURS_DEFAULT, HOURS_MAX, PASSES_DEFAULT, PASSES_MAX, ROUTE_BYTES_MAX};
use orbweave_input::manifest::quantity::Memory;
use std::path::PathBuf;

/// Arguments of `orbweave contacts`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ContactsArgs {
    #[command(subcommand)]
    pub command: Option<ContactsCommand>,
    /// Show only this satellite or station, by name or ID prefix
    pub node: Option<String>,
    /// Show which results would be delayed or late if this station were lost; may be repeated
    #[arg(long, value_name = "STATION")]
    pub without: Vec<String>,
    /// Number of hours to look ahead, up to 168
    #[arg(long, value_name = "N", default_value_t = HOURS_DEFAULT, value_parser = value_parser!(u32).range(1..=i64::from(HOURS_MAX)))]
    pub hours: u32,
    /// Maximum number of passes to list, up to 2000
    #[arg(long, value_name = "N", default_value_t = PASSES_DEFAULT, value_parser = value_parser!(u32).range(1..=i64::from(PASSES_MAX)))]
    pub limit: u32,
    /// Keep printing changes; JSON has one object per line
    #[arg(short, long)]
    pub watch: bool,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Subcommands of `orbweave contacts`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContactsCommand {
    /// Send a node a new contact plan, signed by an operator
    Set(SetArgs),
}

/// Arguments of `orbweave contacts set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Node name or ID prefix
    pub node: String,
    /// Contact file with the node's new orbit, passes or site, and its data rates
    pub file: PathBuf,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// Arguments of `orbweave route`.
#[derive(Debug, Args)]
pub(crate) struct RouteArgs {
    /// Sender, by name or ID prefix
    pub from: String,
    /// Receiver, by name or ID prefix
    pub to: String,
    /// Amount of data, such as 500k, 20MB or 1Gi
    #[arg(long, value_name = "SIZE", default_value = "1Ki", value_parser = parse_route_size)]
    pub size: u64,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Parses a number of bytes with an optional unit, which may end in `B`.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let size = Memory::any(text.strip_suffix('B').unwrap_or(text));
    size.map(|size| size.0).map_err(|_| "write a number of bytes, such as 4096, 500k, 20MB or 1Gi".to_owned())
}

fn parse_route_size(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        bytes @ 1..=ROUTE_BYTES_MAX => Ok(bytes),
        _ => Err(format!("the size must be from 1 byte to {}", Memory(ROUTE_BYTES_MAX))),
    }
}
