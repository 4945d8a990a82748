//! Connects the uplinks of leaves to links, zones and records.

use super::Node;
use super::audience::Audience;
use super::records::RecordSource;
use crate::common::Backoff;
use crate::fleet_records::Attachment;
use crate::interface::Output;
use crate::io::SyncId;
use crate::peer_message::PeerMessage;
use crate::protocol::uplink::{Heartbeat, Refusal, UplinkMessage};
use crate::summary::Summary;
use orbweave_model::{Hash, Mono, NodeId, WorkloadName, wire};
use orbweave_state::record::{Record, RecordId, RecordKind, Scope};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The label of a node that makes its zone a leaf. Its value is `leaf` or `metered`.
pub const UPLINK_LABEL: &str = "orbweave.dev/uplink";
/// The label of a node that carries no traffic for others.
pub const NO_RELAY_LABEL: &str = "orbweave.dev/no-relay";
/// Maximum number of leaves in a mesh.
pub const LEAVES_MAX: usize = 2_048;
/// Maximum number of leaves that one gateway carries.
pub const LEAVES_PER_GATEWAY_MAX: usize = 700;
/// Maximum number of zones that are no leaves.
pub const HUBS_MAX: usize = crate::summary::NAMED_MAX;
/// The delay before a leaf offers to close a link that it does not need. An offer can be lost or declined.
const UNNEEDED_LINK_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(20), max_delay: Duration::from_secs(900) };
/// The time after its start within which a gateway's earlier leaves return.
const REATTACHMENT_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct UplinkDuties {
    /// When each link that a leaf does not need is next offered to be closed, and the number of that offer.
    unneeded_link_offers: BTreeMap<NodeId, (Mono, u32)>,
    /// The last summary of each hub's gateway that was pushed to the leaves.
    pushed_summaries: BTreeMap<NodeId, Arc<Summary>>,
    /// The attachments of this node whose records are not durable yet.
    unconfirmed_attachments: BTreeMap<NodeId, bool>,
}

/// The uplink of a leaf, as one of its nodes sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UplinkReport {
    /// The node of this zone that keeps the uplink.
    pub holder: Option<NodeId>,
    /// The hub's gateway, if this node is the holder and is attached.
    pub gateway: Option<NodeId>,
    /// Why the last gateway refused this node.
    pub refusal: Option<Refusal>,
    /// Whether any gateway is known that offers to carry leaves.
    pub knows_carrier: bool,
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !(v4.is_private() || v4.is_loopback() || v4.is_link_local()),
        IpAddr::V6(v6) => !(v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local()),
    }
}

impl Node {
    pub(super) fn update_own_zone_role(&mut self) {
        let others = self.nodes.iter().filter(|(node, _)| **node != self.ctx.me).map(|(_, info)| &**info);
        let is_leaf = others.chain([&self.own_node_info]).any(|info| info.labels.get(UPLINK_LABEL).is_some());
        self.zones.set_own_zone_leaf(is_leaf && !self.is_on_scheduled_links());
    }

    pub(super) fn may_carry_leaves(&self) -> bool {
        !self.zones.is_own_zone_leaf() && self.own_node_info.labels.get(NO_RELAY_LABEL).is_none()
    }

    /// Returns whether the link to a peer joins a leaf to another zone.
    pub(super) fn is_leaf_link(&self, peer: NodeId) -> bool {
        self.links.is_leaf(peer) || (self.zones.is_own_zone_leaf() && self.links.is_in_other_zone(peer))
    }

    pub(super) fn tick_uplinks(&mut self) {
        self.purge_foreign_records();
        self.tick_own_uplink();
        self.offer_unneeded_links();
        self.zones.take_reattached_leaves().into_iter().for_each(|leaf| self.on_carrier_changed(leaf));
        let links = &self.links;
        let mut lost = self
            .carried_uplinks
            .tick(&mut self.ctx, self.records.store(), |peer| links.rtt(peer).unwrap_or_default());
        if !self.zones.is_gateway() || !self.may_carry_leaves() {
            lost.extend(self.carried_uplinks.leaves().map(|(leaf, _)| leaf));
        }
        for peer in lost {
            self.carried_uplinks.detach(peer);
            self.ctx.emit(Output::Disconnect { peer });
        }
        self.publish_attachments();
    }

