//! The `contacts` and `route` commands: predicted passes, the work that is planned for them, and the effect
//! of losing a station.

use crate::args::contacts::{ContactsArgs, RouteArgs};
use crate::client::naming::{match_node, node_not_found_error};
use crate::logs::follow::{NodeNames, fetch_node_names};
use crate::output::{self, Format, TextColour, cell, format_table, hints};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::contacts::{
    AssignedBatch, BatchPrediction, BatchStage, ContactView, ContactsView, HopView, QueuedTransfer,
    RouteView, TransferDirection,
};
use orbweave_api::types::NodeView;
use orbweave_failure::Failure;
use orbweave_model::NodeId;
use std::fmt::Write;
use std::io::IsTerminal;
use std::time::Duration;

/// Interval between two queries of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of batches in the table of assigned work.
const LISTED_BATCHES_MAX: usize = 50;
/// Maximum number of transfers that are listed for one pass.
const LISTED_TRANSFERS_MAX: usize = 4;
/// The smallest change of a predicted result that is reported, in milliseconds.
const DELAY_MS_MIN: u64 = 1_000;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Lists the next passes and the assigned work, once or continuously.
pub async fn run(client: &Client, args: ContactsArgs) -> Result<(), Failure> {
    let nodes = fetch_nodes_from_ground_node(client).await?;
    let mut path = format!("/v1/contacts?hours={}&limit={}", args.hours, args.limit);
    if let Some(name) = &args.node {
        let _ = write!(path, "&node={}", find_node(&nodes, name)?.id);
    }
    for (index, name) in args.without.iter().enumerate() {
        let station = find_node(&nodes, name)?;
        if station.scheduled {
            return Err(Failure::new(format!(
                "{name} is on scheduled links, but --without takes a ground station"
            ))
            .fix(format!("`orbweave contacts {name}` lists its stations")));
        }
        let _ = write!(path, "{}{}", if index == 0 { "&without=" } else { "," }, station.id);
    }
    let mut names: NodeNames = nodes.into_iter().map(|node| (node.id, node.name)).collect();
    let redraws = args.watch && args.output.format == Format::Text && std::io::stdout().is_terminal();
    let mut previous: Option<ContactsView> = None;
    loop {
        let view: ContactsView = client.get(&path).await?;
        let mut timeless = ContactsView { at_ms: 0, ..view.clone() };
        // The volume of a pass in progress shrinks continuously.
        for pass in timeless.passes.iter_mut().filter(|pass| pass.begins_ms <= view.at_ms) {
            (pass.begins_ms, pass.upload_bytes_max, pass.download_bytes_max) = (0, 0, 0);
        }
        if redraws || previous.as_ref() != Some(&timeless) {
            // Nodes may have joined since the names were fetched.
            if view
                .passes
                .iter()
                .flat_map(|pass| [pass.node, pass.station])
                .any(|id| !names.contains_key(&id))
            {
                names = fetch_node_names(client).await?;
            }
            let text = || Formatter::new(&names, view.at_ms).contacts(&view);
            match (args.output.format, args.watch) {
                (Format::Json, false) => output::print_json(&view)?,
                (Format::Json, true) => output::print_json_line(&view)?,
                (Format::Text, false) => output::print(&text())?,
                (Format::Text, true) => {
                    let start = if redraws { CLEAR_SCREEN } else { "" };
                    output::print(&format!("{start}At {} UTC\n{}\n", output::moment(view.at_ms), text()))?;
                }
            }
        }
        if !args.watch {
            return Ok(());
        }
        previous = Some(timeless);
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Prints the earliest arrival of data from one node at another.
pub async fn route(client: &Client, args: RouteArgs) -> Result<(), Failure> {
    let nodes = fetch_nodes_from_ground_node(client).await?;
    let (from, to) = (find_node(&nodes, &args.from)?.id, find_node(&nodes, &args.to)?.id);
    let route: RouteView = client.get(&format!("/v1/route?from={from}&to={to}&bytes={}", args.size)).await?;
    let names: NodeNames = nodes.into_iter().map(|node| (node.id, node.name)).collect();
    match args.output.format {
        Format::Json => output::print_json(&route),
        Format::Text => {
            output::print(&Formatter::new(&names, route.at_ms).route((from, to), args.size, &route))
        }
    }
}

/// Lists the nodes of the zone. Fails if the queried node is on scheduled links.
async fn fetch_nodes_from_ground_node(client: &Client) -> Result<Vec<NodeView>, Failure> {
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    if let Some(this) = nodes.iter().find(|node| node.this && node.scheduled) {
        return Err(Failure::new(format!("{} is on scheduled links, so it predicts no passes", this.name))
            .fix("run this command on a ground node"));
    }
    Ok(nodes)
}

fn find_node<'a>(nodes: &'a [NodeView], name: &str) -> Result<&'a NodeView, Failure> {
    match_node(nodes, name)?.ok_or_else(|| node_not_found_error(nodes, name))
}

/// Formats predictions that were made at one time.
pub(super) struct Formatter<'a> {
    names: &'a NodeNames,
    now_ms: u64,
}

