//! `messages`: what waits on this node, for whom, and where it goes.

use crate::args::ListArgs;
use crate::output::{self, Format, Paint, cell, table};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::message::{QueueView, WayView};
use orbweave_failure::Failure;

/// The messages that wait, a line for each workload that gets them.
pub async fn run(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let queues: Vec<QueueView> = client.get("/v1/messages").await?;
    match args.output.format {
        Format::Json => output::say_json(&queues),
        Format::Text => output::say(&text(&queues)),
    }
}

fn text(queues: &[QueueView]) -> String {
    if queues.is_empty() {
        return "No message waits on this node\n".to_owned();
    }
    table(&["FOR", "TOPICS", "MESSAGES", "SIZE", "OLDEST", "GOES"], queues.iter().map(row).collect())
}

fn row(queue: &QueueView) -> Vec<Cell> {
    let next = queue.next.as_ref().map_or("a station", |node| &node.name);
    let (goes, paint) = match (queue.way, &queue.workload) {
        (WayView::Here, _) => ("to a replica here".to_owned(), None),
        (WayView::Node, _) => (format!("to {next}"), None),
        (WayView::Contact, _) => {
            let begins = queue
                .contact_ms
                .map_or("its next contact".to_owned(), |ms| format!("{} UTC", output::moment(ms)));
            (format!("to {next} at {begins}"), None)
        }
        (WayView::Nowhere, None) => ("nobody subscribes yet".to_owned(), Some(Paint::Yellow)),
        (WayView::Nowhere, Some(_)) => ("no replica is in reach".to_owned(), Some(Paint::Yellow)),
    };
    vec![
        cell(queue.workload.as_ref().map_or("any subscriber", |name| name.as_str()), None),
        cell(if queue.topics.is_empty() { "answers".to_owned() } else { queue.topics.join(", ") }, None),
        cell(queue.messages.to_string(), None),
        cell(output::bytes(queue.bytes), None),
        cell(output::age(queue.oldest_ms), None),
        cell(goes, paint),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::types::NodeRef;
    use orbweave_model::NodeId;

    #[test]
    fn each_queue_says_where_it_goes_or_why_it_waits() {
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
        let said = text(&queues);
        let goes = [
            "to a replica here",
            "to edge",
            "to sat at 1970-01-01",
            "no replica is in reach",
            "nobody subscribes yet",
            "to a station at its next contact",
        ];
        for (line, goes) in said.lines().skip(1).zip(goes) {
            assert!(line.contains(goes), "{line}");
        }
        assert_eq!(said.lines().count(), 7);
        assert_eq!(text(&[]), "No message waits on this node\n");
    }
}
