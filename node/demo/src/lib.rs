//! `orbweave demo`: a mesh from the clouds to satellites, as real node processes on this machine that lose
//! one another. It drives the real executable as a user would, and measures from outside: by what arrived,
//! and by what each node says it did. See `docs/DEMO.md`.

mod args;
mod assets;
mod attack;
mod error;
mod fleet;
mod http;
mod journal;
mod quick;
mod show;
mod signals;
mod sky;

pub use args::DemoArgs;
pub use error::DemoError;

/// Plays the demo, says how it went, and leaves nothing behind unless it is told to.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    // Scripts of the first release ask for these without saying which demo they mean.
    let is_quick = args.quick || (!args.headless && (args.json || args.keep));
    if is_quick { quick::run(args).await } else { sky::run(args).await }
}
