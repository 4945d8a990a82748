//! Drives the [`AddressBook`]: tracks node records, resolves names, and applies the results.

use super::NetworkHandle;
use super::address_book::{AddressBook, Member, Update};
use super::resolve;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use orbweave_core::{Input, Node};
use orbweave_model::NodeId;
use orbweave_net::traversal::PathKind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep_until};

/// Minimum interval between scans of all node records.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Interval between checks for due lookups.
const TICK: Duration = Duration::from_secs(1);
const CONCURRENT_LOOKUPS_MAX: usize = 8;

/// Keeps the peers' addresses up to date until the node stops.
pub(super) async fn track_addresses(handle: NetworkHandle) {
    let network = &handle.state;
    let mut book = AddressBook::new(&network.configured);
    let mut lookups = FuturesUnordered::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_read = tokio::time::Instant::now();
    loop {
        let records_changed = async move {
            sleep_until(next_read).await;
            network.records_changed.notified().await;
        };
        let updates = tokio::select! {
            () = handle.actor.stopped() => return,
            () = records_changed => {
                let Some(members) = handle.actor.ask(members).await else { return };
                next_read = tokio::time::Instant::now() + SCAN_INTERVAL_MIN;
                book.set_members(members)
            }
            _ = ticks.tick(), if book.has_names() => {
                let reachable = reachable(&handle).await;
                let free = CONCURRENT_LOOKUPS_MAX.saturating_sub(lookups.len());
                let due = book.take_due(Instant::now(), free, |node| reachable.contains(&node));
                lookups.extend(due.into_iter().map(|(node, name)| async move {
                    let result = resolve(&name).await.map_err(|error| error.to_string());
                    (node, name, result)
                }));
                continue;
            }
            Some((node, name, result)) = lookups.next() => {
                let updates = book.on_resolved(Instant::now(), node, &name, result);
                *network.unresolved_peers.lock().unwrap_or_else(PoisonError::into_inner) = book.unresolved();
                updates
            }
        };
        for update in updates {
            match update {
                Update::Probe(peer, addresses) => handle.net.set_peer_addresses(peer, &addresses),
                Update::Found(peer, addresses) => {
                    handle.actor.input(Input::Found { peer, addresses }).await;
                }
            }
        }
    }
}

fn members(node: &Node) -> BTreeMap<NodeId, Member> {
    let is_scheduled_here = node.is_scheduled(node.id());
    let others = node.members().into_iter().filter(|member| member.node != node.id());
    let current = others.filter(|member| !node.authority().is_revoked(&member.node.into()));
    let entries = current.map(|member| {
        let is_probed = !is_scheduled_here && !member.info.is_scheduled();
        (member.node, Member { addresses: member.info.addresses, is_probed })
    });
    entries.collect()
}

/// Returns the peers that have a working link. A link outlasts its path, so peers that were declared down are
/// excluded.
async fn reachable(handle: &NetworkHandle) -> BTreeSet<NodeId> {
    let paths = handle.net.paths().peers.into_iter().filter(|path| !matches!(path.path, PathKind::None));
    let mut peers: BTreeSet<NodeId> = paths.map(|path| path.peer).collect();
    peers.retain(|peer| handle.net.is_up(*peer));
    let alive = handle.actor.ask(move |node| {
        let down = node.down();
        peers.retain(|peer| !down.contains(peer));
        peers
    });
    alive.await.unwrap_or_default()
}
