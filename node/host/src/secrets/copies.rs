//! Performs the I/O for [`orbweave_core::secrets::copies`]: takes a census of which nodes hold each secret,
//! and sends and deletes spare copies.

use super::SecretsHandle;
use super::keyring::Value;
use super::{retry_delay, sync_keyring};
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use orbweave_api::secret::{SecretCopies, SecretRisk};
use orbweave_core::Node;
use orbweave_core::cordon::Service;
use orbweave_core::secrets::copies::{Census, CensusScope, ControlMessage, Inventory, SealedCopy};
use orbweave_core::zone::{ZoneReport, ZoneState};
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, wire};
use orbweave_net::StreamKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CONTROL_BYTES_MAX: usize = 64 * 1024;
const CENSUS_BYTES_MAX: usize = 8 << 20;
/// Timeout of a query to one node. Each further level of a census adds the same amount.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of copies that are sent concurrently.
const COPIES_MAX: usize = 8;
/// How often a holder checks for changes of membership, and how long a change must last before it acts.
const POLL: Duration = Duration::from_secs(1);
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Interval between censuses while nothing changes: for nodes that others query, and for the remaining nodes
/// of a large zone.
const PERIOD: Duration = Duration::from_secs(60);
const PERIOD_UNQUERIED: Duration = Duration::from_secs(600);
/// How long a census is reused if it shows missing copies.
const INCOMPLETE_CENSUS_TTL: Duration = Duration::from_secs(2);

/// The state whose change triggers a census.
#[derive(PartialEq)]
struct CensusInputs {
    values: BTreeSet<Hash>,
    saved: BTreeSet<Hash>,
    service: Service,
    /// The queried nodes, if this one is among them.
    peers: Vec<(NodeId, Service)>,
    zones: Vec<(u32, Vec<NodeId>)>,
}

/// The last census of the whole mesh.
pub(super) struct CachedCensus {
    census: Arc<Census>,
    taken_at: Instant,
    inputs: CensusInputs,
    copies: Vec<SecretCopies>,
}

fn queried_nodes(node: &Node, zones: &[ZoneReport], linked: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let down = node.down();
    node.secrets()
        .nodes_to_query(zones, |peer| peer == node.id() || (linked.contains(&peer) && !down.contains(&peer)))
}

fn linked_peers(handle: &SecretsHandle) -> BTreeSet<NodeId> {
    handle.net.peers().into_iter().collect()
}

async fn census_inputs(handle: &SecretsHandle) -> Option<CensusInputs> {
    let (linked, saved) = (linked_peers(handle), handle.keyring.saved());
    let read = move |node: &Node| {
        let zones = node.zones();
        let peers = Some(queried_nodes(node, &zones, &linked)).filter(|peers| peers.contains(&node.id()));
        let remote =
            zones.iter().filter(|zone| !zone.own && zone.state != ZoneState::Lost && peers.is_some());
        let reachable =
            |zone: &ZoneReport| zone.gateways.iter().copied().filter(|g| linked.contains(g)).collect();
        CensusInputs {
            values: node.secrets().stored().filter_map(|stored| stored.secret.hash).collect(),
            saved,
            service: node.service(node.id()),
            zones: remote.map(|zone| (zone.members, reachable(zone))).collect(),
            peers: peers.into_iter().flatten().map(|peer| (peer, node.service(peer))).collect(),
        }
    };
    handle.actor.ask(read).await
}

/// Maintains three copies of each value that this node has, until the node stops.
pub(super) async fn maintain(handle: &SecretsHandle) -> Option<()> {
    let (mut last, mut due, mut attempt) = (None, Instant::now(), 0);
    loop {
        handle.keyring.wait_until_any_saved().await;
        sleep(DEBOUNCE).await;
        let now = census_inputs(handle).await?;
        let period = if now.peers.is_empty() { PERIOD_UNQUERIED } else { PERIOD };
        if last.as_ref() != Some(&now) {
            (last, due, attempt) = (Some(now), Instant::now(), 0);
            continue;
        }
        if due <= Instant::now() {
            let is_complete = repair(handle).await?;
            attempt = if is_complete { 0 } else { attempt + 1 };
            due = Instant::now() + if is_complete { period } else { retry_delay(attempt) };
        }
        let _ = timeout(POLL.min(due - Instant::now()), handle.keyring.changed()).await;
    }
}

