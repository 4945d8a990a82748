//! JSON output of a job's result, and of each task's exit status and output.

use super::task_output::{finished_batches, read_batch_output};
use crate::output;
use data_encoding::BASE64;
use orbweave_api::Client;
use orbweave_api::job::{JobView, LotView};
use orbweave_core::job::pack::TaskOutput;
use orbweave_core::job::pack::pieces::{Part, Stream};
use orbweave_failure::Failure;
use serde::Serialize;

/// Maximum size of one task's standard output or standard error that is included in the JSON, in bytes. For a
/// longer stream, only the length is included; `job logs --task N` prints the contents.
const JSON_BYTES_PER_STREAM_MAX: usize = 1 << 20;
/// Maximum total size, in bytes, of the task output that is included in one JSON document.
const TOTAL_OUTPUT_BYTES_MAX: usize = 64 << 20;

/// A finished job with its tasks' results.
#[derive(Serialize)]
struct FinishedJob<'a> {
    #[serde(flatten)]
    job: &'a JobView,
    /// The result of each task, in task order.
    #[serde(skip_serializing_if = "Option::is_none")]
    outputs: Option<Vec<TaskResult>>,
}

/// A task's exit status and output.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskResult {
    task: u32,
    /// The exit code, if the task ran to completion.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    runs: u32,
    /// The standard output, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout: Option<String>,
    /// The standard output in base64, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
    /// The length of the standard output in bytes, if the output is too large to include.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr_bytes: Option<u64>,
}

/// Prints a job's result with its tasks' output.
pub async fn print_job_json(client: &Client, job: &JobView) -> Result<(), Failure> {
    let (outputs, read) = collect_outputs(client, job).await;
    output::print_json(&FinishedJob { job, outputs: Some(outputs) })?;
    read
}

/// Prints the results of several jobs. Includes task output only for the jobs that `includes_output` selects.
pub async fn print_jobs_json(
    client: &Client,
    jobs: &[JobView],
    includes_output: impl Fn(&JobView) -> bool,
) -> Result<(), Failure> {
    let (mut all, mut all_read) = (Vec::new(), Ok(()));
    for job in jobs {
        let mut finished = FinishedJob { job, outputs: None };
        if includes_output(job) {
            let (outputs, read) = collect_outputs(client, job).await;
            finished.outputs = Some(outputs);
            all_read = all_read.and(read);
        }
        all.push(finished);
    }
    output::print_json(&all)?;
    all_read
}

/// Collects the results of a job's tasks, skipping batches whose output cannot be read. Returns the results,
/// and the last read error if there was one.
async fn collect_outputs(client: &Client, job: &JobView) -> (Vec<TaskResult>, Result<(), Failure>) {
    let (mut outputs, mut budget, mut all_read) = (Vec::new(), TOTAL_OUTPUT_BYTES_MAX, Ok(()));
    for batch in finished_batches(job, None) {
        match read_batch_results(client, job, batch, &mut budget).await {
            Ok(results) => outputs.extend(results),
            Err(failure) => all_read = Err(failure),
        }
    }
    (outputs, all_read)
}

/// Prints the tasks' results as one JSON object per line.
pub async fn print_task_json_lines(client: &Client, job: &JobView, only: Option<u32>) -> Result<(), Failure> {
    for batch in finished_batches(job, only) {
        let mut budget = TOTAL_OUTPUT_BYTES_MAX;
        let results = read_batch_results(client, job, batch, &mut budget).await?;
        let mut wanted = results.iter().filter(|result| only.is_none_or(|only| only == result.task));
        wanted.try_for_each(output::print_json_line)?;
    }
    Ok(())
}

