//! The arguments of `join` and `ticket rm`, and the sources of a ticket.

use super::{OutputArg, UpArgs};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use orbweave_input::address::HostPort;
use orbweave_model::WorkloadName;
use orbweave_trust::{Ticket, TicketTextError};
use std::path::PathBuf;
use std::str::FromStr;

/// The environment variable that holds a ticket.
pub(crate) const TICKET_VARIABLE: &str = "ORBWEAVE_TICKET";
/// Maximum number of addresses that may follow a ticket.
const HOSTS_MAX: usize = 8;

/// Arguments of `orbweave ticket rm`.
#[derive(Debug, Args)]
pub struct TicketRemoveArgs {
    /// ID from `orbweave ticket ls`, or the ticket itself
    #[arg(value_name = "ID")]
    pub ticket: String,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Ticket, from `orbweave ticket create` on a member; append @HOST:PORT to also try that address
    // It is parsed later: clap would print a damaged ticket, which still contains the secret.
    #[arg(value_name = "TICKET", env = TICKET_VARIABLE, hide_env_values = true)]
    ticket: Option<String>,
    /// Read the ticket from this file, or from standard input if FILE is -
    #[arg(long, value_name = "FILE", env = "ORBWEAVE_TICKET_FILE", hide_env_values = true)]
    ticket_file: Option<PathBuf>,
    #[arg(skip)]
    pub ticket_source: TicketSource,
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Join as a new node with a new key, after a disk was cloned or the key was lost. The former node's state moves
    /// to former-ID in the state directory, and the settings are kept
    #[arg(long)]
    pub new_key: bool,
    /// The flags of `up`.
    #[command(flatten)]
    pub up: UpArgs,
}

/// The source of the ticket for `orbweave join`.
#[derive(Debug, Default)]
pub(crate) enum TicketSource {
    Argument(TicketWithHosts),
    /// A file, or standard input if the path is `-`.
    File(PathBuf),
    /// The variable [`TICKET_VARIABLE`].
    #[default]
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

/// Selects the source of the ticket. The command line takes precedence over the environment.
pub(super) fn select_ticket_source(
    join: &JoinArgs,
    matches: &ArgMatches,
) -> Result<TicketSource, clap::Error> {
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    Ok(match (&join.ticket, &join.ticket_file) {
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
    })
}
