//! `messages aside`, `show`, `retry` and `discard`: the messages that a workload failed to handle.

use crate::args::messages::{AsideArgs, SelectionArgs, ShowArgs};
use crate::output::{self, Format, cell, format_table, sanitise_for_terminal};
use orbweave_api::Client;
use orbweave_api::finding::format_names;
use orbweave_api::message::{AsideContent, AsideList, AsideMessage, AsideOutcome, AsideSelection};
use orbweave_api::zone_reports::describe_unsearched;
use orbweave_failure::Failure;

const ID_CHARS_SHOWN: usize = 12;

pub async fn list(client: &Client, AsideArgs { workload, output }: AsideArgs) -> Result<(), Failure> {
    let list: AsideList = client.get(&format!("/v1/messages/{workload}/aside")).await?;
    let row = |message: &AsideMessage| {
        let texts = [
            message.id.to_string().chars().take(ID_CHARS_SHOWN).collect(),
            message.node.name.clone(),
            message.topic.clone(),
            message.publisher.to_string(),
            output::age(output::now_ms().saturating_sub(message.published_ms)),
            message.reason.replace(char::is_control, " "),
        ];
        texts.iter().map(|text| cell(sanitise_for_terminal(text), None)).collect()
    };
    match output.format {
        Format::Json => output::print_json(&list)?,
        Format::Text if list.total == 0 => {
            output::print(&format!("Found no messages that were set aside for {workload}\n"))?
        }
        Format::Text => output::print(&format_table(
            &["ID", "NODE", "TOPIC", "PUBLISHER", "AGE", "REASON"],
            list.messages.iter().map(row).collect(),
        ))?,
    }
    if list.cut {
        output::note(&format!("The list shows {} of {} messages", list.messages.len(), list.total));
    }
    if !list.missing.is_empty() {
        output::warn(&describe_missing(&list.missing));
    }
    Ok(())
}

pub async fn show(client: &Client, ShowArgs { of, id }: ShowArgs) -> Result<(), Failure> {
    let content: AsideContent = client.get(&format!("/v1/messages/{}/aside/{id}", of.workload)).await?;
    match of.output.format {
        Format::Json => output::print_json(&content),
        Format::Text => {
            let body = data_encoding::BASE64.decode(content.body_base64.as_bytes());
            output::print_bytes(
                &body.map_err(|error| Failure::new(format!("the node sent an invalid body: {error}")))?,
            )
        }
    }
}

pub async fn retry(client: &Client, args: SelectionArgs) -> Result<(), Failure> {
    let outcome = submit(client, &args, "retries", "Retrying").await?;
    if args.all && !outcome.missing.is_empty() {
        return Err(Failure::new(describe_missing(&outcome.missing))
            .fix("run the command there, or again when `orbweave nodes` shows that they are back"));
    }
    check_nothing_remains(
        &outcome,
        format!(
            "see `orbweave messages aside {}`, and run the command again, or in those sites",
            args.of.workload
        ),
    )
}

pub async fn discard(client: &Client, args: SelectionArgs) -> Result<(), Failure> {
    let outcome = submit(client, &args, "discards", "Discarded").await?;
    check_nothing_remains(&outcome, "run the command there too".to_owned())
}

/// Sends a selection, and prints the outcome.
async fn submit(
    client: &Client,
    args: &SelectionArgs,
    route: &str,
    verb: &str,
) -> Result<AsideOutcome, Failure> {
    let (workload, selection) = (&args.of.workload, AsideSelection { id: args.id.clone(), all: args.all });
    let outcome: AsideOutcome = client.post(&format!("/v1/messages/{workload}/{route}"), &selection).await?;
    match (args.of.output.format, outcome.messages) {
        (Format::Json, _) => output::print_json(&outcome)?,
        (Format::Text, 1) => output::print(&format!("{verb} 1 message for {workload}\n"))?,
        (Format::Text, count) => output::print(&format!("{verb} {count} messages for {workload}\n"))?,
    }
    Ok(outcome)
}

fn check_nothing_remains(outcome: &AsideOutcome, fix: String) -> Result<(), Failure> {
    if !outcome.missing.is_empty() {
        output::warn(&describe_missing(&outcome.missing));
    }
    let nodes: Vec<String> = outcome
        .remaining
        .iter()
        .map(|(node, why)| sanitise_for_terminal(&format!("{node} ({why})")))
        .collect();
    match nodes.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(format!("messages remain set aside on {}", format_names(&nodes))).fix(fix)),
    }
}

fn describe_missing(nodes: &[String]) -> String {
    sanitise_for_terminal(&describe_unsearched(nodes))
}
