//! Counts and reports the messages that are given up.

use crate::context::Context;
use crate::interface::{Event, EventKind};
use crate::messaging::queue::{QueueKey, Target};
use orbweave_model::{Branch, Mono, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum interval between two rounds of events.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of events in one round. Further losses are only counted.
const EVENTS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    Expired,
    NoRoom,
    NoRecipient,
    Damaged,
}

/// The messages that a node has given up since it started. One counts for each target that did not receive it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LossCounts {
    pub expired: u64,
    /// Dropped to make room for newer messages.
    pub displaced: u64,
    /// Dropped because the subscriber is gone.
    pub unwanted: u64,
    /// Lost to damage, without another copy.
    pub damaged: u64,
}

impl LossCounts {
    /// Returns the sum of all causes.
    pub fn total(self) -> u64 {
        self.expired.saturating_add(self.displaced).saturating_add(self.unwanted).saturating_add(self.damaged)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Losses {
    pub counts: LossCounts,
    /// The lost records of each kind of telemetry.
    pub telemetry: BTreeMap<u8, u64>,
    /// The counts by publisher and subscriber.
    unreported: BTreeMap<(Loss, WorkloadName, Option<WorkloadName>), u64>,
    next_report_at: Mono,
}

impl Losses {
    pub fn record(&mut self, key: &QueueKey, loss: Loss, count: u64) {
        let sum = match (&key.target, loss) {
            (Target::Telemetry(signal), _) => self.telemetry.entry(*signal).or_default(),
            (_, Loss::Expired) => &mut self.counts.expired,
            (_, Loss::NoRoom) => &mut self.counts.displaced,
            (_, Loss::NoRecipient) => &mut self.counts.unwanted,
            (_, Loss::Damaged) => &mut self.counts.damaged,
        };
        *sum = sum.saturating_add(count);
        // A reply whose requester is gone does not warrant an event.
        let is_routine =
            matches!((&key.target, loss), (Target::Telemetry(_), _) | (Target::Inbox(..), Loss::NoRecipient));
        let about = (loss, key.publisher.clone(), key.target.workload().cloned());
        if !is_routine && (self.unreported.len() < EVENTS_MAX || self.unreported.contains_key(&about)) {
            let sum = self.unreported.entry(about).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    pub fn has_unreported(&self) -> bool {
        !self.unreported.is_empty()
    }

    pub fn report_if_due(&mut self, ctx: &mut Context) {
        if self.unreported.is_empty() || ctx.now.mono < self.next_report_at {
            return;
        }
        self.next_report_at = ctx.now.mono + REPORT_INTERVAL;
        for ((loss, publisher, subscriber), count) in std::mem::take(&mut self.unreported) {
            let what = format!("{count} messages published by {publisher}");
            let recipient = subscriber.as_ref().map_or("a first subscriber", WorkloadName::as_str);
            let dropped = |text: String| Event::new(EventKind::MessageDropped, text);
            ctx.emit_event(match loss {
                Loss::Expired => Event::new(EventKind::MessageExpired, format!("{what} expired"))
                    .of(&publisher)
                    .because(match &subscriber {
                        Some(name) => {
                            format!("no replica of {name} was reachable, or none accepted the messages")
                        }
                        None => "there were no subscribers".to_owned(),
                    }),
                Loss::NoRoom => {
                    Branch::MessageEvicted.mark();
                    dropped(format!("dropped the oldest {what} to make room"))
                        .of(&publisher)
                        .because(format!("they waited for {recipient}"))
                }
                Loss::NoRecipient => dropped(format!("dropped {count} messages for {recipient}"))
                    .of(subscriber.as_ref().unwrap_or(&publisher))
                    .because(
                        "the workload or its replica was deleted, or no longer subscribes to their topic",
                    ),
                Loss::Damaged => dropped(format!("lost {what}, which waited for {recipient}"))
                    .of(&publisher)
                    .because("this node's database is damaged, and no reachable node had a copy"),
            });
        }
    }
}
