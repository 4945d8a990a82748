//! Connects links and membership to the rest of the node, and handles their events.

use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::links::introductions::OverduePeer;
use crate::links::view::{LinkQueries, LinksView};
use crate::links::{LinkChanges, Links};
use crate::message::{Datagram, Load};
use crate::node::Node;
use crate::node::records::{RecordSource, encode_datagram};
use crate::peer_message::PeerMessage;
use crate::placer::{PLACEMENT_PAUSE_AFTER_DECLARED_DOWN, PLACEMENT_PAUSE_AFTER_FIRST_PEERS};
use crate::protocol::body::NodeRecordBody;
use crate::zones::Zones;
use orbweave_model::{Mono, NodeId, Wall, limit, wire};
use orbweave_state::membership::{self, DownCause, MemberState, Membership};
use orbweave_state::sync::WireVersion;
use orbweave_trust::Certificate;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a member's load report is valid. Reports are sent every ten seconds, so this allows for three
/// intervals.
const LOAD_REPORT_TTL: Duration = Duration::from_secs(30);
/// What a response with this node's record counts towards the peer's rate limit, in bytes.
const NODE_RECORD_RESPONSE_COST_BYTES: usize = limit::DATAGRAM_BYTES_MAX;

impl Node {
    /// Calls `act` on the links, with a view of the rest of the node, then propagates the resulting changes.
    pub(crate) fn with_links<T>(
        &mut self,
        act: impl FnOnce(&mut Links, &mut Context, &LinksView<'_>) -> T,
    ) -> T {
        let refs = NodeStateForLinks {
            membership: &self.membership,
            certificates: &self.certificates,
            catalogue: &self.catalogue,
            zones: &self.zones,
            zone: &self.own_node_info.zone,
            has_tried_all_hubs: self.own_uplink.has_tried_all(),
        };
        let view = LinksView {
            nodes: &self.nodes,
            is_on_scheduled_links: self.is_on_scheduled_links(),
            is_membership_reliable: self.placer.is_ready_to_place() && !self.membership.in_self_doubt(),
            is_certificate_expired: self.is_own_certificate_expired(),
            is_certificate_future_dated: self.is_own_certificate_future_dated(),
            queries: &refs,
        };
        let result = act(&mut self.links, &mut self.ctx, &view);
        let LinkChanges { nodes_to_evaluate: touched, scheduled_node_health_changes: lost } =
            self.links.take_changes();
        touched.into_iter().for_each(|node| self.enqueue_workloads_claimed_by(node));
        for (node, is_lost) in lost {
            if is_lost {
                self.partition_detector.on_member_lost(node, self.ctx.now.mono);
            } else {
                self.partition_detector.clear_member_absence(node);
            }
        }
        result
    }

    /// Returns whether this node is on scheduled links.
    pub(crate) fn is_on_scheduled_links(&self) -> bool {
        self.own_node_info.is_scheduled()
    }

    pub(crate) fn on_link_up(&mut self, peer: NodeId, rtt: Duration) {
        let is_reconnect = self.links.on_link_up(self.ctx.now.mono, peer, rtt);
        self.messages.on_link_up(&self.ctx, peer);
        self.spares.on_link_changed(peer);
        self.on_uplink_link_changed(peer, true);
        self.remind_peer_of_progress(peer);
        self.push_displaced_versions_to([peer]);
        self.membership.set_rtt(peer, rtt);
        self.update_coordinate(peer, rtt);
        self.ctx.emit_event(
            Event::new(EventKind::LinkUp, format!("a link to {} is up", self.name(peer))).about(peer),
        );
        if self.is_on_scheduled_links() {
            if self.on_ground_node_link_up(peer) {
                self.send_node_record(peer);
            }
            return self.with_relay(|relay, ctx, view| relay.on_radio_link_changed(ctx, view, peer, true));
        }
        if self.links.is_on_scheduled_links(peer) {
            self.with_relay(|relay, ctx, view| relay.on_radio_link_changed(ctx, view, peer, true));
            self.report_changed_routes_to(peer);
            self.retry_placement_on(peer);
            self.reconcile_queue.enqueue_per_node_workloads(&self.catalogue);
            return self.send_node_record(peer);
        }
        if self.nodes.contains_key(&peer) {
            self.send_node_record(peer);
            self.on_same_zone_link_up(peer, is_reconnect);
            self.with_jobs(|jobs, ctx, view| jobs.request_lost_jobs(ctx, view, peer));
            self.jobs.on_ground_link_up(&mut self.ctx, peer);
            self.membership.announce(self.ctx.now.mono, peer);
        } else if self.links.is_in_other_zone(peer) {
            self.send_node_record(peer);
            self.on_cross_zone_link_up(peer, is_reconnect);
        } else {
            // The records to reconcile depend on the peer's zone, which arrives with its node record.
            self.send_node_record(peer);
            self.links.introductions().start(self.ctx.now.mono, peer, is_reconnect);
        }
    }

    fn report_changed_routes_to(&mut self, holder: NodeId) {
        for name in self.catalogue.workloads_claimed_by(holder) {
            self.ctx.emit(Output::WorkloadChanged(name.clone()));
        }
    }

    /// Asks linked peers for node records that have not arrived. Meanwhile, they count as members of this zone.
    pub(crate) fn request_overdue_node_records(&mut self) {
        for OverduePeer { peer, is_first_timeout, is_reconnect } in
            self.links.introductions().take_overdue(self.ctx.now.mono)
        {
            if self.links.is_in_other_zone(peer) {
                // Its zone is known from a summary.
                self.links.introductions().finish(peer);
                self.on_cross_zone_link_up(peer, is_reconnect);
                continue;
            }
            if is_first_timeout {
                self.on_same_zone_link_up(peer, is_reconnect);
            }
            if self.nodes.contains_key(&peer) {
                self.links.introductions().finish(peer);
            } else if self.wire_version == WireVersion::Current {
                self.ctx.send(peer, PeerMessage::NodeRecordRequest);
            }
        }
    }

    /// Responds on a stream, like the request: the link has already lost a datagram.
    pub(crate) fn on_node_record_request(&mut self, from: NodeId) {
        if self.wire_version == WireVersion::Current
            && self.record_sync.charge_peer_rate_limit(&self.ctx, from, NODE_RECORD_RESPONSE_COST_BYTES)
            && let Some(own) = self.records.own_node_record(self.ctx.me)
        {
            self.ctx.send(from, PeerMessage::SignedRecord(own.bytes().to_vec().into()));
        }
    }

    /// Handles a new link to another zone. Mesh-wide records are reconciled immediately.
    pub(crate) fn on_cross_zone_link_up(&mut self, peer: NodeId, is_reconnect: bool) {
        self.delay_voting_for_state_loss_check();
        self.zones.request_leader_selection();
        self.ctx.emit(Output::RoutesChanged);
        self.zones.on_link_established(self.ctx.now.mono, peer);
        if self.zones.is_own_zone_leaf() {
            if self.zones.uplink().is_none() {
                self.own_uplink.reconcile_soon(self.ctx.now.mono);
            }
            self.tick_own_uplink();
        } else if !is_reconnect || self.ctx.me < peer {
            self.sync_with(peer);
        }
    }

    /// Handles a new link within the zone. One of the two sides may start a reconciliation.
    fn on_same_zone_link_up(&mut self, peer: NodeId, is_reconnect: bool) {
        if self.record_sync.on_in_zone_link_up(&mut self.ctx, peer, is_reconnect) {
            self.sync_with(peer);
        }
    }

    /// Sends this node's record to a peer.
    pub(crate) fn send_node_record(&mut self, peer: NodeId) {
        let Some(own) = self.records.own_node_record(self.ctx.me) else { return };
        match encode_datagram(own) {
            Some(bytes) => self.ctx.emit(Output::Datagram { to: peer, bytes }),
            // A long table of passes can make the record too large for a datagram.
            None => self.ctx.send_unreliably(peer, PeerMessage::SignedRecord(own.bytes().to_vec().into())),
        }
    }

    pub(crate) fn on_link_down(&mut self, peer: NodeId) {
        self.spares.on_link_changed(peer);
        self.on_uplink_link_changed(peer, false);
        if self.links.on_link_down(self.ctx.now.mono, peer) {
            if self.links.is_on_scheduled_links(peer) {
                self.report_changed_routes_to(peer);
            }
            if self.links.is_in_other_zone(peer) {
                self.zones.request_leader_selection();
            }
            let event = Event::new(EventKind::LinkDown, format!("the link to {} is down", self.name(peer)));
            self.ctx.emit_event(event.about(peer));
        }
        self.messages.on_link_down(&mut self.ctx, peer);
        for id in self.record_sync.on_link_down(peer) {
            self.on_record_exchange_finished(id, false);
        }
        if self.is_on_scheduled_links() || self.links.is_on_scheduled_links(peer) {
            self.with_relay(|relay, ctx, view| relay.on_radio_link_changed(ctx, view, peer, false));
        }
        if self.is_on_scheduled_links() {
            self.on_ground_node_link_down(peer);
        } else if self.links.is_on_scheduled_links(peer)
            || (self.links.is_leaf(peer) && !self.links.is_needed_across_zones(peer))
        {
            self.links.remove_peer(peer);
        }
    }

    pub(crate) fn on_rtt(&mut self, peer: NodeId, rtt: Duration) {
        if self.links.on_rtt(peer, rtt) {
            self.membership.set_rtt(peer, rtt);
            self.zones.set_rtt(peer, rtt);
            self.update_coordinate(peer, rtt);
        }
    }

    pub(crate) fn on_peer_addresses_configured(&mut self, peer: NodeId, addresses: Vec<SocketAddr>) {
        if self.may_dial(peer) {
            self.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, peer, addresses));
        }
    }

    pub(super) fn may_dial(&self, peer: NodeId) -> bool {
        peer != self.ctx.me && !self.authority.is_revoked(&peer.into())
    }

    /// Returns the missing members that did not respond to dials, with the addresses that were tried.
    ///
    /// A member that left gracefully is included only if this node has had no link since it started, because
    /// all addresses may have changed in the meantime.
    pub(crate) fn unreachable_members(&self) -> Vec<(NodeId, Vec<SocketAddr>)> {
        let has_ever_linked = self.links.has_ever_linked();
        let is_missing = |node: NodeId| {
            let info = self.nodes.get(&node).filter(|info| !info.is_scheduled());
            info.is_some_and(|info| info.left != Some(true) || !has_ever_linked)
        };
        self.links.unreachable_peers(&self.ctx, is_missing)
    }

    pub(crate) fn on_node_info(&mut self, node: NodeId, body: &NodeRecordBody, published_at: Wall) {
        let info = &self.apply_contact_profile(node, body);
        let uses_swim = !info.is_scheduled() && !self.is_on_scheduled_links();
        if uses_swim {
            self.membership.set_known_generation(node, info.generation);
        }
        self.with_links(|links, ctx, view| links.on_link_plan(ctx, view, node, (info, published_at)));
        // Skip this node's own record: its certificate is the one it presents in handshakes, whatever it
        // published earlier. Also skip a certificate that is already known, as in most records.
        let is_same_certificate =
            self.nodes.get(&node).is_some_and(|old| old.certificate == info.certificate);
        if node != self.ctx.me
            && !(is_same_certificate && self.certificates.contains_key(&node))
            && let Ok(certificate) = orbweave_trust::Certificate::verify_without_dates(
                &info.certificate,
                &self.authority,
                self.ctx.wall_time(),
                &*self.ctx.signature_verifier,
            )
        {
            self.certificates.insert(node, body.intern_certificate(certificate));
        }
        let is_new_legacy_node =
            info.lives_ms.is_none() && self.nodes.get(&node).is_none_or(|old| old.lives_ms.is_some());
        let before = self.nodes.get(&node).map(|old| &old.labels);
        let (known, labels_changed) = (before.is_some(), before.is_none_or(|old| *old != info.labels));
        if node != self.ctx.me && !self.nodes.keys().any(|other| *other != self.ctx.me) {
            // This is the first record of another node. Its claims may arrive before its heartbeats.
            self.placer.pause(self.ctx.now.mono, PLACEMENT_PAUSE_AFTER_FIRST_PEERS);
        }
        let replaced = self.nodes.insert(node, info.clone());
        if labels_changed {
            self.update_own_zone_role();
        }
        // Gateways are chosen among the nodes whose records show support for zones, including this node.
        if replaced.is_none_or(|old| old.lives_ms.is_some() != info.lives_ms.is_some()) {
            self.zones.request_leader_selection();
        }
        if is_new_legacy_node {
            // A node of the previous version expires records sooner, so bring the next refresh forward.
            self.next_record_refresh_at = self.next_record_refresh_at.min(self.next_record_refresh());
        }
        if node == self.ctx.me {
            if labels_changed {
                self.enqueue_all_workloads();
            }
            return;
        }
        if !known {
            if uses_swim && self.membership.state(node) == MemberState::Unknown {
                self.placer.await_member(self.ctx.now.mono, node);
            }
            self.enqueue_workloads_claimed_by(node);
        }
        if labels_changed {
            self.reconcile_queue.enqueue_per_node_workloads(&self.catalogue);
        }
        if !uses_swim {
            return;
        }
        self.links.set_zone(node, None);
        if self.links.on_addresses_published(&self.ctx, node, body.addresses.clone()) {
            self.membership.announce(self.ctx.now.mono, node);
            if let Some(is_reconnect) = self.links.introductions().finish_in_time(node) {
                self.on_same_zone_link_up(node, is_reconnect);
            }
        }
    }

    /// Handles a datagram. Returns whether it affected anything other than membership.
    pub(crate) fn on_datagram(&mut self, from: NodeId, bytes: &[u8]) -> bool {
        let Ok(message) = Datagram::decode(bytes) else { return false };
        // The most common case. The link authenticates the sender, and membership rejects evicted nodes.
        if let Datagram::Membership(bytes) = message {
            if !self.is_on_scheduled_links()
                && !self.links.is_on_scheduled_links(from)
                && !self.links.is_in_other_zone(from)
            {
                // A malformed datagram harms only its sender.
                let _ = self.membership.handle_datagram(self.ctx.now.mono, from, bytes);
            }
            return false;
        }
        if let Datagram::Between(bytes) = message {
            self.zones.on_gateway_datagram(self.ctx.now.mono, from, bytes);
            return true;
        }
        if !self.links.on_peer_seen(self.ctx.now.mono, from) {
            return false;
        }
        if let Datagram::PeerMessage(bytes) = message {
            return self.on_peer_message(from, bytes);
        }
        match message {
            Datagram::Membership(_) | Datagram::Between(_) | Datagram::PeerMessage(_) => {}
            // Slots are placed only within a zone.
            Datagram::Offer(_) | Datagram::Answer(_) if self.links.is_in_other_zone(from) => {}
            // Leases are also granted only within a zone.
            Datagram::LeaseRequest(_) | Datagram::LeaseAnswer(_) if self.links.is_in_other_zone(from) => {}
            Datagram::LeaseRequest(request) => {
                self.with_leases(|leases, ctx, view| leases.on_lease_request(ctx, view, from, request));
            }
            Datagram::LeaseAnswer(response) => {
                self.with_leases(|leases, ctx, _| leases.on_lease_response(ctx, from, response));
            }
            Datagram::Offer(offer) => self.on_offer(from, offer),
            Datagram::Answer(response) => self.on_offer_response(from, &response),
            Datagram::Record(bytes) => self.ingest_records(vec![bytes.to_vec()], self.record_source(from)),
            // The previous wire version does not support gossip digests, and ignores them.
            Datagram::Rumour(_) | Datagram::Ask(_) if self.wire_version != WireVersion::Current => {}
            Datagram::Rumour(bytes) => {
                self.with_sync(|sync, ctx, view| sync.on_gossip_digests(ctx, view, from, bytes))
            }
            Datagram::Ask(bytes) => {
                if self.with_sync(|sync, ctx, view| sync.on_record_request(ctx, view, from, bytes)) {
                    self.schedule_record_exchange();
                }
            }
        }
        true
    }

    /// Returns how records received directly from `peer` are classified: as from a node on scheduled links,
    /// from another zone, or from this zone.
    pub(super) fn record_source(&self, peer: NodeId) -> RecordSource {
        if self.links.is_on_scheduled_links(peer) {
            RecordSource::ScheduledLink
        } else if self.links.is_in_other_zone(peer) {
            RecordSource::RemoteZone
        } else {
            RecordSource::DirectFromPeer
        }
    }

    /// Sends membership's pending datagrams and handles its events. Returns whether there were any events.
    pub(crate) fn process_membership_outputs(&mut self) -> bool {
        let mut had_events = false;
        while let Some(output) = self.membership.poll_output() {
            match output {
                membership::Output::Send { to, bytes } => {
                    let bytes = Datagram::Membership(&bytes).encode();
                    self.ctx.emit(Output::Datagram { to, bytes });
                }
                membership::Output::Event(event) => {
                    had_events = true;
                    self.spares.invalidate_plan();
                    self.on_membership_event(event);
                }
            }
        }
        had_events
    }

    fn on_membership_event(&mut self, event: membership::Event) {
        use membership::Event as E;
        self.zones.request_leader_selection();
        match &event {
            E::Up { node, came, .. } => {
                self.partition_detector.clear_member_absence(*node);
                if *came {
                    self.partition_detector.on_new_member(*node, self.ctx.now.mono);
                }
                self.enqueue_workloads_claimed_by(*node);
                // A member that was only suspected or accused still has its slots.
                if *came {
                    self.on_member_joined(*node);
                }
                self.reconcile_queue.enqueue_per_node_workloads(&self.catalogue);
            }
            E::Down { node, .. } | E::Left { node } => {
                self.partition_detector.on_member_lost(*node, self.ctx.now.mono);
                self.enqueue_workloads_claimed_by(*node);
                self.reconcile_queue.enqueue_per_node_workloads(&self.catalogue);
            }
            E::SelfDoubt { .. } => self.enqueue_all_workloads(),
            // A suspect still counts as alive, and a renewal changes only the other nodes' views.
            E::Suspect { .. } | E::Renewed { .. } => {}
        }
        let event = match event {
            E::Up { node, .. } => {
                Event::new(EventKind::MemberUp, format!("{} is alive", self.name(node))).about(node)
            }
            E::Suspect { node } if self.membership.is_seen_indirectly(node) => {
                Event::new(EventKind::MemberSuspect, format!("{} is unreachable", self.name(node)))
                    .about(node)
                    .because("the node responds through other members, but none of them relays traffic")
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
                    DownCause::Swim => "no member reached the node before the timeout".to_owned(),
                };
                let text = format!("{} is down", self.name(node));
                Event::new(EventKind::MemberDown, text).about(node).because(cause)
            }
            E::Left { node } => {
                let text = format!("{} left", self.name(node));
                Event::new(EventKind::MemberDown, text).about(node).because("it announced its shutdown")
            }
            E::Renewed { generation } => {
                // The mesh declared this node down. Catch up before placing any slots.
                self.own_node_info.generation = generation;
                self.placer.pause(self.ctx.now.mono, PLACEMENT_PAUSE_AFTER_DECLARED_DOWN);
                self.publish_node_record();
                let peer = self.links.linked_local_peers().next();
                if let Some(peer) = peer {
                    self.sync_with(peer);
                }
                return;
            }
            E::SelfDoubt { on } => Event::new(
                if on { EventKind::SelfDoubt } else { EventKind::SelfDoubtOver },
                if on {
                    "this node lost contact with most other members, and suspects its own connectivity"
                } else {
                    "this node no longer suspects its own connectivity"
                },
            ),
        };
        self.ctx.emit_event(event);
        self.ctx.emit(Output::RoutesChanged);
    }

    /// Returns a node's display name: the name in its certificate, or a prefix of its ID.
    pub fn name(&self, node: NodeId) -> String {
        node_display_name(&self.certificates, node)
    }

    /// Returns a member's recently reported load. Members send their load to their watchers.
    pub(crate) fn reported_load(&self, node: NodeId) -> Option<Load> {
        reported_load(&self.membership, node, self.ctx.now.mono)
    }
}

