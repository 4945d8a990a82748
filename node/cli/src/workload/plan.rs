//! `plan`: what deploying a manifest would change, where, and what would not fit.
//! Nothing is done. Exit codes: 0 nothing would change, 1 something would, 255 error.

use super::changes::{self, Change};
use super::deploy::{Source, prepare, references, shared};
use super::{rollout, uses};
use crate::args::PlanArgs;
use crate::output::{self, Format, Paint, cell, table};
use comfy_table::Cell;
use orbweave_api::types::{Fate, NodeRef, Plan, PlannedView};
use orbweave_api::{Client, ClientError};
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_model::uses::SharedName;
use serde::Serialize;

/// The exit code where something would change.
const CHANGES: u8 = 1;
/// The exit code of an error, which is not to be taken for a change.
const ERROR: u8 = 255;

/// What the node says, and which fields differ.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Told {
    #[serde(flatten)]
    plan: Plan,
    fields: Vec<Change>,
}

/// The same of all that a manifest describes.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ToldAll {
    application: Option<WorkloadName>,
    workloads: Vec<Told>,
    deleted: Vec<WorkloadName>,
}

/// Asks the node what would change, and says it.
pub async fn run(client: &Client, dir: &StateDir, args: PlanArgs) -> Result<(), Failure> {
    let all = ask(client, dir, &args).await.map_err(|failure| failure.code(ERROR))?;
    let changes = all.workloads.iter().any(|told| told.plan.changes) || !all.deleted.is_empty();
    let said = match (args.output.format, &all.application, all.workloads.first()) {
        (Format::Json, None, Some(told)) => output::say_json(told),
        (Format::Json, ..) => output::say_json(&all),
        (Format::Text, ..) => {
            let deleted = all.deleted.iter().map(|name| format!("{name}: it would be deleted\n"));
            output::say(&all.workloads.iter().map(text).chain(deleted).collect::<Vec<_>>().join("\n"))
        }
    };
    // A reader that left has no part in the answer.
    said.or_else(|failure| if failure.is_silent() { Ok(()) } else { Err(failure.code(ERROR)) })?;
    if changes { Err(Failure::only_code(CHANGES)) } else { Ok(()) }
}

/// What would become of each slot.
async fn foresee(client: &Client, name: &WorkloadName, spec: &WorkloadSpec) -> Result<Plan, ClientError> {
    let answer = client.post_bytes(&format!("/v1/plans/{name}"), spec.encode().into()).await?;
    serde_json::from_slice(&answer).map_err(|e| ClientError::Malformed(e.to_string()))
}

/// A word to whom deploys what no node can take now, and would not hear of it.
pub async fn misgivings(client: &Client, name: &WorkloadName, spec: &WorkloadSpec) -> Option<String> {
    let plan = foresee(client, name, spec).await.ok()?;
    let nowhere: Vec<_> = plan.slots.iter().filter(|slot| slot.fate == Fate::Nowhere).collect();
    let why = nowhere.first()?.why.as_deref().unwrap_or("no node can take it");
    if spec.is_on_each_node() {
        return Some(format!("not every node takes a replica now: {why}"));
    }
    let (count, all) = (nowhere.len(), spec.replicas);
    Some(format!("{count} of {all} replicas are not placed now: {why}"))
}

async fn ask(client: &Client, dir: &StateDir, args: &PlanArgs) -> Result<ToldAll, Failure> {
    let Source { application, workloads, dropped } = prepare(client, dir, &args.source).await?;
    let mut owners = shared::prepare(client, &workloads, &dropped).await?;
    references::warn_of_missing(client, &workloads).await;
    let mut told = Vec::new();
    for prepared in &workloads {
        let mut plan = foresee(client, prepared.name(), &prepared.spec).await?;
        // What concerns no slot, such as a route, is a change as well.
        plan.changes |= !prepared.is_known();
        let runs = prepared.known.as_ref().map(|known| rollout::running(known, prepared.state));
        let mut fields = changes::between(runs.as_ref(), &prepared.spec);
        if prepared.known.as_ref().is_some_and(|known| !known.deleted) {
            fields.extend(changes::of_topics(&prepared.known_options, &prepared.options));
        }
        // What is granted is told of a new workload too.
        fields.extend(uses::changes(&prepared.known_options, &prepared.options));
        // A shared store is shown once, with its first user.
        let is_used = |name: &SharedName| prepared.file.shared().iter().any(|used| used.name == *name);
        for owner in owners.extract_if(.., |owner| is_used(&owner.name)) {
            plan.changes |= !owner.is_unchanged;
            fields.extend(owner.changes());
        }
        told.push(Told { plan, fields });
    }
    Ok(ToldAll { application, workloads: told, deleted: dropped })
}

