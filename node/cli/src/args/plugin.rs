//! TODO

/// TODO
#[derive(Debug, clap::Subcommand)]
pub(crate) enum PluginCommand {
    /// TODO
    Ls,
}
