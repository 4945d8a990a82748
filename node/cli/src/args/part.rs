//! TODO

/// TODO
#[derive(Debug, clap::Subcommand)]
pub(crate) enum PartCommand {
    /// TODO
    Ls,
}
