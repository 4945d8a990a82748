//! `GET /metrics`: Prometheus metrics for this node and its view of the mesh.
//!
//! The response is in the OpenMetrics text format if the client accepts it, and otherwise in the older
//! Prometheus text format. Workload and node names appear as labels, with limited cardinality.

mod certificates;
mod databases;
mod messages;
mod prometheus;
mod sites;
mod stores;
mod uplink;

use super::shared::AdminStateExtractor;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use orbweave_api::backend::Backend;
use orbweave_api::error::ApiError;
use orbweave_api::finding::Level;
use orbweave_api::paths::{PathKind, Paths};
use orbweave_api::types::{NodeView, Service, Status, WorkloadView};
use orbweave_telemetry::metric::{Labels, Metrics};
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// Maximum number of workloads for which per-workload metrics are exported.
const WORKLOAD_SERIES_MAX: usize = 1_000;
/// Maximum number of peer links for which per-link metrics are exported.
const LINK_SERIES_MAX: usize = 300;

/// The definition of a counter that accumulates from the node's start.
struct CounterDefinition {
    /// The counter's key in `Status::counters`.
    status_counter_key: &'static str,
    metric_name: &'static str,
    /// The value of the `transport` label, for byte counters.
    transport_label: Option<&'static str>,
    help: &'static str,
}

const fn define_counter(
    status_key: &'static str,
    name: &'static str,
    help: &'static str,
) -> CounterDefinition {
    CounterDefinition { status_counter_key: status_key, metric_name: name, transport_label: None, help }
}

const fn define_byte_counter(
    status_key: &'static str,
    name: &'static str,
    transport: &'static str,
    help: &'static str,
) -> CounterDefinition {
    CounterDefinition {
        status_counter_key: status_key,
        metric_name: name,
        transport_label: Some(transport),
        help,
    }
}

/// The counters that `/metrics` exports. Entries with the same metric name must be adjacent.
const COUNTERS: [CounterDefinition; 15] = [
    define_counter("ingress.requests", "orbweave_http_requests", "Requests received over HTTP"),
    define_counter(
        "ingress.served",
        "orbweave_served_for_others",
        "Requests and calls served for other nodes",
    ),
    define_counter(
        "ingress.retries",
        "orbweave_retries",
        "Requests and calls served by a different replica than the first one tried",
    ),
    define_counter(
        "ingress.hedges",
        "orbweave_second_attempts",
        "Second attempts started because the first was slow",
    ),
    define_counter(
        "ingress.errors",
        "orbweave_unanswered",
        "Requests and calls that got no response from a guest",
    ),
    define_byte_counter(
        "net.quinnSentBytes",
        "orbweave_network_sent_bytes",
        "quic",
        "Bytes sent to other nodes",
    ),
    define_byte_counter(
        "net.libp2pSentBytes",
        "orbweave_network_sent_bytes",
        "libp2p",
        "Bytes sent to other nodes",
    ),
    define_byte_counter(
        "net.quinnReceivedBytes",
        "orbweave_network_received_bytes",
        "quic",
        "Bytes received from other nodes",
    ),
    define_byte_counter(
        "net.libp2pReceivedBytes",
        "orbweave_network_received_bytes",
        "libp2p",
        "Bytes received from other nodes",
    ),
    define_counter(
        "net.datagramsDropped",
        "orbweave_datagrams_dropped",
        "Datagrams dropped for lack of buffer space",
    ),
    define_counter("net.relayedBytes", "orbweave_relayed_bytes", "Bytes relayed between other members"),
    define_counter(
        "net.relayDroppedPackets",
        "orbweave_relay_dropped_packets",
        "Packets that the relay dropped",
    ),
    define_counter("net.pathChanges", "orbweave_path_changes", "Times that a link changed its path"),
    define_counter(
        "messages.givenUp",
        "orbweave_messages_given_up",
        "Messages that expired or were dropped before all subscribers received them",
    ),
    define_counter(
        "net.blobsDenied",
        "orbweave_components_denied",
        "Component requests from other nodes that were denied",
    ),
];

/// Handles `GET /metrics`: returns the node's metrics in the OpenMetrics or Prometheus text format.
pub(super) async fn serve_metrics<B: Backend>(
    State(api): AdminStateExtractor<B>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let accepts = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (content_type, text) = prometheus::encode(collect(&api.backend).await, accepts)
        .map_err(|e| ApiError::internal(e.to_string()))?;
    Ok(([(CONTENT_TYPE, content_type)], text).into_response())
}

