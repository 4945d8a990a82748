//! The health checks of the node's WebSocket connections.

use orbweave_api::finding::{Finding, format_names};
use orbweave_ingress::channels::{Channels, Problems};

const PUSHES_FINDING_CODE: &str = "websocket-pushes";

/// Reports what is degraded.
pub fn findings(channels: &Channels) -> impl Iterator<Item = Finding> + use<> {
    let Problems { reached_limit, failed_feeds, has_dropped_pushes, confined_services } = channels.problems();
    let limit = reached_limit.map(|limit| {
        Finding::warning(
            "websocket-connections",
            format!("this node is at or near its limit of {limit} WebSocket connections, so new ones may be refused"),
            "spread the clients over more nodes; if the node's hard limit on open files is below 81920, raise it \
             (ulimit -Hn, or LimitNOFILE in a systemd unit)",
        )
    });
    let nodes: Vec<String> = failed_feeds.iter().map(|node| node.short()).collect();
    let feeds = (!nodes.is_empty()).then(|| {
        Finding::warning(
            PUSHES_FINDING_CODE,
            format!("this node's WebSocket clients miss the pushes from or through {}", format_names(&nodes)),
            "check those nodes with `orbweave nodes`; a gateway of an earlier release must be upgraded",
        )
    });
    let dropped = has_dropped_pushes.then(|| {
        Finding::warning(
            PUSHES_FINDING_CODE,
            "this node has recently dropped WebSocket pushes, because another node did not keep up or had too many \
             subscriptions",
            "push less than the slowest link to a subscriber can carry",
        )
    });
    let services: Vec<String> = confined_services.iter().map(ToString::to_string).collect();
    let confined = (!services.is_empty()).then(|| {
        Finding::warning(
            PUSHES_FINDING_CODE,
            format!(
                "this node's WebSocket pushes for {} reach only the clients of this leaf, because a hub runs the \
                 service too",
                format_names(&services)
            ),
            "send a message to a service in a hub, which pushes; or use `perSite` if each site has its own clients",
        )
    });
    [limit, feeds, dropped, confined].into_iter().flatten()
}
