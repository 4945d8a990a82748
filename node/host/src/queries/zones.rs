//! Other zones, as their own members see them, for whoever looks at the whole mesh. Records of nodes and claims
//! stay in their zone, so that gateways are asked: by another gateway, and by others through one of their own.
//!
//! What comes is as true as the member that says it. It is shown, and nothing is decided by it.

use super::replicas::{self, ReplicaQueries};
use crate::clock::{MeshClock, wall_now};
use crate::inbox::ActorHandle;
use crate::peers::query;
use crate::view::{self, sky};
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::types::{InstanceView, ZoneContent};
use orbweave_core::Node;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::Net;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// What one node tells, in all.
pub const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Zones that are shown.
const ZONES_MAX: usize = 64;
/// Nodes of a zone that are told: as many as it may have.
const NODES_MAX: usize = 1_024;
/// Replicas of a zone that are told.
const INSTANCES_MAX: usize = 2_000;
/// Nobody is asked again before.
const AGAIN: Duration = Duration::from_secs(3);
/// A gateway answers by then, or is passed over.
const PATIENCE: Duration = Duration::from_secs(3);
/// What was told is shown for so long, with its age.
const FORGOTTEN_AFTER_MS: u64 = 15 * 60 * 1_000;

/// Queries the gateways of other zones.
#[derive(Clone)]
pub struct ZoneQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub clock: MeshClock,
    pub replicas: ReplicaQueries,
    /// The name of this node's zone.
    pub zone: String,
    pub beyond: Arc<Beyond>,
}

/// What other zones told last.
#[derive(Default)]
pub struct Beyond(Mutex<State>);

#[derive(Default)]
struct State {
    zones: BTreeMap<String, ZoneContent>,
    asked: Option<Instant>,
}

