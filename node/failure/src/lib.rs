//! The error type of commands: a message, an optional fix and an exit code.

use std::fmt;

/// The error returned by a failed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    message: String,
    suggested_fix: Option<String>,
    is_silent: bool,
    exit_code: u8,
}

impl Failure {
    /// Creates a failure with exit code 1. `message` states what happened and where.
    pub fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), suggested_fix: None, is_silent: false, exit_code: 1 }
    }

    /// Adds advice on how to fix the failure.
    #[must_use]
    pub fn fix(mut self, fix: impl fmt::Display) -> Self {
        self.suggested_fix = Some(fix.to_string());
        self
    }

    /// Returns the error message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the suggested fix, if there is one.
    pub fn way_out(&self) -> Option<&str> {
        self.suggested_fix.as_deref()
    }

    /// Prefixes the message with its subject, as in `SUBJECT: message`.
    #[must_use]
    pub fn about(self, subject: impl fmt::Display) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    /// Sets the process exit code. Has no effect if the failure is silent (prints no message).
    #[must_use]
    pub fn code(self, code: u8) -> Self {
        Self { exit_code: if self.is_silent { self.exit_code } else { code }, ..self }
    }

    /// Creates a silent failure with exit code 0, for when the reader closed the output pipe
    /// (`orbweave logs | head`).
    pub fn reader_left() -> Self {
        Self::only_code(0)
    }

    /// Creates a failure that prints no message, for commands that report their result only through the exit
    /// code.
    pub fn only_code(code: u8) -> Self {
        Self { message: String::new(), suggested_fix: None, is_silent: true, exit_code: code }
    }

    /// Returns the process exit code.
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }

    /// Returns whether the command should exit without printing a message.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.suggested_fix.iter().try_for_each(|fix| write!(f, " (fix: {fix})"))
    }
}
