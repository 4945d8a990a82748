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
mod sky;

pub use args::DemoArgs;
pub use error::DemoError;

use tokio::signal::unix::{SignalKind, signal};

/// Plays the demo, says how it went, and leaves nothing behind unless it is told to.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    // Scripts of the first release ask for these without saying which demo they mean.
    let is_quick = args.quick || (!args.headless && (args.json || args.keep));
    if is_quick { quick::run(args).await } else { sky::run(args).await }
}

/// Done at Ctrl-C, at a polite kill, and when the terminal closes.
async fn interrupted() -> DemoError {
    let on = |kind| signal(kind).map_err(DemoError::io("listen for signals"));
    let (mut terminate, mut hang_up) = match (on(SignalKind::terminate()), on(SignalKind::hangup())) {
        (Ok(terminate), Ok(hang_up)) => (terminate, hang_up),
        (Err(error), _) | (_, Err(error)) => return error,
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
    DemoError::Interrupted
}
