//! TODO

/// TODO
#[derive(Debug, clap::Args)]
pub(crate) struct DevArgs {}
/// TODO
#[derive(Debug, clap::Args)]
pub(crate) struct InspectArgs {}
