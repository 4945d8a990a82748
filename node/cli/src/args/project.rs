//! TODO

/// TODO
#[derive(Debug, clap::Args)]
pub(crate) struct NewArgs {}
/// TODO
#[derive(Debug, clap::Args)]
pub(crate) struct BuildArgs {}
