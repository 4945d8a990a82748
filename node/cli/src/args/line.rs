//! The whole command line: the released [`Cli`], and the subcommands and flags that were added since.
//!
//! Callers can match [`Command`] and fill in its argument structs, so these cannot grow. Add a subcommand to
//! [`AddedCommand`]. For flags of a released subcommand, add a struct in [`command`] and read it with [`Flags::read`].

use super::node_flags::{self, NodeFlags};
use super::store::StoreCommand;
use super::{Cli, Command, GlobalArgs, JoinArgs, UpArgs};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Subcommand};

/// Subcommands that the released [`Command`] lacks.
#[derive(Debug, Subcommand)]
pub(crate) enum AddedCommand {
    /// List, read, back up, restore or recover stored data
    #[command(subcommand)]
    Store(StoreCommand),
}

/// Builds the clap definition used for parsing, help and completion.
pub(crate) fn command() -> clap::Command {
    let released = Cli::command()
        .mut_subcommand("up", node_flags::add_to)
        .mut_subcommand("join", node_flags::add_to)
        .mut_subcommand("drain", with_flags::<super::DrainFlags>)
        .mut_subcommand("revoke", with_flags::<crate::args::trust::RevokeFlags>)
        .mut_subcommand("voters", with_flags::<super::VotersFlags>);
    super::help::with_groups(augment_keeping_about(released, AddedCommand::augment_subcommands))
}

/// Adds the flags `F` to a subcommand.
pub(super) fn with_flags<F: Args>(command: clap::Command) -> clap::Command {
    augment_keeping_about(command, F::augment_args)
}

/// Applies `augment` and restores the description, which derived code overwrites with its type's doc comment.
fn augment_keeping_about(
    command: clap::Command,
    augment: fn(clap::Command) -> clap::Command,
) -> clap::Command {
    let about = command.get_about().cloned().unwrap_or_default();
    augment(command).about(about).long_about(None)
}

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct Line {
    pub global: GlobalArgs,
    pub action: Action,
}

/// The subcommand of a [`Line`].
#[derive(Debug)]
pub(crate) enum Action {
    Released(Box<Command>, Flags),
    Added(AddedCommand),
}

/// The flags that were added to a released subcommand.
#[derive(Debug)]
pub(crate) struct Flags {
    matches: ArgMatches,
    /// The added flags of `up` and `join`. Other subcommands get the default value.
    pub node: Box<NodeFlags>,
}

impl Flags {
    /// Parses the added flags. `F` must be the struct that [`command`] adds to this subcommand.
    pub fn read<F: FromArgMatches>(&self) -> Result<F, orbweave_failure::Failure> {
        F::from_arg_matches(&self.matches).map_err(orbweave_failure::Failure::new)
    }
}

impl Line {
    /// Converts the matches of [`command`].
    pub fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let global = GlobalArgs::from_arg_matches(matches)?;
        let (name, subcommand_matches) =
            matches.subcommand().ok_or_else(|| clap::Error::new(ErrorKind::MissingSubcommand))?;
        if AddedCommand::has_subcommand(name) {
            return Ok(Self { global, action: Action::Added(AddedCommand::from_arg_matches(matches)?) });
        }
        let (command, node) = match name {
            "up" => node_flags::read(subcommand_matches, |up: &mut UpArgs| &mut up.node)
                .map(|(args, flags)| (Command::Up(args), flags))?,
            "join" => node_flags::read(subcommand_matches, |join: &mut JoinArgs| &mut join.up.node)
                .map(|(args, flags)| (Command::Join(args), flags))?,
            _ => (Command::from_arg_matches(matches)?, NodeFlags::default()),
        };
        let flags = Flags { matches: subcommand_matches.clone(), node: Box::new(node) };
        Ok(Self { global, action: Action::Released(Box::new(command), flags) })
    }
}
