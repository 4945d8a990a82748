//! The `man` command, which generates the man pages from the definition of the command line.

use crate::args::line;
use orbweave_failure::Failure;
use std::path::Path;

/// Writes `orbweave.1`, and one page for each subcommand.
pub(crate) fn run(destination: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(destination)
        .and_then(|()| clap_mangen::generate_to(line::build_command(), destination))
        .map_err(|error| {
            Failure::new(format!("cannot write man pages to {}: {error}", destination.display()))
        })
}