impl Beyond {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Zones in JSON, as the admin API has them: the types are the same.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Told {
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    zones: Vec<u8>,
}

/// What was told, at once; others are asked anew beside it, if that was a while ago.
pub fn known(handle: &ZoneQueries) -> Vec<ZoneContent> {
    let mut state = handle.beyond.state();
    if state.asked.is_none_or(|at| at.elapsed() > AGAIN) {
        state.asked = Some(Instant::now());
        let handle = handle.clone();
        tokio::spawn(async move { ask(&handle).await });
    }
    state.zones.values().cloned().collect()
}

/// Tells a member of this zone, or of the others.
pub async fn answer(handle: &ZoneQueries, others: bool) -> Told {
    let zones = if others { known(handle) } else { vec![own(handle).await] };
    Told { zones: serde_json::to_vec(&zones).unwrap_or_default() }
}

async fn own(handle: &ZoneQueries) -> ZoneContent {
    let (nodes, mut instances, sky) = tokio::join!(
        handle.actor.ask(view::nodes),
        replicas::instances(&handle.replicas),
        sky::sky(&handle.actor, &handle.clock)
    );
    let mut nodes = nodes.unwrap_or_default();
    nodes.truncate(NODES_MAX);
    instances.retain(|instance| instance.node.is_some());
    instances.truncate(INSTANCES_MAX);
    ZoneContent::new(handle.zone.clone(), wall_now().0, nodes, instances, sky)
}

/// Asks a gateway of each other zone, or where this node has no link to them, one of its own zone.
pub async fn ask(handle: &ZoneQueries) {
    let zones = handle.actor.ask(Node::zones).await.unwrap_or_default();
    if zones.len() < 2 {
        handle.beyond.state().zones.clear();
        return;
    }
    let is_linked = |node: &&NodeId| handle.net.is_up(**node);
    let others = zones.iter().filter(|zone| !zone.own).take(ZONES_MAX);
    let gateways: Vec<NodeId> =
        others.clone().filter_map(|zone| zone.gateways.iter().find(is_linked)).copied().collect();
    let told = if gateways.is_empty() {
        let own = zones.iter().filter(|zone| zone.own).flat_map(|zone| &zone.gateways);
        match own.filter(|node| **node != handle.actor.id()).find(is_linked) {
            Some(gateway) => read(handle, *gateway, true).await,
            None => Vec::new(),
        }
    } else {
        join_all(gateways.into_iter().map(|gateway| read(handle, gateway, false))).await.concat()
    };
    let names: BTreeSet<&str> = others.map(|zone| zone.name.as_str()).collect();
    let here: BTreeSet<NodeId> = handle.actor.ask(|node| node.known().collect()).await.unwrap_or_default();
    let now = wall_now().0;
    let mut state = handle.beyond.state();
    for content in told.into_iter().filter(|content| names.contains(content.zone.as_str())) {
        state.zones.insert(content.zone.clone(), checked(content, &here, now));
    }
    // One that does not answer is shown as it was, until that is too old to tell anything.
    state.zones.retain(|name, content| {
        names.contains(name.as_str()) && now.saturating_sub(content.at_ms) < FORGOTTEN_AFTER_MS
    });
}

async fn read(handle: &ZoneQueries, gateway: NodeId, others: bool) -> Vec<ZoneContent> {
    let told = timeout(PATIENCE, ask_zones(&handle.net, gateway, others)).await;
    // A node of an earlier version does not know the question.
    let zones = told.ok().and_then(Result::ok).map(|told| told.zones).unwrap_or_default();
    serde_json::from_slice(&zones).unwrap_or_default()
}

/// Of what a zone tells, what it can know: about its own nodes, and not about those that this node knows itself.
fn checked(mut content: ZoneContent, here: &BTreeSet<NodeId>, now: u64) -> ZoneContent {
    content.at_ms = content.at_ms.min(now);
    content.nodes.retain(|node| node.zone == content.zone && !here.contains(&node.id));
    content.nodes.truncate(NODES_MAX);
    for node in &mut content.nodes {
        // As far as it is from the one that told of it, which says nothing here.
        (node.this, node.rtt_us) = (false, None);
    }
    let theirs: BTreeSet<NodeId> = content.nodes.iter().map(|node| node.id).collect();
    let is_theirs = |node: &NodeId| theirs.contains(node);
    content.instances.retain(|instance: &InstanceView| instance.node.as_ref().is_some_and(is_theirs));
    content.instances.truncate(INSTANCES_MAX);
    content.sky.sites.retain(|site| is_theirs(&site.node));
    content.sky.orbits.retain(|orbit| is_theirs(&orbit.node));
    content.sky.passes.retain(|pass| is_theirs(&pass.node));
    content
}

/// What a node tells of its own zone, or of the others.
async fn ask_zones(net: &Net, node: NodeId, others: bool) -> io::Result<Told> {
    let mut recv = query::question(net, node, if others { 8 } else { 7 }, None).await?;
    frame::read_sole_head("what a node tells of zones", &mut recv, ANSWER_BYTES_MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::sky::Sky;
    use orbweave_api::types::NodeView;
    use orbweave_model::Resources;

    fn node(id: u8, zone: &str) -> NodeView {
        let resources = serde_json::to_value(Resources::default()).unwrap();
        let view = serde_json::json!({
            "id": NodeId([id; 32]), "name": "x", "state": "Alive", "self": true, "zone": zone, "labels": {},
            "addresses": [], "capacity": resources, "free": resources, "rttUs": 7, "generation": 1,
        });
        serde_json::from_value(view).unwrap()
    }

    fn instance(id: u8) -> InstanceView {
        let view = serde_json::json!({
            "workload": "w", "slot": 0, "node": NodeId([id; 32]), "phase": "Running", "epoch": 1, "sinceMs": 0,
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn a_zone_tells_of_its_own_nodes_alone() {
        let nodes = vec![node(1, "south"), node(2, "south"), node(3, "north")];
        let instances = vec![instance(1), instance(2), instance(3), instance(4)];
        let content = ZoneContent::new("south".to_owned(), 99, nodes, instances, Sky::default());
        let content = checked(content, &BTreeSet::from([NodeId([2; 32])]), 50);
        assert_eq!(content.nodes.iter().map(|node| node.id.0[0]).collect::<Vec<_>>(), [1]);
        assert_eq!((content.nodes[0].this, content.nodes[0].rtt_us), (false, None));
        assert_eq!(content.instances.len(), 1);
        assert_eq!(content.at_ms, 50, "nobody tells of what will be");
    }
}
