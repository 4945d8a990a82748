//! The `ticket` command, which creates, lists and removes join tickets.

use crate::args::ticket::{TicketRemoveArgs, TicketWithHosts};
use crate::args::{TicketCommand, TicketCreateArgs};
use crate::inspect::paths;
use crate::output::{self, Format, TextColour, cell, format_table, sanitise_for_terminal};
use orbweave_api::Client;
use orbweave_api::access::LabelledTicketRequest;
use orbweave_api::ticket::{
    TicketList, TicketRemoval, TicketRemovalRequest, TicketState, TicketView, UnreachedAdmitter,
};
use orbweave_api::types::{TicketRequest, TicketResponse};
use orbweave_failure::Failure;
use orbweave_input::address::is_private;
use orbweave_model::{Hash, Labels};
use orbweave_trust::Ticket;
use std::net::SocketAddr;

/// Runs a `ticket` subcommand.
pub async fn run(client: &Client, command: TicketCommand) -> Result<(), Failure> {
    match command {
        TicketCommand::Create(args) => create_ticket(client, args).await,
        TicketCommand::Ls(output) => list_tickets(client, output.format).await,
        TicketCommand::Rm(args) => remove_ticket(client, args).await,
    }
}

/// Creates a ticket. Only the ticket goes to standard output, so that it can be piped.
async fn create_ticket(client: &Client, args: TicketCreateArgs) -> Result<(), Failure> {
    let TicketCreateArgs { uses, ttl, output, labels } = args;
    let (ttl_ms, labels) = (ttl.millis(), Labels::from_iter(labels));
    let response: TicketResponse = match labels.is_empty() {
        true => client.post("/v1/tickets", &TicketRequest { uses, ttl_ms }).await?,
        false => client.post("/v1/tickets/labelled", &LabelledTicketRequest { uses, ttl_ms, labels }).await?,
    };
    // An older node cannot list tickets, and the ticket must be printed in any case.
    if let Ok(TicketList { unreached, .. }) = client.get("/v1/tickets").await
        && !unreached.is_empty()
    {
        let names = format_unreached(&unreached);
        output::warn(&format!(
            "cannot reach {names}, where the ticket may not work until the connection returns"
        ));
    }
    match output.format {
        Format::Json => output::print_json(&response),
        Format::Text => {
            let nodes = if uses == 1 { "one node".to_owned() } else { format!("{uses} nodes") };
            let ticket = response.ticket.parse::<Ticket>();
            let id =
                ticket.as_ref().map(|t| format!(", ID {}", Hash::of(&t.token).short())).unwrap_or_default();
            output::note(&format!(
                "Valid for {nodes}, expires in {ttl}{id}; on the new node, run: orbweave join TICKET -d"
            ));
            // The ticket has been created, so a failure here must not prevent it from being printed.
            let paths = paths::fetch_paths(client).await.ok().flatten();
            let network = paths.map(|paths| (paths.network.addresses, paths.network.unresolved));
            let (published, unresolved) = network.unwrap_or_default();
            if let Some(name) = published.iter().find(|address| address.parse::<SocketAddr>().is_err()) {
                output::note(&format!(
                    "The ticket has only IP addresses: if this node's address may change, append @{} to the \
                     ticket",
                    sanitise_for_terminal(name)
                ));
            }
            if !unresolved.is_empty() {
                output::note(&format!(
                    "The ticket omits {} (from --advertise), which does not resolve: correct the name or \
                     its DNS record, then create a new ticket",
                    sanitise_for_terminal(&unresolved.join(", "))
                ));
            } else if ticket
                .is_ok_and(|ticket| ticket.addresses.iter().all(|address| is_private(address.ip())))
            {
                output::note(
                    "The ticket has only private addresses: to join from another network, start this node \
                     with --advertise HOST",
                );
            }
            output::print(&format!("{}\n", response.ticket))
        }
    }
}

async fn list_tickets(client: &Client, format: Format) -> Result<(), Failure> {
    let list: TicketList = client.get("/v1/tickets").await?;
    if !list.unreached.is_empty() {
        let names = format_unreached(&list.unreached);
        output::warn(&format!("cannot reach {names}, so tickets and uses may be missing from this list"));
    }
    match format {
        Format::Json => output::print_json(&list),
        Format::Text if list.tickets.is_empty() => {
            output::note("There are no unexpired tickets");
            Ok(())
        }
        Format::Text => {
            let rows = list.tickets.iter().map(format_ticket_row).collect();
            output::print(&format_table(&["ID", "STATE", "USED", "EXPIRES IN", "ISSUER"], rows))
        }
    }
}

fn format_ticket_row(ticket: &TicketView) -> Vec<comfy_table::Cell> {
    let (state, colour) = match ticket.state {
        TicketState::Valid => ("Valid", TextColour::Green),
        TicketState::UsedUp => ("UsedUp", TextColour::Dim),
        TicketState::Removed => ("Removed", TextColour::Dim),
        TicketState::Untrusted => ("Untrusted", TextColour::Red),
    };
    vec![
        cell(ticket.id.short(), None),
        cell(state, Some(colour)),
        cell(format!("{}/{}", ticket.joined.len(), ticket.uses), None),
        cell(output::age(ticket.expires_ms.saturating_sub(output::now_ms())), None),
        cell(sanitise_for_terminal(&ticket.issuer_name), None),
    ]
}

/// Removes a ticket. Fails unless every admitting node has confirmed the removal.
async fn remove_ticket(
    client: &Client,
    TicketRemoveArgs { ticket, output }: TicketRemoveArgs,
) -> Result<(), Failure> {
    let id = match ticket.parse::<TicketWithHosts>() {
        Ok(given) => Hash::of(&given.ticket.token).to_string(),
        Err(_) if ticket.bytes().all(|byte| byte.is_ascii_hexdigit()) => ticket,
        Err(error) => return Err(Failure::new(error).fix("pass the ticket's ID, from `orbweave ticket ls`")),
    };
    let removal: TicketRemoval = client.post("/v1/tickets/removals", &TicketRemovalRequest { id }).await?;
    let id = removal.id.short();
    match output.format {
        Format::Json => output::print_json(&removal)?,
        Format::Text if removal.unreached.is_empty() => output::print(&format!("Removed ticket {id}\n"))?,
        Format::Text => {}
    }
    if removal.unreached.is_empty() {
        return Ok(());
    }
    let names = format_unreached(&removal.unreached);
    Err(Failure::new(format!(
        "removed ticket {id} on this node, but cannot reach {names}: unreachable nodes may accept the \
         ticket until they reconnect"
    ))
    .fix(format!(
        "the other nodes learn of the removal when they reconnect; repeat `orbweave ticket rm {id}` to \
         confirm the removal. If a node is gone for good, revoke it with `orbweave revoke`"
    )))
}

fn format_unreached(unreached: &[UnreachedAdmitter]) -> String {
    let describe = |UnreachedAdmitter { node, name }: &UnreachedAdmitter| {
        format!("{} {name}", if node.is_some() { "node" } else { "zone" })
    };
    sanitise_for_terminal(&unreached.iter().map(describe).collect::<Vec<_>>().join(", "))
}