async fn read_batch_results(
    client: &Client,
    job: &JobView,
    batch: &LotView,
    budget: &mut usize,
) -> Result<Vec<TaskResult>, Failure> {
    let Some(receipt) = &batch.receipt else { return Ok(Vec::new()) };
    let (mut results, mut stdout, mut stderr) =
        (Vec::new(), CapturedOutput::default(), CapturedOutput::default());
    let take = |task, part: Part<'_>| {
        match part {
            Part::Output(Stream::Stdout, bytes) => stdout.append(bytes, budget),
            Part::Output(Stream::Stderr, bytes) => stderr.append(bytes, budget),
            Part::End(end) => {
                results.push(build_task_result(
                    task,
                    end,
                    std::mem::take(&mut stdout),
                    std::mem::take(&mut stderr),
                ));
            }
        }
        Ok(())
    };
    read_batch_output(client, job, batch, receipt, take).await?;
    Ok(results)
}

/// One output stream of a task: its bytes, or only its length if it is too large.
#[derive(Default)]
struct CapturedOutput {
    buffer: Vec<u8>,
    total_bytes: u64,
    is_omitted_as_too_large: bool,
}

impl CapturedOutput {
    /// Appends bytes to the captured output. `budget` is the number of bytes that all captured outputs
    /// together may still use.
    fn append(&mut self, bytes: &[u8], budget: &mut usize) {
        self.total_bytes += bytes.len() as u64;
        self.is_omitted_as_too_large |=
            self.buffer.len() + bytes.len() > JSON_BYTES_PER_STREAM_MAX || bytes.len() > *budget;
        if self.is_omitted_as_too_large {
            *budget += std::mem::take(&mut self.buffer).len();
        } else {
            *budget -= bytes.len();
            self.buffer.extend_from_slice(bytes);
        }
    }

    /// Returns the output as text, as base64, or as only its length. Exactly one is `Some`.
    fn into_json_fields(self) -> (Option<String>, Option<String>, Option<u64>) {
        if self.is_omitted_as_too_large {
            return (None, None, Some(self.total_bytes));
        }
        match String::from_utf8(self.buffer) {
            Ok(text) => (Some(text), None, None),
            Err(error) => (None, Some(BASE64.encode(error.as_bytes())), None),
        }
    }
}

fn build_task_result(
    task: u32,
    end: TaskOutput,
    stdout: CapturedOutput,
    stderr: CapturedOutput,
) -> TaskResult {
    let TaskOutput { status, failure, runs, .. } = end;
    let (stdout, stdout_base64, stdout_bytes) = stdout.into_json_fields();
    let (stderr, stderr_base64, stderr_bytes) = stderr.into_json_fields();
    TaskResult {
        task,
        status,
        failure,
        runs,
        stdout,
        stdout_base64,
        stdout_bytes,
        stderr,
        stderr_base64,
        stderr_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_text_or_base64_or_only_a_length_if_too_long() {
        let written = |chunks: &[&[u8]], budget: &mut usize| {
            let mut written = CapturedOutput::default();
            chunks.iter().for_each(|chunk| written.append(chunk, budget));
            written
        };
        let (mut budget, long) = (TOTAL_OUTPUT_BYTES_MAX, vec![b'x'; JSON_BYTES_PER_STREAM_MAX]);
        let end = || TaskOutput { status: Some(3), runs: 2, ..TaskOutput::default() };
        let to_json =
            |stdout, stderr| serde_json::to_string(&build_task_result(7, end(), stdout, stderr)).unwrap();
        let json = to_json(written(&[b"a", b"b\n"], &mut budget), written(&[b"\xff"], &mut budget));
        assert_eq!(json, r#"{"task":7,"status":3,"runs":2,"stdout":"ab\n","stderrBase64":"/w=="}"#);
        let json = to_json(written(&[&long, b"x", b"y"], &mut budget), CapturedOutput::default());
        assert_eq!(json, r#"{"task":7,"status":3,"runs":2,"stdoutBytes":1048578,"stderr":""}"#);
        assert_eq!(budget, TOTAL_OUTPUT_BYTES_MAX - 4, "omitted output does not count against the budget");
        assert_eq!(written(&[b"abc", b"de"], &mut 4).into_json_fields(), (None, None, Some(5)));
    }
}