    pub(super) fn tick_own_uplink(&mut self) {
        let is_holder = self.zones.is_own_zone_leaf() && self.zones.is_gateway() && !self.is_leaving;
        if is_holder {
            let gateways =
                if self.own_uplink.wanted_gateway().is_none() { self.ranked_carriers() } else { Vec::new() };
            let (links, leaf) = (&self.links, &mut self.own_uplink);
            let rtt = |peer| links.is_linked(peer).then(|| links.rtt(peer).unwrap_or_default());
            if let Some(peer) = leaf.tick(&mut self.ctx, self.records.store(), &gateways, rtt) {
                self.ctx.emit(Output::Disconnect { peer });
            }
        } else {
            self.own_uplink.stop();
        }
        let (leaf, now) = (&self.own_uplink, self.ctx.now.mono);
        let (wanted, attached) = (leaf.wanted_gateway(), leaf.gateway());
        self.links.set_uplink(now, wanted.and_then(|node| Some((node, self.zones.summary_of(node)?))));
        if self.zones.uplink() != attached {
            self.ctx.emit(Output::RoutesChanged);
        }
        self.zones.set_uplink(now, attached);
        if !self.zones.is_own_zone_leaf() {
            return;
        }
        // The gateway learns this node's zone from its record.
        wanted
            .filter(|node| attached.is_none() && self.links.is_linked(*node))
            .into_iter()
            .for_each(|node| self.send_node_record(node));
        let is_responsible = self.zones.handles_cross_zone_traffic(self.zone())
            || !self.has_caught_up()
            || self.zones.own_zone_leader().is_none();
        let other = || {
            self.links
                .linked_remote_peers()
                .filter(|_| is_responsible)
                .min_by_key(|peer| self.links.is_leaf(*peer))
        };
        let Some(peer) = attached.or_else(other) else { return };
        if !self.record_sync.has_session_with(peer) && self.own_uplink.take_due_reconciliation(now) {
            if attached.is_none() {
                self.send_node_record(peer);
            }
            self.with_sync(|sync, ctx, view| sync.start_filtered_reconciliation(ctx, view, peer));
        }
    }

    /// Returns the gateways that could carry this leaf, best first. A hash spreads the leaves over equal ones.
    fn ranked_carriers(&self) -> Vec<NodeId> {
        let reached: BTreeSet<&str> =
            self.links.linked_remote_peers().filter_map(|peer| self.links.remote_zone(peer)).collect();
        let mut gateways: Vec<NodeId> =
            self.zones.carrying_gateways().filter(|node| self.may_dial(*node)).collect();
        gateways.sort_by_cached_key(|node| {
            let summary = self.zones.summary_of(*node);
            let has_public_address =
                summary.is_some_and(|of| of.socket_addresses().iter().any(|at| is_public(at.ip())));
            let is_reached = summary.is_some_and(|of| reached.contains(of.zone.as_str()));
            (!has_public_address, !is_reached, Hash::of(&[self.zone().as_bytes(), node.as_bytes()].concat()))
        });
        gateways
    }

    fn offer_unneeded_links(&mut self) {
        let is_settled =
            self.own_uplink.gateway().is_some() || !self.zones.handles_cross_zone_traffic(self.zone());
        let (now, mut before) =
            (self.ctx.now.mono, std::mem::take(&mut self.uplink_duties.unneeded_link_offers));
        let peers = self.links.linked_remote_peers().filter(|_| self.zones.is_own_zone_leaf() && is_settled);
        for peer in peers.filter(|peer| !self.links.is_needed_across_zones(*peer)).collect::<Vec<_>>() {
            let (mut due_at, mut number) =
                before.remove(&peer).unwrap_or((now + UNNEEDED_LINK_BACKOFF.initial_delay, 1));
            if due_at <= now {
                self.ctx.send(peer, PeerMessage::Uplink(UplinkMessage::Unneeded));
                due_at = now + UNNEEDED_LINK_BACKOFF.delay_after_failures(number);
                number = number.saturating_add(1);
            }
            self.uplink_duties.unneeded_link_offers.insert(peer, (due_at, number));
        }
    }

