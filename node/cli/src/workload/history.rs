//! `rollout history`: a workload's generations, from the audit log.

use crate::client::naming::workload_not_found_error;
use crate::output::{self, Format, sanitise_for_terminal};
use crate::workload::changes::Change;
use crate::workload::conflicts;
use orbweave_api::{Client, ClientError};
use orbweave_core::audit::Entry;
use orbweave_core::workload::Revision;
use orbweave_failure::Failure;
use orbweave_model::{Wall, WorkloadName};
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
    /// Set if this is one of several concurrent versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    conflict: Option<Conflict>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Conflict {
    version: String,
    in_effect: bool,
}

pub(crate) async fn run(client: &Client, name: &WorkloadName, format: Format) -> Result<(), Failure> {
    let (_, records, entries) =
        crate::access::audit::open(&client.get(&format!("/v1/workloads/{name}/history")).await?, None)?;
    let concurrent = crate::client::workloads::fetch_conflicts(client, name).await?;
    let workloads = records.iter().filter(|record| record.id().kind == RecordKind::WORKLOAD);
    let bodies: BTreeMap<_, _> = workloads.map(|record| (record.digest(), record.body())).collect();
    let (mut generations, mut previous) = (Vec::new(), None);
    for (body, entry) in entries.into_iter().filter_map(|entry| Some((bodies.get(&entry.record)?, entry))) {
        let version = conflicts::decode(body)?;
        let changes =
            previous.as_ref().filter(|_| !version.0.deleted).map(|old| conflicts::differences(old, &version));
        let rank = concurrent.iter().position(|other| other.id == entry.record.short());
        let conflict = rank.map(|rank| Conflict { version: entry.record.short(), in_effect: rank == 0 });
        generations.push(Generation {
            generation: version.0.generation,
            entry,
            changes: changes.unwrap_or_default(),
            conflict,
        });
        previous = Some(version);
    }
    match format {
        _ if generations.is_empty() => Err(workload_not_found_error(client, name).await),
        Format::Json => output::print_json(&generations),
        Format::Text => {
            output::print(&(format_history(&generations) + &conflicts::format_versions(name, &concurrent)?))
        }
    }
}

/// Returns the version that had this revision as its generation, if the audit log still has it.
pub(super) async fn find_version(
    client: &Client,
    name: &WorkloadName,
    revision: &Revision,
) -> Result<Option<conflicts::Version>, Failure> {
    let log = match client.get(&format!("/v1/workloads/{name}/history")).await {
        // Earlier releases lack the route.
        Err(ClientError::Refused(error)) if error.status.as_u16() == 404 => return Ok(None),
        response => response?,
    };
    let (_, records, _) = crate::access::audit::open(&log, None)?;
    let own =
        records.iter().filter(|of| of.id().kind == RecordKind::WORKLOAD && of.id().key == name.as_str());
    let versions = own.filter_map(|record| conflicts::decode(record.body()).ok());
    Ok(versions.rev().find(|(spec, _)| !spec.deleted && spec.revision() == *revision))
}

fn format_history(generations: &[Generation]) -> String {
    let (mut lines, mut next) = (Vec::new(), 1);
    for Generation { generation, entry, changes, .. } in generations {
        if *generation > next {
            lines.push(format!("(this node has no record of generations {next} to {})", generation - 1));
        }
        next = next.max(generation.saturating_add(1));
        let Entry { at_ms, author, key, action, detail, .. } = entry;
        lines.push(format!("{} UTC  {action} by {author}, key {}: {detail}", Wall(*at_ms), key.short()));
        lines.extend(changes.iter().map(conflicts::format_difference));
    }
    lines.iter().map(|line| sanitise_for_terminal(line) + "\n").collect()
}
