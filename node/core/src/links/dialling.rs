//! Which peers to dial and when: those without a link, the ones with a recent record first.

use super::Links;
use super::view::View;
use crate::common::Backoff;
use crate::context::Context;
use crate::io::Output;
use orbweave_model::{Mono, NodeId, limit};
use orbweave_state::membership::MemberState;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Between two attempts to reach a node, doubling up to what is between two to reach any of
/// those that are lost, in turn: an attempt that nobody answers sends four kilobytes.
const DIAL_AGAIN: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(60) };
/// Between two attempts to reach any of those that are lost while there is no link at all: another process with
/// this node's key may have taken them, and only over a link is that found out.
const DIAL_ALONE: Backoff = Backoff { first: Duration::from_secs(2), longest: DIAL_AGAIN.longest };
/// The longest pause between two attempts to reach a voter in another zone: stores may wait for it.
const DIAL_PINNED_MAX: Duration = Duration::from_secs(16);
/// A node that starts finds the others within this, or reports those that it does not reach.
const SEEKS: Duration = Duration::from_secs(5);
/// Attempts after which a node counts as lost, if membership does not say so before.
const SOUGHT: u32 = 6;
/// Attempts after which a discovered peer that never linked is no longer dialled: about half a minute.
const DISCOVERED_ATTEMPTS_MAX: u32 = 5;
/// Links that went within this time went for the same reason.
const TOGETHER: Duration = Duration::from_secs(30);
/// The node with the higher id leaves the other this head start, so that most
/// pairs are dialled once.
const DIAL_SECOND: Duration = Duration::from_secs(2);

/// Nobody is to be dialled before something new is heard.
const NEVER: Mono = Mono(u64::MAX);

/// What this node knows of the way to another.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub is_linked: bool,
    /// Its zone, where that is another than this node's.
    pub zone: Option<String>,
    was_linked: bool,
    pub rtt: Option<Duration>,
    pub last_seen: Option<Mono>,
    /// Addresses from configuration and discovery, the most recently reported last.
    found: Vec<SocketAddr>,
    /// A `--peer` flag or a ticket named it.
    is_configured: bool,
    /// It is a voter in another zone, so it is dialled although this node is no gateway.
    is_pinned: bool,
    /// Only discovery reported it, so it may belong to another mesh.
    is_only_discovered: bool,
    /// The addresses in its last record, also after that expired.
    published: Arc<[SocketAddr]>,
    attempts: u32,
    next_dial: Option<Mono>,
    dialled_at: Option<Mono>,
    /// When its link went, until it is back.
    gone_at: Option<Mono>,
    /// When it came up last as a member, and how often, one soon after the other.
    came: (Mono, u32),
    /// There was a sign that it is alive since it was dialled last.
    is_expected: bool,
}

impl Peer {
    pub fn is_remote(&self) -> bool {
        self.zone.is_some()
    }

    /// Between zones only gateways talk, and the users of voters.
    fn is_wanted(&self, speaks_remotely: bool) -> bool {
        !self.is_remote() || speaks_remotely || self.is_pinned
    }

    fn has_address(&self) -> bool {
        !self.found.is_empty() || !self.published.is_empty()
    }

    /// Adds addresses, evicting those that were reported least recently. Returns whether any is new.
    fn add_found(&mut self, addresses: Vec<SocketAddr>) -> bool {
        let mut is_new = false;
        for address in addresses.into_iter().take(limit::ADDRESSES_MAX) {
            is_new |= !self.found.contains(&address) && !self.published.contains(&address);
            self.found.retain(|known| *known != address);
            self.found.push(address);
        }
        self.found.drain(..self.found.len().saturating_sub(limit::ADDRESSES_MAX));
        is_new
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let all: BTreeSet<SocketAddr> = self.found.iter().chain(&*self.published).copied().collect();
        all.into_iter().collect()
    }

    /// There is a sign that it is alive: it is dialled at this time if not before, and waits for no turn.
    fn dial_by(&mut self, at: Mono) {
        self.is_expected = true;
        self.next_dial = Some(self.next_dial.map_or(at, |due| due.min(at)));
    }
}

