//! The IO of [`orbweave_core::secrets::copies`]: taking a census, and sending and deleting spare copies.

use super::SecretsHandle;
use super::keyring::Value;
use super::{pause, review};
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use orbweave_api::secret::{SecretCopies, SecretRisk};
use orbweave_core::Node;
use orbweave_core::cordon::Service;
use orbweave_core::secrets::copies::{Census, Control, Extent, Inventory, SealedCopy};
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
/// The timeout of a query to one node. Each further level of a census adds as much.
const QUERY_TIME: Duration = Duration::from_secs(1);
const COPY_TIME: Duration = Duration::from_secs(5);
/// Copies that are sent concurrently.
const COPIES_MAX: usize = 8;
/// How often a holder checks for changes of membership, and how long a change must last before it acts.
const POLL: Duration = Duration::from_secs(1);
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Between two censuses without any change: on nodes that others query, and on the rest of a large zone.
const PERIOD: Duration = Duration::from_secs(60);
const PERIOD_UNQUERIED: Duration = Duration::from_secs(600);
/// How long a census is reused if it shows missing copies.
const RECENT: Duration = Duration::from_secs(2);

/// The state whose change triggers a census.
#[derive(PartialEq)]
struct Situation {
    values: BTreeSet<Hash>,
    saved: BTreeSet<Hash>,
    service: Service,
    /// The queried nodes, if this one is among them.
    peers: Vec<(NodeId, Service)>,
    zones: Vec<(u32, Vec<NodeId>)>,
}

/// The last census of the whole mesh.
pub(super) struct Cached {
    census: Arc<Census>,
    taken: Instant,
    situation: Situation,
    copies: Vec<SecretCopies>,
}

fn queried(node: &Node, zones: &[ZoneReport], linked: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let down = node.down();
    node.secrets()
        .queried(zones, |peer| peer == node.id() || (linked.contains(&peer) && !down.contains(&peer)))
}

fn linked(handle: &SecretsHandle) -> BTreeSet<NodeId> {
    handle.net.peers().into_iter().collect()
}

async fn situation(handle: &SecretsHandle) -> Option<Situation> {
    let (linked, saved) = (linked(handle), handle.keyring.saved());
    let read = move |node: &Node| {
        let zones = node.zones();
        let peers = Some(queried(node, &zones, &linked)).filter(|peers| peers.contains(&node.id()));
        let remote =
            zones.iter().filter(|zone| !zone.own && zone.state != ZoneState::Lost && peers.is_some());
        let reachable =
            |zone: &ZoneReport| zone.gateways.iter().copied().filter(|g| linked.contains(g)).collect();
        Situation {
            values: node.secrets().stored().filter_map(|stored| stored.secret.hash).collect(),
            saved,
            service: node.service(node.id()),
            zones: remote.map(|zone| (zone.members, reachable(zone))).collect(),
            peers: peers.into_iter().flatten().map(|peer| (peer, node.service(peer))).collect(),
        }
    };
    handle.actor.ask(read).await
}

/// Keeps three copies of the values that this node has, until it stops.
pub(super) async fn maintain(handle: &SecretsHandle) -> Option<()> {
    let (mut last, mut due, mut attempt) = (None, Instant::now(), 0);
    loop {
        handle.keyring.until_any_saved().await;
        sleep(DEBOUNCE).await;
        let now = situation(handle).await?;
        let period = if now.peers.is_empty() { PERIOD_UNQUERIED } else { PERIOD };
        if last.as_ref() != Some(&now) {
            (last, due, attempt) = (Some(now), Instant::now(), 0);
            continue;
        }
        if due <= Instant::now() {
            let is_complete = repair(handle).await?;
            attempt = if is_complete { 0 } else { attempt + 1 };
            due = Instant::now() + if is_complete { period } else { pause(attempt) };
        }
        let _ = timeout(POLL.min(due - Instant::now()), handle.keyring.changed()).await;
    }
}

