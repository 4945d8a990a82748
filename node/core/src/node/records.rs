//! Ingests, publishes and indexes records, and notifies the affected subsystems.

use super::Node;
use crate::allotment::Allotment;
use crate::claim_fields::{AllotmentFields, ClaimFields};
use crate::context::{AfterCommitAction, RecordDraft};
use crate::copies::Ledger;
use crate::fleet_records::Attachment;
use crate::interface::{Event, EventKind, Output};
use crate::message::Datagram;
use crate::node_info::NodeRecordFields;
use crate::protocol::body::{self, NodeRecordBody};
use crate::records::{AuthorisationError, AuthorisationView, MergeOutcome, StagedRecord, processing_order};
use crate::summary::{Summary, SummaryFields};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, Namespace, NodeId, PublicKey, WorkloadName, limit};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_state::record::{Record, RecordId, RecordKind, Scope};
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Applied, TrustStatement};
use std::sync::Arc;

/// The route by which a record reached this node. New records that did not arrive by gossip are forwarded to
/// the zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordSource {
    Gossip,
    DirectFromPeer,
    /// Received from a node in another zone.
    RemoteZone,
    /// Received from a node on scheduled links, such as a satellite, which sends records only to the members
    /// that it contacts directly.
    ScheduledLink,
}

/// Encodes a record as a datagram for immediate delivery. Returns `None` if it is too large.
pub(super) fn encode_datagram(record: &Record) -> Option<Vec<u8>> {
    let bytes = Datagram::Record(record.bytes()).encode();
    (bytes.len() <= limit::DATAGRAM_BYTES_MAX).then_some(bytes)
}

impl Node {
    /// Verifies and ingests records from a peer. The records may be in any order.
    pub(super) fn ingest_records(&mut self, envelopes: Vec<Vec<u8>>, source: RecordSource) {
        let mut records: Vec<Record> = Vec::new();
        for bytes in envelopes {
            // Do not verify a record that is already stored: gossip delivers many duplicates.
            let is_unknown = |id: &RecordId, digest: &Hash| {
                self.records.store().get(id).is_none_or(|held| held.digest() != *digest)
            };
            match Record::open_if(&bytes, self.ctx.mesh, &*self.ctx.signature_verifier, is_unknown) {
                Ok(Some(record)) => records.push(record),
                Ok(None) => {}
                Err(error) => self.on_record_rejected(None, error.to_string()),
            }
        }
        // An access document of a user depends on earlier ones.
        let roots = &self.authority.genesis().roots;
        let is_by_user = |r: &Record| r.id().kind == RecordKind::TRUST && !roots.contains(&r.id().author);
        records.sort_by_key(|r| (processing_order(r.id().kind), is_by_user(r).then(|| r.hlc())));
        for record in records {
            self.ingest_record(record, source);
        }
    }

    fn ingest_record(&mut self, record: Record, source: RecordSource) {
        let RecordId { kind, ref key, author } = *record.id();
        let is_own = author == self.ctx.me.into();
        if kind == RecordKind::NODE {
            if is_own {
                return self.on_own_node_record(&record);
            }
            self.notify_author_of_conflicting_incarnation(&record);
        }
        if kind == RecordKind::ROSTER {
            self.check_roster_incarnation(&record);
        }
        if !self.records.is_newer_than_known(&self.ctx, &record) {
            self.keep_if_concurrent(&record);
            return;
        }
        if source == RecordSource::RemoteZone && kind != RecordKind::NODE && kind.scope() == Scope::Zone {
            return;
        }
        if self.is_foreign_to_leaf(&record) {
            return;
        }
        if let Err(why) = self.authorise_record(&record) {
            return self.on_record_rejected(Some(author), why.to_string());
        }
        if self.note_zone_if_remote_node_record(&record)
            || self.records.hold_back_if_future_dated(&self.ctx, &record)
        {
            return;
        }
        // This node's own records from a lost incarnation would otherwise override newer ones.
        if is_own {
            self.ctx.hlc.observe(record.hlc());
            if kind == RecordKind::VOTE {
                return self.override_stale_votes(key);
            }
            if kind == RecordKind::ROSTER {
                self.adopt_roster_from_peer(&record);
            }
            if kind == RecordKind::CLAIM
                && let Ok(name) = key.parse::<WorkloadName>()
                && self.replica_agent.build_claim(&name).encode() != record.body()
            {
                return self.replica_agent.correct_claim(&self.ctx, &name);
            }
            let held = self.records.store().get(record.id());
            let is_same = held.is_some_and(|held| held.body() == record.body());
            if !is_same && self.zones.override_conflicting_record(kind, key) {
                return;
            }
        }
        if let Some(MergeOutcome { changes_content: is_news, .. }) =
            self.records.accept_from_peer(&mut self.ctx, &record)
        {
            self.index_record(&record);
            if is_news && !self.is_on_scheduled_links() {
                self.propagate_record(&record, source);
            }
            if is_news && kind == RecordKind::CLAIM && !is_own {
                self.send_claim_if_overlooked(author.into(), key);
            }
        }
    }