    /// Publishes the attachments that differ from this node's records.
    fn publish_attachments(&mut self) {
        let (me, hub) = (self.ctx.me, &self.carried_uplinks);
        let published: BTreeSet<NodeId> = self.zones.leaves_carried_by(me).collect();
        let unconfirmed = &mut self.uplink_duties.unconfirmed_attachments;
        unconfirmed.retain(|leaf, is_linked| published.contains(leaf) != *is_linked);
        if !self.zones.is_gateway() || self.zones.summary_of(me).is_none() {
            return;
        }
        let has_waited = self.ctx.started_at + REATTACHMENT_TIME <= self.ctx.now.mono;
        let new = hub.leaves().filter(|(leaf, _)| !published.contains(leaf)).map(|(leaf, _)| (leaf, true));
        let gone = published
            .iter()
            .filter(|leaf| has_waited && hub.zone_of(**leaf).is_none())
            .map(|leaf| (*leaf, false));
        for (leaf, is_linked) in
            new.chain(gone).filter(|(leaf, _)| !unconfirmed.contains_key(leaf)).collect::<Vec<_>>()
        {
            self.uplink_duties.unconfirmed_attachments.insert(leaf, is_linked);
            self.publish_record(
                RecordKind::ATTACHMENT,
                &leaf.to_string(),
                wire::encode(&Attachment { is_linked }),
                Vec::new(),
            );
        }
    }

    pub(super) fn on_uplink_link_changed(&mut self, peer: NodeId, is_up: bool) {
        self.carried_uplinks.detach(peer);
        if !is_up {
            self.own_uplink.on_failure(peer);
        }
    }

    pub(crate) fn on_uplink_message(&mut self, from: NodeId, message: UplinkMessage) {
        let (now, is_attached) = (self.ctx.now.mono, self.carried_uplinks.zone_of(from).is_some());
        match message {
            UplinkMessage::Heartbeat(heartbeat) if self.own_uplink.wanted_gateway() == Some(from) => {
                let was_attached = self.own_uplink.gateway().is_some();
                self.own_uplink.on_heartbeat(&mut self.ctx, from, heartbeat);
                if !was_attached {
                    self.tick_own_uplink();
                }
            }
            UplinkMessage::Heartbeat(heartbeat) => self.on_heartbeat_of_leaf(from, heartbeat),
            UplinkMessage::Refused(refusal) => self.own_uplink.on_refusal(now, from, refusal),
            UplinkMessage::Records(records) if self.links.is_in_other_zone(from) => {
                let bytes = records.iter().map(|record| record.len()).sum();
                if self.record_sync.charge_peer_rate_limit(&self.ctx, from, bytes) {
                    self.carried_uplinks.on_push_received(from);
                    self.own_uplink.on_push_received(from);
                    self.ingest_from_other_zone(from, records.into_iter().map(Vec::from).collect());
                }
            }
            UplinkMessage::Wants(component) if is_attached => self.prefetch_component_for_leaf(component),
            // The sender's zone is unknown if the datagram with its node record was lost.
            UplinkMessage::Unneeded
                if (self.links.is_in_other_zone(from) || !self.nodes.contains_key(&from))
                    && !self.links.is_needed_across_zones(from) =>
            {
                self.links.set_leaf(from, true);
                self.ctx.emit(Output::Disconnect { peer: from });
            }
            UplinkMessage::Records(_) | UplinkMessage::Wants(_) | UplinkMessage::Unneeded => {}
        }
    }

    fn is_beyond_leaf_limit(&self, zone: &str) -> bool {
        self.fleet.status(zone).is_none() && self.fleet.leaf_count() >= LEAVES_MAX
    }

    fn on_heartbeat_of_leaf(&mut self, leaf: NodeId, heartbeat: Heartbeat) {
        if self.carried_uplinks.zone_of(leaf).is_none() {
            let Some(zone) = self.links.remote_zone(leaf).filter(|_| heartbeat.is_probe).map(str::to_owned)
            else {
                return;
            };
            let refusal = match self.carried_uplinks.leaves().len() {
                _ if !self.zones.is_gateway() || !self.may_carry_leaves() || self.is_leaving => {
                    Some(Refusal::NoGateway)
                }
                _ if self.is_beyond_leaf_limit(&zone) => Some(Refusal::MeshFull),
                count => (count >= LEAVES_PER_GATEWAY_MAX).then_some(Refusal::GatewayFull),
            };
            if let Some(refusal) = refusal {
                return self.ctx.send_unreliably(leaf, PeerMessage::Uplink(UplinkMessage::Refused(refusal)));
            }
            self.links.set_leaf(leaf, true);
            self.carried_uplinks.attach(&self.ctx, leaf, zone);
            self.publish_attachments();
        }
        self.carried_uplinks.on_heartbeat(&mut self.ctx, leaf, heartbeat);
    }