/// Sends missing copies and deletes surplus ones. Returns `Some(true)` if no copy was missing.
async fn repair(handle: &SecretsHandle) -> Option<bool> {
    let census = census(handle).await?;
    let values = |node: &Node| {
        let values = node.secrets().stored();
        values.filter_map(|s| Some((s.name.to_owned(), s.secret.hash?, s.secret.zone))).collect::<Vec<_>>()
    };
    let (keyring, mut missing, mut is_complete) = (&handle.keyring, Vec::new(), true);
    for (name, hash, home) in handle.actor.ask(values).await? {
        let Some(value) = keyring.value(&name, hash).filter(|value| value.is_saved()) else { continue };
        if census.is_surplus(hash, handle.actor.id()) {
            let _guard = keyring.lock_updates().await;
            keyring.release(&value).await;
        }
        is_complete &= census.is_complete(hash);
        let seal = |to| Some(SealedCopy { to, name: name.clone(), sealed: value.sealed_to(to)?.into() });
        missing.extend(census.targets(hash, &home).into_iter().filter_map(seal));
    }
    let send = async |copy| drop(timeout(COPY_TIMEOUT, send_copy(handle, copy, true)).await);
    stream::iter(missing).for_each_concurrent(COPIES_MAX, send).await;
    Some(is_complete)
}

/// Sends a copy to its new holder, or to a gateway if there is no link and this node is its sender.
async fn send_copy(handle: &SecretsHandle, copy: SealedCopy, is_sender: bool) -> Option<Vec<u8>> {
    let next = match copy.to {
        to if handle.net.is_up(to) => to,
        _ if is_sender => *own_gateways(handle, &handle.actor.ask(Node::zones).await?).first()?,
        _ => return None,
    };
    exchange(handle, next, &ControlMessage { census: None, copy: Some(copy) }, 1).await
}

fn own_gateways(handle: &SecretsHandle, zones: &[ZoneReport]) -> Vec<NodeId> {
    let gateways = zones.iter().filter(|zone| zone.own).flat_map(|zone| &zone.gateways);
    gateways.copied().filter(|gateway| handle.net.is_up(*gateway)).collect()
}

async fn exchange(
    handle: &SecretsHandle,
    peer: NodeId,
    control: &ControlMessage,
    bytes_max: usize,
) -> Option<Vec<u8>> {
    let (mut send, mut recv) = handle.net.open(peer, StreamKind::Secret).await.ok()?;
    send.write_all(&frame::head_bytes(control, CONTROL_BYTES_MAX)?).await.ok()?;
    send.finish().ok()?;
    recv.read_to_end(bytes_max).await.ok()
}

/// Handles a peer's census query or secret copy, and returns the response.
pub(super) async fn respond(handle: &SecretsHandle, control: ControlMessage) -> Option<Vec<u8>> {
    match control {
        ControlMessage { census: Some(extent), .. } => {
            Some(wire::encode(&inventories(handle, extent, false).await?))
        }
        ControlMessage { copy: Some(copy), .. } if copy.to == handle.actor.id() => {
            store(handle, copy).await.map(|()| vec![1])
        }
        ControlMessage { copy, .. } => send_copy(handle, copy?, false).await,
    }
}

/// Stores a copy if it is the value that the secret's record names.
async fn store(handle: &SecretsHandle, SealedCopy { name, sealed, .. }: SealedCopy) -> Option<()> {
    sync_keyring(handle).await?;
    let keyring = &handle.keyring;
    let _guard = keyring.lock_updates().await;
    let (signed, hash) = keyring.desired_version(&name)?;
    if keyring.value(&name, hash).is_some_and(|value| value.is_saved()) {
        return Some(());
    }
    let value = Value::new(name, signed, hash, keyring.unseal(&sealed)?)?;
    let saved = keyring.save(&value).await;
    saved
        .inspect_err(|why| tracing::warn!("cannot store a copy of the secret {}: {why}", value.name))
        .ok()?;
    keyring.add(value);
    Some(())
}

