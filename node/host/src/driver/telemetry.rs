//! Creates a node's telemetry, and runs its background tasks.

use super::NodeHandle;
use super::parts::NodeParts;
use crate::admin::metrics;
use crate::inbox::ActorHandle;
use crate::secrets::Keyring;
use crate::view;
use futures::FutureExt;
use futures::future::{BoxFuture, select};
use orbweave_api::event::{NodeEvent, NodeEventKind};
use orbweave_api::types::RolloutState;
use orbweave_core::Node;
use orbweave_core::interface::Input;
use orbweave_core::messages::QueueCommand;
use orbweave_providers::NodeProviders;
use orbweave_telemetry::{Config, Contact, Severity, Signal, Sink, Spool, SpoolHead, Telemetry};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

/// Maximum time between two readings of the deployed workloads.
const DEPLOYMENTS_REFRESH_SECONDS: u64 = 60;

pub fn create(config: Config, providers: NodeProviders, keyring: Keyring) -> Arc<Telemetry> {
    config.problems.iter().for_each(|problem| tracing::warn!("{problem}"));
    let redact = move |workload: &str, text: String| {
        let bytes = match workload.starts_with('_') {
            // Such a name stands for several workloads or jobs.
            true => keyring.hide_matching(|_| true, text.into()),
            false => keyring.hide(providers.readable_secrets(workload).iter(), text.into()),
        };
        String::from_utf8(bytes.into()).unwrap_or_default()
    };
    Arc::new(Telemetry::new(Sink::new(config, redact)))
}

/// Samples and exports until `stop` is cancelled, and then flushes.
pub async fn run(handle: NodeHandle, stop: CancellationToken) {
    let (parts, sink) = (&handle.0, handle.0.local_replicas.telemetry().sink());
    let name = parts.actor.query_node(|node| node.name(node.id())).await.unwrap_or_default();
    let resource = [
        ("service.name", "orbweave".to_owned()),
        ("service.instance.id", parts.actor.id().to_string()),
        ("orbweave.node", name),
        ("orbweave.zone", parts.diagnostics.settings.zone.clone()),
        ("orbweave.mesh", parts.mesh_name.clone()),
    ];
    let resource: BTreeMap<_, _> = resource.map(|(key, value)| (key.to_owned(), value)).into();
    let contact = watch::Sender::new(Contact::Dark);
    let exports = async {
        let export_until = |stop: BoxFuture<'static, ()>| {
            let spool: Arc<dyn Spool> = Arc::new(QueueSpool(parts.actor.clone()));
            orbweave_telemetry::run_exports(
                Arc::clone(sink),
                Some(spool),
                resource.clone(),
                contact.subscribe(),
                stop,
            )
        };
        let cancelled = |token: &CancellationToken| token.clone().cancelled_owned().boxed();
        // The first flush precedes the actor's stop, and the second covers what the node does while it leaves.
        let shutdown = parts.actor.shutdown();
        export_until(
            select(cancelled(&shutdown.telemetry_flush_requested), cancelled(&stop)).map(drop).boxed(),
        )
        .await;
        shutdown.telemetry_flushed.cancel();
        export_until(cancelled(&stop)).await;
    };
    let producers = async {
        tokio::join!(
            sample(parts),
            track_contact(parts, sink, &contact),
            export_metrics(&handle, sink),
            export_events(parts, sink)
        )
    };
    tokio::join!(exports, stop.run_until_cancelled(producers));
}

/// Buffers telemetry in the node's message queues.
struct QueueSpool(ActorHandle);

impl Spool for QueueSpool {
    fn append(&self, signal: Signal, records: Vec<Vec<u8>>, bytes_max: u64) -> BoxFuture<'_, bool> {
        let command = QueueCommand::Spool { signal: signal as u8, records, bytes_max };
        run_queue_command(self.0.clone(), command).boxed()
    }

    fn read(&self, signal: Signal, bytes_max: u64) -> BoxFuture<'_, Option<SpoolHead>> {
        Box::pin(async move {
            let spooled =
                self.0.query_node(move |node| node.spooled_telemetry(signal as u8, bytes_max)).await?;
            let remove = |command| run_queue_command(self.0.clone(), command).map(drop).boxed();
            Some(SpoolHead {
                bytes: spooled.bytes,
                lost_count: spooled.lost_count,
                records: spooled.records,
                removal: spooled.removal.map(remove),
            })
        })
    }
}

