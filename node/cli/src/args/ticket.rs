//! The `ticket` subcommands and the ticket sources of `join` that were added after [`TicketCommand`] and
//! [`JoinArgs`] were released.
//!
//! [`TicketCommand`]: super::TicketCommand

use super::node_flags::{self, NodeFlags};
use super::{JoinArgs, OutputArg, UpArgs};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Subcommand, value_parser};
use orbweave_input::address::HostPort;
use orbweave_model::WorkloadName;
use orbweave_trust::{Ticket, TicketTextError};
use std::path::PathBuf;
use std::str::FromStr;

/// The environment variable that holds a ticket.
pub(crate) const TICKET_VARIABLE: &str = "ORBWEAVE_TICKET";
/// Maximum number of addresses that may follow a ticket.
const HOSTS_MAX: usize = 8;

/// The added subcommands of `orbweave ticket`.
#[derive(Debug, Subcommand)]
pub(crate) enum TicketExtensionCommand {
    /// List the tickets that have not expired, including used and removed ones, without their secrets
    Ls(OutputArg),
    /// Invalidate a ticket on all admitting nodes; nodes that joined with it remain members
    Rm(TicketRemoveArgs),
}

/// Arguments of `orbweave ticket rm`.
#[derive(Debug, Args)]
pub(crate) struct TicketRemoveArgs {
    /// ID from `orbweave ticket ls`, or the ticket itself
    #[arg(value_name = "ID")]
    pub ticket: String,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// The arguments of `orbweave join`: those of [`JoinArgs`], with a ticket from any source.
#[derive(Debug)]
pub(crate) struct JoinCommand {
    pub ticket: TicketSource,
    pub node_name: Option<WorkloadName>,
    pub use_new_key: bool,
    pub up_args: UpArgs,
}

/// The source of the ticket for `orbweave join`.
#[derive(Debug)]
pub(crate) enum TicketSource {
    Argument(TicketWithHosts),
    /// A file, or standard input if the path is `-`.
    File(PathBuf),
    /// The variable [`TICKET_VARIABLE`].
    Environment,
}

/// A ticket as users pass it: `TICKET[@HOST:PORT,…]`. Surrounding whitespace is ignored.
///
/// The addresses are outside the ticket, because released programs reject a ticket with further fields.
#[derive(Debug, Clone)]
pub(crate) struct TicketWithHosts {
    pub ticket: Ticket,
    /// Addresses of members, which are resolved at every attempt and tried first.
    pub hosts: Vec<HostPort>,
}

impl FromStr for TicketWithHosts {
    /// Never contains the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ticket, hosts) =
            text.split_once('@').map_or((text, None), |(ticket, hosts)| (ticket, Some(hosts)));
        let ticket = ticket.parse().map_err(|error: TicketTextError| error.to_string())?;
        let hosts = hosts.into_iter().flat_map(|hosts| hosts.split(',')).map(|host| host.trim().parse().ok());
        let hosts = hosts.collect::<Option<Vec<HostPort>>>().filter(|hosts| hosts.len() <= HOSTS_MAX);
        let hosts = hosts.ok_or(format!(
            "after the ticket and `@`, write up to {HOSTS_MAX} HOST:PORT, separated by commas"
        ))?;
        Ok(Self { ticket, hosts })
    }
}

impl From<JoinArgs> for JoinCommand {
    fn from(JoinArgs { ticket, name, new_key, up }: JoinArgs) -> Self {
        Self {
            ticket: TicketSource::Argument(TicketWithHosts { ticket, hosts: Vec::new() }),
            node_name: name,
            use_new_key: new_key,
            up_args: up,
        }
    }
}

/// Makes the ticket of `join` optional, and adds its other sources.
pub(crate) fn add_ticket_sources(join: clap::Command) -> clap::Command {
    let file = Arg::new("ticket_file")
        .long("ticket-file")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .env("ORBWEAVE_TICKET_FILE")
        .hide_env_values(true)
        .display_order(0)
        .help("Read the ticket from this file, or from standard input if FILE is -");
    // The ticket is parsed later: clap would print a damaged one, which still contains the secret.
    let as_text = |ticket: Arg| {
        let help =
            "Ticket, from `orbweave ticket create` on a member; append @HOST:PORT to also try that address";
        ticket.required(false).value_parser(value_parser!(String)).help(help)
    };
    join.mut_arg("ticket", |ticket| as_text(ticket).env(TICKET_VARIABLE).hide_env_values(true)).arg(file)
}

/// Parses the arguments of a `join` that [`add_ticket_sources`] has adapted. The command line takes precedence over the
/// environment.
pub(crate) fn parse_join(matches: &ArgMatches) -> Result<(JoinCommand, NodeFlags), clap::Error> {
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    let ticket = match (matches.get_one::<String>("ticket"), matches.get_one::<PathBuf>("ticket_file")) {
        _ if is_typed("ticket") && is_typed("ticket_file") => {
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, "pass either TICKET or --ticket-file"));
        }
        (Some(text), _) if is_typed("ticket") => TicketSource::Argument(text.parse().map_err(|error| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("invalid value for TICKET: {error}"))
        })?),
        (Some(text), _) if !text.is_empty() && !is_typed("ticket_file") => TicketSource::Environment,
        (_, Some(file)) => TicketSource::File(file.clone()),
        (_, None) => {
            let message = format!(
                "a ticket is required: pass TICKET or --ticket-file, or set {TICKET_VARIABLE}; create one with \
                 `orbweave ticket create` on a member"
            );
            return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
        }
    };
    let (up, flags) = node_flags::parse_with_node_flags(matches, |up: &mut UpArgs| &mut up.node)?;
    let name = matches.get_one::<WorkloadName>("name").cloned();
    Ok((
        JoinCommand { ticket, node_name: name, use_new_key: matches.get_flag("new_key"), up_args: up },
        flags,
    ))
}
