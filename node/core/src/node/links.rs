//! Links and members, what links see of the rest of the node, and what a change of either means for it.

use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::durability::extension::Extension;
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::links::view::{Others, View};
use crate::links::{Changes, Links};
use crate::message::{Load, Message};
use crate::node::Node;
use crate::node::records::{Way, in_a_datagram};
use crate::placer::{SETTLE, SETTLE_RENEWED};
use crate::protocol::body::NodeBody;
use crate::zones::Zones;
use orbweave_model::{Mono, NodeId, Wall, limit, wire};
use orbweave_state::membership::{self, DownCause, MemberState, Membership};
use orbweave_state::sync::WireVersion;
use orbweave_trust::Certificate;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// What a member said of its load is repeated every ten seconds; after three of these it is
/// as good as unknown.
const LOAD_HOLDS: Duration = Duration::from_secs(30);
/// A peer that did not introduce itself within this time counts as one of this zone.
const INTRODUCED: Duration = Duration::from_secs(1);

impl Node {
    /// Has links do something, with a view of the rest of the node, and does what follows from that.
    pub(crate) fn with_links<T>(&mut self, act: impl FnOnce(&mut Links, &mut Context, &View<'_>) -> T) -> T {
        let rest = Rest {
            membership: &self.membership,
            certificates: &self.certificates,
            catalogue: &self.catalogue,
            zones: &self.zones,
            zone: &self.info.zone,
        };
        let view = View {
            nodes: &self.nodes,
            is_scheduled: self.is_intermittent(),
            is_sure: self.placer.is_settled() && !self.membership.in_self_doubt(),
            may_only_renew: self.may_only_renew(),
            others: &rest,
        };
        let result = act(&mut self.links, &mut self.ctx, &view);
        let Changes { touched, lost } = self.links.take_changes();
        touched.into_iter().for_each(|node| self.enqueue_claims_of(node));
        for (node, is_lost) in lost {
            if is_lost {
                self.partition.on_lost(node, self.ctx.now.mono);
            } else {
                self.partition.on_found(node);
            }
        }
        result
    }

    /// Whether this node itself is on scheduled links.
    pub(crate) fn is_intermittent(&self) -> bool {
        self.info.is_scheduled()
    }

    pub(crate) fn on_link_up(&mut self, peer: NodeId, rtt: Duration) {
        let again = self.links.on_up(self.ctx.now.mono, peer, rtt);
        self.messages.on_link_up(peer);
        self.membership.set_rtt(peer, rtt);
        self.learn_place(peer, rtt);
        self.ctx.notify(
            Event::new(EventKind::LinkUp, format!("a link to {} is up", self.name(peer))).about(peer),
        );
        if self.is_intermittent() {
            if self.host_up(peer) {
                self.introduce_to(peer);
            }
            return;
        }
        if self.links.is_scheduled(peer) {
            self.queue.enqueue_on_each_node(&self.catalogue);
            return self.introduce_to(peer);
        }
        if self.nodes.contains_key(&peer) {
            self.introduce_to(peer);
            self.greet(peer, again);
            self.with_jobs(|jobs, ctx, view| jobs.ask_for_forgotten(ctx, view, peer));
            self.membership.announce(self.ctx.now.mono, peer);
        } else if self.links.is_remote(peer) {
            self.introduce_to(peer);
            self.greet_remote(peer, again);
        } else {
            // Which records are compared depends on its zone, which it publishes.
            self.introduce_to(peer);
            self.links.add_stranger(peer, self.ctx.now.mono, again);
        }
    }

    /// A peer that did not introduce itself in time counts as one of this zone.
    pub(crate) fn greet_strangers(&mut self) {
        for (peer, again) in self.links.take_strangers(self.ctx.now.mono, INTRODUCED) {
            self.greet(peer, again);
        }
    }

    /// A new link to another zone: records for the whole mesh are compared at once.
    pub(crate) fn greet_remote(&mut self, peer: NodeId, again: bool) {
        self.await_remote_reminder();
        self.zones.request_review();
        self.ctx.emit(Output::RoutesChanged);
        self.zones.on_link(self.ctx.now.mono, peer);
        if !again || self.ctx.me < peer {
            self.sync_with(peer);
        }
    }

    /// A new link within the zone: one side may begin a reconciliation.
    fn greet(&mut self, peer: NodeId, again: bool) {
        if self.sync.on_link(&mut self.ctx, peer, again) {
            self.sync_with(peer);
        }
    }

    /// Sends this node's record to a peer.
    pub(crate) fn introduce_to(&mut self, peer: NodeId) {
        let Some(own) = self.records.own(self.ctx.me) else { return };
        self.ctx.emit(match in_a_datagram(own) {
            Some(bytes) => Output::Datagram { to: peer, bytes },
            // A long table of passes makes it too large for a datagram.
            None => super::voters::output(peer, &Extension::Record(own.bytes().to_vec().into())),
        });
    }

    pub(crate) fn on_link_down(&mut self, peer: NodeId) {
        if self.links.on_down(self.ctx.now.mono, peer) {
            if self.links.is_remote(peer) {
                self.zones.request_review();
            }
            let event = Event::new(EventKind::LinkDown, format!("the link to {} is down", self.name(peer)));
            self.ctx.notify(event.about(peer));
        }
        self.messages.on_link_down(&self.ctx, peer);
        for id in self.sync.on_link_down(peer) {
            self.exchanged(id, false);
        }
        if self.is_intermittent() {
            self.host_down(peer);
        } else if self.links.is_scheduled(peer) {
            self.links.remove(peer);
        }
    }

    pub(crate) fn on_rtt(&mut self, peer: NodeId, rtt: Duration) {
        if self.links.on_rtt(peer, rtt) {
            self.membership.set_rtt(peer, rtt);
            self.zones.set_rtt(peer, rtt);
            self.learn_place(peer, rtt);
        }
    }

    pub(crate) fn on_found(&mut self, peer: NodeId, addresses: Vec<SocketAddr>) {
        if self.may_dial(peer) {
            self.with_links(|links, ctx, view| links.on_found(ctx, view, peer, addresses));
        }
    }

    pub(super) fn may_dial(&self, peer: NodeId) -> bool {
        peer != self.ctx.me && !self.authority.is_revoked(&peer.into())
    }

    /// Members that are missed and do not answer where they are known to be. One that left in order is missed by a
    /// node that has met nobody since it started: all may have moved meanwhile.
    pub(crate) fn sought_in_vain(&self) -> Vec<(NodeId, Vec<SocketAddr>)> {
        let has_met_any = self.links.has_met_any();
        let is_missed = |node: NodeId| {
            let info = self.nodes.get(&node).filter(|info| !info.is_scheduled());
            info.is_some_and(|info| info.left != Some(true) || !has_met_any)
        };
        self.links.sought_in_vain(&self.ctx, is_missed)
    }

    pub(crate) fn on_node_info(&mut self, node: NodeId, body: &NodeBody, heard: Wall) {
        let info = &body.info;
        let swims = !info.is_scheduled() && !self.is_intermittent();
        if swims {
            self.membership.set_known_generation(node, info.generation);
        }
        self.with_links(|links, ctx, view| links.on_plan(ctx, view, node, (info, heard)));
        // Our own is the one that we show at the door, whatever we published before; and most
        // records show the one that is known.
        let shown = self.nodes.get(&node).is_some_and(|old| old.certificate == info.certificate);
        if node != self.ctx.me
            && !(shown && self.certificates.contains_key(&node))
            && let Ok(certificate) = orbweave_trust::Certificate::verify(
                &info.certificate,
                &self.authority,
                self.ctx.wall(),
                &*self.ctx.check,
            )
        {
            self.certificates.insert(node, body.share(certificate));
        }
        let previous =
            info.lives_ms.is_none() && self.nodes.get(&node).is_none_or(|old| old.lives_ms.is_some());
        let before = self.nodes.get(&node).map(|old| &old.labels);
        let (known, labels_changed) = (before.is_some(), before.is_none_or(|old| *old != info.labels));
        if node != self.ctx.me && !self.nodes.keys().any(|other| *other != self.ctx.me) {
            // The first record of another node: its claims may be here before its heartbeats.
            self.placer.pause(self.ctx.now.mono, SETTLE);
        }
        self.nodes.insert(node, info.clone());
        if previous {
            // It forgets sooner than this node meant to say again what it is.
            self.next_refresh = self.next_refresh.min(self.refresh_due());
        }
        if node == self.ctx.me {
            if labels_changed {
                self.enqueue_all();
            }
            return;
        }
        if !known {
            self.zones.request_review();
            self.enqueue_claims_of(node);
        }
        if labels_changed {
            self.queue.enqueue_on_each_node(&self.catalogue);
        }
        if !swims {
            return;
        }
        self.links.set_zone(node, None);
        if self.links.on_published(&self.ctx, node, body.addresses.clone()) {
            self.membership.announce(self.ctx.now.mono, node);
            if let Some(again) = self.links.remove_stranger(node) {
                self.greet(node, again);
            }
        }
    }

    /// Whether it concerned anything but membership.
    pub(crate) fn on_datagram(&mut self, from: NodeId, bytes: &[u8]) -> bool {
        let Ok(message) = Message::decode(bytes) else { return false };
        // Most are this. The link vouches for who sent it, and membership refuses
        // evicted nodes.
        if let Message::Membership(bytes) = message {
            if !self.is_intermittent() && !self.links.is_scheduled(from) && !self.links.is_remote(from) {
                // A peer that sends nonsense harms nobody but itself.
                let _ = self.membership.handle_datagram(self.ctx.now.mono, from, bytes);
            }
            return false;
        }
        if let Message::Between(bytes) = message {
            self.zones.on_datagram(self.ctx.now.mono, from, bytes);
            return true;
        }
        if !self.links.on_seen(self.ctx.now.mono, from) {
            return false;
        }
        if let Message::Registers(bytes) = message {
            return self.on_letter(from, bytes);
        }
        match message {
            Message::Membership(_) | Message::Between(_) | Message::Registers(_) => {}
            // Slots are placed within a zone.
            Message::Offer(_) | Message::Answer(_) if self.links.is_remote(from) => {}
            // So is exclusive work lent.
            Message::LeaseRequest(_) | Message::LeaseAnswer(_) if self.links.is_remote(from) => {}
            Message::LeaseRequest(request) => {
                self.with_leases(|leases, ctx, view| leases.on_lease_request(ctx, view, from, request));
            }
            Message::LeaseAnswer(answer) => {
                self.with_leases(|leases, ctx, _| leases.on_lease_answer(ctx, from, answer));
            }
            Message::Offer(offer) => self.on_offer(from, offer),
            Message::Answer(answer) => self.on_answer(from, &answer),
            Message::Record(bytes) => self.take_all(vec![bytes.to_vec()], self.way_of(from)),
            // The version before knows no rumours, and reads over them.
            Message::Rumour(_) | Message::Ask(_) if self.speaks != WireVersion::Current => {}
            Message::Rumour(bytes) => {
                self.with_sync(|sync, ctx, view| sync.on_rumour(ctx, view, from, bytes))
            }
            Message::Ask(bytes) => {
                if self.with_sync(|sync, ctx, view| sync.on_ask(ctx, view, from, bytes)) {
                    self.exchange_soon();
                }
            }
        }
        true
    }

    /// How records come that a peer sends to this node alone.
    pub(super) fn way_of(&self, peer: NodeId) -> Way {
        if self.links.is_scheduled(peer) {
            Way::Scheduled
        } else if self.links.is_remote(peer) {
            Way::Remote
        } else {
            Way::Direct
        }
    }

    /// Carries out what membership wants, and reacts to what it found; whether it found
    /// anything.
    pub(crate) fn drain_membership(&mut self) -> bool {
        let mut found = false;
        while let Some(output) = self.membership.poll_output() {
            match output {
                membership::Output::Send { to, bytes } => {
                    let bytes = Message::Membership(&bytes).encode();
                    self.ctx.emit(Output::Datagram { to, bytes });
                }
                membership::Output::Event(event) => {
                    found = true;
                    self.on_member(event);
                }
            }
        }
        found
    }

    fn on_member(&mut self, event: membership::Event) {
        use membership::Event as E;
        self.zones.request_review();
        match &event {
            E::Up { node, came, .. } => {
                self.partition.on_found(*node);
                if *came {
                    self.partition.on_new(*node, self.ctx.now.mono);
                }
                self.enqueue_claims_of(*node);
                // A member that was suspected or accused still has its slots.
                if *came {
                    self.on_newcomer(*node);
                }
                self.queue.enqueue_on_each_node(&self.catalogue);
            }
            E::Down { node, .. } | E::Left { node } => {
                self.partition.on_lost(*node, self.ctx.now.mono);
                self.enqueue_claims_of(*node);
                self.queue.enqueue_on_each_node(&self.catalogue);
            }
            E::SelfDoubt { .. } => self.enqueue_all(),
            // It still counts as alive; and of a renewal only the others think anew.
            E::Suspect { .. } | E::Renewed { .. } => {}
        }
        let event = match event {
            E::Up { node, .. } => {
                Event::new(EventKind::MemberUp, format!("{} is alive", self.name(node))).about(node)
            }
            E::Suspect { node } if self.membership.is_heard_indirectly(node) => {
                Event::new(EventKind::MemberSuspect, format!("{} is unreachable", self.name(node)))
                    .about(node)
                    .because("it responds through other members, but none of them relays traffic")
            }
            E::Suspect { node } => {
                Event::new(EventKind::MemberSuspect, format!("{} missed its probes", self.name(node)))
                    .about(node)
            }
            E::Down { node, cause, .. } => {
                let cause = match cause {
                    DownCause::Watchers { verdicts } => {
                        let names: Vec<_> = verdicts.iter().map(|n| self.name(*n)).collect();
                        format!("its watchers {} agree", names.join(", "))
                    }
                    DownCause::Swim => "nobody reached it in time".to_owned(),
                };
                let text = format!("{} is down", self.name(node));
                Event::new(EventKind::MemberDown, text).about(node).because(cause)
            }
            E::Left { node } => {
                let text = format!("{} left", self.name(node));
                Event::new(EventKind::MemberDown, text).about(node).because("it said goodbye")
            }
            E::Renewed { generation } => {
                // The mesh held this node for dead: look around before placing anything.
                self.info.generation = generation;
                self.placer.pause(self.ctx.now.mono, SETTLE_RENEWED);
                self.publish_node_record();
                let peer = self.links.linked().next();
                if let Some(peer) = peer {
                    self.sync_with(peer);
                }
                return;
            }
            E::SelfDoubt { on } => Event::new(
                if on { EventKind::SelfDoubt } else { EventKind::SelfDoubtOver },
                if on { "lost sight of most others, and suspects itself" } else { "sees most others again" },
            ),
        };
        self.ctx.notify(event);
        self.ctx.emit(Output::RoutesChanged);
    }

    /// A node's name for people: its certificate's, or the beginning of its id.
    pub fn name(&self, node: NodeId) -> String {
        name_of(&self.certificates, node)
    }

    /// What a member said of its load a while ago: its watchers are told.
    pub(crate) fn load_of(&self, node: NodeId) -> Option<Load> {
        load_of(&self.membership, node, self.ctx.now.mono)
    }
}

struct Rest<'a> {
    membership: &'a Membership,
    certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    catalogue: &'a Catalogue,
    zones: &'a Zones,
    zone: &'a str,
}

impl Others for Rest<'_> {
    fn state(&self, node: NodeId) -> MemberState {
        self.membership.state(node)
    }

    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node)
    }

    fn name(&self, node: NodeId) -> String {
        name_of(self.certificates, node)
    }

    fn speaks_remotely(&self) -> bool {
        self.zones.speaks_remotely(self.zone)
    }

    fn may_be_covered(&self, node: NodeId) -> bool {
        self.catalogue.may_be_covered(node)
    }
}

/// A node's name for people: its certificate's, or the beginning of its id.
pub(crate) fn name_of(certificates: &BTreeMap<NodeId, Arc<Certificate>>, node: NodeId) -> String {
    certificates.get(&node).map_or_else(|| node.short(), |certificate| certificate.name.clone())
}

pub(crate) fn load_of(membership: &Membership, node: NodeId, now: Mono) -> Option<Load> {
    let (bytes, at) = membership.load_of(node)?;
    if at + LOAD_HOLDS <= now {
        return None;
    }
    wire::decode_open("a load", bytes, limit::DATAGRAM_BYTES_MAX).ok()
}
