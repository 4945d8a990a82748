//! `quota`: limits the total resources of the workloads in a namespace.

use crate::args::{QuotaCommand, QuotaListArgs, QuotaRemoveArgs, QuotaSetArgs};
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing;
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::types::{QuotaDetails, QuotaView, Status};
use orbweave_core::quota::Quota;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::{Memory, Thousandths};
use orbweave_model::Namespace;
use orbweave_scheduler::quota::{Bounds, DataBounds};
use orbweave_state::record::{Record, RecordKind};
use std::path::Path;

/// Runs a `quota` subcommand.
pub async fn run(client: &Client, dir: &StateDir, command: QuotaCommand) -> Result<(), Failure> {
    match command {
        QuotaCommand::Ls(args) => list_quotas(client, args).await,
        QuotaCommand::Set(args) => set_quota(client, dir, args).await,
        QuotaCommand::Rm(args) => remove_quota(client, dir, args).await,
    }
}

async fn list_quotas(client: &Client, args: QuotaListArgs) -> Result<(), Failure> {
    let quotas: Vec<QuotaDetails> = client.get("/v1/quotas").await?;
    match args.output.format {
        Format::Json => output::print_json(&quotas),
        Format::Text if quotas.is_empty() => {
            output::note("Nothing is deployed, and no namespace has a quota");
            Ok(())
        }
        Format::Text => output::print(&format_quotas(&quotas)),
    }
}

fn format_quotas(quotas: &[QuotaDetails]) -> String {
    let header = [
        "NAMESPACE",
        "REPLICAS",
        "CPU",
        "MEMORY",
        "ACCELERATORS",
        "NOT COVERED",
        "STORAGE",
        "MESSAGES",
        "JOBS",
    ];
    let limits_data = quotas.iter().any(|details| details.data_bounds != DataBounds::default());
    let row = |details: &QuotaDetails| {
        let mut row = format_quota_row(&details.quota);
        row.extend(limits_data.then(|| format_data_cells(details)).into_iter().flatten());
        row
    };
    format_table(&header[..if limits_data { 9 } else { 6 }], quotas.iter().map(row).collect())
}

fn format_data_cells(QuotaDetails { data_bounds: bounds, storage_bytes, .. }: &QuotaDetails) -> [Cell; 3] {
    let bytes = |limit: Option<u64>| limit.map_or("-".to_owned(), |bytes| Memory(bytes).to_string());
    let storage = format!("{}/{}", Memory(*storage_bytes), bytes(bounds.storage_bytes));
    let jobs = bounds.jobs.map_or("-".to_owned(), |count| count.to_string());
    [storage, bytes(bounds.message_bytes), jobs].map(|text| cell(text, None))
}

fn format_quota_row(quota: &QuotaView) -> Vec<Cell> {
    let (used, bounds) = (&quota.used, &quota.bounds);
    let usage_cell = |used: String, limit: Option<String>| {
        cell(format!("{used}/{}", limit.as_deref().unwrap_or("-")), None)
    };
    let thousandths = |milli: u64| Thousandths(milli).to_string();
    let memory = |bytes: u64| Memory(bytes).to_string();
    let uncovered = (quota.uncovered > 0).then_some(TextColour::Yellow);
    vec![
        cell(quota.namespace.as_str(), None),
        usage_cell(used.instances.to_string(), bounds.instances.map(|n| n.to_string())),
        usage_cell(thousandths(used.cpu_milli.into()), bounds.cpu_milli.map(thousandths)),
        usage_cell(memory(used.memory_bytes), bounds.memory_bytes.map(memory)),
        usage_cell(thousandths(used.accelerator_milli.into()), bounds.accelerator_milli.map(thousandths)),
        cell(quota.uncovered.to_string(), uncovered),
    ]
}