fn text(Told { plan, fields }: &Told) -> String {
    let name = &plan.workload;
    if !plan.changes && plan.fits {
        return format!("{name}: nothing would change\n");
    }
    let moving: Vec<&PlannedView> = plan.slots.iter().filter(|slot| slot.fate != Fate::Stays).collect();
    let mut text = format!("{name}: {}\n", summary(plan));
    if let Some(why) = &plan.refused {
        text.push_str(&format!("It would be refused: {why}\n"));
    }
    if !moving.is_empty() {
        text.push('\n');
        text.push_str(&table(&["SLOT", "WHAT", "FROM", "TO", "WHY"], moving.into_iter().map(row).collect()));
    }
    if !fields.is_empty() {
        let said = |text: &Option<String>| cell(text.as_deref().unwrap_or("-"), None);
        let rows = fields.iter().map(|c| vec![cell(&*c.field, None), said(&c.from), said(&c.to)]);
        text.push('\n');
        text.push_str(&table(&["FIELD", "NOW", "THEN"], rows.collect()));
    }
    text
}

fn summary(plan: &Plan) -> String {
    let count = |fate| plan.slots.iter().filter(|slot| slot.fate == fate).count();
    let parts = [
        (count(Fate::Starts), "would start"),
        (count(Fate::BeginsAnew), "would begin anew"),
        (count(Fate::Moves), "would move"),
        (count(Fate::Ends), "would end"),
        (count(Fate::Nowhere), "would find no node"),
        (plan.unsought as usize, "more would start, their nodes not sought"),
        (count(Fate::Stays), "would stay"),
    ];
    let told = parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
    let told = told.collect::<Vec<_>>().join(", ");
    if told.is_empty() { "no replica would change".to_owned() } else { told }
}

fn row(slot: &PlannedView) -> Vec<Cell> {
    let (what, paint) = match slot.fate {
        Fate::Stays => ("stays", Paint::Dim),
        Fate::Starts => ("starts", Paint::Green),
        Fate::BeginsAnew => ("begins anew", Paint::Yellow),
        Fate::Moves => ("moves", Paint::Yellow),
        Fate::Ends => ("ends", Paint::Yellow),
        Fate::Nowhere => ("no node", Paint::Red),
    };
    let node = |node: &Option<NodeRef>| node.as_ref().map_or("-".to_owned(), |node| node.name.clone());
    let from = if slot.fate == Fate::BeginsAnew { "-".to_owned() } else { node(&slot.from) };
    vec![
        cell(slot.slot.to_string(), None),
        cell(what, Some(paint)),
        cell(from, None),
        cell(node(&slot.to), None),
        cell(slot.why.clone().unwrap_or_default(), None),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;

    #[test]
    fn a_plan_names_the_node_of_each_replica_that_would_start() {
        let slot = |slot, name: &str| PlannedView {
            slot,
            fate: Fate::Starts,
            from: None,
            to: Some(NodeRef { id: NodeId([1; 32]), name: name.to_owned() }),
            why: None,
        };
        let plan = Plan {
            workload: "hello".parse().unwrap(),
            changes: true,
            fits: true,
            refused: None,
            slots: vec![slot(0, "cloud"), slot(1, "edge")],
            unsought: 0,
        };
        let lines = [
            "hello: 2 would start",
            "",
            "SLOT  WHAT    FROM  TO     WHY",
            "0     starts  -     cloud",
            "1     starts  -     edge",
        ];
        assert_eq!(text(&Told { plan, fields: Vec::new() }), lines.join("\n") + "\n");
    }
}