/// Sends missing copies and deletes surplus ones. True if none was missing.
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
            let _turn = keyring.turn().await;
            keyring.release(&value).await;
        }
        is_complete &= census.is_complete(hash);
        let seal = |to| Some(SealedCopy { to, name: name.clone(), sealed: value.sealed_to(to)?.into() });
        missing.extend(census.targets(hash, &home).into_iter().filter_map(seal));
    }
    let send = async |copy| drop(timeout(COPY_TIME, send_copy(handle, copy, true)).await);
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
    exchange(handle, next, &Control { census: None, copy: Some(copy) }, 1).await
}

fn own_gateways(handle: &SecretsHandle, zones: &[ZoneReport]) -> Vec<NodeId> {
    let gateways = zones.iter().filter(|zone| zone.own).flat_map(|zone| &zone.gateways);
    gateways.copied().filter(|gateway| handle.net.is_up(*gateway)).collect()
}

async fn exchange(
    handle: &SecretsHandle,
    peer: NodeId,
    control: &Control,
    bytes_max: usize,
) -> Option<Vec<u8>> {
    let (mut send, mut recv) = handle.net.open(peer, StreamKind::Secret).await.ok()?;
    send.write_all(&frame::head_bytes(control, CONTROL_BYTES_MAX)?).await.ok()?;
    send.finish().ok()?;
    recv.read_to_end(bytes_max).await.ok()
}

/// The response to a peer.
pub(super) async fn respond(handle: &SecretsHandle, control: Control) -> Option<Vec<u8>> {
    match control {
        Control { census: Some(extent), .. } => {
            Some(wire::encode(&inventories(handle, extent, false).await?))
        }
        Control { copy: Some(copy), .. } if copy.to == handle.actor.id() => {
            store(handle, copy).await.map(|()| vec![1])
        }
        Control { copy, .. } => send_copy(handle, copy?, false).await,
    }
}

