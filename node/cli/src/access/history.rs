//! `rollout history`: a workload's generations, from the audit log.

use crate::args::access::RolloutExtensionCommand;
use crate::client::naming::workload_not_found_error;
use crate::output::{self, Format, sanitise_for_terminal};
use crate::workload::changes::{self, Change};
use crate::workload::uses;
use orbweave_api::Client;
use orbweave_core::audit::Entry;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_model::Wall;
use orbweave_state::record::RecordKind;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct Generation {
    generation: u64,
    #[serde(flatten)]
    entry: Entry,
    /// The differences from the listed generation before it.
    changes: Vec<Change>,
}

pub(crate) async fn run(client: &Client, command: RolloutExtensionCommand) -> Result<(), Failure> {
    let RolloutExtensionCommand::History { name, output } = command;
    let (_, records, entries) =
        super::audit::open(&client.get(&format!("/v1/workloads/{name}/history")).await?, None)?;
    let workloads = records.iter().filter(|record| record.id().kind == RecordKind::WORKLOAD);
    let bodies: BTreeMap<_, _> = workloads.map(|record| (record.digest(), record.body())).collect();
    let (mut generations, mut previous) = (Vec::new(), None);
    for (body, entry) in entries.into_iter().filter_map(|entry| Some((bodies.get(&entry.record)?, entry))) {
        let (spec, options) =
            (WorkloadSpec::decode(body).map_err(Failure::new)?, WorkloadOptions::decode_lenient(body));
        let mut changes = Vec::new();
        if let Some((old, old_options)) = previous.as_ref().filter(|_| !spec.deleted) {
            changes = changes::between(Some(old), &spec);
            changes.extend(changes::of_topics(old_options, &options));
            changes.extend(uses::changed_fields(old_options, &options));
        }
        generations.push(Generation { generation: spec.generation, entry, changes });
        previous = Some((spec, options));
    }
    match output.format {
        _ if generations.is_empty() => Err(workload_not_found_error(client, &name).await),
        Format::Json => output::print_json(&generations),
        Format::Text => output::print(&format_history(&generations)),
    }
}

fn format_history(generations: &[Generation]) -> String {
    let (mut lines, mut next) = (Vec::new(), 1);
    for Generation { generation, entry, changes } in generations {
        if *generation > next {
            lines.push(format!("(this node has no record of generations {next} to {})", generation - 1));
        }
        next = generation.saturating_add(1);
        let Entry { at_ms, author, key, action, detail, .. } = entry;
        lines.push(format!("{} UTC  {action} by {author}, key {}: {detail}", Wall(*at_ms), key.short()));
        for Change { field, from, to } in changes {
            lines.push(format!(
                "    {field}: {} -> {}",
                from.as_deref().unwrap_or("-"),
                to.as_deref().unwrap_or("-")
            ));
        }
    }
    lines.iter().map(|line| sanitise_for_terminal(line) + "\n").collect()
}
