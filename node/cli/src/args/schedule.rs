//! TODO

/// TODO
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ScheduleCommand {
    /// TODO
    Ls,
}
