//! Finds nodes in all zones of the mesh.

use super::naming::{no_node, one_of};
use super::optional;
use orbweave_api::Client;
use orbweave_api::types::{NodeView, ZoneView};
use orbweave_failure::Failure;
use std::time::Duration;

/// A node that is no gateway gets the other zones from a gateway's cache, which is refreshed within this time.
const ZONES_REFRESH: Duration = Duration::from_secs(4);

/// The nodes of all zones. A released node lists those of its own zone only.
pub async fn nodes_of_all_zones(client: &Client) -> Result<Vec<NodeView>, Failure> {
    match optional(client, "/v1/nodes/everywhere").await? {
        Some(nodes) => Ok(nodes),
        None => Ok(client.get("/v1/nodes").await?),
    }
}

/// The node with this name or id prefix. This zone takes precedence.
pub async fn find_in_any_zone(client: &Client, name: &str) -> Result<NodeView, Failure> {
    let mut nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    if one_of(&nodes, name)?.is_none() && client.get::<Vec<ZoneView>>("/v1/zones").await?.len() > 1 {
        nodes = nodes_of_all_zones(client).await?;
        if one_of(&nodes, name)?.is_none() {
            tokio::time::sleep(ZONES_REFRESH).await;
            nodes = nodes_of_all_zones(client).await?;
        }
    }
    one_of(&nodes, name)?.cloned().ok_or_else(|| no_node(&nodes, name))
}
