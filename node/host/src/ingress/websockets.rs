//! The health checks of the node's WebSocket connections.

use orbweave_api::finding::{Finding, format_names};
use orbweave_ingress::channels::{Channels, Problems};

const PUSHES_FINDING_CODE: &str = "websocket-pushes";

/// Reports what is degraded.
pub fn findings(channels: &Channels) -> impl Iterator<Item = Finding> + use<> {
    let Problems { reached_limit, failed_feeds, has_dropped_pushes } = channels.problems();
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
            format!("WebSocket pushes between this node and {} are lost", format_names(&nodes)),
            "check those nodes with `orbweave nodes`; a gateway of an earlier release must be upgraded",
        )
    });
    let dropped = has_dropped_pushes.then(|| {
        Finding::warning(
            PUSHES_FINDING_CODE,
            "this node has recently dropped WebSocket pushes, because another node did not keep up, had too many \
             subscriptions, or was not known to run the service",
            "push less than the slowest link to a subscriber can carry",
        )
    });
    [limit, feeds, dropped].into_iter().flatten()
}
