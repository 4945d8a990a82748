//! Decides when to dial each peer that has no link. Peers with a recent record have priority.

mod hastening;
mod rotation;
mod uplink;
mod voters;

use super::Links;
use super::view::LinksView;
use crate::common::Backoff;
use crate::context::Context;
use crate::interface::Output;
use orbweave_model::{Mono, NodeId, limit};
pub(super) use rotation::Rotation;
use rotation::{is_peer_lost, rotation_of};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Backoff between dials of one peer. The maximum delay is also the interval between dials of lost peers.
/// Lost peers are dialled one at a time in rotation, because each failed dial sends 4 KB.
const DIAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(1), max_delay: Duration::from_secs(60) };
/// Backoff between dials of lost peers while this node has no links at all. The first delay is short because
/// another process with this node's key may have taken over the links. This node needs a link to detect such
/// a duplicate.
const ISOLATED_DIAL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(2), max_delay: DIAL_BACKOFF.max_delay };
/// Maximum backoff between dials of a voter in another zone. It is short because stores may be blocked until
/// the voter is reachable.
const REMOTE_VOTER_DIAL_DELAY_MAX: Duration = Duration::from_secs(16);
/// Minimum interval between any two dials of lost voters in other zones, so that their cost does not grow
/// with the number of voters.
const LOST_VOTER_DIAL_INTERVAL: Duration = Duration::from_secs(8);
/// Time after startup before this node reports peers as unreachable.
const UNREACHABLE_REPORT_STARTUP_DELAY: Duration = Duration::from_secs(5);
/// Number of failed dials after which a peer counts as lost, unless membership declares it down earlier.
const FAILED_DIALS_BEFORE_PEER_LOST: u32 = 6;
/// Maximum number of dials of a discovered peer that has never been linked. The attempts take about half a
/// minute.
const DISCOVERED_PEER_DIALS_MAX: u32 = 5;
/// Time window within which link failures are assumed to have the same cause.
const CORRELATED_FAILURE_WINDOW: Duration = Duration::from_secs(30);
/// Delay before the node with the higher ID dials, so that most pairs of nodes dial only once.
const HIGHER_ID_DIAL_DELAY: Duration = Duration::from_secs(2);

/// Sentinel time meaning that no dial is scheduled.
const NO_DIAL_SCHEDULED: Mono = Mono(u64::MAX);

/// The link and dial state of one peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub is_linked: bool,
    /// The peer's zone, if it differs from this node's.
    pub remote_zone: Option<String>,
    was_ever_linked: bool,
    pub rtt: Option<Duration>,
    pub last_seen: Option<Mono>,
    /// The peer's addresses from configuration and discovery, ordered from least to most recently reported.
    known_addresses: Vec<SocketAddr>,
    /// Whether a `--peer` flag or a ticket named the peer.
    is_bootstrap_peer: bool,
    /// Whether the peer is a voter in another zone, and is therefore dialled even if this node is not a
    /// gateway.
    is_pinned_remote_voter: bool,
    /// Whether the peer is in a leaf zone, which dials the links that it needs itself.
    is_leaf: bool,
    /// Whether the peer is the gateway to which this leaf attaches.
    is_uplink: bool,
    /// Whether the peer is known only from discovery, and so may belong to another mesh.
    is_known_only_from_discovery: bool,
    /// The addresses in the peer's latest record, kept after the record expires.
    published_addresses: Arc<[SocketAddr]>,
    dial_attempts: u32,
    next_dial_at: Option<Mono>,
    last_dialled_at: Option<Mono>,
    /// When the link went down. `None` once it is up again.
    link_down_at: Option<Mono>,
    /// When membership last reported the peer as up, and the number of times that this has happened in quick
    /// succession.
    last_join_time_and_count: (Mono, u32),
    /// Whether there has been evidence that the peer is alive since it was last dialled.
    is_likely_alive: bool,
}

impl Peer {
    pub fn is_in_other_zone(&self) -> bool {
        self.remote_zone.is_some()
    }

    /// Returns whether this node should have a link to the peer. A peer in another zone needs a link only if
    /// it is a voter or an uplink that this node depends on, or if `links_across_zones` is set, as on gateways.
    fn should_link(&self, links_across_zones: bool) -> bool {
        !self.is_in_other_zone()
            || (links_across_zones && !self.is_leaf)
            || self.is_pinned_remote_voter
            || self.is_uplink
    }

