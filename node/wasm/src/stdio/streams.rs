//! The arguments and standard streams of one run of a program.

use super::output::Output;
use bytes::Bytes;
use wasmtime_wasi::cli::StdinStream;

/// The arguments, environment and input of one program run.
#[derive(Debug, Clone, Default)]
pub struct Program {
    /// Command-line arguments, starting with the program's name.
    pub args: Vec<String>,
    /// Environment variables in addition to those of the service.
    pub env: Vec<(String, String)>,
    /// Standard input.
    pub stdin: Bytes,
    /// Maximum size in bytes of standard output and of standard error. A program that exceeds it is
    /// terminated.
    pub output_max: usize,
}

/// The arguments and standard streams passed to a program's instance, for any WASI version.
pub(crate) struct ProgramStreams {
    pub program: Program,
    pub stdin: Box<dyn StdinStream + Sync>,
    pub stdout: Output,
    pub stderr: Output,
}
