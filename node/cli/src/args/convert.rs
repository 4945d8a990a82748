//! TODO

/// TODO
#[derive(Debug, clap::Args)]
pub(crate) struct ConvertArgs {}
