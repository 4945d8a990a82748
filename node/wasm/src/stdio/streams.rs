//! The arguments and standard streams of one run of a program.

use super::output::Output;
use bytes::Bytes;
use wasmtime_wasi::cli::StdinStream;

/// What one run is given.
#[derive(Debug, Clone, Default)]
pub struct Program {
    /// Arguments, the program's name first.
    pub args: Vec<String>,
    /// Variables beside those of the service.
    pub env: Vec<(String, String)>,
    /// Standard input.
    pub stdin: Bytes,
    /// Bytes of standard output, and of standard error, beyond which it is ended.
    pub output_max: usize,
}

/// A run as its instance sees it, whichever version of WASI it was built for.
pub(crate) struct Streams {
    pub program: Program,
    pub stdin: Box<dyn StdinStream + Sync>,
    pub stdout: Output,
    pub stderr: Output,
}