    /// Ingests records that came over a leaf's link. A hub returns the current version of those that are outdated.
    pub(super) fn ingest_from_other_zone(&mut self, from: NodeId, envelopes: Vec<Vec<u8>>) {
        let (mesh, check) = (self.ctx.mesh, Arc::clone(&self.ctx.signature_verifier));
        let opened: Vec<Record> =
            envelopes.iter().filter_map(|bytes| Record::open(bytes, mesh, &*check).ok()).collect();
        // A leaf advances no rollout, and reports only on itself.
        let is_refused = |record: &&Record| match (self.leaf_zone_of(from), record.id().kind) {
            (Some(_), RecordKind::WAVES) => true,
            (Some(zone), RecordKind::ZONE_STATUS) => {
                record.id().key != zone || self.is_beyond_leaf_limit(zone)
            }
            _ => false,
        };
        let accepted = opened
            .iter()
            .filter(|record| !is_refused(record))
            .map(|record| record.bytes().to_vec())
            .collect();
        self.ingest_records(accepted, RecordSource::RemoteZone);
        for record in &opened {
            let (id, held) = (record.id(), self.records.store().get(record.id()));
            if held.is_some_and(|held| held.supersedes(record)) {
                self.carried_uplinks.push(from, id);
            }
            let lacks_workload = id.kind == RecordKind::ALLOTMENT
                && id.key.parse().is_ok_and(|name| !self.catalogue.workloads().contains_key(&name));
            if lacks_workload && held.is_some() {
                self.own_uplink.reconcile_soon(self.ctx.now.mono);
            }
        }
    }

    /// Handles the end of a reconciliation over a leaf's link. A large transfer may have been cut short.
    pub(super) fn on_leaf_reconciled(&mut self, id: SyncId, moved_bytes: usize) {
        if id.ours && moved_bytes < orbweave_model::limit::SYNC_FRAME_BYTES_MAX / 8 {
            self.own_uplink.on_reconciled(&mut self.ctx);
        }
    }

    /// Queues a new record for the uplinks that it concerns.
    pub(super) fn push_over_uplinks(&mut self, record: &Record, is_from_other_zone: bool) {
        let id = record.id();
        if id.kind.scope() == Scope::Zone {
            return;
        }
        if !is_from_other_zone {
            self.own_uplink.push(id);
        }
        if self.carried_uplinks.leaves().len() == 0 || self.is_summary_with_new_figures(record) {
            return;
        }
        let (audience, author) = (self.audience_of(record), NodeId::from(id.author));
        let is_echo =
            |leaf: NodeId, zone: &str| leaf == author || self.fleet.zone_of_node(author) == Some(zone);
        let mut leaves =
            self.zones_in_audience(&audience, self.carried_uplinks.leaves().map(|of| (of, of.1)));
        leaves.retain(|(leaf, zone)| {
            !is_echo(*leaf, zone) && (id.kind != RecordKind::WAVES || self.do_waves_concern(record, zone))
        });
        // A leaf that gets a workload for the first time needs the records that belong to it too.
        let kinds = [RecordKind::ROSTER, RecordKind::WAVES]
            .into_iter()
            .filter(|_| id.kind == RecordKind::WORKLOAD && matches!(audience, Audience::Workload(_)));
        let belonging = kinds.flat_map(|kind| self.records.store().rivals(kind, &id.key));
        let ids: Vec<RecordId> = belonging.chain([record]).map(|of| of.id().clone()).collect();
        for leaf in leaves.into_iter().map(|(leaf, _)| leaf).collect::<Vec<_>>() {
            ids.iter().for_each(|id| self.carried_uplinks.push(leaf, id));
        }
    }