impl Links {
    /// A link to a peer is up. Whether there was one before.
    pub fn on_up(&mut self, now: Mono, peer: NodeId, rtt: Duration) -> bool {
        let entry = self.peers.entry(peer).or_default();
        let again = std::mem::replace(&mut entry.was_linked, true);
        let gone_at = entry.gone_at.take();
        entry.is_linked = true;
        entry.is_only_discovered = false;
        entry.rtt = Some(rtt);
        entry.attempts = 0;
        entry.next_dial = None;
        entry.last_seen = Some(now);
        self.unlinked.remove(&peer);
        self.dials_alone = 0;
        if let Some(gone_at) = gone_at {
            self.dial_who_went_at(now, gone_at);
        }
        again
    }

    /// A peer is back: others whose links went at the same time went for the same reason, and may be back
    /// too.
    fn dial_who_went_at(&mut self, now: Mono, at: Mono) {
        let together = |gone: Mono| gone.since(at).max(at.since(gone)) < TOGETHER;
        for peer in self.peers.values_mut().filter(|peer| peer.gone_at.is_some_and(together)) {
            peer.dial_by(now);
        }
        self.next_dials = now;
    }

    /// A link is down. Whether its peer is known.
    pub fn on_down(&mut self, now: Mono, peer: NodeId) -> bool {
        self.strangers.remove(&peer);
        let Some(entry) = self.peers.get_mut(&peer) else { return false };
        entry.is_linked = false;
        entry.next_dial = Some(now + DIAL_AGAIN.first);
        entry.gone_at = Some(now);
        self.unlinked.insert(peer);
        self.next_dials = now;
        true
    }

