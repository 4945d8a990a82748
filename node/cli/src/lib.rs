//! The `orbweave` command line interface.
//!
//! Results go to standard output, and everything else to standard error. The exit code is 0 on success, 1 on
//! failure and 2 for a usage error. `start` exits with 78 if its configuration is incomplete, and `sql` and
//! `store import` with 3 if a change of a database may have been applied.

mod access;
mod admin;
mod args;
mod backup;
mod client;
mod compat;
mod convert;
mod develop;
mod dispatch;
mod inspect;
mod job;
mod logs;
mod man;
mod node;
mod output;
mod part;
mod plugin;
mod project;
mod remote;
mod schedule;
mod signing;
mod site_file;
mod sql;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod workload;

#[allow(deprecated)]
pub use compat::{Cli, Command};
pub use node::up;
pub use node::up::UpOptions;
#[doc(inline)]
pub use orbweave_demo as demo;
pub use orbweave_demo::DemoArgs;
pub use orbweave_failure::Failure;
pub use orbweave_input::component::interfaces;
pub use workload::changes;

use args::parse;
use output::failure;
use std::ffi::OsString;
use std::process::ExitCode;

/// Parses the command line, runs the command, and prints the error if it fails.
pub fn run() -> ExitCode {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let line = parse::parse_args(&argv).unwrap_or_else(|error| error.exit());
    match dispatch::execute(line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure::report_failure(&failure),
    }
}