    /// Returns whether only the free capacity of a hub has changed, which leaves get with their next reconciliation.
    fn is_summary_with_new_figures(&mut self, record: &Record) -> bool {
        let node = NodeId::from(record.id().author);
        let summary = (record.id().kind == RecordKind::SUMMARY && !self.zones.is_leaf_gateway(node))
            .then(|| record.read(Summary::decode).ok());
        let Some(summary) = summary.flatten() else { return false };
        let pushed = &mut self.uplink_duties.pushed_summaries;
        pushed.retain(|node, _| self.zones.summary_of(*node).is_some());
        let labels = |of: &Summary| of.rooms.iter().map(|room| room.labels.clone()).collect::<Vec<_>>();
        pushed
            .insert(node, Arc::clone(&summary))
            .is_some_and(|last| last.differs_in_figures_alone(&summary) && labels(&last) == labels(&summary))
    }

    /// Tells this leaf's hub that a component is about to be fetched from it.
    pub(super) fn announce_fetch(&mut self, component: Hash) {
        if let Some(gateway) = self.own_uplink.gateway() {
            self.ctx.send_unreliably(gateway, PeerMessage::Uplink(UplinkMessage::Wants(component)));
        }
    }

    /// Fetches a workload that all leaves run, so that it outlives the hub where it was deployed, or one that was
    /// deployed in a leaf which this node carries, because no other node can. So too the deviations of such leaves.
    pub(super) fn prefetch_as_carrier(&mut self, name: &WorkloadName) {
        let is_carrier = self.fleet.leaf_count() > 0 && self.zones.is_gateway() && self.may_carry_leaves();
        let Some(desired) =
            self.catalogue.workloads().get(name).filter(|of| is_carrier && of.uses.site.is_none())
        else {
            return;
        };
        let origin = desired.spec.origin.and_then(|node| self.fleet.zone_of_node(node));
        let carries = |zone: &str| self.carried_uplinks.leaves().any(|(_, carried)| carried == zone);
        let is_wanted = (desired.runs_in_each_zone()
            && (self.carried_leaf_count() > 0 || self.zones.own_zone_leader() == Some(self.ctx.me)))
            || origin.is_some_and(carries);
        let releases =
            desired.releases().filter(|_| is_wanted).map(|of| (of.statement().blake3, of.statement().size));
        let deviations =
            self.catalogue.deviations_from(name).filter(|(zone, _)| !desired.spec.deleted && carries(zone));
        for (hash, size) in releases.chain(deviations.map(|(_, component)| component)).collect::<Vec<_>>() {
            self.with_agent(|agent, _, _| agent.prefetch_component(name, hash, size));
        }
    }

    fn prefetch_component_for_leaf(&mut self, component: Hash) {
        if let Some((name, size)) = self.catalogue.find_component(component) {
            self.with_agent(|agent, _, _| agent.prefetch_component(&name, component, size));
        }
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the state of this zone's uplink, if the zone is a leaf.
    pub fn uplink_report(&self) -> Option<UplinkReport> {
        self.zones.is_own_zone_leaf().then(|| UplinkReport {
            holder: self.zones.ranked_gateways().first().copied(),
            gateway: self.own_uplink.gateway(),
            refusal: self.own_uplink.refusal(),
            knows_carrier: self.zones.carrying_gateways().next().is_some(),
        })
    }

    /// Returns the number of leaves that this node carries.
    pub fn carried_leaf_count(&self) -> usize {
        self.carried_uplinks.leaves().len()
    }

    /// Returns the linked peers of other zones, each with whether it is in a leaf.
    pub fn peers_in_other_zones(&self) -> Vec<(NodeId, bool)> {
        self.links.linked_remote_peers().map(|peer| (peer, self.links.is_leaf(peer))).collect()
    }

    /// Returns the numbers of known hubs and leaves, including this zone.
    pub fn zone_counts(&self) -> (usize, usize) {
        let mut hubs = self.zones.hub_zones();
        hubs.extend(Some(self.zone()).filter(|_| !self.zones.is_own_zone_leaf()));
        (hubs.len(), self.fleet.leaf_count())
    }

    /// Returns the linked nodes through which another zone is reached, best first.
    pub fn next_hops_to_zone(&self, zone: &str) -> Vec<NodeId> {
        let hops = super::zones::gateways_to_zones(
            &[zone].into(),
            (self.ctx.me, self.zone()),
            &self.zones,
            &self.links,
        );
        hops.into_iter().map(|(node, _)| node).collect()
    }
}
