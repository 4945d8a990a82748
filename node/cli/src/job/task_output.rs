//! What the tasks of a job wrote, printed as it comes: no more than a piece of it is in memory.

use crate::output;
use orbweave_api::Client;
use orbweave_api::job::{JobView, LotView, ReceiptView};
use orbweave_core::job::pack::TaskOutput;
use orbweave_core::job::pack::pieces::{Part, Reader, Stream};
use orbweave_failure::Failure;
use orbweave_model::Hash;
use std::io::Write;

/// So much of a standard output waits until the task's standard error is printed. Of a longer one
/// the beginning comes first.
const HELD_BYTES_MAX: usize = 1 << 20;

/// Prints what the tasks wrote, in their order: to standard output what they wrote there, and
/// the rest to standard error.
pub async fn print_all(client: &Client, job: &JobView, only: Option<u32>) -> Result<(), Failure> {
    for lot in lots_of(job, only) {
        if let Some(why) = &lot.why {
            output::note(&format!("{}: {why}", tasks_in_words(lot.tasks)));
        } else if let Some(receipt) = &lot.receipt {
            let mut printer = Printer { only, held: Some(Vec::new()) };
            read_lot(client, job, lot, receipt, |task, part| printer.take(task, part)).await?;
        }
    }
    Ok(())
}

/// The lots that are over, or the one with this task.
pub fn lots_of(job: &JobView, only: Option<u32>) -> impl Iterator<Item = &LotView> {
    job.ends.iter().filter(move |lot| only.is_none_or(|only| (lot.tasks.0..lot.tasks.1).contains(&only)))
}

/// Reads what the tasks of a lot left behind, and hands it on with the number of its task.
pub async fn read_lot(
    client: &Client,
    job: &JobView,
    lot: &LotView,
    receipt: &ReceiptView,
    mut take: impl FnMut(u32, Part<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut pieces = client.get_pieces(&format!("/v1/jobs/{}/outputs/{}", job.name, lot.lot)).await?;
    let (mut reader, mut hasher, mut task) = (Reader::default(), blake3::Hasher::new(), lot.tasks.0);
    while let Some(piece) = pieces.next().await? {
        hasher.update(&piece);
        let mut rest = &piece[..];
        loop {
            let (length, part) = reader.feed(rest).map_err(Failure::new)?;
            rest = &rest[length..];
            let Some(part) = part else {
                if rest.is_empty() {
                    break;
                }
                continue;
            };
            let is_end = matches!(part, Part::End(_));
            take(task, part)?;
            task = task.saturating_add(u32::from(is_end));
        }
    }
    reader.finish().map_err(Failure::new)?;
    // Its worker signed for these bytes, and for one output of each task.
    if Hash(*hasher.finalize().as_bytes()) != receipt.output || task != lot.tasks.1 {
        let tasks = tasks_in_words(lot.tasks);
        return Err(Failure::new(format!("what was printed of {tasks} is not what the worker signed for"))
            .fix("do not rely on it: ask another node, with --dir or --admin"));
    }
    Ok(())
}

/// The tasks from the first up to, and without, the end.
fn tasks_in_words((first, end): (u32, u32)) -> String {
    let last = end.saturating_sub(1);
    if first == last { format!("task {first}") } else { format!("tasks {first} to {last}") }
}

/// Prints the parts of a pack.
struct Printer {
    only: Option<u32>,
    /// The beginning of the standard output, unless it is printed already.
    held: Option<Vec<u8>>,
}

impl Printer {
    fn take(&mut self, task: u32, part: Part<'_>) -> Result<(), Failure> {
        let is_wanted = self.only.is_none_or(|only| only == task);
        match part {
            Part::End(end) => {
                let held = self.held.replace(Vec::new()).unwrap_or_default();
                if is_wanted {
                    output::say_bytes(&held)?;
                    note(task, &end);
                }
            }
            _ if !is_wanted => {}
            // Whoever reads the one may not read the other.
            Part::Output(Stream::Stderr, bytes) => drop(std::io::stderr().lock().write_all(bytes)),
            Part::Output(Stream::Stdout, bytes) => match &mut self.held {
                Some(held) if held.len() + bytes.len() <= HELD_BYTES_MAX => held.extend_from_slice(bytes),
                held => {
                    output::say_bytes(&held.take().unwrap_or_default())?;
                    output::say_bytes(bytes)?;
                }
            },
        }
        Ok(())
    }
}

fn note(task: u32, end: &TaskOutput) {
    match (&end.failure, end.status) {
        (Some(why), _) => output::note(&format!("task {task} failed: {why}")),
        (None, None | Some(0)) => {}
        (None, Some(status)) => output::note(&format!("task {task} ended with status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_task_is_no_range() {
        assert_eq!(tasks_in_words((0, 1)), "task 0");
        assert_eq!(tasks_in_words((2, 5)), "tasks 2 to 4");
    }
}