    /// The round trip to a peer was measured. Whether the peer is known.
    pub fn on_rtt(&mut self, peer: NodeId, rtt: Duration) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.map(|peer| peer.rtt = Some(rtt)).is_some()
    }

    /// A peer sent something other than a heartbeat. Whether it is known.
    pub fn on_seen(&mut self, now: Mono, peer: NodeId) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.map(|peer| peer.last_seen = Some(now)).is_some()
    }

    /// A node may be at these addresses. It is dialled until it responds.
    pub fn on_found(&mut self, ctx: &mut Context, view: &View<'_>, peer: NodeId, addresses: Vec<SocketAddr>) {
        let Some(entry) = self.entry(view, peer) else { return };
        (entry.is_configured, entry.is_only_discovered) = (true, false);
        self.add_addresses(ctx, view, peer, addresses);
    }

    /// Discovery found a node, possibly of another mesh, at these addresses.
    pub fn on_discovered(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) {
        let is_unknown = !self.peers.contains_key(&peer);
        let Some(entry) = self.entry(view, peer) else { return };
        entry.is_only_discovered |= is_unknown;
        self.add_addresses(ctx, view, peer, addresses);
    }

    /// The entry of a peer, created if there is capacity. A peer with neither link nor record is evicted for it.
    fn entry(&mut self, view: &View<'_>, peer: NodeId) -> Option<&mut Peer> {
        if !self.peers.contains_key(&peer) && self.peers.len() >= limit::MEMBERS_MAX {
            let (&gone, _) =
                self.peers.iter().find(|(id, p)| !p.is_linked && !view.nodes.contains_key(id))?;
            self.remove(gone);
        }
        Some(self.peers.entry(peer).or_default())
    }

    /// A new address is dialled promptly, at most once a second. A known one does not change the schedule.
    fn add_addresses(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        peer: NodeId,
        addresses: Vec<SocketAddr>,
    ) {
        let now = ctx.now.mono;
        let Some(entry) = self.peers.get_mut(&peer) else { return };
        let is_new = entry.add_found(addresses);
        let is_unscheduled = entry.next_dial.is_none() && !entry.is_only_discovered;
        if entry.is_linked || !(is_new || is_unscheduled) {
            return;
        }
        entry.attempts = 0;
        entry.dial_by(entry.dialled_at.map_or(now, |at| now.max(at + DIAL_AGAIN.first)));
        self.unlinked.insert(peer);
        self.next_dials = now;
        self.dial(ctx, view);
    }

    /// A peer is provably alive, or a fellow voter: it keeps its backoff, but does not wait for a turn among the lost peers.
    pub fn on_heard(&mut self, peer: NodeId) {
        if let Some(entry) = self.peers.get_mut(&peer)
            && let Some(at) = entry.next_dial
        {
            entry.is_expected = true;
            self.next_dials = self.next_dials.min(at);
        }
    }

    /// A new record has a node's addresses, and is a sign that it is alive. Whether it is linked.
    pub fn on_published(&mut self, ctx: &Context, node: NodeId, addresses: Arc<[SocketAddr]>) -> bool {
        let peer = self.peers.entry(node).or_default();
        peer.published = addresses;
        peer.is_only_discovered = false;
        if !peer.is_linked {
            let head_start = if ctx.me < node { Duration::ZERO } else { DIAL_SECOND };
            peer.dial_by(ctx.now.mono + head_start);
            self.next_dials = ctx.now.mono;
            self.unlinked.insert(node);
        }
        peer.is_linked
    }

    /// Keeps a link to a voter in another zone.
    pub fn pin(&mut self, ctx: &Context, node: NodeId, zone: &str, addresses: Vec<SocketAddr>) {
        let peer = self.peers.entry(node).or_default();
        let is_new = !std::mem::replace(&mut peer.is_pinned, true) | peer.add_found(addresses);
        if is_new && !peer.is_linked {
            peer.dial_by(peer.dialled_at.map_or(ctx.now.mono, |at| ctx.now.mono.max(at + DIAL_AGAIN.first)));
            self.next_dials = ctx.now.mono;
            self.unlinked.insert(node);
        }
        // A linked peer reports its zone itself, and is greeted then.
        if !peer.is_linked && peer.zone.is_none() {
            self.set_zone(node, Some(zone));
        }
        self.pinned.insert(node);
    }

    /// Stops seeking the pinned peers other than these.
    pub fn keep_pinned(&mut self, kept: &BTreeSet<NodeId>) {
        for node in self.pinned.extract_if(.., |node| !kept.contains(node)) {
            self.peers.get_mut(&node).into_iter().for_each(|peer| peer.is_pinned = false);
        }
    }

    pub fn has_pinned(&self) -> bool {
        !self.pinned.is_empty()
    }

    /// A node is of this zone, or of another one. Whether that is news of a peer.
    pub fn set_zone(&mut self, node: NodeId, other: Option<&str>) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        self.has_met_remote |= other.is_some();
        let is_news = peer.zone.as_deref() != other;
        if is_news {
            peer.zone = other.map(str::to_owned);
        }
        is_news
    }

    /// Another set of peers may have to be dialled.
    pub fn review_dials(&mut self, now: Mono) {
        self.next_dials = now;
    }

    /// Dials the peers that should be linked and are not.
    pub fn dial(&mut self, ctx: &mut Context, view: &View<'_>) {
        if ctx.now.mono < self.next_dials || self.unlinked.is_empty() {
            return;
        }
        // One on scheduled links waits for a host to call.
        if view.is_scheduled && !self.introduces_itself(ctx, view) {
            return;
        }
        // Between zones gateways talk, once a zone has any.
        let speaks_remotely = view.others.speaks_remotely();
        self.dial_who_is_due(ctx, view, speaks_remotely);
        let next = self.unlinked.iter().filter_map(|node| self.dials_at(view, *node, speaks_remotely));
        self.next_dials = next.min().unwrap_or(NEVER);
    }

    /// Whether this node is in a pass that was agreed on, and met nobody since it started: others may not know
    /// its passes yet.
    fn introduces_itself(&self, ctx: &Context, view: &View<'_>) -> bool {
        let own = view.nodes.get(&ctx.me).and_then(|info| info.plan.as_ref()?.passes.as_deref());
        let now = ctx.wall();
        !self.has_met_any() && own.into_iter().flatten().any(|pass| pass.begins <= now && now < pass.ends)
    }

    /// When a peer is dialled, if nothing new is heard of it; or when to look again.
    fn dials_at(&self, view: &View<'_>, node: NodeId, speaks_remotely: bool) -> Option<Mono> {
        let peer = self.peers.get(&node).filter(|peer| peer.is_wanted(speaks_remotely))?;
        let turn = if is_lost(view, node, peer, self.is_alone()) {
            self.next_lost[usize::from(peer.is_remote())]
        } else {
            Mono(0)
        };
        peer.next_dial.filter(|_| peer.has_address()).map(|at| at.max(turn))
    }

    /// Dials peers whose turn it is. A new node record makes it a peer's turn at once, so a member
    /// that cannot be reached and publishes one each second is dialled as often by every node that
    /// lost it.
    fn dial_who_is_due(&mut self, ctx: &mut Context, view: &View<'_>, speaks_remotely: bool) {
        let now = ctx.now.mono;
        let due = |id: &NodeId| {
            let peer = self.peers.get(id).filter(|peer| peer.is_wanted(speaks_remotely))?;
            Some((peer.next_dial.filter(|at| *at <= now)?, *id))
        };
        let mut due: Vec<(Mono, NodeId)> = self.unlinked.iter().filter_map(due).collect();
        due.sort_unstable();
        let is_alone = self.is_alone();
        for (_, node) in due {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            let is_lost = is_lost(view, node, peer, is_alone);
            // Gateways of other zones do not wait behind all the dead of this one.
            let next_lost = &mut self.next_lost[usize::from(peer.is_remote())];
            if (is_lost && now < *next_lost) || !peer.has_address() {
                continue;
            }
            if is_lost {
                let pause = if is_alone { DIAL_ALONE.after(self.dials_alone) } else { DIAL_AGAIN.longest };
                *next_lost = now + pause;
                self.dials_alone = if is_alone { self.dials_alone.saturating_add(1) } else { 0 };
            }
            peer.is_expected = false;
            peer.attempts = peer.attempts.saturating_add(1);
            let is_last = peer.is_only_discovered && peer.attempts >= DISCOVERED_ATTEMPTS_MAX;
            let pause = DIAL_AGAIN.after(peer.attempts);
            let pause = if peer.is_pinned { pause.min(DIAL_PINNED_MAX) } else { pause };
            peer.next_dial = (!is_last).then(|| now + pause);
            peer.dialled_at = Some(now);
            let addresses = peer.addresses();
            ctx.emit(if view.may_only_renew {
                Output::AskRenewal { peer: node, addresses }
            } else {
                Output::Dial { peer: node, addresses }
            });
        }
    }

    fn is_alone(&self) -> bool {
        self.unlinked.len() == self.peers.len()
    }

    /// The cause of failed dials is mended: every peer is dialled at once.
    pub fn dial_all_again(&mut self, ctx: &mut Context, view: &View<'_>) {
        let is_sought = |peer: &&mut Peer| peer.next_dial.is_some() || peer.is_only_discovered;
        for peer in self.peers.values_mut().filter(|peer| !peer.is_linked).filter(is_sought) {
            peer.attempts = 0;
            peer.dial_by(ctx.now.mono);
        }
        self.next_dials = ctx.now.mono;
        self.dial(ctx, view);
    }

    /// Whether any peer was linked since this node started.
    pub fn has_met_any(&self) -> bool {
        self.peers.values().any(|peer| peer.was_linked)
    }

    /// Those of some nodes that do not answer where they are known to be, with the addresses that were tried.
    pub fn sought_in_vain(
        &self,
        ctx: &Context,
        is_missed: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Vec<SocketAddr>)> {
        if ctx.now.mono < ctx.began + SEEKS {
            return Vec::new();
        }
        let unlinked = self.unlinked.iter().filter(|node| is_missed(**node));
        let sought = unlinked.filter_map(|node| Some((*node, self.peers.get(node)?)));
        let sought = sought.filter(|(_, peer)| peer.attempts > 0);
        sought.map(|(node, peer)| (node, peer.addresses())).collect()
    }

    /// A peer came up as a member. How often it did, each time within so long after the one before; None if
    /// it is not known.
    pub fn count_arrival(&mut self, now: Mono, peer: NodeId, within: Duration) -> Option<u32> {
        let peer = self.peers.get_mut(&peer)?;
        let (before, times) = peer.came;
        let flaps = times > 0 && before + within > now;
        peer.came = (now, if flaps { times.saturating_add(1) } else { 1 });
        Some(peer.came.1)
    }

    /// A node's key was revoked.
    pub fn evict(&mut self, peer: NodeId) {
        self.strangers.remove(&peer);
        self.remove(peer);
    }

    /// There is no link to a peer any more, and none is to be sought.
    pub fn remove(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.unlinked.remove(&peer);
    }
}

/// Whether a peer waits for its turn among all that are lost. While this node has no link, a configured peer
/// does not: behind NAT it may be the only one that can be dialled.
fn is_lost(view: &View<'_>, node: NodeId, peer: &Peer, is_alone: bool) -> bool {
    let is_down = || matches!(view.others.state(node), MemberState::Down | MemberState::Left);
    let skips_the_queue = peer.is_expected || peer.is_pinned || (is_alone && peer.is_configured);
    !skips_the_queue && (peer.attempts >= SOUGHT || is_down())
}