    /// Returns whether the peer is a voter in another zone that is dialled only in rotation with other such
    /// voters.
    fn is_lost_voter(&self) -> bool {
        self.is_pinned_remote_voter
            && self.dial_attempts >= FAILED_DIALS_BEFORE_PEER_LOST
            && !self.is_likely_alive
    }

    fn has_address(&self) -> bool {
        !self.known_addresses.is_empty() || !self.published_addresses.is_empty()
    }

    /// Adds addresses, evicting those that were reported least recently. Returns whether any is new.
    fn add_known_addresses(&mut self, addresses: Vec<SocketAddr>) -> bool {
        let mut is_new = false;
        for address in addresses.into_iter().take(limit::ADDRESSES_MAX) {
            is_new |=
                !self.known_addresses.contains(&address) && !self.published_addresses.contains(&address);
            self.known_addresses.retain(|known| *known != address);
            self.known_addresses.push(address);
        }
        self.known_addresses.drain(..self.known_addresses.len().saturating_sub(limit::ADDRESSES_MAX));
        is_new
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let all: BTreeSet<SocketAddr> =
            self.known_addresses.iter().chain(&*self.published_addresses).copied().collect();
        all.into_iter().collect()
    }

    /// Marks the peer as likely alive and schedules a dial no later than `at`, bypassing the rotation of lost
    /// peers.
    fn schedule_dial_no_later_than(&mut self, at: Mono) {
        self.is_likely_alive = true;
        self.next_dial_at = Some(self.next_dial_at.map_or(at, |due| due.min(at)));
    }
}

impl Links {
    /// Records that the link to a peer is up. Returns whether it is a reconnection.
    pub fn on_link_up(&mut self, now: Mono, peer: NodeId, rtt: Duration) -> bool {
        // The first link after an outage may be to a node that has joined meanwhile.
        let isolated_at =
            self.is_isolated().then(|| self.peers.values().filter_map(|peer| peer.link_down_at).max());
        let entry = self.peers.entry(peer).or_default();
        let is_reconnect = std::mem::replace(&mut entry.was_ever_linked, true);
        let down_at = entry.link_down_at.take().or(isolated_at.flatten());
        let has_failed_often = entry.dial_attempts >= FAILED_DIALS_BEFORE_PEER_LOST;
        let ends_outage = has_failed_often && entry.is_in_other_zone();
        entry.is_linked = true;
        entry.is_known_only_from_discovery = false;
        entry.rtt = Some(rtt);
        entry.dial_attempts = 0;
        entry.next_dial_at = None;
        entry.last_seen = Some(now);
        self.unlinked_peers.remove(&peer);
        self.dials_while_isolated = 0;
        if let Some(down_at) = down_at {
            self.redial_peers_lost_at(now, down_at);
        }
        if ends_outage {
            self.redial_lost_voters(now);
        }
        is_reconnect
    }

    /// Schedules immediate dials of the peers whose links went down at about the time `at`. They probably
    /// failed for the same reason as a peer that has just returned.
    fn redial_peers_lost_at(&mut self, now: Mono, at: Mono) {
        let is_correlated = |gone: Mono| gone.since(at).max(at.since(gone)) < CORRELATED_FAILURE_WINDOW;
        for peer in self.peers.values_mut().filter(|peer| peer.link_down_at.is_some_and(is_correlated)) {
            peer.schedule_dial_no_later_than(now);
        }
        self.next_dial_at = now;
    }

    /// Records that the link to a peer is down. Returns whether the peer is known.
    pub fn on_link_down(&mut self, now: Mono, peer: NodeId) -> bool {
        self.introductions.finish(peer);
        let Some(entry) = self.peers.get_mut(&peer) else { return false };
        entry.is_linked = false;
        entry.next_dial_at = Some(now + DIAL_BACKOFF.initial_delay);
        entry.link_down_at = Some(now);
        self.unlinked_peers.insert(peer);
        self.next_dial_at = now;
        true
    }

