//! Describes assignments to nodes on scheduled links for users.

use crate::contacts::{Assignment, Itinerary, Leg, Stage};
use crate::job_view::JobsView;
use orbweave_model::Wall;

fn format_bytes(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{} kB", bytes / 1_000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

impl JobsView<'_> {
    /// Returns text such as `result at 2026-11-27 14:32:00 UTC through svalbard`.
    pub fn describe_result(&self, itinerary: &Itinerary) -> String {
        let station = itinerary.downloads.last().map(|leg| self.mesh_queries.display_name(leg.station));
        format!("result at {} UTC through {}", itinerary.result_at, station.unwrap_or_default())
    }

    /// Describes the stage of a batch, the pass that it waits for, and its result.
    pub fn describe_assignment(
        &self,
        assignment: &Assignment,
        transfer_error: Option<&str>,
        now: Wall,
    ) -> String {
        let pass = |leg: Option<&Leg>| match leg {
            Some(leg) if leg.begins <= now => {
                format!(" in the current pass over {}", self.mesh_queries.display_name(leg.station))
            }
            Some(leg) => format!(
                " from the pass over {} at {} UTC",
                self.mesh_queries.display_name(leg.station),
                leg.begins
            ),
            None => String::new(),
        };
        let itinerary = assignment.itinerary.as_ref();
        let stage = match assignment.stage {
            Stage::Upload(0, 0) => {
                format!("to be offered{}", pass(itinerary.and_then(|itinerary| itinerary.uploads.first())))
            }
            Stage::Upload(component, input) => {
                let leg = itinerary.and_then(|itinerary| itinerary.uploads.first());
                format!("{} to upload{}", format_bytes(component.saturating_add(input)), pass(leg))
            }
            Stage::Queued => "on board, waiting for free capacity".to_owned(),
            Stage::Running(_) => "running".to_owned(),
            Stage::Download(bytes) => {
                let leg = itinerary.and_then(|itinerary| itinerary.downloads.first());
                format!("finished, {} to download{}", format_bytes(bytes), pass(leg))
            }
        };
        let error =
            transfer_error.map(|error| format!(" (the last transfer failed: {error})")).unwrap_or_default();
        let result = match itinerary {
            Some(itinerary) if itinerary.result_at > assignment.deadline => {
                format!("after the deadline, {}", self.describe_result(itinerary))
            }
            Some(itinerary) => self.describe_result(itinerary),
            None => "no known pass can complete it".to_owned(),
        };
        let worker = self.mesh_queries.display_name(assignment.worker);
        format!("batch {} on {worker}: {stage}{error}; {result}", assignment.batch.index)
    }
}
