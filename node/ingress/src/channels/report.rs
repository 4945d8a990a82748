//! The metrics, the counters and the problems of a node's WebSocket connections.

use super::Channels;
use orbweave_model::NodeId;
use orbweave_telemetry::metric::{Labels, Metrics};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Maximum number of services whose connections are exported.
const SERVICE_SERIES_MAX: usize = 1_000;
/// Time for which dropped pushes are reported as a problem.
pub(super) const DROP_REPORT_TIME: Duration = Duration::from_secs(600);

/// What is degraded about a node's WebSocket connections.
pub struct Problems {
    /// The limit on connections, if so few are free that a single service could be refused.
    pub reached_limit: Option<usize>,
    /// The nodes with which this node needs to exchange pushes, and cannot.
    pub failed_feeds: Vec<NodeId>,
    /// Whether pushes or subscriptions of other nodes were dropped recently.
    pub has_dropped_pushes: bool,
}

impl Channels {
    /// Returns what is degraded.
    pub fn problems(&self) -> Problems {
        let state = self.lock();
        let is_full = self.connections_max - state.connection_count <= self.connections_max / 9;
        let upstreams = state.links.upstreams.keys().copied();
        Problems {
            reached_limit: is_full.then_some(self.connections_max),
            failed_feeds: upstreams.filter(|node| state.links.has_failed(*node)).collect(),
            has_dropped_pushes: state.last_drop_at.is_some_and(|at| at.elapsed() < DROP_REPORT_TIME),
        }
    }

    /// Returns the counters that `orbweave status` shows. A node that has never used WebSockets has none.
    pub(crate) fn status_counters(&self) -> Vec<(&'static str, u64)> {
        let state = self.lock();
        if state.last_connection_id + state.pushes + state.links.dropped_pushes == 0 {
            return Vec::new();
        }
        vec![
            ("websockets.open", state.connection_count as u64),
            ("websockets.limit", self.connections_max as u64),
            ("websockets.refused", state.refusals),
            ("websockets.received", self.received_messages.load(Relaxed)),
            ("websockets.sent", self.sent_messages.load(Relaxed)),
            ("websockets.pushes", state.pushes),
            ("websockets.pushesDropped", state.links.dropped_pushes),
        ]
    }

    /// Adds the metrics of WebSockets.
    pub fn write_metrics(&self, out: &mut Metrics) {
        let state = self.lock();
        let total = |count: u64| [(Labels::new(), count as f64)];
        let services = state.services.iter().filter(|(_, service)| !service.connections.is_empty());
        let open =
            services.map(|(name, of)| (vec![("workload", name.to_string())], of.connections.len() as f64));
        out.gauge("orbweave_websockets", "Open WebSocket connections", open.take(SERVICE_SERIES_MAX));
        let (limit, held) = (self.connections_max as f64, self.memory.bytes() as f64);
        out.unlabelled_gauge("orbweave_websockets_max", "Limit on the node's WebSocket connections", limit);
        out.unlabelled_gauge("orbweave_websocket_buffer_bytes", "Memory held for WebSocket messages", held);
        let help = "WebSocket handshakes that a limit refused";
        out.counter("orbweave_websocket_refusals", help, total(state.refusals));
        let endings =
            state.endings.iter().map(|(why, count)| (vec![("reason", (*why).to_owned())], *count as f64));
        out.counter("orbweave_websocket_closes", "WebSocket connections that have ended", endings);
        let messages = [("received", &self.received_messages), ("sent", &self.sent_messages)].map(
            |(direction, count)| (vec![("direction", direction.to_owned())], count.load(Relaxed) as f64),
        );
        out.counter("orbweave_websocket_messages", "Messages from and to WebSocket clients", messages);
        out.counter("orbweave_websocket_pushes", "Pushes of this node's guests", total(state.pushes));
        let help = "Pushes that were dropped because another node did not keep up";
        out.counter("orbweave_websocket_pushes_dropped", help, total(state.links.dropped_pushes));
    }
}
