//! Records as they come in, from peers and from this node's own disk, and what follows for each part.

use super::Node;
use crate::allotment::Allotment;
use crate::claim::Claim;
use crate::context::{AfterCommit, Draft};
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::message::Message;
use crate::protocol::body::{self, NodeBody};
use crate::protocol::support::{has_support, with_support};
use crate::records::{Merged, RightsError, Staged, View, order};
use crate::summary::Summary;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, Namespace, NodeId, PublicKey, WorkloadName, limit};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_state::record::{Record, RecordId, RecordKind, Scope};
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Applied, TrustStatement};

/// How a record came: news that did not come by gossip is published to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Gossip,
    Direct,
    /// From a node of another zone.
    Remote,
    /// From a node on scheduled links, which sends it to its hosts alone.
    Scheduled,
}

/// A message with a record that its reader should not wait for, if it is short enough.
pub(super) fn in_a_datagram(record: &Record) -> Option<Vec<u8>> {
    let bytes = Message::Record(record.bytes()).encode();
    (bytes.len() <= limit::DATAGRAM_BYTES_MAX).then_some(bytes)
}

impl Node {
    /// Records from a peer, in any order.
    pub(super) fn take_all(&mut self, envelopes: Vec<Vec<u8>>, way: Way) {
        let mut records: Vec<Record> = Vec::new();
        for bytes in envelopes {
            // A record that is here already need not be verified again: gossip brings many copies.
            let is_unknown = |id: &RecordId, digest: &Hash| {
                self.records.store().get(id).is_none_or(|held| held.digest() != *digest)
            };
            match Record::open_if(&bytes, self.ctx.mesh, &*self.ctx.check, is_unknown) {
                Ok(Some(record)) => records.push(record),
                Ok(None) => {}
                Err(error) => self.on_refused(None, error.to_string()),
            }
        }
        records.sort_by_key(|r| order(r.id().kind));
        for record in records {
            self.take(record, way);
        }
    }

    fn take(&mut self, record: Record, way: Way) {
        let RecordId { kind, ref key, author } = *record.id();
        let is_own = author == self.ctx.me.into();
        if kind == RecordKind::NODE {
            if is_own {
                return self.meet_own_record(&record);
            }
            self.remind(&record);
        }
        if kind == RecordKind::ROSTER {
            self.remind_by_roster(&record);
        }
        if !self.records.is_news(&self.ctx, &record) {
            return;
        }
        if way == Way::Remote && kind != RecordKind::NODE && kind.scope() == Scope::Zone {
            return;
        }
        if let Err(why) = self.authorise(&record) {
            return self.on_refused(Some(author), why.to_string());
        }
        if self.is_of_another_zone(&record) || self.records.hold_back(&self.ctx, &record) {
            return;
        }
        // Own records of a life that this store forgot would win over new ones.
        if is_own {
            self.ctx.hlc.observe(record.hlc());
            if kind == RecordKind::VOTE {
                return self.contradict_votes(key);
            }
            if kind == RecordKind::ROSTER {
                self.adopt_roster(&record);
            }
            if kind == RecordKind::CLAIM
                && let Ok(name) = key.parse::<WorkloadName>()
                && self.agent.claim_of(&name).encode() != record.body()
            {
                return self.agent.contradict(&self.ctx, &name);
            }
            let held = self.records.store().get(record.id());
            let is_same = held.is_some_and(|held| held.body() == record.body());
            if !is_same && self.zones.contradict(kind, key) {
                return;
            }
        }
        if let Some(Merged { is_news, .. }) = self.records.accept(&mut self.ctx, &record) {
            self.index(&record);
            if is_news && !self.is_intermittent() {
                self.pass_on(&record, way);
            }
        }
    }

    /// Whether a record's author may publish it.
    pub(super) fn authorise(&self, record: &Record) -> Result<(), RightsError> {
        let view = View { authority: &self.authority, nodes: &self.nodes, zones: &self.zones };
        view.authorise(&self.ctx, record)
    }

    /// Tells others what is new.
    fn pass_on(&mut self, record: &Record, way: Way) {
        self.with_sync(|sync, ctx, view| sync.spread_remote(ctx, view, record));
        if way == Way::Gossip {
            return;
        }
        if way == Way::Remote && self.gossip {
            self.relay(record);
        }
        self.with_sync(|sync, ctx, view| sync.spread(ctx, view, record));
        if way == Way::Scheduled {
            self.push_to_placers(record);
        }
    }

    /// A node record of another zone is not for this one, but tells of which zone its author is.
    fn is_of_another_zone(&mut self, record: &Record) -> bool {
        if record.id().kind != RecordKind::NODE {
            return false;
        }
        let Ok(body) = NodeBody::of(record) else { return false };
        if body.info.zone == self.info.zone {
            return false;
        }
        self.on_stranger(record.id().author.into(), &body.info.zone, &body.info.certificate);
        true
    }

