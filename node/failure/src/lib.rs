//! A command that failed: what happened, where, and what to do.

use std::fmt;

/// Why a command did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    message: String,
    fix: Option<String>,
    silent: bool,
    code: u8,
}

impl Failure {
    /// What happened, and where.
    pub fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), fix: None, silent: false, code: 1 }
    }

    /// Adds what to do.
    #[must_use]
    pub fn fix(mut self, fix: impl fmt::Display) -> Self {
        self.fix = Some(fix.to_string());
        self
    }

    /// What happened, and where.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// What to do, where that is known.
    pub fn way_out(&self) -> Option<&str> {
        self.fix.as_deref()
    }

    /// Says what it is about, in front.
    #[must_use]
    pub fn about(self, what: impl fmt::Display) -> Self {
        Self { message: format!("{what}: {}", self.message), ..self }
    }

    /// With an exit code of its own.
    #[must_use]
    pub fn code(self, code: u8) -> Self {
        Self { code: if self.silent { self.code } else { code }, ..self }
    }

    /// Nobody reads any more (`orbweave logs | head`): no error for anybody.
    pub fn reader_left() -> Self {
        Self::only_code(0)
    }

    /// No failure: the exit code is the answer.
    pub fn only_code(code: u8) -> Self {
        Self { message: String::new(), fix: None, silent: true, code }
    }

    /// What the process ends with.
    pub fn exit_code(&self) -> u8 {
        self.code
    }

    /// Whether there is nothing to say.
    pub fn is_silent(&self) -> bool {
        self.silent
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.fix.iter().try_for_each(|fix| write!(f, " (fix: {fix})"))
    }
}
