//! `GET /metrics`: Prometheus metrics for this node and its view of the mesh.
//!
//! The response is in the OpenMetrics text format if the client accepts it, and otherwise in the older
//! Prometheus text format. Workload and node names appear as labels, with limited cardinality.

mod stores;

use super::shared::AdminStateExtractor;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use orbweave_api::backend::Backend;
use orbweave_api::error::ApiError;
use orbweave_api::finding::Level;
use orbweave_api::message::QueueView;
use orbweave_api::paths::{PathKind, Paths};
use orbweave_api::types::{NodeView, Service, Status, WorkloadView};
use orbweave_api::voters::GroupView;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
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
pub async fn serve_metrics<B: Backend>(
    State(api): AdminStateExtractor<B>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (status, nodes, workloads, queues, paths, groups) = tokio::join!(
        api.backend.status(),
        api.backend.nodes(),
        api.backend.workloads(),
        api.backend.messages(),
        api.backend.paths(),
        api.backend.voter_groups()
    );
    let text = encode_open_metrics(MetricsSnapshot {
        status,
        nodes,
        workloads,
        message_queues: queues,
        paths,
        voter_groups: groups,
    })
    .map_err(|e| ApiError::internal(e.to_string()))?;
    let accepts = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (text, version) = match accepts.contains("application/openmetrics-text") {
        true => (text, "application/openmetrics-text; version=1.0.0; charset=utf-8"),
        false => (to_prometheus_format(&text), "text/plain; version=0.0.4; charset=utf-8"),
    };
    Ok(([(CONTENT_TYPE, version)], text).into_response())
}

/// Converts OpenMetrics text to the older Prometheus format, in which a counter's metadata uses the `_total`
/// name of its samples.
fn to_prometheus_format(text: &str) -> String {
    let is_counter = |name: &str| COUNTERS.iter().any(|counter| counter.metric_name == name);
    let line = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", keyword, name, rest] if is_counter(name) => format!("# {keyword} {name}_total {rest}\n"),
        _ => format!("{line}\n"),
    };
    text.lines().filter(|line| *line != "# EOF").map(line).collect()
}

fn encode_open_metrics(snapshot: MetricsSnapshot) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(snapshot));
    let mut text = String::new();
    text::encode(&mut text, &registry)?;
    Ok(text)
}

/// The node state collected for one scrape.
#[derive(Debug)]
struct MetricsSnapshot {
    status: Status,
    nodes: Vec<NodeView>,
    workloads: Vec<WorkloadView>,
    message_queues: Vec<QueueView>,
    paths: Paths,
    voter_groups: Vec<GroupView>,
}

type Labels = Vec<(&'static str, String)>;

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = MetricWriter(encoder);
        self.write_process_metrics(&mut out)?;
        self.write_node_metrics(&mut out)?;
        self.write_member_metrics(&mut out)?;
        self.write_path_metrics(&mut out)?;
        self.write_workload_metrics(&mut out)?;
        stores::write_store_metrics(&self.voter_groups, &mut out)?;
        self.write_message_metrics(&mut out)?;
        self.write_contact_metrics(&mut out)?;
        self.write_counters(&mut out)
    }
}