    /// Handles a record that is older than the stored one of its author. Returns whether it is a concurrent change
    /// that was unknown, and is now being written.
    fn keep_if_concurrent(&mut self, record: &Record) -> bool {
        match record.id().kind {
            RecordKind::WORKLOAD => self.on_older_workload_record(record),
            RecordKind::SECRET => self.on_older_secret_record(record),
            _ => false,
        }
    }

    /// Checks that a record's author may publish it.
    pub(super) fn authorise_record(&self, record: &Record) -> Result<(), AuthorisationError> {
        let view = AuthorisationView {
            authority: &self.authority,
            nodes: &self.nodes,
            zones: &self.zones,
            own_zone: self.zone(),
        };
        view.authorise(&self.ctx, record)
    }

    /// Propagates a newly received record to other nodes.
    fn propagate_record(&mut self, record: &Record, source: RecordSource) {
        self.with_sync(|sync, ctx, view| sync.announce_to_remote_zones(ctx, view, record));
        self.push_over_uplinks(record, source == RecordSource::RemoteZone);
        if source == RecordSource::Gossip {
            return;
        }
        if source == RecordSource::RemoteZone && self.gossip_enabled {
            self.relay_remote_record(record);
        }
        self.with_sync(|sync, ctx, view| sync.announce_in_zone(ctx, view, record));
        if source == RecordSource::ScheduledLink {
            self.push_claim_to_placers(record);
        }
    }

    /// Returns whether `record` is a node record from another zone. Such a record is not stored, but its
    /// author's zone is noted.
    fn note_zone_if_remote_node_record(&mut self, record: &Record) -> bool {
        if record.id().kind != RecordKind::NODE {
            return false;
        }
        let Ok(body) = NodeRecordBody::from_record(record) else { return false };
        if body.info.zone == self.own_node_info.zone {
            return false;
        }
        let (node, zone) = (record.id().author.into(), &body.info.zone);
        self.links
            .set_leaf(node, body.info.labels.get(super::UPLINK_LABEL).is_some() || self.fleet.is_leaf(zone));
        self.on_remote_node_record(node, zone, &body.info.certificate);
        true
    }

    /// Updates the node's derived state from a record that is now in effect.
    pub(crate) fn index_record(&mut self, record: &Record) {
        let RecordId { kind, key, author } = record.id();
        let node = NodeId::from(*author);
        self.queue_for_audit(record);
        match *kind {
            RecordKind::TRUST if self.apply_access_record(record) => {}
            RecordKind::NODE => {
                if let Ok(body) = NodeRecordBody::from_record(record) {
                    self.set_roster_support(node, body.supports_rosters);
                    self.on_node_info(node, &body, record.hlc().wall);
                }
            }
            RecordKind::CLAIM => {
                if let (Ok(name), Ok(claim)) = (key.parse::<WorkloadName>(), body::decode_claim(record)) {
                    let mut fields = ClaimFields::of_record_body(record.body());
                    // No later decision could replace one with the highest possible number.
                    fields.scaling.take_if(|decision| decision.sequence > record.hlc().wall.0);
                    self.catalogue.set_claim_fields(&name, node, fields);
                    self.with_catalogue(|catalogue, ctx, _| catalogue.on_claim(ctx, name, node, claim));
                }
            }
            RecordKind::TRUST => {
                let applied = self.authority.apply(record.body(), &*self.ctx.signature_verifier);
                if let Ok(Applied::Changed(TrustStatement::Revoke { key })) = applied {
                    self.evict_revoked_key(key);
                    self.update_all_pins();
                }
            }
            RecordKind::SUMMARY => {
                if let Ok(summary) = record.read(Summary::decode) {
                    let fields = SummaryFields::of_record_body(record.body());
                    self.set_roster_support(node, fields.supports_rosters == Some(true));
                    self.on_zone_summary(node, Arc::clone(&summary), (&fields, record.hlc()));
                    self.remember_zone(
                        node,
                        &summary,
                        fields.silent_node_count.unwrap_or(0),
                        record.hlc().wall,
                    );
                }
            }
            RecordKind::ALLOTMENT => {
                if let (Ok(name), Ok(allotment)) = (key.parse(), record.read(Allotment::decode)) {
                    self.zones.set_assignment_fields(
                        &name,
                        node,
                        AllotmentFields::of_record_body(record.body()),
                    );
                    self.with_zones(|zones, ctx, _| zones.on_assignment_record(ctx, &name, node, allotment));
                }
            }
            RecordKind::CERTIFICATE if *key == self.ctx.me.to_string() => {
                self.adopt_renewed_certificate(record.body())
            }
            RecordKind::ATTACHMENT => {
                if let (Ok(leaf), Ok(attachment)) = (key.parse(), record.read(Attachment::decode)) {
                    self.zones.set_attachment(leaf, node, attachment.is_linked.then(|| record.hlc()));
                }
            }
            _ => self.resolve_author_conflicts(record.id()),
        }
        self.index_audience(record);
    }

