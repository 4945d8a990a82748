//! `job files`: lists and saves the files that a job's tasks wrote to their output directory.

mod destination;

use super::task_output::{BatchItem, finished_batches, read_batch_items};
use crate::output::progress::Progress;
use crate::output::{self, Format, cell, format_table};
use destination::Destination;
use orbweave_api::Client;
use orbweave_api::job::JobView;
use orbweave_core::job::pack::files::{ArchiveItem, ArchiveReader};
use orbweave_core::job::pack::pieces::Part;
use orbweave_failure::Failure;
use serde::Serialize;
use std::path::Path;

/// A file that a task returned.
#[derive(Serialize)]
pub struct ReturnedFile {
    task: u32,
    /// The path relative to the task's output directory.
    path: String,
    bytes: u64,
}

/// Reads the files of all finished tasks, or of the task `only`, and saves them below `save_to` if it is given.
/// The files of a batch appear there only after its output has matched the worker's receipt.
pub async fn fetch(
    client: &Client,
    job: &JobView,
    only: Option<u32>,
    save_to: Option<&Path>,
) -> Result<Vec<ReturnedFile>, Failure> {
    let (mut files, mut progress) = (Vec::new(), Progress::new());
    let mut destination = save_to.map(Destination::new);
    let advise = |failure: Failure| {
        failure.fix(format!("save the files elsewhere with `orbweave job files {} --save-to DIR`", job.name))
    };
    for batch in finished_batches(job, only) {
        let Some(receipt) = &batch.receipt else { continue };
        let mut archive = ArchiveReader::default();
        let on_item = |task: u32, item: BatchItem<'_>| match item {
            _ if only.is_some_and(|only| only != task) => Ok(()),
            BatchItem::Part(Part::End(_)) => archive.finish().map_err(Failure::new),
            BatchItem::Part(_) => Ok(()),
            BatchItem::Files(mut chunk) => {
                while let Some(item) = archive.next_item(&mut chunk).map_err(Failure::new)? {
                    match (item, &mut destination) {
                        (ArchiveItem::File { path, size }, destination) => {
                            progress.show(&format!("reading the files of task {task}"));
                            if let Some(destination) = destination {
                                let prefix = if job.tasks > 1 { format!("{task}/") } else { String::new() };
                                destination.begin_file(&format!("{prefix}{path}")).map_err(advise)?;
                            }
                            files.push(ReturnedFile { task, path, bytes: size });
                        }
                        (ArchiveItem::Content(bytes), Some(destination)) => {
                            destination.append(bytes).map_err(advise)?
                        }
                        (ArchiveItem::Content(_), None) => {}
                    }
                }
                Ok(())
            }
        };
        read_batch_items(client, job, batch, receipt, on_item).await?;
        destination.iter_mut().try_for_each(Destination::commit).map_err(advise)?;
    }
    drop(progress);
    if files.is_empty() {
        output::note(&format!("{} returned no files", job.name));
    } else if let Some(dir) = save_to {
        let bytes = output::bytes(files.iter().map(|file| file.bytes).sum());
        let noun = if files.len() == 1 { "file" } else { "files" };
        output::note(&format!("Saved {} {noun} ({bytes}) in {}", files.len(), dir.display()));
    }
    Ok(files)
}

/// Prints a list of files.
pub fn print(files: &[ReturnedFile], format: Format) -> Result<(), Failure> {
    let row = |file: &ReturnedFile| {
        [file.task.to_string(), output::bytes(file.bytes), file.path.clone()]
            .map(|text| cell(text, None))
            .into()
    };
    match format {
        Format::Json => output::print_json(&files),
        Format::Text if files.is_empty() => Ok(()),
        Format::Text => {
            output::print(&format_table(&["TASK", "SIZE", "PATH"], files.iter().map(row).collect()))
        }
    }
}
