//! The whole command line: the [`Cli`] of the released API, plus the subcommands and flags that were added
//! later.
//!
//! Callers can match on [`Command`] and construct its argument structs, so extending those types would break
//! the API. Add a new subcommand to [`ExtensionCommand`] instead. To add flags to a released subcommand, register
//! a struct in [`build_command`] and read it with [`ExtensionFlags::parse`].

use super::access::{self, RolloutExtensionCommand, TargetArgs};
use super::contacts::{ContactsArgs, RouteArgs};
use super::convert::ConvertArgs;
use super::develop::{DevArgs, InspectArgs};
use super::node_flags::{self, NodeFlags};
use super::part::PartCommand;
use super::plugin::PluginCommand;
use super::project::{BuildArgs, NewArgs};
use super::schedule::ScheduleCommand;
use super::start::{self, StartArgs};
use super::store::StoreCommand;
use super::telemetry::TopArgs;
use super::ticket::{self, JoinCommand, TicketExtensionCommand};
use super::{Cli, Command, GlobalArgs, JobExtensionCommand, UpArgs};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Subcommand};
use std::path::PathBuf;

/// Subcommands that were added after the public [`Command`] enum was released.
#[derive(Debug, Subcommand)]
pub(crate) enum ExtensionCommand {
    /// List, read, back up, restore or recover stored data
    #[command(subcommand)]
    Store(StoreCommand),
    /// List the next passes of satellites and the queued work, or change a contact plan
    Contacts(ContactsArgs),
    /// Find the earliest time at which data from one node can reach another
    Route(RouteArgs),
    /// Create a project from a template
    New(NewArgs),
    /// Build a project's component with its language's toolchain
    Build(BuildArgs),
    /// Run a project on a temporary node, and rebuild it when a file changes
    Dev(DevArgs),
    /// List a component's imports and exports, and the `uses` that it needs
    Inspect(InspectArgs),
    /// Convert a wasmCloud or Spin application into a manifest
    Convert(ConvertArgs),
    /// List the workloads that contain a shared component, or update it in all of them
    #[command(subcommand)]
    Part(PartCommand),
    /// Run a job at regular times
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// Manage the interfaces that native processes offer on nodes
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Show the live request rate, errors, latency, CPU and memory of workloads and nodes
    Top(TopArgs),
    /// Create and list isolated namespaces
    #[command(subcommand)]
    Namespace(access::NamespaceCommand),
    /// Invite a person or a pipeline to work remotely
    Invite(access::InviteArgs),
    /// Accept an invitation with a new key, and save a context
    Accept(access::AcceptArgs),
    /// List, renew and withdraw the grants of invited users
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Select the mesh and the key for remote work
    #[command(subcommand)]
    Context(access::ContextCommand),
    /// Restrict what may run, with Rego policies
    #[command(subcommand)]
    Policy(access::PolicyCommand),
    /// List who changed what and when
    Audit(access::AuditArgs),
    /// Write the man pages to a directory
    Man {
        /// Directory for the pages, such as /usr/local/share/man/man1; created if it does not exist
        #[arg(value_name = "DIR")]
        destination: PathBuf,
    },
}

/// Builds the clap definition used for parsing, help and completion.
pub(crate) fn build_command() -> clap::Command {
    let released = with_extension_flags::<TargetArgs>(Cli::command())
        .mut_subcommand("rollout", |rollout| {
            augment_preserving_description(rollout, RolloutExtensionCommand::augment_subcommands)
        })
        .mut_subcommand("secret", |secret| {
            secret.mut_subcommand("set", with_extension_flags::<access::SecretSetFlags>)
        })
        .mut_subcommand("up", node_flags::add_node_flags)
        .mut_subcommand("join", |join| ticket::add_ticket_sources(node_flags::add_node_flags(join)))
        .subcommand(start::command())
        .mut_subcommand("ticket", |ticket| {
            augment_preserving_description(ticket, TicketExtensionCommand::augment_subcommands)
                .mut_subcommand("create", with_extension_flags::<access::TicketCreateFlags>)
        })
        .mut_subcommand("job", |job| {
            augment_preserving_description(job, JobExtensionCommand::augment_subcommands)
                .mut_subcommand("run", with_extension_flags::<super::JobRunFlags>)
        })
        .mut_subcommand("deploy", with_extension_flags::<access::DeployFlags>)
        .mut_subcommand("drain", with_extension_flags::<super::DrainFlags>)
        .mut_subcommand("revoke", with_extension_flags::<crate::args::trust::RevokeFlags>)
        .mut_subcommand("voters", with_extension_flags::<super::VotersFlags>);
    super::help::with_grouped_help(augment_preserving_description(
        released,
        ExtensionCommand::augment_subcommands,
    ))
}