async fn run_queue_command(actor: ActorHandle, command: QueueCommand) -> bool {
    actor.run_command(move |id| Input::QueueCommand { id, command }).await.is_ok()
}

/// Ends an interval of the measurements every second, and reports the replicas' outcomes to the core.
async fn sample(parts: &NodeParts) {
    let (telemetry, mut routes) = (parts.local_replicas.telemetry(), parts.routes.subscribe());
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (started, mut now_s) = (ticks.tick().await, 0u64);
    loop {
        if routes.has_changed().unwrap_or(false) || now_s.is_multiple_of(DEPLOYMENTS_REFRESH_SECONDS) {
            routes.mark_unchanged();
            let revisions = parts.actor.query_node(running_revisions).await.unwrap_or_default();
            telemetry.set_revisions(|name| revisions.get(name).copied());
        }
        telemetry.end_interval(now_s, parts.clock.corrected_wall_time().0 / 60_000);
        let reports = parts.local_replicas.take_serving_reports();
        if !reports.is_empty() {
            let _ = parts.actor.report_sender().send(Input::Served { reports }).await;
        }
        now_s = (ticks.tick().await - started).as_secs_f64().round() as u64;
    }
}

/// Returns a number for each workload that changes with the revision that it runs, but not when it is scaled.
fn running_revisions(node: &Node) -> BTreeMap<String, u64> {
    let deployed = node.specifications().filter(|(_, spec, _)| !spec.deleted);
    let revisions = deployed.map(|(name, spec, revision)| {
        let has_previous = spec.rollout.as_ref().is_some_and(|rollout| rollout.previous.is_some());
        let rollout = has_previous.then(|| view::explain::rollout_view(node, name, spec)).flatten();
        let mut hasher = DefaultHasher::new();
        (revision, rollout.is_some_and(|rollout| rollout.state == RolloutState::RolledBack))
            .hash(&mut hasher);
        (name.to_string(), hasher.finish())
    });
    revisions.collect()
}

/// Reports to the exporters whether the node's links allow an export.
async fn track_contact(parts: &NodeParts, sink: &Sink, contact: &watch::Sender<Contact>) {
    let mut pass_number = 0;
    while [Signal::Traces, Signal::Metrics, Signal::Logs].into_iter().any(|signal| sink.is_enabled(signal)) {
        let links =
            parts.actor.query_node(|node| (node.is_scheduled(node.id()), node.can_reach_other_nodes()));
        let Some((is_scheduled, has_contact)) = links.await else { return };
        pass_number += u64::from(!has_contact);
        contact.send_replace(match (is_scheduled, has_contact) {
            (false, _) => Contact::Permanent,
            (true, false) => Contact::Dark,
            (true, true) => Contact::Pass(pass_number),
        });
        sleep(Duration::from_millis(if is_scheduled { 100 } else { 5_000 })).await;
    }
}

async fn export_metrics(handle: &NodeHandle, sink: &Sink) {
    while sink.is_enabled(Signal::Metrics) {
        sleep(sink.config().metrics_interval).await;
        sink.export_metrics(&metrics::collect(handle).await);
    }
}

async fn export_events(parts: &NodeParts, sink: &Sink) {
    let export = |event: NodeEvent| {
        use NodeEventKind::{DiskFailed, Failed, FetchFailed, MemberDown, RolledBack, Trouble, ZoneLost};
        let is_problem = matches!(
            event.kind,
            DiskFailed | Failed | FetchFailed | MemberDown | RolledBack | Trouble | ZoneLost
        );
        let text = [Some(event.text), event.cause].into_iter().flatten().collect::<Vec<_>>().join(": ");
        let text = parts.secrets.keyring.hide_matching(|_| true, text.into());
        let kind = event.kind.to_string();
        let mut attributes = vec![("orbweave.event", kind.as_str())];
        attributes.extend(event.workload.as_ref().map(|name| ("orbweave.workload", name.as_str())));
        let severity = if is_problem { Severity::Warn } else { Severity::Info };
        sink.log("", severity, &String::from_utf8_lossy(&text), &attributes);
    };
    if !sink.is_enabled(Signal::Logs) {
        return;
    }
    let (earlier, mut events) = parts.events.subscribe();
    earlier.into_iter().for_each(export);
    loop {
        match events.recv().await {
            Ok(event) => export(event),
            Err(RecvError::Lagged(count)) => sink.count_overflow(Signal::Logs, count),
            Err(RecvError::Closed) => return,
        }
    }
}