impl<'a> Formatter<'a> {
    pub fn new(names: &'a NodeNames, now_ms: u64) -> Self {
        Self { names, now_ms }
    }

    fn name(&self, node: NodeId) -> String {
        output::name_or_fallback(self.names.get(&node).map_or("", String::as_str), &node.short())
    }

    /// Formats a time in UTC, with its date unless it is today.
    fn time(&self, ms: u64) -> String {
        let moment = output::moment(ms);
        match moment.split_once(' ') {
            Some((date, time)) if output::moment(self.now_ms).starts_with(date) => time.to_owned(),
            _ => moment,
        }
    }

    fn wait(&self, ms: u64) -> String {
        if ms <= self.now_ms { "now".to_owned() } else { format!("in {}", output::age(ms - self.now_ms)) }
    }

    fn contacts(&self, view: &ContactsView) -> String {
        if !view.without.is_empty() {
            return self.lost_stations(view);
        }
        let mut text = match &view.note {
            Some(note) => format!("No passes: {}\n", hints::with_dir_flag(note)),
            None => {
                let header = ["NODE", "STATION", "START (UTC)", "DURATION", "UP", "DOWN", "QUEUED"];
                format_table(&header, view.passes.iter().map(|pass| self.pass_row(pass)).collect())
            }
        };
        if view.has_more_passes {
            text.push_str("More passes follow: raise --limit to list them\n");
        }
        if !view.work.is_empty() {
            let _ = write!(text, "\n{}", self.work(&view.work));
        }
        if !view.undelivered_plans.is_empty() {
            text.push('\n');
        }
        for plan in &view.undelivered_plans {
            let (node, since) = (self.name(plan.node), self.time(plan.since_ms));
            let _ = writeln!(text, "The contact plan of {since} UTC has not been delivered to {node} yet");
        }
        text
    }

    fn pass_row(&self, pass: &ContactView) -> Vec<Cell> {
        let is_open = pass.begins_ms <= self.now_ms;
        let (start, duration) =
            (pass.begins_ms, output::age(pass.ends_ms.saturating_sub(pass.begins_ms.max(self.now_ms))));
        let mut queued: Vec<String> =
            pass.queued.iter().take(LISTED_TRANSFERS_MAX).map(format_transfer).collect();
        if pass.queued.len() > LISTED_TRANSFERS_MAX {
            queued.push(format!("and {} more", pass.queued.len() - LISTED_TRANSFERS_MAX));
        }
        vec![
            cell(self.name(pass.node), None),
            cell(self.name(pass.station), None),
            match is_open {
                true => cell("now", Some(TextColour::Green)),
                false => cell(format!("{} ({})", self.time(start), self.wait(start)), None),
            },
            cell(if is_open { format!("{duration} left") } else { duration }, None),
            cell(output::bytes(pass.upload_bytes_max), None),
            cell(output::bytes(pass.download_bytes_max), None),
            cell(if queued.is_empty() { "-".to_owned() } else { queued.join(", ") }, None),
        ]
    }

    /// Formats a table of assigned batches.
    pub fn work(&self, work: &[AssignedBatch]) -> String {
        let row = |batch: &AssignedBatch| {
            let stage = match batch.stage {
                BatchStage::Upload => "upload",
                BatchStage::Queued => "queued",
                BatchStage::Running => "running",
                BatchStage::Download => "download",
            };
            let (prediction, lateness) = (&batch.prediction, format_lateness(&batch.prediction));
            let result = match (self.result(prediction), &lateness) {
                (None, _) => cell("the known passes allow no result", Some(TextColour::Red)),
                (Some(result), None) => cell(format!("result at {result}"), None),
                (Some(result), Some(late)) => {
                    cell(format!("result at {result}, {late}"), Some(TextColour::Red))
                }
            };
            vec![
                cell(batch.job.as_str(), None),
                cell(batch.batch.to_string(), None),
                cell(self.name(prediction.worker), None),
                cell(stage, None),
                result,
            ]
        };
        let rows = work.iter().take(LISTED_BATCHES_MAX).map(row).collect();
        let mut text = format_table(&["JOB", "BATCH", "WORKER", "STAGE", "PREDICTION"], rows);
        if work.len() > LISTED_BATCHES_MAX {
            let _ =
                writeln!(text, "and {} more batches: `-o json` lists all", work.len() - LISTED_BATCHES_MAX);
        }
        text
    }

    /// Formats the time and the station of a result, such as `14:32:07 UTC through svalbard`.
    fn result(&self, prediction: &BatchPrediction) -> Option<String> {
        let through = prediction.through.map(|station| format!(" through {}", self.name(station)));
        Some(format!("{} UTC{}", self.time(prediction.result_ms?), through.unwrap_or_default()))
    }