    /// What the node derives from a record that holds now.
    pub(crate) fn index(&mut self, record: &Record) {
        let RecordId { kind, key, author } = record.id();
        let node = NodeId::from(*author);
        match *kind {
            RecordKind::NODE => {
                if let Ok(body) = NodeBody::of(record) {
                    self.note_release(node, body.has_rosters);
                    self.on_node_info(node, &body, record.hlc().wall);
                }
            }
            RecordKind::CLAIM => {
                if let (Ok(name), Ok(claim)) = (key.parse::<WorkloadName>(), body::claim(record)) {
                    self.with_catalogue(|catalogue, ctx, _| catalogue.on_claim(ctx, name, node, claim));
                }
            }
            RecordKind::TRUST => {
                let applied = self.authority.apply(record.body(), &*self.ctx.check);
                if let Ok(Applied::Changed(TrustStatement::Revoke { key })) = applied {
                    self.evict(key);
                }
            }
            RecordKind::SUMMARY => {
                if let Ok(summary) = record.read(Summary::decode) {
                    self.note_release(node, has_support(record.body()));
                    self.on_summary(node, summary);
                }
            }
            RecordKind::ALLOTMENT => {
                if let (Ok(name), Ok(allotment)) = (key.parse(), record.read(Allotment::decode)) {
                    self.with_zones(|zones, ctx, _| zones.on_allotment(ctx, &name, node, allotment));
                }
            }
            RecordKind::CERTIFICATE if *key == self.ctx.me.to_string() => self.adopt_renewal(record.body()),
            _ => self.review_rivals(record.id()),
        }
    }