/// Returns the current values of all metrics.
pub async fn collect<B: Backend>(backend: &B) -> Metrics {
    let (status, nodes, workloads, queues, paths, groups) = tokio::join!(
        backend.status(),
        backend.nodes(),
        backend.workloads(),
        backend.queue_details(),
        backend.paths(),
        backend.voter_groups()
    );
    let snapshot = MetricsSnapshot { status, nodes, workloads, paths };
    let mut out = Metrics::default();
    snapshot.write_process_metrics(&mut out);
    snapshot.write_node_metrics(&mut out);
    snapshot.write_member_metrics(&mut out);
    snapshot.write_path_metrics(&mut out);
    snapshot.write_workload_metrics(&mut out);
    messages::write_queue_metrics(&queues, &mut out);
    messages::write_storage_metrics(backend.message_storage().await, &mut out);
    snapshot.write_contact_metrics(&mut out);
    snapshot.write_counters(&mut out);
    stores::write_store_metrics(&groups, &mut out);
    databases::write_database_metrics(&backend.database_metrics().await, &mut out);
    sites::write_site_metrics(&backend.sites().await, &mut out);
    uplink::write_uplink_metrics(&backend.uplink().await, &mut out);
    certificates::write_certificate_metrics(&backend.certificates().await, &mut out);
    sites::write_fleet_metrics(&backend.fleet().await, &mut out);
    stores::write_copy_metrics(&backend.copy_reports().await, &mut out);
    if let Some(traffic) = backend.ingress_traffic() {
        let deployed = snapshot.workloads.iter().filter(|workload| !workload.deleted);
        let namespaces = deployed.map(|workload| (workload.name.as_str(), workload.namespace.as_str()));
        traffic.telemetry().write_metrics(namespaces.collect(), &mut out);
        traffic.channels().write_metrics(&mut out);
    }
    out
}

/// The node state collected for one scrape.
#[derive(Debug)]
struct MetricsSnapshot {
    status: Status,
    nodes: Vec<NodeView>,
    workloads: Vec<WorkloadView>,
    paths: Paths,
}