/// Adds the flags `F` to a subcommand.
pub(super) fn with_extension_flags<F: Args>(command: clap::Command) -> clap::Command {
    augment_preserving_description(command, F::augment_args)
}

/// Applies `augment` and restores the description, which derived code overwrites with its type's doc comment.
fn augment_preserving_description(
    command: clap::Command,
    augment: fn(clap::Command) -> clap::Command,
) -> clap::Command {
    let about = command.get_about().cloned().unwrap_or_default();
    augment(command).about(about).long_about(None)
}

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct CommandLine {
    pub global: GlobalArgs,
    pub target: TargetArgs,
    /// Whether `--dir` or `--admin` is a flag, and `--context` is not.
    pub names_local_node: bool,
    pub subcommand: ParsedSubcommand,
}

/// The subcommand of a [`CommandLine`]: either one from the released [`Command`] enum, or one that was added
/// later.
#[derive(Debug)]
pub(crate) enum ParsedSubcommand {
    PublicApi(Box<Command>, ExtensionFlags),
    Extension(ExtensionCommand),
    /// `join`, whose released arguments cannot express a ticket in a file.
    Join(Box<JoinCommand>, Box<NodeFlags>),
    Start(Box<StartArgs>, Box<NodeFlags>),
    Ticket(TicketExtensionCommand),
    Job(JobExtensionCommand),
    /// A subcommand of `rollout` that the released enum lacks.
    Rollout(RolloutExtensionCommand),
}

/// The flags that were added to a subcommand after its public argument struct was released.
#[derive(Debug)]
pub(crate) struct ExtensionFlags {
    matches: ArgMatches,
    /// The added flags of `up`. Other subcommands get the default value.
    pub node_flags: Box<NodeFlags>,
}

impl ExtensionFlags {
    /// Parses the added flags. `F` must be the struct that [`build_command`] adds to this subcommand, or to its
    /// nested subcommand if it has one.
    pub fn parse<F: FromArgMatches>(&self) -> Result<F, orbweave_failure::Failure> {
        let matches = self.matches.subcommand().map_or(&self.matches, |(_, nested)| nested);
        F::from_arg_matches(matches).map_err(orbweave_failure::Failure::new)
    }
}

impl CommandLine {
    /// Builds the parsed command line from the matches that clap produced for [`build_command`].
    pub fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let global = GlobalArgs::from_arg_matches(matches)?;
        let (name, subcommand_matches) =
            matches.subcommand().ok_or_else(|| clap::Error::new(ErrorKind::MissingSubcommand))?;
        let released = |command, node_flags| {
            let flags =
                ExtensionFlags { matches: subcommand_matches.clone(), node_flags: Box::new(node_flags) };
            ParsedSubcommand::PublicApi(Box::new(command), flags)
        };
        let subcommand = match name {
            "up" => node_flags::parse_with_node_flags(subcommand_matches, |up: &mut UpArgs| &mut up.node)
                .map(|(args, flags)| released(Command::Up(args), flags))?,
            "join" => ticket::parse_join(subcommand_matches)
                .map(|(args, flags)| ParsedSubcommand::Join(Box::new(args), Box::new(flags)))?,
            "start" => start::parse(subcommand_matches)
                .map(|(args, flags)| ParsedSubcommand::Start(Box::new(args), Box::new(flags)))?,
            "ticket"
                if subcommand_matches
                    .subcommand_name()
                    .is_some_and(TicketExtensionCommand::has_subcommand) =>
            {
                ParsedSubcommand::Ticket(TicketExtensionCommand::from_arg_matches(subcommand_matches)?)
            }
            "job"
                if subcommand_matches.subcommand_name().is_some_and(JobExtensionCommand::has_subcommand) =>
            {
                ParsedSubcommand::Job(JobExtensionCommand::from_arg_matches(subcommand_matches)?)
            }
            "rollout"
                if subcommand_matches
                    .subcommand_name()
                    .is_some_and(RolloutExtensionCommand::has_subcommand) =>
            {
                ParsedSubcommand::Rollout(RolloutExtensionCommand::from_arg_matches(subcommand_matches)?)
            }
            _ if ExtensionCommand::has_subcommand(name) => {
                ParsedSubcommand::Extension(ExtensionCommand::from_arg_matches(matches)?)
            }
            _ => released(Command::from_arg_matches(matches)?, NodeFlags::default()),
        };
        let is_flag = |id| matches.value_source(id) == Some(clap::parser::ValueSource::CommandLine);
        let names_local_node = (is_flag("dir") || is_flag("admin")) && !is_flag("context");
        Ok(Self { global, target: TargetArgs::from_arg_matches(matches)?, names_local_node, subcommand })
    }
}
