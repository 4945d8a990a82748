//! `orbweave demo`: runs a mesh of clouds, ground stations and satellites as real node processes on this
//! machine, and injects failures. The demo drives the real executable as a user would, and measures from
//! outside, using the results that arrive and the events that each node reports. See `docs/start/DEMO.md`.

mod args;
mod assets;
mod attack;
mod error;
mod fleet;
mod http;
mod journal;
mod quick;
mod signals;
mod sky;
mod timeline;

pub use args::DemoArgs;
pub use error::DemoError;

/// Runs the demo and prints the result. Stops the nodes and removes their files unless `--keep` is set.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    // Scripts written for the first release pass these flags without `--quick`, and expect the short demo.
    let is_quick = args.quick || (!args.headless && (args.json || args.keep));
    if is_quick { quick::run(args).await } else { sky::run(args).await }
}
