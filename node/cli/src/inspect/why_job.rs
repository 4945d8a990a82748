//! `why` for a job: explains what the job is waiting for.

use super::contacts::Formatter;
use crate::client::get_json_if_supported;
use crate::logs::follow::fetch_node_names;
use crate::output::{self, Format, sanitise_for_terminal};
use orbweave_api::Client;
use orbweave_api::contacts::{AssignedBatch, ContactsView};
use orbweave_api::job::{JobState, JobView};
use orbweave_failure::Failure;
use serde::Serialize;
use std::fmt::Write;

/// The output of `-o json`.
#[derive(Serialize)]
struct JobExplanation {
    job: JobView,
    /// The job's batches that are assigned to nodes on scheduled links.
    work: Vec<AssignedBatch>,
}

/// Explains a job, or one of its batches.
pub async fn run(client: &Client, job: JobView, batch: Option<u32>, format: Format) -> Result<(), Failure> {
    if let Some(batch) = batch.filter(|batch| *batch >= job.lots) {
        let (name, last) = (&job.name, job.lots.saturating_sub(1));
        return Err(Failure::new(format!(
            "{name} has no batch {batch}: its batches are numbered 0 to {last}"
        )));
    }
    let ContactsView { at_ms, mut work, .. } =
        get_json_if_supported(client, "/v1/contacts?limit=0").await?.unwrap_or_default();
    work.retain(|assigned| {
        let has_ended = job.ends.iter().any(|end| end.lot == assigned.batch);
        assigned.job == job.name && !has_ended && batch.is_none_or(|batch| batch == assigned.batch)
    });
    if format == Format::Json {
        return output::print_json(&JobExplanation { job, work });
    }
    let state = match job.state {
        JobState::Running => "is running",
        JobState::Succeeded => "has succeeded",
        JobState::Failed => "has failed",
        JobState::Cancelled => "was cancelled",
        JobState::Indeterminate => "has an unknown outcome",
    };
    let mut text = format!("The job {} {state}: {} of {} tasks ran", job.name, job.tasks_ran, job.tasks);
    if job.tasks_failed > 0 {
        let _ = write!(text, ", {} failed", job.tasks_failed);
    }
    text.push('\n');
    if let Some(note) = &job.note {
        let _ = writeln!(text, "Waiting: {}", sanitise_for_terminal(note));
    }
    for end in job.ends.iter().filter(|end| batch.is_none_or(|batch| batch == end.lot)) {
        // Batches without a receipt usually share one reason.
        if let Some(why) =
            end.why.as_deref().map(sanitise_for_terminal).filter(|why| !text.contains(why.as_str()))
        {
            let _ = writeln!(text, "Batch {} has no result: {why}", end.lot);
        }
    }
    if !work.is_empty() {
        let _ = write!(text, "\n{}", Formatter::new(&fetch_node_names(client).await?, at_ms).work(&work));
    }
    output::print(&text)
}