    /// Removes the derived state of a record that is no longer in effect.
    pub(crate) fn unindex_record(&mut self, id: &RecordId) {
        let node = NodeId::from(id.author);
        match id.kind {
            RecordKind::NODE => {
                self.nodes.remove(&node);
                if self.links.is_linked(node) && !self.is_on_scheduled_links() {
                    // The peer may have moved to another zone.
                    self.links.introductions().start(self.ctx.now.mono, node, true);
                }
                self.update_own_zone_role();
                self.nodes_without_roster_support.remove(&node);
                self.links.remove_link_plan(node);
                self.contacts.set_profile(node, None, false);
                self.partition_detector.clear_member_absence(node);
                self.enqueue_workloads_claimed_by(node);
                if node != self.ctx.me {
                    self.certificates.remove(&node);
                }
            }
            RecordKind::CLAIM => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.catalogue.drop_claim(&name, node);
                    self.reconcile_queue.enqueue(name);
                }
            }
            RecordKind::SUMMARY => {
                self.zones.drop_summary(node);
                if !self.nodes.contains_key(&node) {
                    self.nodes_without_roster_support.remove(&node);
                }
            }
            RecordKind::ALLOTMENT => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.with_zones(|zones, ctx, _| zones.drop_assignment_record(ctx, &name, node));
                }
            }
            RecordKind::ATTACHMENT => {
                id.key.parse().into_iter().for_each(|leaf| self.zones.set_attachment(leaf, node, None))
            }
            _ => self.resolve_author_conflicts(id),
        }
    }

    fn set_roster_support(&mut self, node: NodeId, has_rosters: bool) {
        if has_rosters {
            self.nodes_without_roster_support.remove(&node);
        } else {
            self.nodes_without_roster_support.insert(node);
        }
    }

    /// Re-evaluates which record is in effect, for kinds where several authors may publish under the same
    /// key.
    fn resolve_author_conflicts(&mut self, id: &RecordId) {
        match id.kind {
            RecordKind::WORKLOAD | RecordKind::SITE => {
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.with_catalogue(|catalogue, ctx, view| {
                        catalogue.resolve_effective_spec(ctx, view, &name)
                    });
                }
            }
            RecordKind::CORDON => {
                if let Ok(node) = id.key.parse::<NodeId>() {
                    self.with_catalogue(|catalogue, ctx, view| catalogue.resolve_cordon(ctx, view, node));
                }
                self.schedules.on_records_changed(&self.ctx, self.records.store(), &id.key);
            }
            RecordKind::SCHEDULE_HANDOVERS => {
                self.schedules.on_handovers_changed(&self.ctx, self.records.store(), &id.key)
            }
            RecordKind::CONTACT_PLAN => {
                if let Ok(node) = id.key.parse::<NodeId>() {
                    self.resolve_contact_plan(node);
                }
            }
            RecordKind::QUOTA => {
                if let Ok(namespace) = id.key.parse::<Namespace>() {
                    self.with_catalogue(|catalogue, ctx, view| {
                        catalogue.resolve_quota(ctx, view, &namespace)
                    });
                }
            }
            RecordKind::VOTE | RecordKind::ROSTER | RecordKind::VOTER_CHANGE_REQUEST => {
                self.links.on_voter_record(id.author.into());
                if let Ok(name) = id.key.parse::<WorkloadName>() {
                    self.update_voters(&name);
                }
            }
            RecordKind::ZONE_STATUS => self.resolve_zone_status(&id.key),
            RecordKind::WAVES => {
                id.key.parse().into_iter().for_each(|name| self.update_pin_of_manifest(&name))
            }
            RecordKind::SITE_POLICY if id.key == self.zone() => self.update_all_pins(),
            RecordKind::DEVIATION => {
                self.resolve_deviation(&id.key);
                // Only then does the driver let the site fetch the component from this node.
                self.ctx.emit(Output::RoutesChanged)
            }
            // The driver rechecks which secrets workloads may use whenever routes change.
            RecordKind::SECRET => {
                self.update_secret_heads(&id.key, None);
                self.ctx.emit(Output::RoutesChanged)
            }
            crate::secrets::certificates::PROGRESS_KIND => self.ctx.emit(Output::RoutesChanged),
            _ => {}
        }
    }

    /// Signs a record and stages it for writing to disk. The record takes effect once it is durable.
    pub(crate) fn publish_record(
        &mut self,
        kind: RecordKind,
        key: &str,
        body: Vec<u8>,
        after: Vec<AfterCommitAction>,
    ) {
        if let Some(record) = self.sign_record(kind, key, body) {
            self.stage_record(record, after);
        }
    }

    /// Signs this node's claim on a workload's slots and stages it for writing to disk. Set `overrides_stale`
    /// if peers hold an outdated claim; the new claim is then sent to them even if it is unchanged.
    pub(crate) fn stage_claim(
        &mut self,
        name: &WorkloadName,
        body: Vec<u8>,
        after: Vec<AfterCommitAction>,
        overrides_stale: bool,
    ) {
        if let Some(record) = self.sign_record(RecordKind::CLAIM, name.as_str(), body) {
            self.stage_record_or_correction(record, after, overrides_stale);
        }
    }

    /// Signs a record with this node's key and decodes the result. Returns `None` if decoding fails.
    /// Authorisation is not checked.
    fn sign_record(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) -> Option<Record> {
        // A version from before a correction of the clock may have ceased to be future-dated since.
        let id = RecordId { kind, key: key.to_owned(), author: self.ctx.me.into() };
        if let Some(earlier) = self.records.timestamp_to_exceed(&self.ctx, &id) {
            self.ctx.hlc.observe(earlier);
        }
        let bytes = self.ctx.sign_record(kind, key, body);
        match Record::open(&bytes, self.ctx.mesh, &*self.ctx.signature_verifier) {
            Ok(record) => Some(record),
            Err(error) => {
                self.on_record_rejected(Some(self.ctx.me.into()), error.to_string());
                None
            }
        }
    }

    /// Signs and stages the draft records produced by the node's subsystems.
    pub(super) fn publish_draft_records(&mut self) {
        while let Some(RecordDraft {
            kind,
            key,
            body,
            after_commit_actions: after,
            is_correction: overrides_stale,
        }) = self.ctx.next_record_draft()
        {
            if let Some(record) = self.sign_record(kind, &key, body) {
                self.stage_record_or_correction(record, after, overrides_stale);
            }
        }
    }

    pub(super) fn stage_record(&mut self, record: Record, after: Vec<AfterCommitAction>) {
        self.stage_record_or_correction(record, after, false);
    }

    fn stage_record_or_correction(
        &mut self,
        record: Record,
        mut after: Vec<AfterCommitAction>,
        overrides_stale: bool,
    ) {
        let early =
            if plant::on(Plant::PromiseBeforePersistence) { std::mem::take(&mut after) } else { Vec::new() };
        self.records.stage(&mut self.ctx, record, after, overrides_stale);
        early.into_iter().for_each(|action| self.run_post_commit_action(action));
    }

    /// Applies a staged record that has become durable, and runs its post-commit actions.
    pub(super) fn apply_durable_record(&mut self, staged: StagedRecord) {
        if let Some(merged) = self.records.on_record_durable(&self.ctx, &staged) {
            self.on_record_published(&staged.record, merged);
        } else if self.keep_if_concurrent(&staged.record) {
            // A peer's later record has overwritten it on disk, so the response waits for the second write.
            return self.records.postpone_to_next_batch(staged);
        }
        for action in staged.post_commit_actions {
            self.run_post_commit_action(action);
        }
    }

    /// Indexes and propagates a durable record that this node authored or that was submitted to it.
    fn on_record_published(
        &mut self,
        record: &Record,
        MergeOutcome { changes_content: is_news, is_first_version: is_first }: MergeOutcome,
    ) {
        self.index_record(record);
        if super::access::is_audited(record) {
            self.spares.on_ledger_changed(Ledger::Audit);
        }
        let (horizon, is_own) =
            (self.ctx.latest_plausible_timestamp(), record.id().author == self.ctx.me.into());
        if is_own && record.hlc().wall > horizon && self.ctx.hlc.last().wall <= horizon {
            // The clock was corrected while the record was being persisted.
            self.republish_with_current_time(record);
        }
        if is_own && is_first && record.id().kind == RecordKind::NODE {
            // Send the record to peers that linked before this node had one.
            let linked: Vec<NodeId> =
                self.links.linked_local_peers().chain(self.links.linked_remote_peers()).collect();
            linked.into_iter().for_each(|peer| self.send_node_record(peer));
        }
        if self.is_on_scheduled_links() {
            self.send_claim_to_attached_peers(record);
            return self.schedule_record_exchange();
        }
        if !is_news {
            return;
        }
        if self.gossip_enabled {
            self.ctx.emit(Output::Publish { bytes: record.bytes().to_vec() });
        }
        self.push_claim_to_placers(record);
        self.push_record_to_voters(record);
        self.push_over_uplinks(record, false);
        self.with_sync(|sync, ctx, view| sync.announce_in_zone(ctx, view, record));
        self.with_sync(|sync, ctx, view| sync.announce_to_remote_zones(ctx, view, record));
    }

    pub(super) fn on_gossip(&mut self, bytes: &[u8]) {
        self.record_sync.cancel_gossip_relay(bytes);
        self.ingest_records(vec![bytes.to_vec()], RecordSource::Gossip);
    }

    /// Ingests postponed records that are due, drops expired records, and refreshes this node's record.
    pub(super) fn tick_records(&mut self) {
        for record in self.records.take_due_future_dated(&self.ctx) {
            self.ingest_record(record, RecordSource::DirectFromPeer);
        }
        self.drop_expired_records();
        self.report_clock_status();
        if self.is_on_scheduled_links() {
            self.publish_liveness_if_due();
        } else if self.ctx.now.mono >= self.next_record_refresh_at {
            self.publish_node_record();
        }
    }

    /// Publishes a new version of this node's record.
    pub(crate) fn publish_node_record(&mut self) {
        self.publish_node_record_then(Vec::new());
    }

    pub(super) fn publish_node_record_then(&mut self, after: Vec<AfterCommitAction>) {
        self.next_record_refresh_at = self.next_record_refresh();
        self.ctx.is_node_state_entry_dirty = true;
        self.links.on_liveness_published(self.ctx.wall_time());
        if !self.is_on_scheduled_links() && self.wire_version == WireVersion::Current {
            self.own_node_info.lives_ms = Some(self.node_record_ttl_ms());
        }
        self.own_node_info.coordinate = Some(self.links.coordinate()).filter(Coordinate::is_sure);
        let is_current = self.wire_version == WireVersion::Current;
        let fields = NodeRecordFields {
            incarnation: self.identity_tracker.own_incarnation,
            supports_rosters: self.supports_rosters().then_some(true),
            contact_settings: Some(self.contact_settings_to_publish()).filter(|_| is_current),
            can_admit_nodes: is_current.then(|| self.can_admit_nodes()),
            keeps_spares: self.supports_rosters().then_some(true),
            held_keys: Some(self.held_keys.clone()).filter(|keys| !keys.is_empty()),
        };
        let body = fields.encode_with(&self.own_node_info);
        self.publish_record(RecordKind::NODE, &self.ctx.me.to_string(), body, after);
    }

    fn on_record_rejected(&mut self, author: Option<PublicKey>, why: String) {
        let mut event = Event::new(EventKind::RecordRefused, "a record was refused").because(why);
        event.about = author.map(NodeId::from);
        self.ctx.emit_event(event);
    }
}
