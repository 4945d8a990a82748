//! Runs programs: components that export `wasi:cli/run`. Each run is a fresh instance with its own arguments
//! and standard input, and produces an exit status and output.

use super::Service;
use super::entry::ProgramEntryPoint;
use crate::error::CallError;
use crate::files::TaskFiles;
use crate::instance::admission::{InstancePermit, OutstandingCallGuard};
use crate::instance::files::InstanceFiles;
use crate::instance::shared::ServiceState;
use crate::instance::state::InstanceState;
use crate::instance::{run, state};
use crate::stdio::output::{Input, Output, OutputError};
use crate::stdio::streams::{Program, ProgramStreams};
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wasmtime_wasi::I32Exit;

/// The time limit of a program that runs as a service, which is never reached.
const UNLIMITED_RUN_TIME: Duration = Duration::from_secs(30 * 365 * 86_400);

/// The exit status and output of a program that ran to completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// The exit status; 0 means success.
    pub status: i32,
    /// The captured standard output.
    pub stdout: Bytes,
    /// The captured standard error.
    pub stderr: Bytes,
}

/// The standard streams of a program run, for input and output that may not fit in memory.
pub struct Stdio {
    stdin: Input,
    stdout: Output,
    stderr: Output,
    files: Option<TaskFiles>,
}

impl Stdio {
    /// Creates the standard streams. The caller keeps a clone of each output to read it afterwards.
    pub fn new(stdin: Input, stdout: Output, stderr: Output) -> Self {
        Self { stdin, stdout, stderr, files: None }
    }

    /// Makes the run use `files`, if given, instead of directories that are deleted when it ends.
    #[doc(hidden)]
    pub fn with_files(self, files: Option<TaskFiles>) -> Self {
        Self { files, ..self }
    }
}

impl Service {
    /// Runs the program once, until it exits or its deadline passes. A non-zero exit status is not an error.
    /// Output longer than [`Program::output_max`] is an error, even if the program ignores the failed write.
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

    /// Runs the program like [`Service::run`], but uses `stdio` instead of the program's `stdin` and
    /// `output_max`. Returns the exit status. On success, both outputs are complete.
    pub async fn run_with(&self, program: Program, stdio: Stdio, within: Duration) -> Result<i32, CallError> {
        let (shared, command) = (&self.state, self.program_entry_point()?);
        let deadline = shared.call_deadline(within);
        let permit = OutstandingCallGuard::new(shared)?.acquire_permit(deadline).await?;
        let Stdio { stdin: Input(stdin), stdout, stderr, files } = stdio;
        let streams = ProgramStreams { program, stdin, stdout: stdout.clone(), stderr: stderr.clone() };
        let prepare = move |instance: &mut InstanceState| {
            instance.set_program_streams(streams);
            *instance.table_and_files().1 = files.map(|files| Box::new(InstanceFiles::new(&files.0)));
        };
        let guest = run::guest_future(run_program_in_fresh_instance(
            Arc::clone(shared),
            command,
            permit,
            prepare,
            deadline,
        ));
        // Programs are CPU-bound and many run concurrently, so they never use the threads that serve calls.
        let result = tokio::select! {
            result = run::run_on_pool(shared, deadline, guest) => result.ok(),
            // A program that ignores write errors would otherwise keep running for nothing.
            () = stdout.wait_for_failure() => None,
            () = stderr.wait_for_failure() => None,
        };
        match (stdout.failure(), stderr.failure()) {
            (Some(reason), _) => Err(incomplete_output_error("standard output", &reason)),
            (_, Some(reason)) => Err(incomplete_output_error("standard error", &reason)),
            _ => result.unwrap_or_else(|| Err(shared.aborted_guest_error())),
        }
    }

    /// Prepares a run without a time limit, whose output goes to the service's log. `guard` is held until the
    /// guest has been dropped.
    ///
    /// The returned future runs the program, and dropping it stops the program. It yields the exit status, or
    /// `None` if the service was [stopped](Self::end).
    #[doc(hidden)]
    pub async fn start_program<G: Send + 'static>(
        &self,
        mut arguments: Vec<String>,
        guard: G,
    ) -> Result<impl Future<Output = Option<Result<i32, CallError>>> + use<G>, CallError> {
        let (shared, command) = (Arc::clone(&self.state), self.program_entry_point()?);
        let permit_deadline = shared.call_deadline(Duration::MAX);
        let permit = OutstandingCallGuard::new(&shared)?.acquire_permit(permit_deadline).await?;
        arguments.insert(0, shared.release_name.clone());
        let prepare = move |instance: &mut InstanceState| instance.set_program_arguments(arguments);
        let deadline = Instant::now() + UNLIMITED_RUN_TIME;
        let run = run_program_in_fresh_instance(Arc::clone(&shared), command, permit, prepare, deadline);
        let guest = run::guest_future(async move {
            let _guard = guard;
            run.await
        });
        Ok(async move { run::run_on_pool(&shared, deadline, guest).await.ok() })
    }

    /// Creates the directories for a task. Pass them to its runs with [`Stdio::with_files`].
    #[doc(hidden)]
    pub async fn create_task_files(&self) -> std::io::Result<TaskFiles> {
        let provided = self.state.providers.files.as_ref();
        let provided = provided.ok_or_else(|| std::io::Error::other("the node has no scratch space"))?;
        self.state.files.mounted_dirs(&**provided, true).await.map(TaskFiles)
    }

    /// Writes a message from the node to the service's log.
    #[doc(hidden)]
    pub fn log_host_message(&self, text: String) {
        self.state.logs.log_host_message(text);
    }

    fn program_entry_point(&self) -> Result<ProgramEntryPoint, CallError> {
        let name = &self.state.release_name;
        let missing = || CallError::NoSuchFunction(format!("{name} does not export wasi:cli/run"));
        self.entry_points.program_entry_point.clone().ok_or_else(missing)
    }
}

fn incomplete_output_error(output: &str, reason: &OutputError) -> CallError {
    CallError::Trapped(format!("the {output} is incomplete: {reason}"))
}

async fn run_program_in_fresh_instance(
    shared: Arc<ServiceState>,
    command: ProgramEntryPoint,
    permit: InstancePermit,
    prepare: impl FnOnce(&mut InstanceState) + Send,
    deadline: Instant,
) -> Result<i32, CallError> {
    let _permit = permit;
    let mut store = state::new_wasmtime_store(&shared, deadline);
    prepare(store.data_mut());
    match command.run(&mut store).await {
        Ok(result) => Ok(i32::from(result.is_err())),
        Err(error) => match error.downcast_ref() {
            Some(I32Exit(status)) => Ok(*status),
            None => Err(state::classify_error(store.data(), &error)),
        },
    }
}
