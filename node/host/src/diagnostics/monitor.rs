//! Background tasks that record changes in the health of providers and stored data as events.

use crate::clock::wall_now;
use crate::doctor::providers::{self, Change, OutageTracker};
use crate::doctor::store_events;
use crate::inbox::ActorHandle;
use crate::journal::{EventLog, GuestLogBuffer};
use crate::queries::{ProviderQueries, outages};
use crate::view;
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::types::{LogLine, LogStream};
use orbweave_model::{InstanceId, NodeId};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Interval at which the health of stores is compared with their previous health, to detect changes.
const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Records an event at the start and the end of each provider outage, until the node stops.
pub async fn monitor_provider_outages(handle: ProviderQueries, events: EventLog, logs: Arc<GuestLogBuffer>) {
    let (mut tracker, started) = (OutageTracker::default(), Instant::now());
    let mut probing = tokio::spawn(async {});
    while timeout(OUTAGE_CHECK_INTERVAL, handle.actor.wait_until_stopped()).await.is_err() {
        let outages = outages::local_outages(&handle, None).await;
        if !outages.is_empty() && probing.is_finished() {
            let providers = handle.providers.clone();
            probing = tokio::spawn(async move { providers.probe_outages().await });
        }
        for change in tracker.update(outages, started.elapsed()) {
            record_outage_change(handle.actor.id(), &events, &logs, change);
        }
    }
    probing.abort();
}

fn record_outage_change(node: NodeId, events: &EventLog, logs: &GuestLogBuffer, change: Change) {
    // Reuse existing event kinds, because the enum is part of the released API.
    let (kind, text, workload) = match change {
        Change::Started(outage) => {
            (NodeEventKind::Trouble, providers::format_outage(&outage), outage.workload)
        }
        Change::Ended(outage) => {
            (NodeEventKind::ProviderRecovered, providers::format_recovery(&outage), outage.workload)
        }
    };
    let at_ms = wall_now().0;
    let mut event = NodeEvent::new(at_ms, node, kind, text.clone());
    event.workload = Some(workload.clone());
    events.push_event(event);
    logs.push(
        LogLine { at_ms, node, workload, instance: InstanceId(0), stream: LogStream::Host, text }.into(),
    );
}

/// Records an event for each change in the health of stored data, until the node stops.
pub async fn monitor_stores(actor: ActorHandle, events: EventLog, started: Instant) {
    let mut tracker = store_events::StoreEventTracker::default();
    while timeout(STORE_CHECK_INTERVAL, actor.wait_until_stopped()).await.is_err() {
        let Some(groups) = actor.query_node(view::groups::monitored_voter_groups).await else { return };
        let changes = tracker.update(&groups, actor.id(), wall_now().0, started.elapsed());
        changes.into_iter().for_each(|event| events.push_event(event));
    }
}