impl MetricsSnapshot {
    fn write_process_metrics(&self, out: &mut Metrics) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let started = now - self.status.uptime_ms as f64 / 1e3;
        out.unlabelled_gauge(
            "process_start_time_seconds",
            "Start time of the node, in seconds since the Unix epoch",
            started.round(),
        );
        out.unlabelled_gauge(
            "process_resident_memory_bytes",
            "Resident memory of the node process",
            self.status.memory_bytes as f64,
        )
    }

    fn write_node_metrics(&self, out: &mut Metrics) {
        let Status { name, node, mesh_name, version, settings, .. } = &self.status;
        let zone = settings.as_ref().map(|settings| settings.zone.clone()).unwrap_or_default();
        let labels = vec![
            ("name", name.clone()),
            ("node", node.to_string()),
            ("mesh", mesh_name.clone()),
            ("zone", zone),
            ("version", version.clone()),
        ];
        out.gauge("orbweave_node_info", "Identity and version of this node", [(labels, 1.0)]);
        let records = self.status.counters.get("records").copied().unwrap_or_default();
        out.unlabelled_gauge("orbweave_records", "Signed records that the node holds", records as f64);
        let problems = self.status.findings.iter().filter(|finding| finding.level > Level::Ok);
        let found =
            problems.map(|f| ((f.code.clone(), f.level.to_string()), 1.0)).collect::<BTreeMap<_, _>>();
        let found = found.into_iter().map(|((code, level), n)| (vec![("code", code), ("level", level)], n));
        out.gauge("orbweave_findings", "Problems with the node that orbweave doctor reports", found);
        let Some(this) = self.nodes.iter().find(|node| node.this) else { return };
        let (all, free) = (this.capacity, this.free);
        let cores = |milli: u32| f64::from(milli) / 1e3;
        out.unlabelled_gauge(
            "orbweave_offered_cores",
            "Processor cores that the node offers",
            cores(all.cpu_milli),
        );
        let cpu = cores(all.cpu_milli.saturating_sub(free.cpu_milli));
        out.unlabelled_gauge("orbweave_taken_cores", "Processor cores allocated to the node's replicas", cpu);
        out.unlabelled_gauge(
            "orbweave_offered_memory_bytes",
            "Memory that the node offers",
            all.memory_bytes as f64,
        );
        let memory = all.memory_bytes.saturating_sub(free.memory_bytes) as f64;
        out.unlabelled_gauge(
            "orbweave_taken_memory_bytes",
            "Memory allocated to the node's replicas",
            memory,
        );
        out.unlabelled_gauge(
            "orbweave_offered_replicas",
            "Maximum number of replicas that the node can hold",
            f64::from(all.instances),
        );
        let replicas = f64::from(all.instances.saturating_sub(free.instances));
        out.unlabelled_gauge("orbweave_taken_replicas", "Replicas that the node holds", replicas);
        let takes_work = f64::from(u8::from(this.service == Service::Open));
        out.unlabelled_gauge(
            "orbweave_takes_work",
            "Whether the node takes new work: 0 if it is cordoned or drained",
            takes_work,
        )
    }

    fn write_member_metrics(&self, out: &mut Metrics) {
        let mut by_state: BTreeMap<String, f64> = ["alive", "suspect", "dark", "overdue", "down", "left"]
            .map(|state| (state.to_owned(), 0.0))
            .into();
        for node in &self.nodes {
            *by_state.entry(format!("{:?}", node.state).to_lowercase()).or_default() += 1.0;
        }
        let members = by_state.into_iter().map(|(state, count)| (vec![("state", state)], count));
        out.gauge("orbweave_members", "Nodes of the zone by state, as this node sees them", members);
        out.unlabelled_gauge("orbweave_links", "Nodes to which a link is up", f64::from(self.status.peers));
        let linked = self.nodes.iter().filter_map(|node| {
            let labels = vec![("peer", node.name.clone()), ("peer_node", node.id.to_string())];
            Some((labels, node.rtt_us? as f64 / 1e6))
        });
        out.gauge(
            "orbweave_round_trip_seconds",
            "Round-trip time to a linked node",
            linked.take(LINK_SERIES_MAX),
        )
    }

    fn write_path_metrics(&self, out: &mut Metrics) {
        let peers = &self.paths.peers;
        let count = |kind: PathKind| {
            let peers = peers.iter().filter(|peer| peer.path.kind == kind);
            (vec![("path", kind.to_string())], peers.count() as f64)
        };
        let kinds = [PathKind::Direct, PathKind::Tcp, PathKind::Relayed, PathKind::None];
        out.gauge("orbweave_paths", "Peers by the path of their link", kinds.map(count));
        // Beyond the limit, direct paths are the ones left out.
        let mut shown: Vec<_> = peers.iter().collect();
        shown.sort_by_key(|peer| peer.path.kind == PathKind::Direct);
        let samples = shown.into_iter().take(LINK_SERIES_MAX).map(|peer| {
            let reason = serde_json::json!(peer.path.reason);
            let labels = vec![
                ("peer", peer.name.clone()),
                ("peer_node", peer.peer.to_string()),
                ("path", peer.path.kind.to_string()),
                ("via", peer.path.via_name.clone().unwrap_or_default()),
                ("reason", reason.as_str().unwrap_or_default().to_owned()),
            ];
            (labels, 1.0)
        });
        out.gauge(
            "orbweave_path_info",
            "The network path to a peer, the relay that it uses, and the reason why the path was chosen",
            samples,
        )
    }

    fn write_workload_metrics(&self, out: &mut Metrics) {
        let known: Vec<&WorkloadView> = self.workloads.iter().filter(|workload| !workload.deleted).collect();
        out.unlabelled_gauge("orbweave_workloads", "Workloads of the mesh", known.len() as f64);
        let exported = || known.iter().take(WORKLOAD_SERIES_MAX);
        let labels = |workload: &WorkloadView| {
            vec![("namespace", workload.namespace.to_string()), ("workload", workload.name.to_string())]
        };
        let wanted = exported().map(|workload| (labels(workload), f64::from(workload.replicas)));
        out.gauge("orbweave_replicas_wanted", "Desired replicas of a workload", wanted);
        let running = exported().map(|workload| (labels(workload), f64::from(workload.running)));
        out.gauge(
            "orbweave_replicas_running",
            "Running replicas of a workload, as seen by this node",
            running,
        )
    }

    fn write_contact_metrics(&self, out: &mut Metrics) {
        let count = |key: &str| self.status.counters.get(key).copied().unwrap_or_default() as f64;
        out.unlabelled_gauge(
            "orbweave_assigned_batches",
            "Job batches of the zone that are assigned to nodes on scheduled links",
            count("contacts.assignedBatches"),
        );
        out.unlabelled_gauge(
            "orbweave_late_batches",
            "Assigned batches that are predicted to miss their deadline",
            count("contacts.lateBatches"),
        )
    }

    fn write_counters(&self, out: &mut Metrics) {
        for family in COUNTERS.chunk_by(|a, b| a.metric_name == b.metric_name) {
            let Some(CounterDefinition { metric_name: name, help, .. }) = family.first() else { continue };
            let sample = |counter: &CounterDefinition| {
                let labels = counter.transport_label.map(|transport| ("transport", transport.to_owned()));
                let count = self.status.counters.get(counter.status_counter_key).copied().unwrap_or_default();
                (labels.into_iter().collect::<Labels>(), count as f64)
            };
            out.counter(name, help, family.iter().map(sample));
        }
    }
}
