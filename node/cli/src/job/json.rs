//! What became of a job, for programs: how it ended, and what each of its tasks left behind.

use super::task_output::{lots_of, read_lot};
use crate::output;
use data_encoding::BASE64;
use orbweave_api::Client;
use orbweave_api::job::{JobView, LotView};
use orbweave_core::job::pack::TaskOutput;
use orbweave_core::job::pack::pieces::{Part, Stream};
use orbweave_failure::Failure;
use serde::Serialize;

/// Of a longer output only the length is told: `job logs --task N` prints it.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// So much of all outputs that are told together.
const OUTPUTS_BYTES_MAX: usize = 64 << 20;

/// A job that is over.
#[derive(Serialize)]
struct Finished<'a> {
    #[serde(flatten)]
    job: &'a JobView,
    /// Of each task, in their order.
    #[serde(skip_serializing_if = "Option::is_none")]
    outputs: Option<Vec<TaskResult>>,
}

/// How a task ended, and what it wrote.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskResult {
    task: u32,
    /// Its exit code, where it came to its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    runs: u32,
    /// An output that is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout: Option<String>,
    /// One that is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_base64: Option<String>,
    /// The length of one that is left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    stdout_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stderr_bytes: Option<u64>,
}

/// Prints how a job ended, and what its tasks left behind.
pub async fn print(client: &Client, job: &JobView) -> Result<(), Failure> {
    let (outputs, read) = outputs(client, job).await;
    output::say_json(&Finished { job, outputs: Some(outputs) })?;
    read
}

/// The same of several, and what tasks left behind only of the jobs that were asked for.
pub async fn print_several(
    client: &Client,
    jobs: &[JobView],
    is_asked_for: impl Fn(&JobView) -> bool,
) -> Result<(), Failure> {
    let (mut all, mut all_read) = (Vec::new(), Ok(()));
    for job in jobs {
        let mut finished = Finished { job, outputs: None };
        if is_asked_for(job) {
            let (outputs, read) = outputs(client, job).await;
            finished.outputs = Some(outputs);
            all_read = all_read.and(read);
        }
        all.push(finished);
    }
    output::say_json(&all)?;
    all_read
}

/// What the tasks of a job left behind. What cannot be read is lacking, and the failure says why.
async fn outputs(client: &Client, job: &JobView) -> (Vec<TaskResult>, Result<(), Failure>) {
    let (mut outputs, mut room, mut all_read) = (Vec::new(), OUTPUTS_BYTES_MAX, Ok(()));
    for lot in lots_of(job, None) {
        match results(client, job, lot, &mut room).await {
            Ok(results) => outputs.extend(results),
            Err(failure) => all_read = Err(failure),
        }
    }
    (outputs, all_read)
}

/// Prints what the tasks left behind, one object a line.
pub async fn print_lines(client: &Client, job: &JobView, only: Option<u32>) -> Result<(), Failure> {
    for lot in lots_of(job, only) {
        let mut room = OUTPUTS_BYTES_MAX;
        let results = results(client, job, lot, &mut room).await?;
        let mut wanted = results.iter().filter(|result| only.is_none_or(|only| only == result.task));
        wanted.try_for_each(output::say_json_line)?;
    }
    Ok(())
}

async fn results(
    client: &Client,
    job: &JobView,
    lot: &LotView,
    room: &mut usize,
) -> Result<Vec<TaskResult>, Failure> {
    let Some(receipt) = &lot.receipt else { return Ok(Vec::new()) };
    let (mut results, mut stdout, mut stderr) = (Vec::new(), Written::default(), Written::default());
    let take = |task, part: Part<'_>| {
        match part {
            Part::Output(Stream::Stdout, bytes) => stdout.take(bytes, room),
            Part::Output(Stream::Stderr, bytes) => stderr.take(bytes, room),
            Part::End(end) => {
                results.push(result(task, end, std::mem::take(&mut stdout), std::mem::take(&mut stderr)));
            }
        }
        Ok(())
    };
    read_lot(client, job, lot, receipt, take).await?;
    Ok(results)
}

/// What a task wrote to one of its outputs, or how much of it.
#[derive(Default)]
struct Written {
    held: Vec<u8>,
    length: u64,
    is_left_out: bool,
}

impl Written {
    /// `room` is what all outputs together may still take.
    fn take(&mut self, bytes: &[u8], room: &mut usize) {
        self.length += bytes.len() as u64;
        self.is_left_out |= self.held.len() + bytes.len() > OUTPUT_BYTES_MAX || bytes.len() > *room;
        if self.is_left_out {
            *room += std::mem::take(&mut self.held).len();
        } else {
            *room -= bytes.len();
            self.held.extend_from_slice(bytes);
        }
    }

    /// As text, in base64, or its length alone.
    fn told(self) -> (Option<String>, Option<String>, Option<u64>) {
        if self.is_left_out {
            return (None, None, Some(self.length));
        }
        match String::from_utf8(self.held) {
            Ok(text) => (Some(text), None, None),
            Err(error) => (None, Some(BASE64.encode(error.as_bytes())), None),
        }
    }
}

fn result(task: u32, end: TaskOutput, stdout: Written, stderr: Written) -> TaskResult {
    let TaskOutput { status, failure, runs, .. } = end;
    let (stdout, stdout_base64, stdout_bytes) = stdout.told();
    let (stderr, stderr_base64, stderr_bytes) = stderr.told();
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
    fn an_output_is_text_or_base64_and_of_a_long_one_only_the_length_is_told() {
        let written = |pieces: &[&[u8]], room: &mut usize| {
            let mut written = Written::default();
            pieces.iter().for_each(|piece| written.take(piece, room));
            written
        };
        let (mut room, long) = (OUTPUTS_BYTES_MAX, vec![b'x'; OUTPUT_BYTES_MAX]);
        let end = || TaskOutput { status: Some(3), runs: 2, ..TaskOutput::default() };
        let told = |stdout, stderr| serde_json::to_string(&result(7, end(), stdout, stderr)).unwrap();
        let said = told(written(&[b"a", b"b\n"], &mut room), written(&[b"\xff"], &mut room));
        assert_eq!(said, r#"{"task":7,"status":3,"runs":2,"stdout":"ab\n","stderrBase64":"/w=="}"#);
        let said = told(written(&[&long, b"x", b"y"], &mut room), Written::default());
        assert_eq!(said, r#"{"task":7,"status":3,"runs":2,"stdoutBytes":1048578,"stderr":""}"#);
        assert_eq!(room, OUTPUTS_BYTES_MAX - 4, "what is left out takes no room");
        assert_eq!(written(&[b"abc", b"de"], &mut 4).told(), (None, None, Some(5)));
    }
}
