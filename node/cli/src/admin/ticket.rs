//! The `ticket create` command, which creates a join ticket.

use crate::args::{TicketCommand, TicketCreateArgs};
use crate::inspect::paths;
use crate::output::{self, Format, sanitise_for_terminal};
use orbweave_api::Client;
use orbweave_api::types::{TicketRequest, TicketResponse};
use orbweave_failure::Failure;
use orbweave_input::address::is_private;
use orbweave_trust::Ticket;

/// Creates a ticket. Only the ticket goes to standard output, so that it can be piped.
pub async fn run(client: &Client, command: TicketCommand) -> Result<(), Failure> {
    let TicketCommand::Create(TicketCreateArgs { uses, ttl, output }) = command;
    let request = TicketRequest { uses, ttl_ms: ttl.millis() };
    let response: TicketResponse = client.post("/v1/tickets", &request).await?;
    match output.format {
        Format::Json => output::print_json(&response),
        Format::Text => {
            let nodes = if uses == 1 { "one node".to_owned() } else { format!("{uses} nodes") };
            output::note(&format!(
                "Valid for {nodes}, expires in {ttl}; on the new node, run: orbweave join TICKET -d"
            ));
            let ticket = response.ticket.parse::<Ticket>();
            // The ticket has been created, so a failure here must not prevent it from being printed.
            let paths = paths::fetch_paths(client).await.ok().flatten();
            let unresolved = paths.map(|paths| paths.network.unresolved).unwrap_or_default();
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
