//! Checks for messages that were set aside or lost.

use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::finding::Finding;
use orbweave_core::messages::Queue;
use orbweave_model::{Wall, WorkloadName};
use std::collections::BTreeMap;

pub const SET_ASIDE_CODE: &str = "messages-set-aside";
pub const LOST_CODE: &str = "messages-lost";
/// Time for which a loss is reported.
const RECENT_MS: u64 = 3_600_000;

/// Reports each workload with messages that were set aside on this node.
pub fn set_aside(queues: &[Queue]) -> Vec<Finding> {
    let mut counts = BTreeMap::<&WorkloadName, usize>::new();
    for queue in queues.iter().filter(|queue| queue.is_set_aside) {
        if let Some(workload) = &queue.workload {
            *counts.entry(workload).or_default() += queue.messages;
        }
    }
    let finding = |(workload, count)| {
        let messages = if count == 1 {
            "1 message, which is".to_owned()
        } else {
            format!("{count} messages, which are")
        };
        Finding::warning(
            SET_ASIDE_CODE,
            format!("{workload} failed to handle {messages} set aside on this node"),
            format!(
                "`orbweave messages aside {workload}` shows the reasons; correct them, then run: orbweave \
                 messages retry {workload} --all"
            ),
        )
    };
    counts.into_iter().map(finding).collect()
}

pub fn is_recent_loss(event: &NodeEvent, now: Wall) -> bool {
    matches!(event.kind, NodeEventKind::MessageExpired | NodeEventKind::MessageDropped)
        && now.0.saturating_sub(event.at_ms) < RECENT_MS
}

/// Reports the latest of the recent losses.
pub fn lost(recent_losses: &[NodeEvent]) -> Option<Finding> {
    let latest = recent_losses.last()?;
    let cause = latest.cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default();
    Some(Finding::warning(
        LOST_CODE,
        format!("this node gave up messages in the last hour; most recently: {}{cause}", latest.text),
        "`orbweave events` lists each loss; if messages expired, raise the topic's `lifetime` in the \
         publisher's manifest; if they had to make room, raise the node's --message-storage",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;

    #[test]
    fn a_loss_is_reported_for_an_hour() {
        let event = |kind| NodeEvent::new(5, NodeId([1; 32]), kind, "3 messages expired".to_owned());
        let loss = event(NodeEventKind::MessageExpired);
        assert!(is_recent_loss(&loss, Wall(RECENT_MS)));
        assert!(!is_recent_loss(&loss, Wall(RECENT_MS + 5)));
        assert!(!is_recent_loss(&event(NodeEventKind::Trouble), Wall(5)));
        assert!(lost(&[loss]).unwrap().what.ends_with("3 messages expired"));
        assert_eq!(lost(&[]), None);
    }
}