    /// Records the measured round-trip time to a peer. Returns whether the peer is known.
    pub fn on_rtt(&mut self, peer: NodeId, rtt: Duration) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.map(|peer| peer.rtt = Some(rtt)).is_some()
    }

    /// Records that a peer sent a message other than a heartbeat. Returns whether the peer is known.
    pub fn on_peer_seen(&mut self, now: Mono, peer: NodeId) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.map(|peer| peer.last_seen = Some(now)).is_some()
    }

    /// Adds configured addresses for a peer. The peer is dialled until it responds.
    pub fn on_peer_configured(
        &mut self,
        ctx: &mut Context,
        view: &LinksView<'_>,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) {
        let Some(entry) = self.get_or_insert_peer(view, peer) else { return };
        (entry.is_bootstrap_peer, entry.is_known_only_from_discovery) = (true, false);
        self.add_addresses(ctx, view, peer, addresses);
    }

    /// Adds a gateway of another zone whose summary has expired, unless its addresses are known.
    pub fn add_remembered_gateway(
        &mut self,
        now: Mono,
        node: NodeId,
        zone: &str,
        addresses: Vec<SocketAddr>,
    ) {
        let peer = self.peers.entry(node).or_default();
        if !peer.is_linked && peer.published_addresses.is_empty() && !addresses.is_empty() {
            peer.published_addresses = addresses.into();
            peer.schedule_dial_no_later_than(now);
            self.next_dial_at = now;
            self.unlinked_peers.insert(node);
            self.set_zone(node, Some(zone));
        }
    }

    /// Adds addresses found by discovery for a peer, which may belong to another mesh.
    pub fn on_peer_discovered(
        &mut self,
        ctx: &mut Context,
        view: &LinksView<'_>,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) {
        let is_unknown = !self.peers.contains_key(&peer);
        let Some(entry) = self.get_or_insert_peer(view, peer) else { return };
        entry.is_known_only_from_discovery |= is_unknown;
        self.add_addresses(ctx, view, peer, addresses);
    }

    /// Returns the entry of a peer, creating it if necessary. If the table is full, evicts a peer that has
    /// neither a link nor a record, or returns `None` if there is no such peer.
    fn get_or_insert_peer(&mut self, view: &LinksView<'_>, peer: NodeId) -> Option<&mut Peer> {
        if !self.peers.contains_key(&peer) && self.peers.len() >= limit::MEMBERS_MAX {
            let (&evicted, _) =
                self.peers.iter().find(|(id, p)| !p.is_linked && !view.nodes.contains_key(id))?;
            self.remove_peer(evicted);
        }
        Some(self.peers.entry(peer).or_default())
    }

    /// Adds addresses for a peer. A new address is dialled promptly, at most once a second; a known address
    /// does not change the schedule.
    fn add_addresses(
        &mut self,
        ctx: &mut Context,
        view: &LinksView<'_>,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) {
        let now = ctx.now.mono;
        let Some(entry) = self.peers.get_mut(&peer) else { return };
        let is_new = entry.add_known_addresses(addresses);
        let is_unscheduled = entry.next_dial_at.is_none() && !entry.is_known_only_from_discovery;
        if entry.is_linked || !(is_new || is_unscheduled) {
            return;
        }
        entry.dial_attempts = 0;
        entry.schedule_dial_no_later_than(
            entry.last_dialled_at.map_or(now, |at| now.max(at + DIAL_BACKOFF.initial_delay)),
        );
        self.unlinked_peers.insert(peer);
        self.next_dial_at = now;
        self.dial_unlinked_peers(ctx, view);
    }

    /// Exempts a peer from the slow rotation in which lost peers are dialled, because it is known to be alive
    /// or is a fellow voter. The peer's own backoff still applies.
    pub fn prioritize_dial(&mut self, peer: NodeId) {
        if let Some(entry) = self.peers.get_mut(&peer)
            && let Some(at) = entry.next_dial_at
        {
            entry.is_likely_alive = true;
            self.next_dial_at = self.next_dial_at.min(at);
        }
    }

    /// Stores the addresses from a node's new record, which is also evidence that the node is alive. Returns
    /// whether the node is linked.
    pub fn on_addresses_published(
        &mut self,
        ctx: &Context,
        node: NodeId,
        addresses: Arc<[SocketAddr]>,
    ) -> bool {
        let peer = self.peers.entry(node).or_default();
        peer.published_addresses = addresses;
        peer.is_known_only_from_discovery = false;
        if !peer.is_linked {
            let head_start = if ctx.me < node { Duration::ZERO } else { HIGHER_ID_DIAL_DELAY };
            peer.schedule_dial_no_later_than(ctx.now.mono + head_start);
            self.next_dial_at = ctx.now.mono;
            self.unlinked_peers.insert(node);
        }
        peer.is_linked
    }

    /// Sets a peer's zone: `Some` for another zone, `None` for this one. Returns whether the peer is known
    /// and its zone changed.
    pub fn set_zone(&mut self, node: NodeId, remote_zone: Option<&str>) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        self.has_seen_remote_peer |= remote_zone.is_some();
        let has_changed = peer.remote_zone.as_deref() != remote_zone;
        if has_changed {
            peer.remote_zone = remote_zone.map(str::to_owned);
        }
        has_changed
    }

    /// Requests a new evaluation of the dial schedule, because the set of peers to dial may have changed.
    pub fn reschedule_dials(&mut self, now: Mono) {
        self.next_dial_at = now;
    }

    /// Dials the peers that should be linked and are not.
    pub fn dial_unlinked_peers(&mut self, ctx: &mut Context, view: &LinksView<'_>) {
        if ctx.now.mono < self.next_dial_at || self.unlinked_peers.is_empty() {
            return;
        }
        // A node on scheduled links waits for a host to dial it.
        if view.is_on_scheduled_links && !self.must_dial_for_first_contact(ctx, view) {
            return;
        }
        // Once a zone has gateways, only they link to other zones.
        let links_across_zones = view.queries.must_link_to_other_zones();
        self.dial_due_peers(ctx, view, links_across_zones);
        let next = self
            .unlinked_peers
            .iter()
            .filter_map(|node| self.next_dial_time(view, *node, links_across_zones));
        self.next_dial_at = next.min().unwrap_or(NO_DIAL_SCHEDULED);
    }

    /// Returns whether this node is in one of its scheduled passes and has had no link since it started. In
    /// that case it must dial other nodes itself, because they may not have its pass schedule yet.
    fn must_dial_for_first_contact(&self, ctx: &Context, view: &LinksView<'_>) -> bool {
        let own = view.nodes.get(&ctx.me).and_then(|info| info.plan.as_ref()?.passes.as_deref());
        let now = ctx.wall_time();
        !self.has_ever_linked() && own.into_iter().flatten().any(|pass| pass.begins <= now && now < pass.ends)
    }

    /// Returns the earliest time at which a peer may be dialled, unless new information about it arrives.
    fn next_dial_time(&self, view: &LinksView<'_>, node: NodeId, links_across_zones: bool) -> Option<Mono> {
        let peer = self.peers.get(&node).filter(|peer| peer.should_link(links_across_zones))?;
        let rotation_at = if is_peer_lost(view, node, peer, self.is_isolated()) {
            self.rotations[rotation_of(view, node, peer, self.is_isolated())].next_dial_at()
        } else if peer.is_lost_voter() {
            self.next_lost_voter_dial_at
        } else {
            Mono(0)
        };
        peer.next_dial_at.filter(|_| peer.has_address()).map(|at| at.max(rotation_at))
    }

    /// Dials the peers that are due.
    ///
    /// A new node record makes a peer due immediately. An unreachable member that publishes a record every
    /// second is therefore dialled every second by each node that lost it.
    fn dial_due_peers(&mut self, ctx: &mut Context, view: &LinksView<'_>, links_across_zones: bool) {
        let (now, is_isolated) = (ctx.now.mono, self.is_isolated());
        let due = |id: &NodeId| {
            let peer = self.peers.get(id).filter(|peer| peer.should_link(links_across_zones))?;
            let due_at = peer.next_dial_at.filter(|at| *at <= now)?;
            let rotation = is_peer_lost(view, *id, peer, is_isolated)
                .then(|| &self.rotations[rotation_of(view, *id, peer, is_isolated)]);
            Some((rotation.map(|rotation| rotation.distance_to(ctx.me, *id)), due_at, *id))
        };
        let mut due: Vec<_> = self.unlinked_peers.iter().filter_map(due).collect();
        due.sort_unstable();
        for (_, _, node) in due {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            let is_lost = is_peer_lost(view, node, peer, is_isolated);
            let rotation = &mut self.rotations[rotation_of(view, node, peer, is_isolated)];
            if (is_lost && now < rotation.next_dial_at()) || !peer.has_address() {
                continue;
            }
            if is_lost {
                let pause = if is_isolated {
                    ISOLATED_DIAL_BACKOFF.delay_after_failures(self.dials_while_isolated)
                } else {
                    DIAL_BACKOFF.max_delay
                };
                rotation.on_dial(ctx.me, node, now + pause);
                self.dials_while_isolated =
                    if is_isolated { self.dials_while_isolated.saturating_add(1) } else { 0 };
            }
            if peer.is_lost_voter() {
                if now < self.next_lost_voter_dial_at {
                    continue;
                }
                self.next_lost_voter_dial_at = now + LOST_VOTER_DIAL_INTERVAL;
            }
            peer.is_likely_alive = false;
            peer.dial_attempts = peer.dial_attempts.saturating_add(1);
            let is_last =
                peer.is_known_only_from_discovery && peer.dial_attempts >= DISCOVERED_PEER_DIALS_MAX;
            let pause = DIAL_BACKOFF.delay_after_failures(peer.dial_attempts);
            let pause =
                if peer.is_pinned_remote_voter { pause.min(REMOTE_VOTER_DIAL_DELAY_MAX) } else { pause };
            peer.next_dial_at = (!is_last).then(|| now + pause);
            peer.last_dialled_at = Some(now);
            let addresses = peer.addresses();
            if view.is_certificate_expired || view.is_certificate_future_dated {
                ctx.emit(Output::AskRenewal { peer: node, addresses: addresses.clone() });
            }
            if !view.is_certificate_expired || !peer.is_in_other_zone() {
                ctx.emit(Output::Dial { peer: node, addresses });
            }
        }
    }

    fn is_isolated(&self) -> bool {
        self.unlinked_peers.len() == self.peers.len()
    }

    /// Resets the dial backoff and dials all unlinked peers immediately. Called once the cause of failed
    /// dials is fixed.
    pub fn redial_all(&mut self, ctx: &mut Context, view: &LinksView<'_>) {
        let should_dial = |peer: &&mut Peer| peer.next_dial_at.is_some() || peer.is_known_only_from_discovery;
        for peer in self.peers.values_mut().filter(|peer| !peer.is_linked).filter(should_dial) {
            peer.dial_attempts = 0;
            peer.schedule_dial_no_later_than(ctx.now.mono);
        }
        self.next_dial_at = ctx.now.mono;
        self.dial_unlinked_peers(ctx, view);
    }

    /// Returns whether any peer has been linked since this node started.
    pub fn has_ever_linked(&self) -> bool {
        self.peers.values().any(|peer| peer.was_ever_linked)
    }

    /// Returns the peers selected by `is_missing` that did not respond to dials, with the addresses that were
    /// tried.
    pub fn unreachable_peers(
        &self,
        ctx: &Context,
        is_missing: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Vec<SocketAddr>)> {
        if ctx.now.mono < ctx.started_at + UNREACHABLE_REPORT_STARTUP_DELAY {
            return Vec::new();
        }
        let unlinked = self.unlinked_peers.iter().filter(|node| is_missing(**node));
        let dialled = unlinked.filter_map(|node| Some((*node, self.peers.get(node)?)));
        let dialled = dialled.filter(|(_, peer)| peer.dial_attempts > 0);
        dialled.map(|(node, peer)| (node, peer.addresses())).collect()
    }

    /// Records that membership reported a peer as up. Returns the number of consecutive such reports that
    /// were less than `within` apart, or `None` if the peer is unknown.
    pub fn record_join_and_count_recent(&mut self, now: Mono, peer: NodeId, within: Duration) -> Option<u32> {
        let peer = self.peers.get_mut(&peer)?;
        let (before, times) = peer.last_join_time_and_count;
        let flaps = times > 0 && before + within > now;
        peer.last_join_time_and_count = (now, if flaps { times.saturating_add(1) } else { 1 });
        Some(peer.last_join_time_and_count.1)
    }

    /// Removes a peer whose key was revoked.
    pub fn remove_revoked_peer(&mut self, peer: NodeId) {
        self.introductions.finish(peer);
        self.remove_peer(peer);
    }

    /// Removes a peer, so that it is no longer dialled.
    pub fn remove_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.unlinked_peers.remove(&peer);
    }
}
