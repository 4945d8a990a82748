//! Reports a failed command to the user.

use super::hints;
use crate::output;
use orbweave_failure::Failure;
use std::process::ExitCode;

/// Prints the error and its fix to standard error, and returns the exit code.
pub fn report_failure(failure: &Failure) -> ExitCode {
    if !failure.is_silent() {
        let colour = output::colour_on_stderr();
        output::note(&format!(
            "{} {}",
            output::colourise(colour, output::TextColour::Red, "error:"),
            failure.message()
        ));
        if let Some(fix) = failure.way_out() {
            let fix = hints::with_dir_flag(fix);
            output::note(&format!("  {} {fix}", output::colourise(colour, output::TextColour::Cyan, "fix:")));
        }
    }
    ExitCode::from(failure.exit_code())
}
