//! `part`: lists the parts of composed workloads, and replaces a part in all of them.

mod replace;
mod update;
mod users;

use crate::args::part::{PartCommand, PartListArgs};
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing::parts::ListedPart;
use crate::workload::deploy::parts::Publishers;
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use serde::Serialize;
use users::PartState;

/// One version of a part in one workload.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PartUse<'a> {
    #[serde(flatten)]
    part: &'a ListedPart,
    is_publisher_trusted: bool,
    workload: &'a WorkloadName,
    state: PartState,
}

/// Runs a `part` subcommand.
pub(crate) async fn run(client: &Client, dir: &StateDir, command: PartCommand) -> Result<(), Failure> {
    match command {
        PartCommand::Ls(args) => list(client, args).await,
        PartCommand::Update(args) => update::run(client, dir, &args).await,
    }
}

async fn list(client: &Client, args: PartListArgs) -> Result<(), Failure> {
    let publishers = Publishers::fetch(client).await?;
    let users = users::fetch_users(client, args.name.as_ref()).await?;
    let mut uses = Vec::new();
    for user in &users {
        for (part, state) in &user.parts {
            let is_publisher_trusted = publishers.contains(&part.publisher);
            uses.push(PartUse { part, is_publisher_trusted, workload: &user.name, state: *state });
        }
    }
    uses.sort_by_key(|used| (&used.part.name, used.workload));
    match (args.output.format, &args.name) {
        (Format::Json, _) => return output::print_json(&uses),
        (Format::Text, None) if uses.is_empty() => output::note("No workload has parts"),
        (Format::Text, Some(name)) if uses.is_empty() => {
            output::note(&format!("No workload uses the part {name}"))
        }
        (Format::Text, _) => {
            let header = ["PART", "VERSION", "HASH", "PUBLISHER", "WORKLOAD", "STATE"];
            output::print(&format_table(&header, uses.iter().map(format_row).collect()))?;
        }
    }
    Ok(())
}

fn format_row(used: &PartUse<'_>) -> Vec<comfy_table::Cell> {
    let publisher = used.part.publisher.short();
    vec![
        cell(used.part.name.as_str(), None),
        cell(&*used.part.version, None),
        cell(used.part.hash.short(), None),
        match used.is_publisher_trusted {
            true => cell(publisher, None),
            false => cell(format!("{publisher} (not trusted)"), Some(TextColour::Red)),
        },
        cell(used.workload.as_str(), None),
        cell(
            format!("{:?}", used.state).to_lowercase(),
            (used.state != PartState::Current).then_some(TextColour::Yellow),
        ),
    ]
}