/// Stores a copy if it is the value that the secret's record names.
async fn store(handle: &SecretsHandle, SealedCopy { name, sealed, .. }: SealedCopy) -> Option<()> {
    review(handle).await?;
    let keyring = &handle.keyring;
    let _turn = keyring.turn().await;
    let (signed, hash) = keyring.wanted(&name)?;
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

/// Queries a peer. One that responds with nothing is too old to understand the query.
async fn query(handle: &SecretsHandle, peer: NodeId, zone: &str, extent: Extent) -> Vec<Inventory> {
    let control = Control { census: Some(extent), copy: None };
    let response =
        timeout(QUERY_TIME * (extent as u32 + 1), exchange(handle, peer, &control, CENSUS_BYTES_MAX));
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
    extent: Extent,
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

/// This node's inventory first. Only the node that starts a census may pass it to a gateway of its own zone.
async fn inventories(handle: &SecretsHandle, extent: Extent, is_first: bool) -> Option<Vec<Inventory>> {
    let (linked, saved) = (linked(handle), handle.keyring.saved());
    let read = move |node: &Node| {
        let zones = if extent == Extent::Node { Vec::new() } else { node.zones() };
        let mut peers = if extent == Extent::Node { BTreeSet::new() } else { queried(node, &zones, &linked) };
        peers.remove(&node.id());
        (node.secrets().inventory(node.name(node.id()), saved), peers, zones)
    };
    let (own, peers, zones) = handle.actor.ask(read).await?;
    let mut queries: Vec<BoxFuture<'_, Vec<Inventory>>> = Vec::new();
    for peer in peers {
        queries.push(Box::pin(query(handle, peer, &own.zone, Extent::Node)));
    }
    let mut is_any_unlinked = false;
    let remote = zones.iter().filter(|zone| !zone.own && zone.state != ZoneState::Lost);
    for zone in remote.filter(|_| extent == Extent::Mesh) {
        let gateways: Vec<NodeId> = zone.gateways.iter().copied().filter(|g| handle.net.is_up(*g)).collect();
        is_any_unlinked |= gateways.is_empty();
        queries.push(Box::pin(query_any(handle, gateways, &zone.name, Extent::Zone)));
    }
    let is_gateway = zones.iter().any(|zone| zone.gateways.contains(&handle.actor.id()));
    if is_first && is_any_unlinked && !is_gateway {
        queries.push(Box::pin(query_any(handle, own_gateways(handle, &zones), &own.zone, Extent::Mesh)));
    }
    let others = join_all(queries).await;
    Some([own].into_iter().chain(others.into_iter().flatten()).collect())
}

/// Takes a census of the whole mesh.
async fn census(handle: &SecretsHandle) -> Option<Arc<Census>> {
    let (situation, taken) = (situation(handle).await?, Instant::now());
    if situation.values.is_empty() {
        *handle.keyring.cached() = None;
        return Some(Arc::default());
    }
    let inventories = inventories(handle, Extent::Mesh, true).await?;
    let census =
        Arc::new(handle.actor.ask(move |node| node.secrets().census(inventories, &node.zones())).await?);
    let copies = describe(handle, Some(Arc::clone(&census))).await;
    *handle.keyring.cached() = Some(Cached { census: Arc::clone(&census), taken, situation, copies });
    Some(census)
}

/// The last census, unless it is old or the situation has changed.
async fn recent_census(handle: &SecretsHandle) -> Option<Arc<Census>> {
    let now = situation(handle).await?;
    let is_current = |cached: &&Cached| {
        let is_complete =
            |value: &Hash| cached.census.holders(*value).count() >= cached.census.wanted(*value);
        let period = if now.peers.is_empty() { PERIOD_UNQUERIED } else { PERIOD };
        let life = if now.values.iter().all(is_complete) { period } else { RECENT };
        cached.situation == now && cached.taken.elapsed() < life
    };
    let cached = handle.keyring.cached().as_ref().filter(is_current).map(|cached| Arc::clone(&cached.census));
    match cached {
        Some(census) => Some(census),
        None => census(handle).await,
    }
}

/// A linked holder of a value that a request has not passed yet.
pub(super) async fn linked_holder(handle: &SecretsHandle, value: Hash, passed: &[NodeId]) -> Option<NodeId> {
    let census = recent_census(handle).await?;
    let mut holders = census.holders(value).map(|holder| holder.node);
    holders.find(|node| !passed.contains(node) && handle.net.is_up(*node))
}

/// The copies of every secret, by a recent census.
pub async fn copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    describe(handle, recent_census(handle).await).await
}

/// The same by the last census, without waiting. An outdated one is repeated in the background.
pub fn last_copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    if let Some(turn) = handle.keyring.refresh_turn() {
        let handle = handle.clone();
        tokio::spawn(async move {
            recent_census(&handle).await;
            drop(turn);
        });
    }
    let cached = handle.keyring.cached();
    let recent = cached.as_ref().filter(|cached| cached.taken.elapsed() < PERIOD);
    recent.map(|cached| cached.copies.clone()).unwrap_or_default()
}

/// The same by a new census.
pub async fn current_copies(handle: &SecretsHandle) -> Vec<SecretCopies> {
    describe(handle, census(handle).await).await
}

async fn describe(handle: &SecretsHandle, census: Option<Arc<Census>>) -> Vec<SecretCopies> {
    let Some(census) = census else { return Vec::new() };
    let describe = move |node: &Node| {
        let views = node.secrets().stored().filter_map(|stored| {
            let value = stored.secret.hash?;
            let mut nodes: Vec<String> = census.holders(value).map(|holder| holder.name.clone()).collect();
            nodes.sort();
            let (copies, wanted) = (nodes.len() as u32, census.wanted(value) as u32);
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

/// The secrets that would lose a copy, not yet replaced, if a node stopped now.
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