    /// Compares the predictions with those without the lost stations.
    fn lost_stations(&self, view: &ContactsView) -> String {
        let stations = view.without.iter().map(|station| self.name(*station)).collect::<Vec<_>>().join(", ");
        if view.work.is_empty() {
            return format!("Without {stations}, nothing is delayed: no batches are assigned\n");
        }
        let (mut rows, mut delayed, mut late) = (Vec::new(), 0, 0);
        for batch in &view.work {
            let (before, after) = (batch.prediction, batch.without.unwrap_or(batch.prediction));
            let [before_ms, after_ms] =
                [before, after].map(|prediction| prediction.result_ms.unwrap_or(u64::MAX));
            let becomes_late = before_ms <= batch.deadline_ms && after_ms > batch.deadline_ms;
            let delay_ms = after_ms.saturating_sub(before_ms);
            let is_delayed = becomes_late || delay_ms >= DELAY_MS_MIN;
            if !is_delayed && (before.worker, before.through) == (after.worker, after.through) {
                continue;
            }
            delayed += usize::from(is_delayed);
            late += usize::from(becomes_late);
            let worker = match before.worker == after.worker {
                true => self.name(after.worker),
                false => format!("{} instead of {}", self.name(after.worker), self.name(before.worker)),
            };
            let [result_before, result_after] = [before, after]
                .map(|prediction| self.result(&prediction).unwrap_or_else(|| "no result".to_owned()));
            let has_delay = is_delayed && after.result_ms.is_some();
            rows.push(vec![
                cell(batch.job.as_str(), None),
                cell(batch.batch.to_string(), None),
                cell(worker, None),
                cell(result_before, None),
                cell(result_after, None),
                cell(if has_delay { output::age(delay_ms) } else { "-".to_owned() }, None),
                match after_ms <= batch.deadline_ms {
                    true => cell("met", Some(TextColour::Green)),
                    false => cell(
                        format_lateness(&after).unwrap_or_else(|| "missed".to_owned()),
                        Some(TextColour::Red),
                    ),
                },
            ]);
        }
        let total = view.work.len();
        let mut text =
            format!("Without {stations}: {delayed} of {total} batches delayed, {late} newly late\n");
        if !rows.is_empty() {
            let header = ["JOB", "BATCH", "WORKER", "RESULT", "RESULT WITHOUT", "DELAY", "DEADLINE"];
            let _ = write!(text, "\n{}", format_table(&header, rows));
        }
        text
    }

    fn route(&self, (from, to): (NodeId, NodeId), bytes: u64, route: &RouteView) -> String {
        let (size, from, to) = (output::bytes(bytes), self.name(from), self.name(to));
        let mut text = if route.hops.iter().any(|hop| hop.pass.is_some()) {
            let (time, wait) = (self.time(route.arrives_ms), self.wait(route.arrives_ms));
            format!("{size} from {from} can reach {to} at {time} UTC ({wait})\n")
        } else {
            format!("{size} from {from} can reach {to} now: no pass is needed\n")
        };
        let row = |hop: &HopView| {
            let link = hop
                .pass
                .map(|pass| format!("pass {} to {}", self.time(pass.begins_ms), self.time(pass.ends_ms)));
            vec![
                cell(self.name(hop.from), None),
                cell(self.name(hop.to), None),
                cell(output::bytes(hop.bytes), None),
                cell(self.time(hop.arrives_ms), None),
                cell(link.unwrap_or_else(|| "ground".to_owned()), None),
            ]
        };
        if !route.hops.is_empty() {
            let header = ["FROM", "TO", "SIZE", "ARRIVES (UTC)", "LINK"];
            let _ = write!(text, "\n{}", format_table(&header, route.hops.iter().map(row).collect()));
        }
        text
    }
}

fn format_lateness(prediction: &BatchPrediction) -> Option<String> {
    prediction.late_by_ms.map(|ms| format!("late by {}", output::age(ms)))
}

fn format_transfer(transfer: &QueuedTransfer) -> String {
    let direction = match transfer.direction {
        TransferDirection::Up => "up",
        TransferDirection::Down => "down",
    };
    format!("{} ({} {direction})", transfer.job, output::bytes(transfer.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_can_move_or_have_no_result_without_a_station() {
        let [one, two, station] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let names = [(one, "sat-1"), (two, "sat-2"), (station, "troll")]
            .map(|(id, name)| (id, name.to_owned()))
            .into();
        let at = |worker, result_ms| BatchPrediction {
            worker,
            starts_ms: None,
            result_ms,
            through: None,
            late_by_ms: None,
        };
        let batch = |batch, without| AssignedBatch {
            job: "ice".parse().unwrap(),
            batch,
            deadline_ms: 3_600_000,
            stage: BatchStage::Upload,
            prediction: at(one, Some(60_000)),
            without: Some(without),
        };
        let work =
            vec![batch(0, at(one, Some(60_000))), batch(1, at(two, Some(90_000))), batch(2, at(one, None))];
        let text = Formatter::new(&names, 0).contacts(&ContactsView {
            work,
            without: vec![station],
            ..Default::default()
        });
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[0], "Without troll: 2 of 3 batches delayed, 1 newly late");
        let rows = [
            "ice 1 sat-2 instead of sat-1 00:01:00 UTC 00:01:30 UTC 30s met",
            "ice 2 sat-1 00:01:00 UTC no result - missed",
        ];
        assert_eq!(lines[3..], rows);
    }
}
