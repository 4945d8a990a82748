//! Programs: components that export `wasi:cli/run`. Each run is a fresh instance with its own
//! arguments and standard input; it ends with a status, and with what it wrote.

use super::Service;
use super::entry::Command;
use crate::error::CallError;
use crate::instance::admission::{Outstanding, Turn};
use crate::instance::shared::Shared;
use crate::instance::{run, state};
use crate::stdio::output::{Input, Output, OutputError};
use crate::stdio::streams::{Program, Streams};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wasmtime_wasi::I32Exit;

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// 0 for success.
    pub status: i32,
    /// What it wrote to its standard output.
    pub stdout: Bytes,
    /// What it wrote to its standard error.
    pub stderr: Bytes,
}

/// What a run reads and writes, where that may be more than fits into memory.
pub struct Stdio {
    stdin: Input,
    stdout: Output,
    stderr: Output,
}

impl Stdio {
    /// Its standard input and both of its outputs, of which the caller keeps a clone to read them.
    pub fn new(stdin: Input, stdout: Output, stderr: Output) -> Self {
        Self { stdin, stdout, stderr }
    }
}

impl Service {
    /// Runs the program once, to its end or its deadline. A status other than 0 is no error; an
    /// output longer than [`Program::output_max`] is one, whatever the program makes of it.
    pub async fn run(&self, program: Program, within: Duration) -> Result<Ended, CallError> {
        let (stdin, max) = (program.stdin.clone(), program.output_max as u64);
        let (stdout, stderr) = (Output::in_memory(max), Output::in_memory(max));
        let stdio = Stdio::new(stdin.into(), stdout.clone(), stderr.clone());
        let status = self.run_with(program, stdio, within).await?;
        let bytes = |output: Output| {
            let written = output.finish().map_err(|e| CallError::Host(e.to_string()))?;
            written.into_bytes().map_err(|e| CallError::Host(e.to_string()))
        };
        Ok(Ended { status, stdout: bytes(stdout)?, stderr: bytes(stderr)? })
    }

    /// The same with these streams, and without the program's own `stdin` and `output_max`: its
    /// status. Both outputs hold all that it wrote, or the run is an error.
    pub async fn run_with(&self, program: Program, stdio: Stdio, within: Duration) -> Result<i32, CallError> {
        let shared = &self.shared;
        let Some(command) = &self.entry_points.command else {
            let name = &shared.name;
            return Err(CallError::NoSuchFunction(format!("{name} does not export wasi:cli/run")));
        };
        let deadline = shared.deadline(within);
        let turn = Outstanding::new(shared)?.turn(deadline).await?;
        let Stdio { stdin: Input(stdin), stdout, stderr } = stdio;
        let streams = Streams { program, stdin, stdout: stdout.clone(), stderr: stderr.clone() };
        let guest = Box::pin(guest(Arc::clone(shared), command.clone(), turn, streams, deadline));
        // Programs compute, and many run at once: none takes a thread that answers calls.
        let ended = tokio::select! {
            ended = run::on_pool(shared, deadline, guest) => ended.ok(),
            // One that looks at no error would go on for nothing.
            () = stdout.failed() => None,
            () = stderr.failed() => None,
        };
        match (stdout.failure(), stderr.failure()) {
            (Some(why), _) => Err(incomplete("standard output", &why)),
            (_, Some(why)) => Err(incomplete("standard error", &why)),
            _ => ended.unwrap_or_else(|| Err(shared.why_dropped())),
        }
    }
}

fn incomplete(output: &str, why: &OutputError) -> CallError {
    CallError::Trapped(format!("its {output} is not whole, since {why}"))
}

async fn guest(
    shared: Arc<Shared>,
    command: Command,
    turn: Turn,
    streams: Streams,
    deadline: Instant,
) -> Result<i32, CallError> {
    let _turn = turn;
    let mut store = state::store(&shared, deadline);
    store.data_mut().run_as(streams);
    match command.run(&mut store).await {
        Ok(result) => Ok(i32::from(result.is_err())),
        Err(error) => match error.downcast_ref() {
            Some(I32Exit(status)) => Ok(*status),
            None => Err(state::classify(store.data(), &error)),
        },
    }
}