struct NodeStateForLinks<'a> {
    membership: &'a Membership,
    certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    catalogue: &'a Catalogue,
    zones: &'a Zones,
    zone: &'a str,
    has_tried_all_hubs: bool,
}

impl LinkQueries for NodeStateForLinks<'_> {
    fn member_state(&self, node: NodeId) -> MemberState {
        self.membership.state(node)
    }

    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(self.membership.alive())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node)
    }

    fn display_name(&self, node: NodeId) -> String {
        node_display_name(self.certificates, node)
    }

    fn must_link_to_other_zones(&self) -> bool {
        // A leaf dials other nodes than its uplink only while it finds no hub.
        self.zones.handles_cross_zone_traffic(self.zone)
            && (!self.zones.is_own_zone_leaf()
                || self.has_tried_all_hubs
                || self.zones.carrying_gateways().next().is_none())
    }

    fn may_have_surrogates(&self, node: NodeId) -> bool {
        self.catalogue.may_have_surrogates(node)
    }
}

/// Returns a node's display name: the name in its certificate, or a prefix of its ID.
pub(crate) fn node_display_name(certificates: &BTreeMap<NodeId, Arc<Certificate>>, node: NodeId) -> String {
    certificates.get(&node).map_or_else(|| node.short(), |certificate| certificate.name.clone())
}

pub(crate) fn reported_load(membership: &Membership, node: NodeId, now: Mono) -> Option<Load> {
    let (bytes, at) = membership.load_of(node)?;
    if at + LOAD_REPORT_TTL <= now {
        return None;
    }
    wire::decode_open("a load", bytes, limit::DATAGRAM_BYTES_MAX).ok()
}
