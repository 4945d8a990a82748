//! Handles Ctrl-C while a command waits.

use orbweave_failure::Failure;

/// Exit code after Ctrl-C, following the shell convention.
const EXIT_INTERRUPTED: u8 = 130;

/// Awaits `operation`, or fails on Ctrl-C with the text from `hint`, which explains what continues in the
/// background.
pub async fn unless_interrupted<T>(
    operation: impl Future<Output = Result<T, Failure>>,
    goes_on: impl FnOnce() -> String,
) -> Result<T, Failure> {
    tokio::select! {
        done = operation => done,
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(Failure::new("interrupted: stopped waiting").fix(goes_on()).code(EXIT_INTERRUPTED))
        }
    }
}
