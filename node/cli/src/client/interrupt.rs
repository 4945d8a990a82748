//! Handles Ctrl-C while a command waits.

use orbweave_failure::Failure;

/// The exit code of what was interrupted, as shells have it.
const INTERRUPTED: u8 = 130;

/// Does it to its end, or until somebody interrupts it, who is told what becomes of it.
pub async fn unless_interrupted<T>(
    doing: impl Future<Output = Result<T, Failure>>,
    goes_on: impl FnOnce() -> String,
) -> Result<T, Failure> {
    tokio::select! {
        done = doing => done,
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(Failure::new("interrupted: it is not waited for any more").fix(goes_on()).code(INTERRUPTED))
        }
    }
}
