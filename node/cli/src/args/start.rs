//! The arguments of `orbweave start`, and the value of `--shutdown-delay`.

use super::NodeArgs;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use orbweave_input::manifest::quantity::{QuantityError, Span};
use orbweave_model::WorkloadName;
use std::path::PathBuf;
use std::time::Duration;

const SHUTDOWN_DELAY_MAX: Duration = Duration::from_secs(3_600);

/// Arguments of `orbweave start`. There is no flag for the ticket itself, because every user of a machine can
/// read the arguments of its processes.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Name of this node, used on the first start [default: the host name]
    #[arg(long, env = "ORBWEAVE_NAME", value_name = "NAME", hide_env_values = true)]
    pub name: Option<WorkloadName>,
    /// Create a mesh with this name on the first start, unless there is a ticket
    #[arg(long, env = "ORBWEAVE_FOUND", value_name = "MESH", hide_env_values = true)]
    pub found: Option<WorkloadName>,
    /// Apply --found only on the node with this name, so that all nodes can have the same configuration
    #[arg(long, env = "ORBWEAVE_FOUNDER", value_name = "NAME", hide_env_values = true)]
    pub founder: Option<WorkloadName>,
    /// Join with the ticket in this file on the first start, and wait for the file if necessary; the ticket can
    /// also be given in ORBWEAVE_TICKET
    #[arg(long, env = "ORBWEAVE_TICKET_FILE", value_name = "FILE", hide_env_values = true)]
    pub ticket_file: Option<PathBuf>,
    /// Whether `ticket_file` was given as a flag, which takes precedence over `ORBWEAVE_TICKET`.
    #[arg(skip)]
    pub is_ticket_file_a_flag: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Validates `--ticket-file`, and notes whether it is on the command line.
pub(super) fn check_ticket_file(args: &mut StartArgs, matches: &ArgMatches) -> Result<(), clap::Error> {
    if args.ticket_file.as_ref().is_some_and(|file| file.as_os_str() == "-") {
        let message = "`start` reads the ticket file repeatedly, so it cannot be standard input";
        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
    }
    args.is_ticket_file_a_flag = matches.value_source("ticket_file") == Some(ValueSource::CommandLine);
    Ok(())
}

/// Parses the value of `--shutdown-delay`.
pub(super) fn parse_shutdown_delay(text: &str) -> Result<Span, QuantityError> {
    if text == "0" {
        return Ok(Span(Duration::ZERO));
    }
    text.parse::<Span>()?.bounded(Duration::ZERO, SHUTDOWN_DELAY_MAX)
}
