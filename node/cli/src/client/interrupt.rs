//! Handles Ctrl-C while a command waits.

use orbweave_failure::Failure;

/// Exit code after Ctrl-C, following the shell convention.
const EXIT_INTERRUPTED: u8 = 130;

/// Awaits `operation`, or returns an error if the user presses Ctrl-C first. The error includes the text from
/// `hint`, which explains which work continues in the background.
pub async fn run_until_interrupted<T>(
    operation: impl Future<Output = Result<T, Failure>>,
    hint: impl FnOnce() -> String,
) -> Result<T, Failure> {
    tokio::select! {
        done = operation => done,
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(Failure::new("interrupted: stopped waiting").fix(hint()).code(EXIT_INTERRUPTED))
        }
    }
}
