//! Fetches and formats the network paths of a node's links, for the `nodes`, `describe` and `status`
//! commands.

use crate::output::{self, TextColour, sanitise_for_terminal};
use http::StatusCode;
use orbweave_api::paths::{PathKind, PathView, Paths};
use orbweave_api::types::NodeView;
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;
use serde::Serialize;
use std::fmt::Write;

/// Maximum number of peer links that `orbweave status` lists. `orbweave nodes` lists all of them.
const STATUS_LISTED_LINKS_MAX: usize = 20;

/// A node with the path to it, for `-o json`.
#[derive(Serialize)]
pub struct NodeWithPath<'a> {
    #[serde(flatten)]
    node: &'a NodeView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<&'a PathView>,
}

impl<'a> NodeWithPath<'a> {
    /// Pairs a node with the path to it, which is looked up in `paths`.
    pub fn new(node: &'a NodeView, paths: Option<&'a Paths>) -> Self {
        Self { node, path: paths.and_then(|paths| paths.path_to(node.id)) }
    }
}

/// Fetches the paths of the node's links. Returns `None` if the node's version does not report them.
pub async fn fetch_paths(client: &Client) -> Result<Option<Paths>, Failure> {
    match client.get("/v1/paths").await {
        Ok(paths) => Ok(Some(paths)),
        Err(ClientError::Refused(refused)) if refused.status == StatusCode::NOT_FOUND => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Formats a path as a cell in the PATH column of the node table.
pub fn path_cell(path: Option<&PathView>) -> comfy_table::Cell {
    let paint = path.filter(|path| path.kind == PathKind::None).map(|_| TextColour::Yellow);
    output::cell(
        path.map_or_else(|| "-".to_owned(), |path| sanitise_for_terminal(&path.format_summary())),
        paint,
    )
}

/// Formats the network section of `status`.
pub fn format_network_status(Paths { network, peers, .. }: &Paths) -> String {
    let mut text = String::new();
    let mut line = |label: &str, value: &str| {
        let _ = writeln!(text, "  {label:<14}{}", sanitise_for_terminal(value));
    };
    line("addresses", &network.addresses.join(", "));
    line("NAT", &network.describe_nat());
    if let Some(mapped) = &network.mapped {
        let mapped: Vec<String> = mapped.iter().map(ToString::to_string).collect();
        line("port mapping", &if mapped.is_empty() { "none".to_owned() } else { mapped.join(", ") });
    }
    if let Some(port) = network.fallback_port {
        line("TCP fallback", &format!("also on port {port}"));
    }
    if let Some(proxy) = &network.proxy {
        line("HTTPS proxy", proxy);
    }
    let limit = network.relay_bytes_per_second.map(output::bytes);
    line(
        "relay",
        &limit.map_or_else(|| "off".to_owned(), |limit| format!("on, up to {limit}/s for each peer")),
    );
    let mut shown: Vec<_> = peers.iter().collect();
    shown.sort_by_key(|peer| peer.path.kind == PathKind::Direct);
    for (index, peer) in shown.iter().take(STATUS_LISTED_LINKS_MAX).enumerate() {
        line(
            if index == 0 { "paths" } else { "" },
            &format!("{}: {}", peer.name, peer.path.format_details()),
        );
    }
    if shown.len() > STATUS_LISTED_LINKS_MAX {
        line("", &format!("and {} more: see `orbweave nodes`", shown.len() - STATUS_LISTED_LINKS_MAX));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::NodeId;
    use serde_json::json;

    #[test]
    fn status_lists_indirect_paths_first_and_accepts_kinds_of_later_versions() {
        let id = NodeId([1; 32]);
        let paths = json!({
            "addresses": ["seed.example:8081", "10.0.0.1:8081"], "observed": ["203.0.113.2:4000"], "nat": "symmetric",
            "proxy": "http://proxy.example:3128",
            "peers": [
                { "peer": id, "name": "a", "kind": "direct", "address": "192.0.2.1:8081", "reason": "dialled", "why": "x" },
                { "peer": id, "name": "b", "kind": "relayed", "via": id, "viaName": "a", "reason": "no-direct-path", "why": "y" },
                { "peer": id, "name": "c", "kind": "laser", "reason": "line-of-sight", "why": "z" },
            ],
        });
        let text = format_network_status(&serde_json::from_value(paths).unwrap());
        let expected = [
            "  addresses     seed.example:8081, 10.0.0.1:8081",
            "  NAT           symmetric: each peer sees a different port of 203.0.113.2",
            "  HTTPS proxy   http://proxy.example:3128",
            "  relay         off",
            "  paths         b: via a (y)",
            "                c: other (z)",
            "                a: direct to 192.0.2.1:8081 (x)",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