/// Queries a peer for inventories. An empty response means that the peer's version does not support the
/// query.
async fn query(handle: &SecretsHandle, peer: NodeId, zone: &str, extent: CensusScope) -> Vec<Inventory> {
    let control = ControlMessage { census: Some(extent), copy: None };
    let response =
        timeout(QUERY_TIMEOUT * (extent as u32 + 1), exchange(handle, peer, &control, CENSUS_BYTES_MAX));
    match response.await.ok().flatten() {
        Some(bytes) if bytes.is_empty() => {
            let zone = zone.to_owned();
            let assumed = move |node: &Node| node.secrets().assumed_inventory(peer, node.name(peer), zone);
            handle.actor.ask(assumed).await.into_iter().collect()
        }
        Some(bytes) => wire::decode_open("a census of secrets", &bytes, CENSUS_BYTES_MAX).unwrap_or_default(),
        None => Vec::new(),
    }
}

/// Queries gateways concurrently, since the link to a dead one stays up. One report of the whole extent suffices.
async fn query_any(
    handle: &SecretsHandle,
    gateways: Vec<NodeId>,
    zone: &str,
    extent: CensusScope,
) -> Vec<Inventory> {
    let mut found = Vec::new();
    let mut queries: FuturesUnordered<_> =
        gateways.into_iter().map(|gateway| query(handle, gateway, zone, extent)).collect();
    while let Some(inventories) = queries.next().await {
        found.extend(inventories);
        if found.iter().any(|inventory| !inventory.is_assumed) {
            break;
        }
    }
    found
}

/// Collects the inventories of `extent`, this node's first. Only the node that starts a census may forward it
/// to a gateway of its own zone.
async fn inventories(handle: &SecretsHandle, extent: CensusScope, is_first: bool) -> Option<Vec<Inventory>> {
    let (linked, saved) = (linked_peers(handle), handle.keyring.saved());
    let read = move |node: &Node| {
        let zones = if extent == CensusScope::Node { Vec::new() } else { node.zones() };
        let mut peers =
            if extent == CensusScope::Node { BTreeSet::new() } else { queried_nodes(node, &zones, &linked) };
        peers.remove(&node.id());
        (node.secrets().inventory(node.name(node.id()), saved), peers, zones)
    };
    let (own, peers, zones) = handle.actor.ask(read).await?;
    let mut queries: Vec<BoxFuture<'_, Vec<Inventory>>> = Vec::new();
    for peer in peers {
        queries.push(Box::pin(query(handle, peer, &own.zone, CensusScope::Node)));
    }
    let mut is_any_unlinked = false;
    let remote = zones.iter().filter(|zone| !zone.own && zone.state != ZoneState::Lost);
    for zone in remote.filter(|_| extent == CensusScope::Mesh) {
        let gateways: Vec<NodeId> = zone.gateways.iter().copied().filter(|g| handle.net.is_up(*g)).collect();
        is_any_unlinked |= gateways.is_empty();
        queries.push(Box::pin(query_any(handle, gateways, &zone.name, CensusScope::Zone)));
    }
    let is_gateway = zones.iter().any(|zone| zone.gateways.contains(&handle.actor.id()));
    if is_first && is_any_unlinked && !is_gateway {
        queries.push(Box::pin(query_any(handle, own_gateways(handle, &zones), &own.zone, CensusScope::Mesh)));
    }
    let others = join_all(queries).await;
    Some([own].into_iter().chain(others.into_iter().flatten()).collect())
}