impl MetricsSnapshot {
    fn write_process_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let started = now - self.status.uptime_ms as f64 / 1e3;
        out.write_unlabelled_gauge(
            "process_start_time_seconds",
            "Start time of the node, in seconds since the Unix epoch",
            started.round(),
        )?;
        out.write_unlabelled_gauge(
            "process_resident_memory_bytes",
            "Resident memory of the node process",
            self.status.memory_bytes as f64,
        )
    }

    fn write_node_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let Status { name, node, mesh_name, version, settings, .. } = &self.status;
        let zone = settings.as_ref().map(|settings| settings.zone.clone()).unwrap_or_default();
        let labels = vec![
            ("name", name.clone()),
            ("node", node.to_string()),
            ("mesh", mesh_name.clone()),
            ("zone", zone),
            ("version", version.clone()),
        ];
        out.write_gauge("orbweave_node_info", "Identity and version of this node", [(labels, 1.0)])?;
        let records = self.status.counters.get("records").copied().unwrap_or_default();
        out.write_unlabelled_gauge("orbweave_records", "Signed records that the node holds", records as f64)?;
        let problems = self.status.findings.iter().filter(|finding| finding.level > Level::Ok);
        let found =
            problems.map(|f| ((f.code.clone(), f.level.to_string()), 1.0)).collect::<BTreeMap<_, _>>();
        let found = found.into_iter().map(|((code, level), n)| (vec![("code", code), ("level", level)], n));
        out.write_gauge("orbweave_findings", "Problems with the node that orbweave doctor reports", found)?;
        let Some(this) = self.nodes.iter().find(|node| node.this) else { return Ok(()) };
        let (all, free) = (this.capacity, this.free);
        let cores = |milli: u32| f64::from(milli) / 1e3;
        out.write_unlabelled_gauge(
            "orbweave_offered_cores",
            "Processor cores that the node offers",
            cores(all.cpu_milli),
        )?;
        let cpu = cores(all.cpu_milli.saturating_sub(free.cpu_milli));
        out.write_unlabelled_gauge(
            "orbweave_taken_cores",
            "Processor cores allocated to the node's replicas",
            cpu,
        )?;
        out.write_unlabelled_gauge(
            "orbweave_offered_memory_bytes",
            "Memory that the node offers",
            all.memory_bytes as f64,
        )?;
        let memory = all.memory_bytes.saturating_sub(free.memory_bytes) as f64;
        out.write_unlabelled_gauge(
            "orbweave_taken_memory_bytes",
            "Memory allocated to the node's replicas",
            memory,
        )?;
        out.write_unlabelled_gauge(
            "orbweave_offered_replicas",
            "Maximum number of replicas that the node can hold",
            f64::from(all.instances),
        )?;
        let replicas = f64::from(all.instances.saturating_sub(free.instances));
        out.write_unlabelled_gauge("orbweave_taken_replicas", "Replicas that the node holds", replicas)?;
        let takes_work = f64::from(u8::from(this.service == Service::Open));
        out.write_unlabelled_gauge(
            "orbweave_takes_work",
            "Whether the node takes new work: 0 if it is cordoned or drained",
            takes_work,
        )
    }

    fn write_member_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let mut by_state: BTreeMap<String, f64> = ["alive", "suspect", "dark", "overdue", "down", "left"]
            .map(|state| (state.to_owned(), 0.0))
            .into();
        for node in &self.nodes {
            *by_state.entry(format!("{:?}", node.state).to_lowercase()).or_default() += 1.0;
        }
        let members = by_state.into_iter().map(|(state, count)| (vec![("state", state)], count));
        out.write_gauge("orbweave_members", "Nodes of the zone by state, as this node sees them", members)?;
        out.write_unlabelled_gauge(
            "orbweave_links",
            "Nodes to which a link is up",
            f64::from(self.status.peers),
        )?;
        let linked = self.nodes.iter().filter_map(|node| {
            let labels = vec![("peer", node.name.clone()), ("peer_node", node.id.to_string())];
            Some((labels, node.rtt_us? as f64 / 1e6))
        });
        out.write_gauge(
            "orbweave_round_trip_seconds",
            "Round-trip time to a linked node",
            linked.take(LINK_SERIES_MAX),
        )
    }

    fn write_path_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let peers = &self.paths.peers;
        let count = |kind: PathKind| {
            let peers = peers.iter().filter(|peer| peer.path.kind == kind);
            (vec![("path", kind.to_string())], peers.count() as f64)
        };
        let kinds = [PathKind::Direct, PathKind::Tcp, PathKind::Relayed, PathKind::None];
        out.write_gauge("orbweave_paths", "Peers by the path of their link", kinds.map(count))?;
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
        out.write_gauge(
            "orbweave_path_info",
            "The network path to a peer, the relay that it uses, and the reason why the path was chosen",
            samples,
        )
    }

    fn write_workload_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let known: Vec<&WorkloadView> = self.workloads.iter().filter(|workload| !workload.deleted).collect();
        out.write_unlabelled_gauge("orbweave_workloads", "Workloads of the mesh", known.len() as f64)?;
        let exported = || known.iter().take(WORKLOAD_SERIES_MAX);
        let labels = |workload: &WorkloadView| {
            vec![("namespace", workload.namespace.to_string()), ("workload", workload.name.to_string())]
        };
        let wanted = exported().map(|workload| (labels(workload), f64::from(workload.replicas)));
        out.write_gauge("orbweave_replicas_wanted", "Desired replicas of a workload", wanted)?;
        let running = exported().map(|workload| (labels(workload), f64::from(workload.running)));
        out.write_gauge(
            "orbweave_replicas_running",
            "Running replicas of a workload, as seen by this node",
            running,
        )
    }

    fn write_message_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        // Sum by workload: messages without a subscriber have no workload, and a workload's replies are
        // queued separately from its subscriptions.
        let mut sums = BTreeMap::<String, (u64, u64, u64)>::new();
        for queue in &self.message_queues {
            let workload = queue.workload.as_ref().map(ToString::to_string).unwrap_or_default();
            let (messages, bytes, oldest_ms) = sums.entry(workload).or_default();
            (*messages, *bytes) = (*messages + queue.messages, *bytes + queue.bytes);
            *oldest_ms = queue.oldest_ms.max(*oldest_ms);
        }
        let exported = || sums.iter().take(WORKLOAD_SERIES_MAX);
        let labels = |workload: &String| vec![("workload", workload.clone())];
        let count = exported().map(|(workload, (messages, ..))| (labels(workload), *messages as f64));
        out.write_gauge("orbweave_messages_waiting", "Messages queued on this node for a workload", count)?;
        let bytes = exported().map(|(workload, (_, bytes, _))| (labels(workload), *bytes as f64));
        out.write_gauge(
            "orbweave_messages_waiting_bytes",
            "Bytes of the messages queued on this node for a workload",
            bytes,
        )?;
        let oldest = exported().map(|(workload, (.., ms))| (labels(workload), *ms as f64 / 1e3));
        out.write_gauge(
            "orbweave_messages_oldest_seconds",
            "Age of the oldest message queued on this node for a workload",
            oldest,
        )
    }

    fn write_contact_metrics(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let count = |key: &str| self.status.counters.get(key).copied().unwrap_or_default() as f64;
        out.write_unlabelled_gauge(
            "orbweave_assigned_batches",
            "Job batches of the zone that are assigned to nodes on scheduled links",
            count("contacts.assignedBatches"),
        )?;
        out.write_unlabelled_gauge(
            "orbweave_late_batches",
            "Assigned batches that are predicted to miss their deadline",
            count("contacts.lateBatches"),
        )
    }

    fn write_counters(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        for family in COUNTERS.chunk_by(|a, b| a.metric_name == b.metric_name) {
            let Some(CounterDefinition { metric_name: name, help, .. }) = family.first() else { continue };
            let sample = |counter: &CounterDefinition| {
                let labels = counter.transport_label.map(|transport| ("transport", transport.to_owned()));
                let count = self.status.counters.get(counter.status_counter_key).copied().unwrap_or_default();
                (labels.into_iter().collect::<Labels>(), count)
            };
            out.write_counter(name, help, family.iter().map(sample))?;
        }
        Ok(())
    }
}

/// Writes metric families to the encoder.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn write_unlabelled_gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let gauge = ConstGauge::new(value);
        gauge.encode(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }

    fn write_gauge(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in samples {
            ConstGauge::new(value).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn write_counter(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in samples {
            let counter = ConstCounter::new(value);
            if labels.is_empty() {
                return counter.encode(metric);
            }
            counter.encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
