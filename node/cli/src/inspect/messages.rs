//! `messages`: lists the messages queued on this node, with their recipients and next hops.

use crate::args::ListArgs;
use crate::output::{self, Format, TextColour, cell, format_table};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::message::{QueueView, WayView};
use orbweave_failure::Failure;

/// Prints the queued messages, one row per receiving workload.
pub async fn run(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let queues: Vec<QueueView> = client.get("/v1/messages").await?;
    match args.output.format {
        Format::Json => output::print_json(&queues),
        Format::Text => output::print(&format_queues(&queues)),
    }
}

fn format_queues(queues: &[QueueView]) -> String {
    if queues.is_empty() {
        return "No messages are queued on this node\n".to_owned();
    }
    format_table(
        &["FOR", "TOPICS", "MESSAGES", "SIZE", "OLDEST", "GOES"],
        queues.iter().map(format_queue_row).collect(),
    )
}

fn format_queue_row(queue: &QueueView) -> Vec<Cell> {
    let next = queue.next.as_ref().map_or("a station", |node| &node.name);
    let (next_hop, paint) = match (queue.way, &queue.workload) {
        (WayView::Here, _) => ("to a local replica".to_owned(), None),
        (WayView::Node, _) => (format!("to {next}"), None),
        (WayView::Contact, _) => {
            let begins = queue
                .contact_ms
                .map_or("its next contact".to_owned(), |ms| format!("{} UTC", output::moment(ms)));
            (format!("to {next} at {begins}"), None)
        }
        (WayView::Nowhere, None) => ("no subscribers yet".to_owned(), Some(TextColour::Yellow)),
        (WayView::Nowhere, Some(_)) => ("no replica is reachable".to_owned(), Some(TextColour::Yellow)),
    };
    vec![
        cell(queue.workload.as_ref().map_or("any subscriber", |name| name.as_str()), None),
        cell(if queue.topics.is_empty() { "replies".to_owned() } else { queue.topics.join(", ") }, None),
        cell(queue.messages.to_string(), None),
        cell(output::bytes(queue.bytes), None),
        cell(output::age(queue.oldest_ms), None),
        cell(next_hop, paint),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::types::NodeRef;
    use orbweave_model::NodeId;

    #[test]
    fn each_queue_shows_its_next_hop_or_why_it_waits() {
        let queue = |workload: Option<&str>, way, next: Option<&str>, contact_ms| QueueView {
            workload: workload.map(|name| name.parse().unwrap()),
            messages: 2,
            bytes: 300,
            oldest_ms: 5_000,
            topics: vec!["orders.new".to_owned()],
            way,
            next: next.map(|name| NodeRef { id: NodeId([1; 32]), name: name.to_owned() }),
            contact_ms,
        };
        let queues = [
            queue(Some("log"), WayView::Here, None, None),
            queue(Some("log"), WayView::Node, Some("edge"), None),
            queue(Some("log"), WayView::Contact, Some("sat"), Some(0)),
            queue(Some("log"), WayView::Nowhere, None, None),
            queue(None, WayView::Nowhere, None, None),
            queue(None, WayView::Contact, None, None),
        ];
        let table = format_queues(&queues);
        let next_hop = [
            "to a local replica",
            "to edge",
            "to sat at 1970-01-01",
            "no replica is reachable",
            "no subscribers yet",
            "to a station at its next contact",
        ];
        for (line, next_hop) in table.lines().skip(1).zip(next_hop) {
            assert!(line.contains(next_hop), "{line}");
        }
        assert_eq!(table.lines().count(), 7);
        assert_eq!(format_queues(&[]), "No messages are queued on this node\n");
    }
}