/// Takes a census of the whole mesh.
async fn census(handle: &SecretsHandle) -> Option<Arc<Census>> {
    let (situation, taken) = (census_inputs(handle).await?, Instant::now());
    if situation.values.is_empty() {
        *handle.keyring.cached_census() = None;
        return Some(Arc::default());
    }
    let inventories = inventories(handle, CensusScope::Mesh, true).await?;
    let census =
        Arc::new(handle.actor.ask(move |node| node.secrets().census(inventories, &node.zones())).await?);
    let copies = describe_copies(handle, Some(Arc::clone(&census))).await;
    *handle.keyring.cached_census() =
        Some(CachedCensus { census: Arc::clone(&census), taken_at: taken, inputs: situation, copies });
    Some(census)
}

/// Returns the cached census, or takes a new one if the cached one is too old or its inputs have changed.
async fn recent_census(handle: &SecretsHandle) -> Option<Arc<Census>> {
    let now = census_inputs(handle).await?;
    let is_current = |cached: &&CachedCensus| {
        let is_complete =
            |value: &Hash| cached.census.holders(*value).count() >= cached.census.target_copy_count(*value);
        let period = if now.peers.is_empty() { PERIOD_UNQUERIED } else { PERIOD };
        let ttl = if now.values.iter().all(is_complete) { period } else { INCOMPLETE_CENSUS_TTL };
        cached.inputs == now && cached.taken_at.elapsed() < ttl
    };
    let cached =
        handle.keyring.cached_census().as_ref().filter(is_current).map(|cached| Arc::clone(&cached.census));
    match cached {
        Some(census) => Some(census),
        None => census(handle).await,
    }
}

/// Returns a linked holder of a value that the request has not visited yet.
pub(super) async fn linked_holder(handle: &SecretsHandle, value: Hash, visited: &[NodeId]) -> Option<NodeId> {
    let census = recent_census(handle).await?;
    let mut holders = census.holders(value).map(|holder| holder.node);
    holders.find(|node| !visited.contains(node) && handle.net.is_up(*node))
}

/// Returns the copies of every secret according to a recent census.
pub async fn copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    describe_copies(handle, recent_census(handle).await).await
}

/// Returns the copies of every secret according to the cached census, without waiting. An outdated census is
/// repeated in the background.
pub fn cached_copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    if let Some(guard) = handle.keyring.try_lock_refresh() {
        let handle = handle.clone();
        tokio::spawn(async move {
            recent_census(&handle).await;
            drop(guard);
        });
    }
    let cached = handle.keyring.cached_census();
    let recent = cached.as_ref().filter(|cached| cached.taken_at.elapsed() < PERIOD);
    recent.map(|cached| cached.copies.clone()).unwrap_or_default()
}

/// Returns the copies of every secret according to a new census.
pub async fn current_copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    describe_copies(handle, census(handle).await).await
}

async fn describe_copies(handle: &SecretsHandle, census: Option<Arc<Census>>) -> Vec<SecretCopies> {
    let Some(census) = census else { return Vec::new() };
    let describe = move |node: &Node| {
        let views = node.secrets().stored().filter_map(|stored| {
            let value = stored.secret.hash?;
            let mut nodes: Vec<String> = census.holders(value).map(|holder| holder.name.clone()).collect();
            nodes.sort();
            let (copies, wanted) = (nodes.len() as u32, census.target_copy_count(value) as u32);
            Some(SecretCopies {
                name: stored.name.to_owned(),
                copies,
                wanted,
                nodes,
                revoked: stored.revoked,
            })
        });
        views.collect()
    };
    handle.actor.ask(describe).await.unwrap_or_default()
}

/// Returns the secrets that would lose a copy that has not been replaced yet if the given node stopped.
pub async fn at_risk(handle: &SecretsHandle, stopping: NodeId) -> Vec<SecretRisk> {
    let Some(census) = census(handle).await else { return Vec::new() };
    let risks = move |node: &Node| {
        let risks = node.secrets().stored().filter_map(|stored| {
            let shortfall = census.shortfall(stored.secret.hash?, stored.secret.origin, stopping)?;
            Some(SecretRisk {
                name: stored.name.to_owned(),
                other_copies: shortfall.other_copies as u32,
                waiting_helps: shortfall.waiting_helps,
            })
        });
        risks.collect()
    };
    handle.actor.ask(risks).await.unwrap_or_default()
}