async fn set_quota(client: &Client, dir: &StateDir, args: QuotaSetArgs) -> Result<(), Failure> {
    let bounds = Bounds {
        cpu_milli: args.bounds.cpu.map(|cpu| cpu.0),
        memory_bytes: args.bounds.memory.map(|memory| memory.0),
        instances: args.bounds.replicas,
        accelerator_milli: args.bounds.accelerators.map(|accelerators| accelerators.0),
    };
    let data_bounds = DataBounds {
        storage_bytes: args.bounds.storage.map(|bytes| bytes.0),
        message_bytes: args.bounds.messages.map(|bytes| bytes.0),
        jobs: args.bounds.jobs,
    };
    let namespace = &args.namespace;
    submit_quota(client, dir, namespace, args.admission_key.as_deref(), (bounds, data_bounds)).await?;
    output::print(&format!("Set the quota of namespace {namespace}\n"))?;
    let isolated =
        crate::client::fetch_access(client).await?.map(|access| access.namespaces).unwrap_or_default();
    if !isolated.is_empty()
        && *namespace != Default::default()
        && !isolated.iter().any(|of| of.name == namespace.as_str())
    {
        output::warn(&format!("{namespace} is not an isolated namespace: see `orbweave namespace ls`"));
    }
    let quotas: Vec<QuotaDetails> = client.get("/v1/quotas").await?;
    let Some(details) = quotas.iter().find(|details| details.quota.namespace == *namespace) else {
        return Ok(());
    };
    if details.data_bounds != data_bounds {
        return Err(Failure::new("this node does not enforce --storage, --messages and --jobs")
            .fix("upgrade the nodes"));
    }
    if data_bounds.storage_bytes.is_some_and(|bytes_max| details.storage_bytes > bytes_max) {
        let used = Memory(details.storage_bytes);
        output::note(&format!(
            "the stores and containers may already grow to {used}: they stay, but none can be added or enlarged"
        ));
    }
    let uncovered = details.quota.uncovered;
    if uncovered > 0 {
        output::note(&format!(
            "{uncovered} desired replicas exceed the quota and will not run; see `orbweave quota ls`"
        ));
    }
    Ok(())
}

async fn remove_quota(client: &Client, dir: &StateDir, args: QuotaRemoveArgs) -> Result<(), Failure> {
    let namespace = &args.namespace;
    let quotas: Vec<QuotaDetails> = client.get("/v1/quotas").await?;
    if !quotas
        .iter()
        .any(|of| of.quota.namespace == *namespace && (of.quota.bounds, of.data_bounds) != Default::default())
    {
        return Err(Failure::new(format!("{namespace} has no quota")).fix("see `orbweave quota ls`"));
    }
    submit_quota(client, dir, namespace, args.admission_key.as_deref(), Default::default()).await?;
    output::print(&format!("Removed the quota of namespace {namespace}\n"))
}

/// Submits a quota record with the namespace's new limits.
async fn submit_quota(
    client: &Client,
    dir: &StateDir,
    namespace: &Namespace,
    key: Option<&Path>,
    (bounds, data_bounds): (Bounds, DataBounds),
) -> Result<(), Failure> {
    let admission = signing::load_admission_key(dir, key)?;
    let status: Status = client.get("/v1/status").await?;
    let quotas: Vec<QuotaView> = client.get("/v1/quotas").await?;
    let before = quotas.iter().find(|quota| quota.namespace == *namespace);
    let generation = before.map_or(0, |quota| quota.generation) + 1;
    let hlc = crate::client::timestamps::after(client, before.map(|quota| quota.since_ms)).await?;
    let body = Quota { generation, bounds }.encode_with(&data_bounds);
    let record = Record::sign(&admission, status.mesh, RecordKind::QUOTA, namespace.as_str(), hlc, body);
    client.post_bytes("/v1/records", record.into()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::Resources;

    #[test]
    fn usage_is_shown_before_its_limit() {
        let used = Resources {
            cpu_milli: 1_500,
            memory_bytes: 64 << 20,
            instances: 3,
            accelerator_milli: 0,
            power_milliwatt: None,
        };
        let bounds = Bounds { cpu_milli: Some(2_000), instances: Some(3), ..Bounds::default() };
        let quota = |namespace: &str, bounds, uncovered| QuotaView {
            namespace: namespace.parse().unwrap(),
            generation: 1,
            since_ms: 0,
            bounds,
            used,
            uncovered,
        };
        let lines = [
            "NAMESPACE  REPLICAS  CPU      MEMORY  ACCELERATORS  NOT COVERED",
            "default    3/-       1500m/-  64Mi/-  0/-           0",
            "tenant     3/3       1500m/2  64Mi/-  0/-           2",
        ];
        let quotas = [quota("default", Bounds::default(), 0), quota("tenant", bounds, 2)];
        let quotas =
            quotas.map(|quota| QuotaDetails { quota, data_bounds: DataBounds::default(), storage_bytes: 0 });
        assert_eq!(format_quotas(&quotas), lines.join("\n") + "\n");
    }
}
