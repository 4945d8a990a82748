//! Metrics of message queues and their storage.

use super::WORKLOAD_SERIES_MAX;
use orbweave_api::message::{MessageStorageView, QueueDetails};
use orbweave_telemetry::metric::Metrics;
use std::collections::BTreeMap;

/// The sums over a workload's queues. It has one for each site or replica, and one for what was set aside.
#[derive(Default)]
struct Backlog {
    messages: u64,
    bytes: u64,
    oldest_ms: u64,
    set_aside: u64,
    uncopied: u64,
    used_percent: u32,
    full_in_ms: Option<u64>,
}

pub fn write_queue_metrics(queues: &[QueueDetails], out: &mut Metrics) {
    let mut backlogs = BTreeMap::<&str, Backlog>::new();
    for details @ QueueDetails { queue, .. } in queues {
        let sum = backlogs.entry(queue.workload.as_ref().map_or("", |name| name.as_str())).or_default();
        if details.set_aside {
            sum.set_aside += queue.messages;
        } else {
            sum.messages += queue.messages;
            sum.bytes += queue.bytes;
            sum.oldest_ms = sum.oldest_ms.max(queue.oldest_ms);
        }
        sum.uncopied += details.uncopied;
        sum.used_percent = sum.used_percent.max(details.used_percent);
        sum.full_in_ms = sum.full_in_ms.into_iter().chain(details.full_in_ms).min();
    }
    let mut gauge = |name, help, value: fn(&Backlog) -> Option<f64>| {
        let exported = backlogs.iter().take(WORKLOAD_SERIES_MAX);
        out.gauge(
            name,
            help,
            exported.filter_map(|(workload, sum)| {
                Some((vec![("workload", (*workload).to_owned())], value(sum)?))
            }),
        );
    };
    gauge("orbweave_messages_waiting", "Messages queued on this node for a workload", |of| {
        Some(of.messages as f64)
    });
    gauge(
        "orbweave_messages_waiting_bytes",
        "Bytes of the messages queued on this node for a workload",
        |of| Some(of.bytes as f64),
    );
    gauge(
        "orbweave_messages_oldest_seconds",
        "Age of the oldest message queued on this node for a workload",
        |of| Some(of.oldest_ms as f64 / 1e3),
    );
    gauge("orbweave_messages_set_aside", "Messages that failed too often, and wait for an operator", |of| {
        Some(of.set_aside as f64)
    });
    gauge(
        "orbweave_messages_uncopied",
        "Messages without a second copy, although the zone has another node",
        |of| Some(of.uncopied as f64),
    );
    gauge("orbweave_messages_used_ratio", "Use of the fullest limit on a workload's messages", |of| {
        Some(f64::from(of.used_percent) / 1e2)
    });
    gauge("orbweave_messages_full_in_seconds", "Estimated time until a growing queue is full", |of| {
        Some(of.full_in_ms? as f64 / 1e3)
    });
}

pub fn write_storage_metrics(storage: MessageStorageView, out: &mut Metrics) {
    for (name, help, bytes) in [
        ("orbweave_message_storage_bytes", "Storage for messages that is in use", storage.bytes),
        ("orbweave_message_storage_limit_bytes", "Limit on the storage for messages", storage.limit_bytes),
        (
            "orbweave_message_storage_copy_bytes",
            "Storage in use for copies of other nodes' messages",
            storage.copy_bytes,
        ),
    ] {
        out.unlabelled_gauge(name, help, bytes as f64);
    }
    let lost =
        storage.lost.by_cause().map(|(cause, count)| (vec![("cause", cause.to_owned())], count as f64));
    out.counter("orbweave_messages_lost", "Messages that were given up, by cause", lost);
}