    /// Forgets what a record said that no longer holds.
    pub(crate) fn unindex(&mut self, id: &RecordId) {
        let node = NodeId::from(id.author);
        match id.kind {
            RecordKind::NODE => {
                self.nodes.remove(&node);
                self.released.remove(&node);
                self.links.forget_plan(node);
                self.partition.on_found(node);
                self.enqueue_claims_of(node);
                if node != self.ctx.me {
                    self.certificates.remove(&node);
                }
            }
            RecordKind::CLAIM => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.catalogue.drop_claim(&name, node);
                    self.queue.enqueue(name);
                }
            }
            RecordKind::SUMMARY => {
                self.zones.drop_summary(node);
                if !self.nodes.contains_key(&node) {
                    self.released.remove(&node);
                }
            }
            RecordKind::ALLOTMENT => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.with_zones(|zones, ctx, _| zones.drop_allotment(ctx, &name, node));
                }
            }
            _ => self.review_rivals(id),
        }
    }

    fn note_release(&mut self, node: NodeId, has_rosters: bool) {
        if has_rosters {
            self.released.remove(&node);
        } else {
            self.released.insert(node);
        }
    }

    /// Where several authors may publish a record about one thing, the catalogue chooses anew which of them counts.
    fn review_rivals(&mut self, id: &RecordId) {
        match id.kind {
            RecordKind::WORKLOAD => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.with_catalogue(|catalogue, ctx, view| catalogue.review_workload(ctx, view, &name));
                }
            }
            RecordKind::CORDON => {
                if let Ok(node) = id.key.parse::<NodeId>() {
                    self.with_catalogue(|catalogue, ctx, view| catalogue.review_cordon(ctx, view, node));
                }
            }
            RecordKind::QUOTA => {
                if let Ok(namespace) = id.key.parse::<Namespace>() {
                    self.with_catalogue(|catalogue, ctx, view| catalogue.review_quota(ctx, view, &namespace));
                }
            }
            RecordKind::VOTE | RecordKind::ROSTER | RecordKind::VOTER_ORDER => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.note_voters(&name);
                }
            }
            // The driver looks at what workloads may use whenever routes change.
            RecordKind::SECRET => self.ctx.emit(Output::RoutesChanged),
            _ => {}
        }
    }

    /// Signs and stages a record: it is visible to all once it is durable.
    pub(crate) fn publish(&mut self, kind: RecordKind, key: &str, body: Vec<u8>, after: Vec<AfterCommit>) {
        if let Some(record) = self.sign(kind, key, body) {
            self.stage(record, after);
        }
    }

    /// The same for what this node holds of a workload. Where others hold something else, it is news to them though
    /// this node published it before.
    pub(crate) fn stage_claim(
        &mut self,
        name: &WorkloadName,
        claim: &Claim,
        after: Vec<AfterCommit>,
        contradicts: bool,
    ) {
        if let Some(record) = self.sign(RecordKind::CLAIM, name.as_str(), claim.encode()) {
            self.stage_as(record, after, contradicts);
        }
    }

    /// A record that this node signs need not be verified; but it must be readable.
    fn sign(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) -> Option<Record> {
        let bytes = self.ctx.sign(kind, key, body);
        match Record::open(&bytes, self.ctx.mesh, &*self.ctx.check) {
            Ok(record) => Some(record),
            Err(error) => {
                self.on_refused(Some(self.ctx.me.into()), error.to_string());
                None
            }
        }
    }

    /// Publishes the drafts of the node's parts.
    pub(super) fn publish_drafts(&mut self) {
        while let Some(Draft { kind, key, body, after, contradicts }) = self.ctx.next_draft() {
            if let Some(record) = self.sign(kind, &key, body) {
                self.stage_as(record, after, contradicts);
            }
        }
    }

    pub(super) fn stage(&mut self, record: Record, after: Vec<AfterCommit>) {
        self.stage_as(record, after, false);
    }

    fn stage_as(&mut self, record: Record, mut after: Vec<AfterCommit>, contradicts: bool) {
        let early =
            if plant::on(Plant::PromiseBeforePersistence) { std::mem::take(&mut after) } else { Vec::new() };
        self.records.stage(&mut self.ctx, record, after, contradicts);
        early.into_iter().for_each(|promise| self.keep(promise));
    }

    /// A staged record became durable.
    pub(super) fn make_visible(&mut self, staged: Staged) {
        if let Some(merged) = self.records.on_durable(&self.ctx, &staged) {
            self.on_published(&staged.record, merged);
        }
        for promise in staged.after {
            self.keep(promise);
        }
    }

    /// A record of this node, or one that was handed in here, holds from now on.
    fn on_published(&mut self, record: &Record, Merged { is_news, is_first }: Merged) {
        self.index(record);
        let (horizon, is_own) = (self.ctx.horizon(), record.id().author == self.ctx.me.into());
        if is_own && record.hlc().wall > horizon && self.ctx.hlc.last().wall <= horizon {
            // The clock was set right while this was on its way to the disk.
            self.date_anew(record);
        }
        if is_own && is_first && record.id().kind == RecordKind::NODE {
            // To links that came up before this node could not introduce itself.
            let linked: Vec<NodeId> = self.links.linked().chain(self.links.linked_remote()).collect();
            linked.into_iter().for_each(|peer| self.introduce_to(peer));
        }
        if self.is_intermittent() {
            self.send_to_hosts(record);
            return self.exchange_soon();
        }
        if !is_news {
            return;
        }
        if self.gossip {
            self.ctx.emit(Output::Publish { bytes: record.bytes().to_vec() });
        }
        self.push_to_placers(record);
        self.push_to_voters(record);
        self.with_sync(|sync, ctx, view| sync.spread(ctx, view, record));
        self.with_sync(|sync, ctx, view| sync.spread_remote(ctx, view, record));
    }

    /// Sends a claim to the nodes that would place its slots next: they need not wait for gossip or reconciliation.
    fn push_to_placers(&mut self, record: &Record) {
        if record.id().kind != RecordKind::CLAIM {
            return;
        }
        let Ok(claim) = body::claim(record) else { return };
        let Some(bytes) = in_a_datagram(record) else { return };
        let Ok(name) = record.id().key.parse::<WorkloadName>() else { return };
        let placers = self.placer_view().next_placers(&name, &claim);
        #[cfg(feature = "plants")]
        let placers = crate::plants::unordered(placers);
        for to in placers {
            self.ctx.emit(Output::Datagram { to, bytes: bytes.clone() });
        }
    }

    /// Sends a claim of this node, which is on scheduled links, to its hosts before the next exchange: until they
    /// know of it others offer the slot again.
    fn send_to_hosts(&mut self, record: &Record) {
        if record.id().kind == RecordKind::CLAIM
            && let Some(bytes) = in_a_datagram(record)
        {
            for to in self.links.hosts().to_vec() {
                self.ctx.emit(Output::Datagram { to, bytes: bytes.clone() });
            }
        }
    }

    pub(super) fn on_gossip(&mut self, bytes: &[u8]) {
        self.sync.relayed(bytes);
        self.take_all(vec![bytes.to_vec()], Way::Gossip);
    }

    /// Takes records whose time has come, drops those that expired, and publishes this node's own anew.
    pub(super) fn tick_records(&mut self) {
        for record in self.records.take_due(&self.ctx) {
            self.take(record, Way::Direct);
        }
        self.drop_expired();
        self.tell_of_clock();
        if self.is_intermittent() {
            self.publish_that_it_lives();
        } else if self.ctx.now.mono >= self.next_refresh {
            self.publish_node_record();
        }
    }

    /// Publishes anew what this node is.
    pub(crate) fn publish_node_record(&mut self) {
        self.next_refresh = self.refresh_due();
        self.ctx.own_changed = true;
        self.links.on_published_news(self.ctx.wall());
        if !self.is_intermittent() && self.speaks == WireVersion::Current {
            self.info.lives_ms = Some(self.life_ms());
        }
        self.info.coordinate = Some(self.links.coordinate()).filter(Coordinate::is_sure);
        let body = self.info.encode_with(self.identity.own);
        let body = if self.has_rosters() { with_support(&body) } else { body };
        let body = self.with_admission_flag(&body);
        self.publish(RecordKind::NODE, &self.ctx.me.to_string(), body, Vec::new());
    }

    fn on_refused(&mut self, author: Option<PublicKey>, why: String) {
        let mut event = Event::new(EventKind::RecordRefused, "a record was refused").because(why);
        event.about = author.map(NodeId::from);
        self.ctx.notify(event);
    }
}
