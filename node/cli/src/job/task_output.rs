//! Streams the output of a job's tasks, keeping only a bounded part of it in memory.

use crate::output;
use orbweave_api::Client;
use orbweave_api::job::{JobView, LotView, ReceiptView};
use orbweave_core::job::pack::TaskOutput;
use orbweave_core::job::pack::pieces::{Part, Reader, Stream};
use orbweave_failure::Failure;
use orbweave_model::Hash;
use std::io::Write;

/// Maximum number of bytes of a task's standard output that are buffered so that its standard error can be
/// printed first. Longer output is printed as it arrives.
const BUFFERED_STDOUT_BYTES_MAX: usize = 1 << 20;

/// Prints the tasks' output in task order. Their standard output goes to standard output, and everything else
/// to standard error.
pub async fn print_task_outputs(client: &Client, job: &JobView, only: Option<u32>) -> Result<(), Failure> {
    for batch in finished_batches(job, only) {
        if let Some(why) = &batch.why {
            output::note(&format!("{}: {why}", format_task_range(batch.tasks)));
        } else if let Some(receipt) = &batch.receipt {
            let mut printer = TaskOutputPrinter { selected_task: only, buffered_stdout: Some(Vec::new()) };
            read_batch_output(client, job, batch, receipt, |task, part| printer.print_part(task, part))
                .await?;
        }
    }
    Ok(())
}

/// Returns the finished batches, or only the one that contains the task `only`.
pub fn finished_batches(job: &JobView, only: Option<u32>) -> impl Iterator<Item = &LotView> {
    job.ends
        .iter()
        .filter(move |batch| only.is_none_or(|only| (batch.tasks.0..batch.tasks.1).contains(&only)))
}

/// Reads the output of a batch, and passes each part to `on_part` with its task's index.
pub async fn read_batch_output(
    client: &Client,
    job: &JobView,
    batch: &LotView,
    receipt: &ReceiptView,
    mut on_part: impl FnMut(u32, Part<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let on_item = |task: u32, item: BatchItem<'_>| match item {
        BatchItem::Part(part) => on_part(task, part),
        BatchItem::Files(_) => Ok(()),
    };
    read_batch_items(client, job, batch, receipt, on_item).await
}

/// An item in the output of a batch.
pub enum BatchItem<'a> {
    /// A chunk of a task's standard streams, or the task's end.
    Part(Part<'a>),
    /// A chunk of the archive of a task's files.
    Files(&'a [u8]),
}

/// Like [`read_batch_output`], but includes the tasks' files.
pub async fn read_batch_items(
    client: &Client,
    job: &JobView,
    batch: &LotView,
    receipt: &ReceiptView,
    mut on_item: impl FnMut(u32, BatchItem<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut chunks = client.get_pieces(&format!("/v1/jobs/{}/outputs/{}", job.name, batch.lot)).await?;
    let (mut reader, mut hasher, mut task) = (Reader::default(), blake3::Hasher::new(), batch.tasks.0);
    while let Some(chunk) = chunks.next().await? {
        hasher.update(&chunk);
        let mut rest = &chunk[..];
        loop {
            let mut files = None;
            let (length, part) = reader.feed_with_files(rest, &mut files).map_err(Failure::new)?;
            files.into_iter().try_for_each(|chunk| on_item(task, BatchItem::Files(chunk)))?;
            rest = &rest[length..];
            let Some(part) = part else {
                if rest.is_empty() {
                    break;
                }
                continue;
            };
            let is_end = matches!(part, Part::End(_));
            on_item(task, BatchItem::Part(part))?;
            task = task.saturating_add(u32::from(is_end));
        }
    }
    reader.finish().map_err(Failure::new)?;
    // The worker's receipt covers exactly these bytes, with one output per task.
    if Hash(*hasher.finalize().as_bytes()) != receipt.output || task != batch.tasks.1 {
        let tasks = format_task_range(batch.tasks);
        return Err(Failure::new(format!(
            "the output of {tasks} does not match the checksum signed by the node that produced the \
             output"
        ))
        .fix("do not rely on this output: query another node, with --dir or --admin"));
    }
    Ok(())
}

/// Formats the half-open range of tasks `first..end`.
fn format_task_range((first, end): (u32, u32)) -> String {
    let last = end.saturating_sub(1);
    if first == last { format!("task {first}") } else { format!("tasks {first} to {last}") }
}

/// Prints the output and the failures of a batch's tasks as they are decoded.
struct TaskOutputPrinter {
    selected_task: Option<u32>,
    /// The buffered standard output of the current task, or `None` once that output has exceeded the buffer's
    /// limit and is printed directly.
    buffered_stdout: Option<Vec<u8>>,
}

impl TaskOutputPrinter {
    fn print_part(&mut self, task: u32, part: Part<'_>) -> Result<(), Failure> {
        let is_wanted = self.selected_task.is_none_or(|only| only == task);
        match part {
            Part::End(end) => {
                let buffered = self.buffered_stdout.replace(Vec::new()).unwrap_or_default();
                if is_wanted {
                    output::print_bytes(&buffered)?;
                    report_task_failure(task, &end);
                }
            }
            _ if !is_wanted => {}
            // Ignore write errors: standard error may be closed while standard output is still being read.
            Part::Output(Stream::Stderr, bytes) => drop(std::io::stderr().lock().write_all(bytes)),
            Part::Output(Stream::Stdout, bytes) => match &mut self.buffered_stdout {
                Some(buffered) if buffered.len() + bytes.len() <= BUFFERED_STDOUT_BYTES_MAX => {
                    buffered.extend_from_slice(bytes)
                }
                buffered => {
                    output::print_bytes(&buffered.take().unwrap_or_default())?;
                    output::print_bytes(bytes)?;
                }
            },
        }
        Ok(())
    }
}

fn report_task_failure(task: u32, end: &TaskOutput) {
    match (&end.failure, end.status) {
        (Some(why), _) => output::note(&format!("task {task} failed: {why}")),
        (None, None | Some(0)) => {}
        (None, Some(status)) => output::note(&format!("task {task} exited with status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_task_is_not_formatted_as_a_range() {
        assert_eq!(format_task_range((0, 1)), "task 0");
        assert_eq!(format_task_range((2, 5)), "tasks 2 to 4");
    }
}
